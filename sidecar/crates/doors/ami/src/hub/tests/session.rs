//! Logins, event masks and filters, in Asterisk's words.

use super::*;

#[test]
fn a_second_login_gets_already_authenticated() {
    let mut world = World::ready();
    let client = world.login("desk");
    world.send(
        client,
        "Action: Login\r\nUsername: all\r\nSecret: wrong\r\nActionID: 2",
    );
    assert_eq!(
        world.read(client),
        "Response: Success\r\nActionID: 2\r\nMessage: Already authenticated\r\n\r\n"
    );
}

#[test]
fn a_mask_is_read_as_asterisk_reads_it() {
    let mut world = World::ready();
    let client = world.login("all");
    for (mask, answer, receives) in [
        ("call,telepathy", "Events: On", true),
        ("telepathy", "Events: Off", false),
        ("on", "Events: On", true),
        ("none", "Events: Off", false),
        ("2", "Events: On", true),
        ("1", "Events: On", false),
        ("all", "Events: On", true),
        // Changes nothing.
        ("", "Message: Invalid event mask", true),
        ("no", "Events: Off", false),
    ] {
        world.send(client, &format!("Action: Events\r\nEventMask: {mask}"));
        let output = world.read(client);
        assert!(output.contains(answer), "{mask}: {output}");
        world.asterisk_sends("Event: Hangup\r\nPrivilege: call,all\r\n\r\n");
        assert_eq!(!world.read(client).is_empty(), receives, "{mask}");
    }
}

#[test]
fn a_filter_with_match_criteria_is_applied() {
    let mut world = World::ready();
    let client = world.login("all");
    world.send(
        client,
        "Action: Filter\r\nOperation: Add\r\nMatchCriteria: name(VarSet),action(exclude)",
    );
    assert!(world.read(client).contains("Success"));
    world.asterisk_sends("Event: VarSet\r\nPrivilege: call,all\r\n\r\nEvent: Hangup\r\nPrivilege: call,all\r\nChannel: a\r\n\r\n");
    let received = world.read(client);
    assert!(received.contains("Hangup") && !received.contains("VarSet"));
    for (criteria, filter) in [
        ("", ""),
        ("nme(VarSet)", ""),
        ("name(VarSet)", "x"),
        ("", "a("),
    ] {
        world.send(
            client,
            &format!(
                "Action: Filter\r\nOperation: Add\r\nMatchCriteria: {criteria}\r\nFilter: {filter}"
            ),
        );
        let output = world.read(client);
        assert!(
            output.starts_with("Response: Error"),
            "{criteria} {filter}: {output}"
        );
    }
}

#[test]
fn an_event_has_the_action_id_of_another_hubs_client() {
    let mut world = World::ready();
    let desk = world.login("desk");
    for (echoed, expected) in [("913193090153-1.5.a.1", "a.1"), ("17-1.5.a", "17-1.5.a")] {
        let event = |id| format!("Event: X\r\nPrivilege: call,all\r\nActionID: {id}\r\n\r\n");
        world.asterisk_sends(&event(echoed));
        assert_eq!(world.read(desk), event(expected));
    }
}

#[test]
fn a_login_wakes_a_resting_hub_and_is_answered_once_no_event_can_be_missed() {
    let mut world = World::ready();
    world.hub.rest(world.now);
    world.advance(HOLD_TIMEOUT * 3);
    let client = world.open();
    assert!(!world.hub.should_wake());
    world.send(
        client,
        "Action: Login\r\nUsername: all\r\nSecret: all-secret",
    );
    assert!(world.hub.should_wake());
    world.hub.wake(world.now);
    world.log_in_upstream();
    assert_eq!(world.read(client), "");
    world.boot();
    world.answer_startup_queries("all", "earlier");
    assert_eq!(
        world.read(client),
        "Response: Success\r\nMessage: Authentication accepted\r\n\r\nEvent: FullyBooted\r\nPrivilege: system,all\r\n\r\n"
    );
}
