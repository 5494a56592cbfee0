//! Answers are kept for a slow client; unsolicited events are bounded.

use super::*;

#[test]
fn a_long_list_is_kept_whole_for_one_who_reads_slowly() {
    let mut world = World::ready();
    let client = world.login("all");
    world.send(client, "Action: Status");
    let id = world.next_id("Status");
    world.say(&format!(
        "Response: Success\r\nActionID: {id}\r\nEventList: start\r\n\r\n"
    ));
    for number in 0..12_000 {
        world.say(&format!(
            "Event: Status\r\nActionID: {id}\r\nEntry: {number}.\r\nText: {}\r\n\r\n",
            "x".repeat(60)
        ));
    }
    world.say(&format!(
        "Event: StatusComplete\r\nActionID: {id}\r\nEventList: Complete\r\n\r\n"
    ));
    let mut heard = String::new();
    while !world.hub.unsent(client).is_empty() {
        let piece = world.hub.unsent(client);
        let length = piece.len().min(20_000);
        heard.push_str(std::str::from_utf8(&piece[..length]).unwrap());
        world.hub.sent(client, length);
        world.pass(Duration::from_secs(1));
        if !world.heard().is_empty() {
            world.say("Event: X\r\nPrivilege: call,all\r\n\r\n");
        }
    }
    assert!(heard.len() > 1_000_000 && heard.contains("StatusComplete"));
    let entries = heard
        .lines()
        .filter_map(|line| line.strip_prefix("Entry: "));
    assert!(entries.eq((0..12_000).map(|number| format!("{number}."))));
    assert!(!world.hub.is_over(client));
}

#[test]
fn one_who_does_not_read_its_answers_is_asked_for_no_more_of_them() {
    let mut world = World::ready();
    let client = world.login("all");
    let line = format!("Output: {}\r\n", "x".repeat(990));
    let mut answered = 0;
    for _ in 0..20 {
        world.send(client, "Action: Command\r\nCommand: x");
        let heard = world.heard();
        if heard.is_empty() {
            continue;
        }
        answered += 1;
        let id = id_in(&heard);
        world.say(&format!(
            "Response: Success\r\nActionID: {id}\r\n{}\r\n",
            line.repeat(200)
        ));
    }
    assert!(answered < 4, "{answered}");
    // Once the client reads, its remaining actions run.
    world.read(client);
    while answered < 20 {
        let heard = world.heard();
        assert!(!heard.is_empty(), "{answered}");
        let ids = heard
            .lines()
            .filter_map(|line| line.strip_prefix("ActionID: "));
        for id in ids {
            world.say(&format!("Response: Success\r\nActionID: {id}\r\n\r\n"));
            answered += 1;
        }
    }
    assert_eq!(world.read(client).matches("Response: Success").count(), 18);
}

#[test]
fn a_callers_text_is_not_replayed_as_fully_booted() {
    let mut world = World::ready();
    world.say("Event: Newchannel\r\nPrivilege: call,all\r\nCallerIDNum: 1\r\n\r\nEvent: FullyBooted\r\nPrivilege: system,all\r\nStatus: forged\r\n\r\n");
    let replayed = world.hub.upstream.fully_booted.as_deref().unwrap();
    assert!(!String::from_utf8_lossy(replayed).contains("forged"));
}
