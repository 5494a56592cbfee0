//! The preferred node takes the role back.

use std::time::Duration;

use pbx_crds::Cause;
use pbx_crds::switchover::SwitchoverState;
use pbx_tests::bare_hosts::{BareHosts, last_cause, settings, wait_for_other, wait_state};

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn failback_is_a_planned_move() {
    let mut settings = settings("failback");
    settings.failover.preferred_node = Some("pbx-2".into());
    let hosts = BareHosts::start_with(settings).unwrap();
    let mut other = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    if other == 2 {
        hosts.request_switchover(2, "any").unwrap();
        other = wait_for_other(&hosts, 2, WAIT_TIMEOUT).unwrap();
    }
    assert_eq!(wait_for_other(&hosts, other, WAIT_TIMEOUT).unwrap(), 2);
    let done = wait_state(&hosts, other, SwitchoverState::Done).unwrap();
    assert_eq!(done.requested_by, "failover.preferredNode");
    assert_eq!(
        last_cause(&hosts.report(2).unwrap()),
        Some(Cause::Preferred)
    );
}
