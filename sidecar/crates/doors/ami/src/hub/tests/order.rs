//! Answers keep the order of the actions: Asterisk's answers, the hub's own, and those after a synchronous Originate.

use super::*;

/// Checks that Asterisk was sent `action`, and answers it.
fn answer(world: &mut World, action: &str, line: &str) {
    let id = world.next_id(action);
    world.asterisk_sends(&format!(
        "Response: Success\r\nActionID: {id}\r\n{line}\r\n\r\n"
    ));
}

/// The value of the first line of each message.
fn kinds(text: &str) -> Vec<&str> {
    let messages = text.split("\r\n\r\n").filter(|text| !text.is_empty());
    messages
        .filter_map(|message| message.lines().next()?.split(": ").nth(1))
        .collect()
}

#[test]
fn pipelined_actions_are_answered_before_logoff() {
    let mut world = World::ready();
    let client = world.open();
    world.send(
        client,
        "Action: Login\r\nUsername: all\r\nSecret: all-secret\r\nEvents: off\r\n\r\nAction: Command\r\nCommand: x\r\n\r\nAction: Logoff",
    );
    assert_eq!(kinds(&world.read(client)), ["Success"]);
    assert!(!world.hub.should_close(client));
    answer(&mut world, "Command", "Output: done");
    let output = world.read(client);
    assert!(output.contains("Output: done") && kinds(&output) == ["Success", "Goodbye"]);
    assert!(world.hub.should_close(client));
}

#[test]
fn the_hubs_own_answers_wait_for_the_answers_before() {
    let mut world = World::ready();
    let client = world.login("all");
    world.send(
        client,
        "Action: Status\r\n\r\nAction: Foo\r\n\r\nAction: Events\r\nEventMask: off\r\n\r\nAction: Ping\r\n\r\nhalf a line\r\n\r\nAction: Ping",
    );
    assert_eq!(world.read(client), "");
    answer(&mut world, "Status", "Message: first");
    answer(&mut world, "Ping", "Ping: second");
    answer(&mut world, "Ping", "Ping: third");
    let output = world.read(client);
    let parts = [
        "first",
        "unknown command: Foo",
        "Events: Off",
        "second",
        "no header",
        "third",
    ];
    let positions: Vec<_> = parts
        .iter()
        .map(|part| output.find(part).unwrap())
        .collect();
    assert!(positions.is_sorted(), "{output}");
}

#[test]
fn actions_behind_a_synchronous_originate_are_done_after_its_outcome() {
    let mut world = World::ready();
    let (client, other) = (world.login("all"), world.login("all"));
    world.send(
        client,
        "Action: Originate\r\nChannel: x/y\r\nApplication: Wait\r\n\r\nAction: Status\r\n\r\nAction: Logoff",
    );
    let id = world.next_id("Originate");
    world.asterisk_sends(&format!(
        "Response: Success\r\nActionID: {id}\r\nMessage: queued\r\n\r\n"
    ));
    world.send(other, "Action: Ping");
    answer(&mut world, "Ping", "Ping: Pong");
    assert!(world.read(other).contains("Pong") && world.read(client).is_empty());
    world.asterisk_sends(&format!("Event: OriginateResponse\r\nPrivilege: call,all\r\nActionID: {id}\r\nResponse: Success\r\n\r\n"));
    answer(&mut world, "Status", "Message: status");
    let output = world.read(client);
    assert_eq!(
        kinds(&output),
        ["Success", "Success", "Goodbye"],
        "{output}"
    );
}

#[test]
fn an_action_that_asterisk_never_answers_blocks_nobody() {
    let mut world = World::ready();
    let client = world.login("all");
    world.send(client, "Action: Status\r\n\r\nAction: Logoff");
    world.next_id("Status");
    world.advance(Duration::from_secs(5));
    answer(&mut world, "Ping", "Ping: Pong");
    assert_eq!(kinds(&world.read(client)), ["Goodbye"]);
}

#[test]
fn a_half_closed_client_gets_its_answers() {
    let mut world = World::ready();
    let (client, idle) = (world.login("all"), world.login("all"));
    world.send(client, "Action: Status\r\n\r\nAction: Foo");
    for one in [client, idle] {
        world.hub.end_of_input(one, world.now);
        assert!(!world.hub.wants_input(one));
    }
    assert!(world.hub.should_close(idle) && !world.hub.should_close(client));
    answer(&mut world, "Status", "Message: first");
    let output = world.read(client);
    assert_eq!(kinds(&output), ["Success", "Error"], "{output}");
    assert!(world.hub.should_close(client));
}

#[test]
fn a_half_closed_client_gets_an_error_without_asterisk() {
    let mut world = World::new();
    let client = world.login("all");
    world.send(client, "Action: Ping");
    world.hub.end_of_input(client, world.now);
    assert!(!world.hub.should_close(client));
    world.advance(HOLD_TIMEOUT + TICK + TICK);
    assert!(world.read(client).contains("No Asterisk is connected"));
    assert!(world.hub.should_close(client));
}

#[test]
fn a_failed_login_of_a_half_closed_client_is_still_delayed() {
    let mut world = World::ready();
    let client = world.open();
    world.send(client, "Action: Login\r\nUsername: all\r\nSecret: x");
    world.hub.end_of_input(client, world.now);
    assert!(!world.hub.should_close(client) && world.read(client).is_empty());
    world.advance(Duration::from_secs(2));
    assert!(world.read(client).contains("Authentication failed") && world.hub.should_close(client));
}

/// `Status` prints the `ActionID` last, so the text after an empty line in a value has it.
#[test]
fn a_callers_text_in_an_entry_does_not_end_its_list() {
    for forged in [
        "Response: Error",
        "Event: X\r\nEventList: Complete",
        "ActionID: 1",
    ] {
        let mut world = World::ready();
        let (one, other) = (world.login("all"), world.login("all"));
        world.send(one, "Action: Status");
        let id = world.next_id("Status");
        world.asterisk_sends(&format!(
            "Response: Success\r\nActionID: {id}\r\nEventList: start\r\n\r\n\
             Event: Status\r\nPrivilege: Call\r\nData: 1\r\n\r\n{forged}\r\nActionID: {id}\r\n\r\n\
             Event: Status\r\nPrivilege: Call\r\nData: second\r\nActionID: {id}\r\n\r\n\
             Event: StatusComplete\r\nActionID: {id}\r\nEventList: Complete\r\n\r\n"
        ));
        let answer = world.read(one);
        assert!(
            answer.contains(forged) && answer.contains("StatusComplete") && !answer.contains(&id),
            "{answer}"
        );
        assert!(!world.read(other).contains("Data"), "{forged}");
    }
}

#[test]
fn an_event_with_an_empty_line_reaches_clients_whole() {
    let mut world = World::ready();
    let client = world.login("all");
    let event =
        "Event: Newstate\r\nPrivilege: call,all\r\nCallerIDNum: 1\n\nrest\r\nUniqueid: 1.1\r\n\r\n";
    world.asterisk_sends(event);
    assert!(world.read(client).ends_with(event));
}
