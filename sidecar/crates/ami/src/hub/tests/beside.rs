//! Originates that block their AMI session and so get a separate connection.

use super::*;

const CALL: &str = "Action: Originate\r\nChannel: x/y\r\nContext: c\r\nExten: e\r\nPriority: 1\r\nPreDialGoSub: sub,s,1(ran)";

#[test]
fn a_subroutine_before_dialling_is_run() {
    let mut world = World::ready();
    let client = world.login("all");
    world.send(
        client,
        &format!("{CALL}\r\nActionID: 5\r\n\r\nAction: Ping"),
    );
    assert_eq!(world.heard(), "");
    let aside = world.hub.take_asides().remove(0);
    let action = String::from_utf8(aside.action).unwrap();
    assert!(action.contains("PreDialGoSub: sub,s,1(ran)\r\n") && !action.contains("Async"));
    let answer =
        "Response: Success\r\nActionID: 5\r\nMessage: Originate successfully queued\r\n\r\n";
    let end = AsideEnd::Answered(answer.into());
    world.hub.aside_ended(aside.number, &end, world.now);
    assert_eq!(world.read(client), answer);
    world.next_id("Ping");
}

#[test]
fn one_that_was_not_made_or_is_unknown_is_told_so() {
    let mut world = World::ready();
    let client = world.login("all");
    for (end, told) in [
        (AsideEnd::NotSent("why".into()), "Message: why"),
        (AsideEnd::Unknown, "Outcome unknown"),
    ] {
        world.send(client, CALL);
        let number = world.hub.take_asides().remove(0).number;
        world.hub.aside_ended(number, &end, world.now);
        let answer = world.read(client);
        assert!(answer.starts_with("Response: Error") && answer.contains(told));
    }
}

#[test]
fn the_queue_has_it_run_too() {
    let mut world = World::ready();
    let submission = Submission {
        number: 3,
        action: format!("{CALL}\r\nAsync: true\r\n\r\n").into(),
        write: Classes::ALL,
        at_ms: 1_766_000_000_500,
    };
    world.hub.submit(submission, world.now);
    let number = world.hub.take_asides().remove(0).number;
    let end = AsideEnd::Answered(b"Response: Error\r\nMessage: Originate failed\r\n\r\n".to_vec());
    world.hub.aside_ended(number, &end, world.now);
    let outcome = world.hub.take_outcomes().remove(0);
    assert_eq!(
        (outcome.number, outcome.end),
        (3, End::Answered { is_success: false })
    );
    assert_eq!(
        first_in(&outcome.answer, "Message"),
        Some(&b"Originate failed"[..])
    );
}

#[test]
fn a_call_that_leads_nowhere_is_an_error() {
    let mut world = World::ready();
    let client = world.login("all");
    world.send(client, "Action: Originate\r\nChannel: x/y");
    assert!(
        world
            .read(client)
            .contains("requires 'Context' and 'Priority'")
    );
    let action = b"Action: Originate\r\nChannel: x/y\r\n\r\n".to_vec();
    let (number, write) = (1, Classes::ALL);
    world.hub.submit(
        Submission {
            number,
            action,
            write,
            at_ms: 0,
        },
        world.now,
    );
    let outcome = world.hub.take_outcomes().remove(0);
    assert!(matches!(outcome.end, End::Refused(_)));
    assert_eq!(world.heard(), "");
}
