//! Originates that block their AMI session and so get a separate connection.

use super::*;

const CALL: &str = "Action: Originate\r\nChannel: x/y\r\nContext: c\r\nExten: e\r\nPriority: 1\r\nPreDialGoSub: sub,s,1(ran)";

#[test]
fn predialgosub_uses_a_dedicated_connection() {
    let mut world = World::ready();
    let client = world.login("all");
    world.send(
        client,
        &format!("{CALL}\r\nActionID: 5\r\n\r\nAction: Ping"),
    );
    assert_eq!(world.sent_to_asterisk(), "");
    let dedicated = world.hub.take_dedicated().remove(0);
    let action = String::from_utf8(dedicated.action).unwrap();
    assert!(action.contains("PreDialGoSub: sub,s,1(ran)\r\n") && !action.contains("Async"));
    let answer =
        "Response: Success\r\nActionID: 5\r\nMessage: Originate successfully queued\r\n\r\n";
    let end = DedicatedOutcome::Answered(answer.into());
    world
        .hub
        .on_dedicated_outcome(dedicated.number, &end, world.now);
    assert_eq!(world.read(client), answer);
    world.next_id("Ping");
}

#[test]
fn an_unsent_or_unknown_originate_is_an_error() {
    let mut world = World::ready();
    let client = world.login("all");
    for (end, expected) in [
        (DedicatedOutcome::NotSent("why".into()), "Message: why"),
        (DedicatedOutcome::Unknown, "Outcome unknown"),
    ] {
        world.send(client, CALL);
        let number = world.hub.take_dedicated().remove(0).number;
        world.hub.on_dedicated_outcome(number, &end, world.now);
        let answer = world.read(client);
        assert!(answer.starts_with("Response: Error") && answer.contains(expected));
    }
}

#[test]
fn a_queued_predialgosub_uses_a_dedicated_connection() {
    let mut world = World::ready();
    let submission = Submission {
        number: 3,
        action: format!("{CALL}\r\nAsync: true\r\n\r\n").into(),
        write: Classes::ALL,
        at_ms: 1_766_000_000_500,
    };
    world.hub.submit(submission, world.now);
    let number = world.hub.take_dedicated().remove(0).number;
    let end = DedicatedOutcome::Answered(
        b"Response: Error\r\nMessage: Originate failed\r\n\r\n".to_vec(),
    );
    world.hub.on_dedicated_outcome(number, &end, world.now);
    let outcome = world.hub.take_outcomes().remove(0);
    assert_eq!(
        (outcome.number, outcome.completion),
        (3, Completion::Answered { is_success: false })
    );
    assert_eq!(
        first_header(&outcome.answer, "Message"),
        Some(&b"Originate failed"[..])
    );
}

#[test]
fn an_originate_without_a_target_is_an_error() {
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
    assert!(matches!(outcome.completion, Completion::Refused(_)));
    assert_eq!(world.sent_to_asterisk(), "");
}
