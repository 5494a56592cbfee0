//! Which evidence proves that a path is blocked.

use super::*;
use crate::testing::{ago, drop_peer_link, observed, pod_mut, report_mut, uid};

fn heartbeats(of: &str, by: &str) -> NetworkPath {
    NetworkPath::Heartbeats {
        sender: of.into(),
        receiver: by.into(),
    }
}

#[test]
fn heartbeats_are_blocked_if_a_node_silent_to_its_peer_still_reports() {
    let (mut observed, mut paths) = (observed(), BlockedPathDetector::default());
    paths.on_alive(&uid("office-0"), ago(21));
    assert!(paths.blocked(&observed, ago(21)).is_empty());
    assert!(!paths.has_suspicion());
    drop_peer_link(&mut observed, "office-1");
    assert!(
        paths.blocked(&observed, ago(20)).is_empty(),
        "it may be dead"
    );
    assert!(paths.has_suspicion());
    paths.on_alive(&uid("office-0"), ago(19));
    assert!(
        paths.blocked(&observed, ago(19)).is_empty(),
        "said before it died"
    );
    paths.on_alive(&uid("office-0"), ago(15));
    let blocked = paths.blocked(&observed, ago(15));
    assert_eq!(blocked, [heartbeats("office-0", "office-1")].into());
    report_mut(&mut observed, "office-0").is_connected = false;
    assert!(
        paths.blocked(&observed, ago(10)).is_empty(),
        "it fell silent to us too"
    );
}

#[test]
fn terminating_node_is_not_suspected() {
    let (mut observed, mut paths) = (observed(), BlockedPathDetector::default());
    drop_peer_link(&mut observed, "office-1");
    report_mut(&mut observed, "office-0").report.terminating = true;
    assert!(paths.blocked(&observed, ago(20)).is_empty());
    assert!(!paths.has_suspicion());
}

#[test]
fn a_sidecar_that_others_hear_and_we_do_not_reach_is_unreachable() {
    let (mut observed, mut paths) = (observed(), BlockedPathDetector::default());
    report_mut(&mut observed, "office-1").is_connected = false;
    assert!(paths.blocked(&observed, ago(20)).is_empty());
    paths.on_failure(&uid("office-1"), ago(19));
    assert!(paths.blocked(&observed, ago(19)).is_empty(), "begun before");
    paths.on_failure(&uid("office-1"), ago(17));
    let blocked = paths.blocked(&observed, ago(17));
    assert_eq!(blocked, [NetworkPath::Reports("office-1".into())].into());
    drop_peer_link(&mut observed, "office-0");
    assert!(paths.blocked(&observed, ago(16)).is_empty(), "it is dead");
}

#[test]
fn pod_readiness_decides_without_peer_reports() {
    let (mut observed, mut paths) = (observed(), BlockedPathDetector::default());
    observed.reports.clear();
    pod_mut(&mut observed, "office-1").is_ready = false;
    paths.blocked(&observed, ago(20));
    for name in ["office-0", "office-1"] {
        paths.on_failure(&uid(name), ago(10));
    }
    let blocked = paths.blocked(&observed, ago(10));
    assert_eq!(blocked, [NetworkPath::Reports("office-0".into())].into());
}

#[test]
fn sidecar_whose_report_is_unreadable_is_not_called_a_blocked_port() {
    let (mut observed, mut paths) = (observed(), BlockedPathDetector::default());
    report_mut(&mut observed, "office-1").is_connected = false;
    paths.blocked(&observed, ago(20));
    paths.on_unreadable(&uid("office-1"), ago(17), "missing field `role`".into());
    observed.blocked = paths.blocked(&observed, ago(17));
    let problem = problem_of(&observed, "office-1").unwrap();
    assert_eq!(problem.reason, "ReportUnreadable");
    assert!(problem.message.contains("(missing field `role`): upgrade"));
    paths.on_failure(&uid("office-1"), ago(10));
    observed.blocked = paths.blocked(&observed, ago(10));
    let problem = problem_of(&observed, "office-1").unwrap();
    assert_eq!(problem.reason, "SidecarUnreachable");
}
