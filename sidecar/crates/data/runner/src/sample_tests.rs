//! What the sidecar, the runner and the database's `check` of a released version said. After an upgrade each may run on for a while.

use pbx_testkit::samples::assert_round_trip;

use super::contract::Check;
use super::dumps::Answer;
use super::protocol::{Order, States};

#[test]
fn socket() {
    assert_round_trip::<Order>(include_str!("samples/0.3.0/orders.jsonl"));
    assert_round_trip::<States>(include_str!("samples/0.3.0/states.json"));
    assert_round_trip::<States>(include_str!("samples/0.4.0/states.json"));
}

#[test]
fn answers_to_a_request_for_a_dump() {
    assert_round_trip::<Answer>(include_str!("samples/0.4.0/dump-answers.jsonl"));
}

#[test]
fn check_means_what_it_meant() {
    let states: States = serde_json::from_str(include_str!("samples/0.3.0/states.json")).unwrap();
    let check = Check::parse(include_str!("samples/0.3.0/check.txt")).unwrap();
    assert_eq!(states["mariadb"].check, Some(check));
}

#[test]
fn check_of_a_gui_has_its_warning() {
    let check = Check::parse(include_str!("samples/0.4.0/check.txt")).unwrap();
    assert!(!check.is_leader && check.level.is_none());
    let [warning] = &check.warnings[..] else {
        panic!("{check:?}");
    };
    assert!(warning.starts_with("this server would serve without the file /etc/fail2ban"));
}
