//! Whether a node can win an election, given its live peers.

use std::time::Duration;

use pbx_core::{Epoch, Incarnation, LeaseContent, Occupant, Seats};

use super::*;
use crate::config::Environment;
use crate::config::accepted::Source;
use crate::daemon::view_before_start;

fn config(names: &[&str]) -> ValidatedConfig {
    let folder = tempfile::tempdir().unwrap();
    let (key, file) = (
        folder.path().join("key"),
        folder.path().join("sidecar.yaml"),
    );
    std::fs::write(&key, [7; 32]).unwrap();
    let nodes: Vec<String> = names
        .iter()
        .enumerate()
        .map(|(at, name)| format!("{{name: {name}, address: '127.0.0.1:{}'}}", 6940 + at))
        .collect();
    let text = format!(
        "cluster: office\nnode: office-1\nnodes: [{}]\nheartbeat: {{keyFile: {}}}\nasterisk: {{userDirs: []}}\nkubernetes: {{namespace: default, lease: office-witness}}\n",
        nodes.join(", "),
        key.display()
    );
    std::fs::write(&file, text).unwrap();
    Source::of_file(&file)
        .unwrap()
        .load(&Environment::default())
        .unwrap_or_else(|error| panic!("{error}"))
}

/// A standby for which these seats are up, and which has seen all seats before.
fn view(live_seats: &[usize]) -> CoreView {
    let mut view = CoreView {
        has_started: true,
        role: Role::Standby,
        is_peer_known: [true; pbx_core::MAX_NODES],
        ..view_before_start(pbx_core::Timing::default())
    };
    for seat in live_seats {
        view.is_peer_up[*seat] = true;
    }
    view
}

fn lease(holder: Option<u8>, version: u64) -> LeaseView {
    let holder = holder.map_or(Holder::Nobody, |seat| Holder::Node {
        seat: Seat(seat),
        occupant: Occupant(1),
        incarnation: Incarnation(1),
    });
    let seats = Seats {
        count: 2,
        occupants: [None; pbx_core::MAX_NODES],
        requested: [false; pbx_core::MAX_NODES],
    };
    LeaseView {
        uid: 1,
        version,
        content: LeaseContent {
            holder,
            epoch: Epoch(1),
            hold: Duration::from_secs(1),
            seats,
        },
    }
}

#[test]
fn standby_of_two_wins_with_witness_unless_silent_peer_holds_it() {
    let config = config(&["office-0", "office-1"]);
    let (alone, own) = (view(&[]), Seat(1));
    let mut diagnosis = QuorumDiagnosis::default();
    assert!(
        diagnosis.can_win_election(&config, &alone, true),
        "the active is dead"
    );
    assert!(
        !diagnosis.can_win_election(&config, &alone, false),
        "and the API server too"
    );
    assert!(diagnosis.can_win_election(&config, &view(&[0]), false));
    diagnosis.on_lease(BootTime(0), own, &lease(Some(0), 5));
    assert!(!diagnosis.can_win_election(&config, &alone, true));
    assert_eq!(
        diagnosis.problem(&config, &alone, true),
        None,
        "it may be dead since"
    );
    diagnosis.on_lease(BootTime(0), own, &lease(Some(0), 6));
    diagnosis.on_lease(BootTime(0), own, &lease(Some(0), 6));
    let problem = diagnosis.problem(&config, &alone, true).unwrap();
    assert_eq!(problem.reason, "HeartbeatsBlocked");
    assert_eq!(
        problem.message,
        "office-1 does not hear office-0: open UDP 6940 between the hosts"
    );
    diagnosis.on_lease(BootTime(0).after(RENEWAL_LIFETIME), own, &lease(Some(0), 6));
    let problem = diagnosis.problem(&config, &alone, true);
    assert_eq!(problem, None, "it has stopped renewing");
    diagnosis.on_view(&view(&[0]));
    assert!(
        diagnosis.can_win_election(&config, &alone, true),
        "the peer is up again: the Lease that was read is stale"
    );
    diagnosis.on_lease(BootTime(0), own, &lease(Some(0), 7));
    diagnosis.on_lease(BootTime(0), own, &lease(None, 8));
    assert!(diagnosis.can_win_election(&config, &alone, true));
}

#[test]
fn isolated_node_of_three_cannot_win() {
    let config = config(&["office-0", "office-1", "office-2"]);
    let diagnosis = QuorumDiagnosis::default();
    assert!(diagnosis.can_win_election(&config, &view(&[2]), true));
    let alone = view(&[]);
    assert!(!diagnosis.can_win_election(&config, &alone, true));
    let problem = diagnosis.problem(&config, &alone, true).unwrap();
    assert_eq!(problem.reason, "HearsNobody");
    let starting = CoreView {
        is_peer_known: [false; pbx_core::MAX_NODES],
        ..alone
    };
    assert_eq!(diagnosis.problem(&config, &starting, true), None);
}
