//! Rollouts that an upgrade of the operator causes: what holds them, and what becomes of a call. The sidecar's pull policy stands for a new image.

use std::time::Duration;

use pbx_crds::rollout::UpgradeState;
use pbx_tests::call::Call;
use pbx_tests::cluster::Cluster;
use pbx_tests::scenario::pods::{pod_uids, wait_pods_replaced};
use pbx_tests::test_cluster::{NAME, RELEASE, TestCluster, chart, helm, install_chart, remove};

use crate::support::test_cluster;

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// An upgraded operator. The other tests get the usual one back, and no pods of this one.
struct Upgrade<'a>(&'a Cluster);

impl<'a> Upgrade<'a> {
    fn begin(cluster: &'a Cluster, max_concurrent: u8) -> Self {
        let upgrade = Self(cluster);
        let values =
            format!("image.sidecar.pullPolicy=Never,maxConcurrentUpgrades={max_concurrent}");
        let options = ["--reuse-values", "--set", &values];
        helm(cluster, &["upgrade", RELEASE, &chart().unwrap()], &options).unwrap();
        upgrade
    }
}

impl Drop for Upgrade<'_> {
    fn drop(&mut self) {
        if let Err(error) = remove(self.0).and_then(|()| install_chart(self.0)) {
            eprintln!("cannot restore the operator: {error:#}");
        }
    }
}

/// Returns the condition's message.
fn wait_progressing(office: &TestCluster, reason: &str) -> String {
    let mut message = None;
    let found = office.watcher.wait_until(reason, WAIT_TIMEOUT, |view| {
        let mut conditions = view.status.conditions.iter();
        let found = conditions.find(|one| one.type_ == "Progressing" && one.reason == reason);
        message = found.map(|one| one.message.clone());
        message.is_some()
    });
    found.unwrap();
    message.unwrap()
}

#[test]
fn upgrade_with_the_default_strategy_cuts_no_call() {
    let office = test_cluster();
    let (pods, (namespace, client)) = (pod_uids(office), office.client().unwrap());
    let mut call =
        Call::begin_with_audio(&namespace, client, office.service().unwrap(), "100").unwrap();
    let _upgrade = Upgrade::begin(&office.cluster, 1);
    call.wait_reinvite(WAIT_TIMEOUT).unwrap();
    wait_pods_replaced(office, &pods).unwrap();
    assert_eq!(office.wait_healthy().unwrap().status.upgrade, None);
    call.hang_up().unwrap();
}

mod extended {
    use pbx_tests::images::{Architecture, Release, build_release, images_for, images_of};
    use pbx_tests::programs;
    use pbx_tests::scenario::storage::{console, folder_of, write_file};
    use pbx_tests::test_cluster::{NAMESPACE, repository};

    use super::*;

    const SPOOL: &str = "/var/spool/asterisk";
    const MESSAGE: &str = "voicemail/default/100/INBOX/msg0000.txt";

    fn roll_during_a_call(office: &TestCluster, begin: impl FnOnce()) {
        let (pods, (namespace, client)) = (pod_uids(office), office.client().unwrap());
        let mut call =
            Call::begin_with_audio(&namespace, client, office.service().unwrap(), "100").unwrap();
        begin();
        call.wait_reinvite(WAIT_TIMEOUT).unwrap();
        wait_pods_replaced(office, &pods).unwrap();
        assert_eq!(office.wait_healthy().unwrap().status.upgrade, None);
        call.hang_up().unwrap();
    }

    /// Applies the manifest, and gives the new cluster a key and a message.
    fn start_with_data(cluster: &Cluster, manifest: &str) -> TestCluster {
        cluster
            .apply_text(&["--namespace", NAMESPACE], manifest)
            .unwrap();
        let office = TestCluster::watch(Cluster::attach().unwrap()).unwrap();
        office.wait_healthy().unwrap();
        let active = office.active().unwrap();
        console(&office, &active, "database put CF 100 200").unwrap();
        let spool = folder_of(&office, &active, SPOOL).unwrap();
        write_file(&spool, MESSAGE, "[message]\n").unwrap();
        office
    }

    fn assert_has_the_data(office: &TestCluster) {
        let active = office.active().unwrap();
        let spool = folder_of(office, &active, SPOOL).unwrap();
        assert!(spool.join(MESSAGE).exists());
        let key = console(office, &active, "database get CF 100");
        assert!(key.unwrap().contains("Value: 200"));
        assert_eq!(office.wait_healthy().unwrap().status.counts.failovers, 0);
    }

