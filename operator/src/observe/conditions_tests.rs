//! The conditions for blocked network paths, and for traffic that goes to the wrong node.

use pbx_crds::copies::CopyLevel;
use pbx_crds::report::ReportedRole;
use pbx_crds::status::WitnessStatus;

use super::*;
use crate::facts::{NetworkPath, TrafficFacts};
use crate::observe::status::{awaits_traffic, status_of};
use crate::testing::{
    drop_peer_link, now, observed, report_mut, set_voicemail_replica_level, take_over,
};

fn node<'a>(status: &'a PbxClusterStatus, name: &str) -> &'a NodeStatus {
    status.nodes.iter().find(|node| node.name == name).unwrap()
}

fn state(status: &PbxClusterStatus, name: &str) -> (NodeState, String) {
    let node = node(status, name);
    (node.state, node.detail.clone())
}

fn condition_state(status: &PbxClusterStatus, type_: &str) -> (String, String) {
    let found = status.conditions.iter().find(|one| one.type_ == type_);
    let found = found.unwrap();
    (found.status.clone(), found.reason.clone())
}

fn message(status: &PbxClusterStatus, type_: &str) -> String {
    let found = status.conditions.iter().find(|one| one.type_ == type_);
    found.unwrap().message.clone()
}

fn block_heartbeats(observed: &mut Observed, of: &str, by: &str) {
    drop_peer_link(observed, by);
    observed.blocked.insert(NetworkPath::Heartbeats {
        sender: of.into(),
        receiver: by.into(),
    });
}

/// We do not reach this one's sidecar.
fn disconnect_sidecar(observed: &mut Observed, name: &str) {
    report_mut(observed, name).is_connected = false;
    observed.blocked.insert(NetworkPath::Reports(name.into()));
}

fn status_and_reason(status: &str, reason: &str) -> (String, String) {
    (status.into(), reason.into())
}

#[test]
fn blocked_heartbeats_are_named_one_way_and_both_ways() {
    let mut observed = observed();
    block_heartbeats(&mut observed, "office-1", "office-0");
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        condition_state(&status, "Available"),
        status_and_reason("True", "NodeServes")
    );
    assert_eq!(
        condition_state(&status, "Redundant"),
        status_and_reason("False", "HeartbeatsBlocked")
    );
    assert_eq!(
        message(&status, "Redundant"),
        "office-0 does not hear office-1: open UDP 6940 between the pods"
    );
    assert_eq!(status.ready.as_deref(), Some("0/1"));
    block_heartbeats(&mut observed, "office-0", "office-1");
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        message(&status, "Redundant"),
        "office-1 does not hear office-0, office-0 does not hear office-1: open UDP 6940 between the pods"
    );
}

#[test]
fn a_standbys_own_problem_is_the_reason_before_there_is_proof() {
    let mut observed = observed();
    let report = &mut report_mut(&mut observed, "office-1").report;
    report.ready = false;
    report.problems = vec![Problem {
        reason: pbx_crds::Reason::HeartbeatsBlocked,
        message: "office-1 does not hear office-0".into(),
    }];
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        condition_state(&status, "Redundant"),
        status_and_reason("False", "HeartbeatsBlocked")
    );
}

#[test]
fn unreachable_standby_is_reported_from_its_peers_reports() {
    let mut observed = observed();
    disconnect_sidecar(&mut observed, "office-1");
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        state(&status, "office-1"),
        (NodeState::Standby, "Unreachable".into())
    );
    assert_eq!(node(&status, "office-1").health, None);
    assert_eq!(
        condition_state(&status, "Redundant"),
        status_and_reason("True", "SidecarUnreachable")
    );
    assert!(message(&status, "Redundant").contains("cannot reach TCP 8081 of office-1"));
    let peers = report_mut(&mut observed, "office-0")
        .report
        .peers
        .iter_mut();
    peers.flatten().for_each(|peer| peer.ready = false);
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        condition_state(&status, "Redundant"),
        status_and_reason("False", "SidecarUnreachable")
    );
}

#[test]
fn unreachable_active_is_available_while_a_peer_confirms_it() {
    let mut observed = observed();
    take_over(&mut observed);
    let old = &mut report_mut(&mut observed, "office-0").report;
    (old.role, old.epoch) = (ReportedRole::Standby, 5);
    old.active = Some("office-1".into());
    disconnect_sidecar(&mut observed, "office-1");
    let (status, _) = status_of(&observed, now());
    assert_eq!(status.active.as_deref(), Some("office-1"));
    assert_eq!(
        condition_state(&status, "Available"),
        status_and_reason("True", "SidecarUnreachable")
    );
    disconnect_sidecar(&mut observed, "office-0");
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        status.active.as_deref(),
        Some("office-1"),
        "it took the traffic"
    );
    assert_eq!(
        condition_state(&status, "Available"),
        status_and_reason("Unknown", "SidecarUnreachable")
    );
}

