//! Three to five nodes: who takes over, and the seat of a pod that ends in a hurry.

mod extended {
    use std::time::Duration;

    use pbx_crds::{Cause, PbxClusterStatus, names};
    use pbx_tests::ctl::kubectl_pbx;
    use pbx_tests::scenario::kills;
    use pbx_tests::site::seat;
    use pbx_tests::test_cluster::{NAME, NAMESPACE, TestCluster, apply, remove};
    use pbx_tests::troubles;
    use pbx_tests::watcher::View;

    use crate::support::test_cluster;

    const WHOLE_TIMEOUT: Duration = Duration::from_mins(2);

    /// The example with so many nodes. The usual one is back when this is dropped.
    struct SizedCluster {
        pbx: &'static TestCluster,
        nodes: u8,
    }

    impl SizedCluster {
        fn of(nodes: u8) -> Self {
            let pbx = test_cluster();
            remove(&pbx.cluster).unwrap();
            let manifest = include_str!("../../../../examples/office.yaml")
                .replace("\nspec:\n", &format!("\nspec:\n  nodes: {nodes}\n"));
            let office = Self { pbx, nodes };
            let namespace = ["--namespace", NAMESPACE];
            pbx.cluster.apply_text(&namespace, &manifest).unwrap();
            office.wait_whole("all nodes", |_| true);
            office
        }

        fn wait_whole(
            &self,
            what: &str,
            is_done: impl Fn(&PbxClusterStatus) -> bool,
        ) -> PbxClusterStatus {
            let all = format!("{0}/{0}", self.nodes - 1);
            let is_whole = |View { status, .. }: &View| {
                status.active.is_some() && status.ready.as_ref() == Some(&all) && is_done(status)
            };
            let found = self.pbx.watcher.wait_until(what, WHOLE_TIMEOUT, is_whole);
            found.unwrap().status
        }

        /// The status once the role has moved, and the former active stands by.
        fn after_move(&self, cause: impl FnOnce()) -> PbxClusterStatus {
            let before = self.pbx.watcher.view().status;
            cause();
            self.wait_whole("a move", |now| now.active_since != before.active_since)
        }

        fn run(&self, words: &[&str]) {
            let ran = kubectl_pbx(&self.pbx.cluster, NAMESPACE, words).unwrap();
            ran.assert(0, &[]);
        }

        /// Deletes the pods with this option, and waits until others have their seats.
        fn replace(&self, pods: &[String], option: &str) {
            let seats = |status: &PbxClusterStatus| status.witness.clone().unwrap().seats;
            let before = seats(&self.pbx.watcher.view().status);
            let mut words = vec!["delete", "pod", "--wait=false", "-n", NAMESPACE, option];
            words.extend(pods.iter().map(String::as_str));
            self.pbx.cluster.kubectl(&words).unwrap();
            self.wait_whole(&format!("new pods for {pods:?}"), |status| {
                let (now, mut changed) = (seats(status), pods.iter().map(|it| seat(it).unwrap()));
                changed.all(|seat| !now[seat].is_empty() && now[seat] != before[seat])
            });
        }
    }

    impl Drop for SizedCluster {
        fn drop(&mut self) {
            let cluster = &self.pbx.cluster;
            if let Err(error) = remove(cluster).and_then(|()| apply(cluster)) {
                eprintln!("the usual PBX is not back: {error:#}");
            }
        }
    }

    fn each_move_ends_at_its_successor(nodes: u8) {
        let office = SizedCluster::of(nodes);
        let failovers = office.pbx.watcher.view().status.counts.failovers;
        for named in (1..nodes).rev().map(|seat| names::pod(NAME, seat)) {
            if office.pbx.active().unwrap() != named {
                let status = office.after_move(|| office.run(&["switchover", "--yes", &named]));
                let found = (status.active, status.last_cause, status.counts.failovers);
                assert_eq!(found, (Some(named), Some(Cause::Switchover), failovers));
            }
        }
        let status = office.after_move(|| office.run(&["drill", "--yes"]));
        assert_eq!(status.last_cause, Some(Cause::Drill));
        let active = seat(&office.pbx.active().unwrap()).unwrap();
        let delete = || drop(troubles::begin("delete-pod", office.pbx, active).unwrap());
        let status = office.after_move(delete);
        assert_eq!(status.last_cause, Some(Cause::PodDeleted));
        assert_eq!(status.counts.failovers, failovers);
        let status = office.after_move(|| drop(kills::kill_asterisk(office.pbx).unwrap()));
        assert_eq!(status.last_cause, Some(Cause::AsteriskExited));
    }

    #[test]
    fn among_four_nodes_each_move_ends_at_its_successor() {
        each_move_ends_at_its_successor(4);
    }

    #[test]
    fn among_five_nodes_each_move_ends_at_its_successor() {
        each_move_ends_at_its_successor(5);
    }

    #[test]
    fn pods_that_are_deleted_by_force_are_replaced_on_their_own_word() {
        let office = SizedCluster::of(3);
        let before = office.pbx.watcher.view().status.active_since;
        for standby in office.pbx.standbys().unwrap() {
            office.replace(&[standby], "--force");
        }
        assert_eq!(office.pbx.watcher.view().status.active_since, before);
        office.replace(&[office.pbx.active().unwrap()], "--force");
        office.replace(&[0, 1, 2].map(|seat| names::pod(NAME, seat)), "--force");
    }

    #[test]
    fn a_deleted_pod_that_kubelet_does_not_end_is_named_with_a_safe_step() {
        let office = SizedCluster::of(3);
        let pbx = office.pbx;
        for (pod, available) in [
            (pbx.standbys().unwrap().remove(0), "True"),
            (pbx.active().unwrap(), "Unknown"),
        ] {
            let before = pbx.watcher.view().status.witness.unwrap().seats;
            let at = seat(&pod).unwrap();
            let frozen = troubles::begin("freeze-kubelet", pbx, at).unwrap();
            drop(troubles::begin("force-delete-pod", pbx, at).unwrap());
            let is_named = |View { status, .. }: &View| {
                let of = |name| status.conditions.iter().find(|it| it.type_ == name);
                status.problem.as_deref() == Some("SeatTaken")
                    && of("Ready").is_some_and(|it| it.message.contains("see that its kubelet"))
                    && of("Available").is_some_and(|it| it.status == available)
            };
            let named = pbx.watcher.wait_until("SeatTaken", WHOLE_TIMEOUT, is_named);
            named.unwrap();
            drop(frozen);
            office.wait_whole("the new pod's seat", |status| {
                let now = &status.witness.as_ref().unwrap().seats[at];
                !now.is_empty() && *now != before[at]
            });
        }
    }

    /// An eviction under memory pressure has this grace period too.
    #[test]
    fn a_pod_that_can_say_nothing_is_replaced_on_the_word_of_kubelet() {
        let office = SizedCluster::of(3);
        let standby = office.pbx.standbys().unwrap().remove(0);
        let _frozen =
            troubles::begin("freeze-sidecar", office.pbx, seat(&standby).unwrap()).unwrap();
        office.replace(&[standby], "--grace-period=1");
    }
}
