//! Which user the pod runs as: Debian's `asterisk`, one that the spec names, or one that the platform assigns.

use k8s_openapi::api::core::v1::{PodSecurityContext, SeccompProfile};

use super::ValidatedCluster;

/// The user and group `asterisk` of Debian, and of the supplied image.
const IMAGE_USER_ID: i64 = 101;

/// The user's context, or user 101, completed to what Pod Security `restricted` requires.
pub fn context(cluster: &ValidatedCluster) -> PodSecurityContext {
    let mut context = match cluster.asterisk.pod_security_context.clone() {
        None => PodSecurityContext {
            run_as_user: Some(IMAGE_USER_ID),
            run_as_group: Some(IMAGE_USER_ID),
            ..PodSecurityContext::default()
        },
        Some(mut context) => {
            // Debian's /etc/asterisk is readable only by its owner and group. OpenShift's `restricted-v2` allows any supplemental group.
            let groups = &mut context.supplemental_groups;
            groups.get_or_insert_with(|| vec![IMAGE_USER_ID]);
            context
        }
    };
    // Without it a claim is not writable, and with floating addresses sidecar and Asterisk share no group.
    context.fs_group = context.fs_group.or(context.run_as_user);
    context.run_as_non_root.get_or_insert(true);
    context.seccomp_profile.get_or_insert(SeccompProfile {
        type_: "RuntimeDefault".into(),
        localhost_profile: None,
    });
    context
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing;

    #[test]
    fn no_user_or_fs_group_is_named_that_the_spec_does_not_ask_for() {
        for (given, mut expected) in [
            ("{}", json!({"supplementalGroups": [101]})),
            (
                "{runAsUser: 7000}",
                json!({"runAsUser": 7000, "fsGroup": 7000, "supplementalGroups": [101]}),
            ),
            (
                "{runAsUser: 7000, fsGroup: 8000, supplementalGroups: []}",
                json!({"runAsUser": 7000, "fsGroup": 8000, "supplementalGroups": []}),
            ),
        ] {
            let spec =
                format!("asterisk: {{config: {{configMap: a}}, podSecurityContext: {given}}}");
            expected["runAsNonRoot"] = json!(true);
            expected["seccompProfile"] = json!({"type": "RuntimeDefault"});
            assert_eq!(json!(super::context(&testing::validated(&spec))), expected);
        }
    }
}