#[test]
fn failing_commands_cost_redundancy_and_an_address_elsewhere_availability() {
    for (node, reason, expected) in [
        ("office-0", "AddressElsewhere", ["False", "True"]),
        ("office-0", "CommandFailed", ["True", "True"]),
        ("office-1", "CommandFailed", ["True", "False"]),
    ] {
        let mut observed = observed();
        report_mut(&mut observed, node).report.problems = vec![Problem {
            reason: pbx_crds::Reason::named(reason),
            message: "refused".into(),
        }];
        let (status, _) = status_of(&observed, now());
        let found = ["Available", "Redundant"].map(|type_| condition_state(&status, type_).0);
        assert_eq!(found, expected, "{node} {reason}");
        assert_eq!(summary::problem(&observed, &status).unwrap(), reason);
    }
}

#[test]
fn an_active_without_traffic_is_not_available() {
    let mut observed = observed();
    observed.traffic = Some(TrafficFacts::default());
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        condition_state(&status, "Available"),
        status_and_reason("False", "TrafficFailed")
    );
    assert!(message(&status, "Available").contains("the traffic goes to nobody"));
    assert!(awaits_traffic(&observed, &status));
    let mut refused = observed.clone();
    refused.objects.problem = Some(Problem::new(Reason::ServiceRefused, "no IPv4".to_owned()));
    assert_eq!(
        status_of(&refused, now()).0.summary.unwrap(),
        "ServiceRefused"
    );
    observed.traffic = None;
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        condition_state(&status, "Available").0,
        "True",
        "addresses float"
    );
}

#[test]
fn an_active_that_answers_nobody_is_not_available() {
    let mut observed = observed();
    let report = &mut report_mut(&mut observed, "office-0").report;
    report.detail = "NoSip".into();
    report.problems = vec![Problem {
        reason: pbx_crds::Reason::SipSilent,
        message: "Asterisk on office-0 answers no SIP".into(),
    }];
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        condition_state(&status, "Available"),
        status_and_reason("False", "SipSilent")
    );

    let report = &mut report_mut(&mut observed, "office-0").report;
    report.detail = "Serving".into();
    report.problems = vec![Problem {
        reason: pbx_crds::Reason::SipMissing,
        message: "Asterisk on office-0 does not answer at the transports tls".into(),
    }];
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        condition_state(&status, "Available"),
        status_and_reason("True", "SipMissing")
    );
    assert!(message(&status, "Available").contains("office-0 serves; Asterisk"));
}

#[test]
fn seat_that_needs_an_administrator_is_reported_with_the_command() {
    let mut observed = observed();
    let report = &mut report_mut(&mut observed, "office-1").report;
    report.ready = false;
    report.detail = "Quarantined".into();
    let own = observed.pods["office-1"].uid.clone();
    let mut with_seat_of = |uid: &str| {
        observed.status.witness = Some(WitnessStatus {
            seats: vec![String::new(), uid.into()],
            node_names: vec![String::new(), "node-7".into()],
            ..WitnessStatus::default()
        });
        message(&status_of(&observed, now()).0, "Redundant")
    };
    let condition_state = with_seat_of("gone");
    assert!(
        condition_state.contains("kubectl taint node node-7 "),
        "{condition_state}"
    );
    let condition_state = with_seat_of(&own);
    assert!(!condition_state.contains("kubectl"), "{condition_state}");
}

#[test]
fn standby_with_an_outdated_replica_is_not_redundant() {
    let mut observed = observed();
    set_voicemail_replica_level(&mut observed, "office-1", CopyLevel::NotCopied);
    assert_eq!(
        condition_state(&status_of(&observed, now()).0, "Redundant").0,
        "True"
    );
    set_voicemail_replica_level(&mut observed, "office-1", CopyLevel::Behind);
    let (status, _) = status_of(&observed, now());
    assert_eq!(
        condition_state(&status, "Redundant"),
        ("False".into(), "CopyBehind".into())
    );
    assert_eq!(
        message(&status, "Redundant"),
        "office-1 has an outdated copy of voicemail: the disk is full"
    );
}
