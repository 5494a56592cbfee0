//! A recovery shows no number that was withheld.

use super::*;
use crate::application::PRESENTATION;

/// The redial of the call between Alice and Bob, after the old PBX has sent Bob an UPDATE with these headers.
fn recovered_after(headers: &str) -> (Tracker, Vec<Step>) {
    let (mut active, _) = pair();
    let (from, to) = ("<sip:alice@h>;tag=q1", "<sip:bob@h>;tag=b");
    let more = format!("CSeq: 31 UPDATE\r\n{headers}");
    let update = message("UPDATE sip:bob SIP/2.0", from, to, "1-out", &more);
    capture(&mut active, PBX, BOB, &update);
    promoted_with(active.greeting().remove(0).legs)
}

/// Whether the first and the second phone's own number is withheld.
fn withheld(steps: &[Step]) -> [bool; 2] {
    let redial = redial(steps);
    let second = matches!(&redial.destination, Destination::Partner(it) if it.is_withheld);
    [redial.first.is_withheld, second]
}

#[test]
fn relay_repeats_the_old_identity_in_place_of_the_new_one() {
    let identity = "P-Asserted-Identity: <sip:office@h>\r\nPrivacy: id\r\n";
    let (mut successor, steps) = recovered_after(identity);
    let [alice, bob] = dial_strings(&steps);
    let to_alice = accept_reinvite(&mut successor, ALICE, &alice, "1");
    super::steps(&mut successor, at(20));
    let to_bob = accept_reinvite(&mut successor, BOB, &bob, "2");
    assert!(to_bob.contains(identity), "{to_bob}");
    assert!(!(to_alice + &to_bob).contains("desk"));
}

#[test]
fn privacy_in_any_header_withholds_the_partners_number() {
    for (headers, is_withheld) in [
        ("Privacy: id", true),
        ("Privacy: user;header", true),
        ("Remote-Party-ID: <sip:1@h>;privacy=full", true),
        ("Privacy: none", false),
        ("Remote-Party-ID: <sip:1@h>;privacy=off", false),
        ("P-Asserted-Identity: <sip:1@h>", false),
    ] {
        let (_, steps) = recovered_after(headers);
        assert_eq!(withheld(&steps), [is_withheld, false], "{headers}");
    }
    let mut legs = legs_of_call();
    legs[1].local = "\"Anonymous\" <sip:account@h>".into();
    assert_eq!(withheld(&promoted_with(legs).1), [true, false]);
}

#[test]
fn call_from_an_older_release_counts_as_withheld() {
    let mut legs = legs_of_call();
    for leg in &mut legs {
        leg.identity = None;
    }
    let (mut successor, steps) = promoted_with(legs);
    assert_eq!(withheld(&steps), [true, true]);
    let invite = accept_reinvite(&mut successor, ALICE, &dial_strings(&steps)[0], "1");
    assert!(!invite.contains("desk"), "{invite}");
}

#[test]
fn single_caller_is_withheld_unless_known_to_be_allowed() {
    for (presentation, is_withheld) in [
        (Some("allowed_not_screened"), false),
        (Some("prohib_passed_screen"), true),
        (None, true),
    ] {
        let mut application = Application::example("Queue", "help").unwrap();
        application
            .variables
            .push(("CALLERID(num)".into(), "1".into()));
        let variable = presentation.map(|value| (PRESENTATION.into(), value.into()));
        application.variables.extend(variable);
        let (_, steps) = promoted_in(application);
        assert_eq!(withheld(&steps)[0], is_withheld, "{presentation:?}");
    }
}
