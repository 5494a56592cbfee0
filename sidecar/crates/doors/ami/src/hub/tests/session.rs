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
