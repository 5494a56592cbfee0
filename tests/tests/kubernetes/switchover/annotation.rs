//! Switchovers that the resource's annotation requests.

use pbx_crds::Cause;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};
use pbx_tests::scenario::planned_moves::{request_switchover, wait_state};
use pbx_tests::scenario::role_change::{Steps, observe};

use crate::support::test_cluster;

#[test]
fn annotation_triggers_switchover_and_status_reports_it() {
    for strategy in [SwitchoverStrategy::Immediate, SwitchoverStrategy::Drain] {
        let request = std::cell::RefCell::new(String::new());
        let cause = |office: &pbx_tests::test_cluster::TestCluster| {
            let (text, at) = request_switchover(office, &format!("any {strategy:?}"))?;
            *request.borrow_mut() = text;
            Ok(at)
        };
        let nothing = |_: &pbx_tests::test_cluster::TestCluster| Ok(());
        let steps = Steps {
            cause: &cause,
            repair: &nothing,
        };
        let before = test_cluster().watcher.view().status;
        let found = observe(test_cluster(), &steps).unwrap();
        println!("{strategy:?}: {found:?}");
        let switchover =
            wait_state(test_cluster(), &request.borrow(), SwitchoverState::Done).unwrap();
        assert_eq!(switchover.strategy, strategy);
        let after = test_cluster().watcher.view().status;
        assert_eq!(after.last_cause, Some(Cause::Switchover));
        assert_eq!(after.counts.switchovers, before.counts.switchovers + 1);
        assert_eq!(after.counts.failovers, before.counts.failovers);
    }
}
