//! Whether `spec.hibernate` may stop the pods. Pure.

use kube::ResourceExt as _;
use pbx_crds::PbxCluster;
use pbx_crds::Reason;
use pbx_crds::names::BY_HAND;
use pbx_crds::names::DATA_LOSS_ANNOTATION;
use pbx_crds::report::Problem;

/// The value of [`DATA_LOSS_ANNOTATION`] by which the owner gives the data up.
const ACCEPTED: &str = "hibernate";

/// The spec asks for it, and the data outlives the pods or is given up. `last_users` are the pods whose claims are deleted: one sync may prune the
/// claims and set the field, before the status can tell.
pub fn is_hibernated(cluster: &PbxCluster, last_users: &[String]) -> bool {
    let data = cluster.status.iter().flat_map(|status| &status.data);
    let mut holders = data.flat_map(|data| &data.holders);
    let is_kept = !cluster.spec.asterisk.is_ephemeral()
        && holders.all(|one| one.on_volume && !last_users.contains(&one.name));
    let accepted = cluster.annotations().get(DATA_LOSS_ANNOTATION);
    cluster.spec.hibernate && (is_kept || accepted.is_some_and(|value| value == ACCEPTED))
}

/// Why the pods run although the spec asks to stop them.
pub fn refusal(cluster: &PbxCluster, has_storage: bool, is_hibernated: bool) -> Option<Problem> {
    let (name, namespace) = (cluster.name_any(), cluster.namespace()?);
    let cause = if has_storage {
        "since a pod has no volume yet, or one whose claim is deleted (see the condition ClaimDeleted). The pods stop once each has a volume that outlives it"
    } else {
        "which are on no volume: set spec.asterisk.storage to {size: 10Gi}, and the pods stop once they have theirs"
    };
    (cluster.spec.hibernate && !is_hibernated).then(|| Problem {
        reason: Reason::HibernationRefused,
        message: format!(
            "spec.hibernate would lose AstDB, voicemail and recordings, {cause}. To lose that data: \
             kubectl annotate pbx {name} --namespace {namespace} {BY_HAND} --overwrite {DATA_LOSS_ANNOTATION}={ACCEPTED}"
        ),
    })
}
