//! Answers are kept for a slow client; unsolicited events are bounded.

use super::*;

#[test]
fn a_slow_client_gets_a_long_list_completely() {
    let mut world = World::ready();
    let client = world.login("all");
    world.send(client, "Action: Status");
    let id = world.next_id("Status");
    world.asterisk_sends(&format!(
        "Response: Success\r\nActionID: {id}\r\nEventList: start\r\n\r\n"
    ));
    for number in 0..12_000 {
        world.asterisk_sends(&format!(
            "Event: Status\r\nActionID: {id}\r\nEntry: {number}.\r\nText: {}\r\n\r\n",
            "x".repeat(60)
        ));
    }
    world.asterisk_sends(&format!(
        "Event: StatusComplete\r\nActionID: {id}\r\nEventList: Complete\r\n\r\n"
    ));
    let mut received = String::new();
    while !world.hub.unsent(client).is_empty() {
        let piece = world.hub.unsent(client);
        let length = piece.len().min(20_000);
        received.push_str(std::str::from_utf8(&piece[..length]).unwrap());
        world.hub.sent(client, length);
        world.advance(Duration::from_secs(1));
        if !world.sent_to_asterisk().is_empty() {
            world.asterisk_sends("Event: X\r\nPrivilege: call,all\r\n\r\n");
        }
    }
    assert!(received.len() > 1_000_000 && received.contains("StatusComplete"));
    let entries = received
        .lines()
        .filter_map(|line| line.strip_prefix("Entry: "));
    assert!(entries.eq((0..12_000).map(|number| format!("{number}."))));
    assert!(!world.hub.should_close(client));
}

#[test]
fn actions_of_a_client_that_does_not_read_are_held_back() {
    let mut world = World::ready();
    let client = world.login("all");
    let line = format!("Output: {}\r\n", "x".repeat(990));
    let mut answered = 0;
    for _ in 0..20 {
        world.send(client, "Action: Command\r\nCommand: x");
        let received = world.sent_to_asterisk();
        if received.is_empty() {
            continue;
        }
        answered += 1;
        let id = id_in(&received);
        world.asterisk_sends(&format!(
            "Response: Success\r\nActionID: {id}\r\n{}\r\n",
            line.repeat(200)
        ));
    }
    assert!(answered < 4, "{answered}");
    // Once the client reads, its remaining actions run.
    world.read(client);
    while answered < 20 {
        let received = world.sent_to_asterisk();
        assert!(!received.is_empty(), "{answered}");
        let ids = received
            .lines()
            .filter_map(|line| line.strip_prefix("ActionID: "));
        for id in ids {
            world.asterisk_sends(&format!("Response: Success\r\nActionID: {id}\r\n\r\n"));
            answered += 1;
        }
    }
    assert_eq!(world.read(client).matches("Response: Success").count(), 18);
}

#[test]
fn a_callers_text_is_not_replayed_as_fully_booted() {
    let mut world = World::ready();
    world.asterisk_sends("Event: Newchannel\r\nPrivilege: call,all\r\nCallerIDNum: 1\r\n\r\nEvent: FullyBooted\r\nPrivilege: system,all\r\nStatus: forged\r\n\r\n");
    let replayed = world.hub.upstream.fully_booted.as_deref().unwrap();
    assert!(!String::from_utf8_lossy(replayed).contains("forged"));
}