    /// Such is a cluster that was made before 0.6.0.
    #[test]
    fn cluster_without_volumes_and_without_a_choice_gets_them_by_the_patch_in_its_warning() {
        let cluster = &test_cluster().cluster;
        let _restore = Upgrade(cluster);
        remove(cluster).unwrap();
        let example = std::fs::read_to_string(repository().join("examples/office.yaml")).unwrap();
        let ephemeral = "\n  asterisk:\n    storage: {ephemeral: true}\n";
        let office = &start_with_data(cluster, &example.replace("\n  asterisk:\n", ephemeral));
        let no_choice = r#"{"spec": {"asterisk": {"storage": null}}}"#;
        office.patch("pbxcluster", NAME, no_choice).unwrap();
        let warned = office
            .watcher
            .wait_until("the warning", WAIT_TIMEOUT, |view| {
                view.status.problem.as_deref() == Some("NoVolumes")
            });
        let status = warned.unwrap().status;
        let claims = || {
            let own = "--selector=pbxha.dev/cluster=office";
            let get = ["get", "pvc", "--namespace", NAMESPACE, own, "--output=name"];
            office.cluster.kubectl(&get)
        };
        assert_eq!(claims().unwrap(), "");
        let warning = status.conditions.iter().find(|it| it.type_ == "NoVolumes");
        let command = warning.unwrap().message.split_once("kubectl ").unwrap().1;
        let command = command.split_once("'. ").unwrap().0.replace('\'', "");
        roll_during_a_call(office, || {
            let words: Vec<_> = command.split(' ').collect();
            office.cluster.kubectl(&words).unwrap();
        });
        assert_eq!(office.wait_healthy().unwrap().status.problem, None);
        assert_eq!(claims().unwrap().lines().count(), 2);
        assert_has_the_data(office);
    }

    #[test]
    fn upgrade_from_release_0_6_and_the_way_back_cut_no_call_and_keep_the_data() {
        let (release, version) = (Release::V0_6, "0.6.0");
        let (office, archives) = (test_cluster(), tempfile::tempdir().unwrap());
        let cluster = &office.cluster;
        let programs = build_release(release).unwrap();
        let old = images_for(Architecture::NATIVE, &programs, "", archives.path()).unwrap();
        for (image, name) in [(&old.operator, "operator"), (&old.sidecar, "sidecar")] {
            cluster.load_images([image]).unwrap();
            cluster
                .tag_image(image, &format!("localhost/pbx-ha/{name}:{version}"))
                .unwrap();
        }
        // Those were loaded under the present names.
        let present = images_of(&programs::folder().unwrap()).unwrap();
        cluster.load_images(present.all()).unwrap();
        let sources = release.sources().unwrap();
        let install_old = || {
            let chart = sources.join("charts/pbx-ha").display().to_string();
            let options = ["--reset-values", "--force-conflicts", "--wait"];
            helm(cluster, &["upgrade", RELEASE, &chart], &options).unwrap();
        };

        let _restore = Upgrade(cluster);
        remove(cluster).unwrap();
        install_old();
        let example = std::fs::read_to_string(sources.join("examples/office.yaml")).unwrap();
        let office = &start_with_data(cluster, &example);
        let assert_runs = |version: &str| {
            let images = "--output=jsonpath={.items[*].spec.initContainers[0].image}";
            let images = cluster.kubectl(&["get", "pods", "--namespace", NAMESPACE, images]);
            assert_eq!(images.unwrap().matches(version).count(), 2);
            assert_has_the_data(office);
        };
        roll_during_a_call(office, || install_chart(cluster).unwrap());
        assert_runs(env!("CARGO_PKG_VERSION"));
        roll_during_a_call(office, install_old);
        assert_runs(version);
    }

    #[test]
    fn upgrade_waits_for_the_end_of_a_pause_for_approval_and_for_its_turn() {
        let office = test_cluster();
        let pods = pod_uids(office);
        let patch =
            |spec: &str| office.patch("pbxcluster", NAME, &format!(r#"{{"spec": {spec}}}"#));
        patch(r#"{"paused": true, "rollout": {"approval": "Manual"}}"#).unwrap();
        let _upgrade = Upgrade::begin(&office.cluster, 0);
        wait_progressing(office, "RolloutPaused");
        patch(r#"{"paused": false}"#).unwrap();
        let message = wait_progressing(office, "ApprovalNeeded");
        let command: Vec<&str> = message
            .split_once("kubectl ")
            .unwrap()
            .1
            .split(' ')
            .collect();
        office.cluster.kubectl(&command).unwrap();
        wait_progressing(office, "UpgradeQueued");
        assert_eq!(
            office.watcher.view().status.upgrade,
            Some(UpgradeState::Waiting)
        );
        assert_eq!(pod_uids(office), pods);
    }
}
