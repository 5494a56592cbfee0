//! A recovery places no new call.

use super::*;

#[test]
fn call_with_an_outbound_proxy_ends_at_once_and_is_counted() {
    let (mut successor, first) = promoted_with(legs_of_call());
    assert_eq!(&*redial(&first).first.endpoint, "alice");
    successor.on_unrecoverable(at(20), &redial(&first).leg, Unrecoverable::OutboundProxy);
    let steps = [at(20), at(21)]
        .map(|now| steps(&mut successor, now))
        .concat();
    assert_eq!(steps[0], Step::Unrecoverable(Unrecoverable::OutboundProxy));
    assert_eq!(byes(&steps).len(), 2);
    let is_lost = |step: &Step| matches!(step, Step::Lost(loss) if loss.recovered == 0);
    assert!(steps.iter().any(is_lost), "{steps:?}");
}

#[test]
fn dial_string_that_asterisk_would_cut_is_not_dialled() {
    let mut legs = legs_of_call();
    legs[0].endpoint = Some("x".repeat(200).into());
    let (_, steps) = promoted_with(legs);
    assert_eq!(steps[0], Step::Unrecoverable(Unrecoverable::LongUri));
    assert_eq!(byes(&steps).len(), 2);
}

#[test]
fn redirection_reaches_the_pbx_without_a_target() {
    let (mut successor, first) = promoted_with(legs_of_call());
    respond_to_reinvite(
        &mut successor,
        ALICE,
        &dial_strings(&first)[0],
        "1",
        "302 Moved",
    );
    let (_, _, response) = sent(&steps(&mut successor, at(20)));
    assert!(response.starts_with("SIP/2.0 302"), "{response}");
    assert!(!response.contains("Contact"), "{response}");
}
