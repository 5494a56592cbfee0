//! The votes of a node by whom it hears.

use std::time::Duration;

use pbx_core::{Epoch, Incarnation, LeaseContent, Occupant, Seats};

use super::*;
use crate::config::{Environment, load};
use crate::daemon::view_before_start;

fn checked(names: &[&str]) -> Checked {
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
    load(&file, &Environment::default()).unwrap_or_else(|error| panic!("{error}"))
}

/// A standby that hears these seats, and has heard all.
fn view(heard: &[usize]) -> CoreView {
    let mut view = CoreView {
        has_started: true,
        role: Role::Standby,
        is_peer_known: [true; pbx_core::MAX_NODES],
        ..view_before_start()
    };
    for seat in heard {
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
fn of_two_the_standby_wins_with_the_witness_unless_the_silent_one_holds_it() {
    let checked = checked(&["office-0", "office-1"]);
    let (alone, own) = (view(&[]), Seat(1));
    let mut hearing = Hearing::default();
    assert!(
        hearing.could_win(&checked, &alone, true),
        "the active is dead"
    );
    assert!(
        !hearing.could_win(&checked, &alone, false),
        "and the API server too"
    );
    assert!(hearing.could_win(&checked, &view(&[0]), false));
    hearing.on_lease(own, &lease(Some(0), 5));
    assert!(!hearing.could_win(&checked, &alone, true));
    assert_eq!(
        hearing.problem(&checked, &alone, true),
        None,
        "it may be dead since"
    );
    hearing.on_lease(own, &lease(Some(0), 6));
    hearing.on_lease(own, &lease(Some(0), 6));
    let problem = hearing.problem(&checked, &alone, true).unwrap();
    assert_eq!(problem.reason, HEARTBEATS_BLOCKED);
    assert_eq!(
        problem.message,
        "office-1 does not hear office-0: open UDP 6940 between the hosts"
    );
    hearing.on_view(&view(&[0]));
    assert!(
        hearing.could_win(&checked, &alone, true),
        "heard again: what was read is old"
    );
    hearing.on_lease(own, &lease(Some(0), 7));
    hearing.on_lease(own, &lease(None, 8));
    assert!(hearing.could_win(&checked, &alone, true));
}

#[test]
fn of_three_one_that_hears_nobody_could_not_take_over() {
    let checked = checked(&["office-0", "office-1", "office-2"]);
    let hearing = Hearing::default();
    assert!(hearing.could_win(&checked, &view(&[2]), true));
    let alone = view(&[]);
    assert!(!hearing.could_win(&checked, &alone, true));
    let problem = hearing.problem(&checked, &alone, true).unwrap();
    assert_eq!(problem.reason, HEARS_NOBODY);
    let starting = CoreView {
        is_peer_known: [false; pbx_core::MAX_NODES],
        ..alone
    };
    assert_eq!(hearing.problem(&checked, &starting, true), None);
}
