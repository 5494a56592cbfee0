//! Containers that kubelet starts again in the same pod.

mod extended {
    use std::time::Duration;

    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::scenario::pods::{pod_uids, wait_pods_replaced};
    use pbx_tests::scenario::storage::{console, folder_of, write_file};
    use pbx_tests::test_cluster::{NAMESPACE, TestCluster};
    use pbx_tests::troubles;

    use crate::support::ephemeral_cluster;

    const TIMEOUT: Duration = Duration::from_secs(90);
    const SPOOL: &str = "/var/spool/asterisk";
    const MESSAGE: &str = "voicemail/default/100/INBOX/msg0000.txt";

    /// Returns once each of `nodes` runs a new Asterisk, and the cluster is whole.
    fn restart(office: &TestCluster, trouble: &str, nodes: &[usize]) {
        let asterisk = |node: &usize| office.asterisk_of(&office.pod_at(*node)?);
        let before: Vec<_> = nodes.iter().map(|node| asterisk(node).unwrap()).collect();
        for node in nodes {
            drop(troubles::begin(trouble, office, *node).unwrap());
        }
        let is_new = |node| asterisk(node).is_ok_and(|it| !before.contains(&it));
        let what = format!("a new Asterisk on {nodes:?} after {trouble}");
        wait_until(&what, TIMEOUT, || Ok(nodes.iter().all(is_new))).unwrap();
        office.wait_healthy().unwrap();
    }

    #[test]
    fn pods_without_volumes_return_with_their_data_and_can_still_be_deleted_by_force() {
        let office = ephemeral_cluster();
        let (pods, active) = (pod_uids(office), office.active().unwrap());
        console(office, &active, "database put CF 100 200").unwrap();
        let spool = |pod: &str| folder_of(office, pod, SPOOL).unwrap();
        write_file(&spool(&active), MESSAGE, "[message]\n").unwrap();
        let has_data = |pod: &&str| {
            let key = console(office, pod, "database get CF 100").unwrap();
            key.contains("Value: 200") && spool(pod).join(MESSAGE).exists()
        };
        let names = ["office-0", "office-1"];
        wait_until("the copies", TIMEOUT, || Ok(names.iter().all(has_data))).unwrap();

        let (namespace, client) = office.client().unwrap();
        let call = || Call::begin_with_audio(&namespace, client, office.service().unwrap(), "100");
        let mut lasting = call().unwrap();
        std::thread::scope(|scope| {
            let node = usize::from(active == names[1]);
            scope.spawn(move || restart(office, "restart-asterisk-container", &[node]));
            lasting.wait_reinvite(TIMEOUT).unwrap();
        });
        lasting.hang_up().unwrap();
        restart(office, "restart-containers", &[0, 1]);

        assert_eq!(pod_uids(office), pods);
        assert!(names.iter().all(has_data));
        assert_eq!(
            office.wait_healthy().unwrap().status.data.unwrap().lost_at,
            None
        );
        wait_until("an answered call", TIMEOUT, || {
            Ok(call().and_then(Call::hang_up).is_ok())
        })
        .unwrap();

        // Only the word of the sidecars that have returned frees both seats.
        let delete = ["delete", "pods", "--force", "--namespace", NAMESPACE];
        office
            .cluster
            .kubectl(&[&delete[..], &names].concat())
            .unwrap();
        wait_pods_replaced(office, &pods).unwrap();
        let seated = office.watcher.wait_until("new occupants", TIMEOUT, |view| {
            let mut seats = view.status.witness.iter().flat_map(|it| &it.seats);
            seats.all(|uid| !uid.is_empty() && !pods.contains(uid))
        });
        seated.unwrap();
        office.wait_healthy().unwrap();
    }
}
