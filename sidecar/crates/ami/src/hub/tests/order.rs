//! Answers keep the order of the actions: Asterisk's answers, the hub's own, and those after a synchronous Originate.

use super::*;

/// Checks that Asterisk was sent `action`, and answers it.
fn answer(world: &mut World, action: &str, line: &str) {
    let id = world.next_id(action);
    world.say(&format!(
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
fn a_program_that_sends_everything_and_logs_off_has_its_answers_first() {
    let mut world = World::ready();
    let client = world.open();
    world.send(
        client,
        "Action: Login\r\nUsername: all\r\nSecret: all-secret\r\nEvents: off\r\n\r\nAction: Command\r\nCommand: x\r\n\r\nAction: Logoff",
    );
    assert_eq!(kinds(&world.read(client)), ["Success"]);
    assert!(!world.hub.is_over(client));
    answer(&mut world, "Command", "Output: done");
    let told = world.read(client);
    assert!(told.contains("Output: done") && kinds(&told) == ["Success", "Goodbye"]);
    assert!(world.hub.is_over(client));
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
    let told = world.read(client);
    let parts = [
        "first",
        "unknown command: Foo",
        "Events: Off",
        "second",
        "no header",
        "third",
    ];
    let places: Vec<_> = parts.iter().map(|part| told.find(part).unwrap()).collect();
    assert!(places.is_sorted(), "{told}");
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
    world.say(&format!(
        "Response: Success\r\nActionID: {id}\r\nMessage: queued\r\n\r\n"
    ));
    world.send(other, "Action: Ping");
    answer(&mut world, "Ping", "Ping: Pong");
    assert!(world.read(other).contains("Pong") && world.read(client).is_empty());
    world.say(&format!("Event: OriginateResponse\r\nPrivilege: call,all\r\nActionID: {id}\r\nResponse: Success\r\n\r\n"));
    answer(&mut world, "Status", "Message: status");
    let told = world.read(client);
    assert_eq!(kinds(&told), ["Success", "Success", "Goodbye"], "{told}");
}

#[test]
fn an_action_that_asterisk_passes_over_keeps_nobody_waiting() {
    let mut world = World::ready();
    let client = world.login("all");
    world.send(client, "Action: Status\r\n\r\nAction: Logoff");
    world.next_id("Status");
    world.pass(Duration::from_secs(5));
    answer(&mut world, "Ping", "Ping: Pong");
    assert_eq!(kinds(&world.read(client)), ["Goodbye"]);
}

#[test]
fn one_who_closes_its_sending_side_gets_its_answers_first() {
    let mut world = World::ready();
    let (client, idle) = (world.login("all"), world.login("all"));
    world.send(client, "Action: Status\r\n\r\nAction: Foo");
    for one in [client, idle] {
        world.hub.end_of_input(one, world.now);
        assert!(!world.hub.wants_input(one));
    }
    assert!(world.hub.is_over(idle) && !world.hub.is_over(client));
    answer(&mut world, "Status", "Message: first");
    let told = world.read(client);
    assert_eq!(kinds(&told), ["Success", "Error"], "{told}");
    assert!(world.hub.is_over(client));
}

#[test]
fn one_who_closes_its_sending_side_while_no_asterisk_is_there_is_told_so() {
    let mut world = World::new();
    let client = world.login("all");
    world.send(client, "Action: Ping");
    world.hub.end_of_input(client, world.now);
    assert!(!world.hub.is_over(client));
    world.pass(HOLD + TICK + TICK);
    assert!(world.read(client).contains("No Asterisk is connected"));
    assert!(world.hub.is_over(client));
}

#[test]
fn a_wrong_login_of_one_who_closes_at_once_is_still_answered_late() {
    let mut world = World::ready();
    let client = world.open();
    world.send(client, "Action: Login\r\nUsername: all\r\nSecret: x");
    world.hub.end_of_input(client, world.now);
    assert!(!world.hub.is_over(client) && world.read(client).is_empty());
    world.pass(Duration::from_secs(2));
    assert!(world.read(client).contains("Authentication failed") && world.hub.is_over(client));
}
