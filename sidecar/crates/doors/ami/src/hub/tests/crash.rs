//! Calls that end with their Asterisk.

use super::*;

fn new_channel(world: &mut World, channel: &str) {
    world.asterisk_sends(&format!(
        "Event: Newchannel\r\nPrivilege: call,all\r\n{}\r\nExtra: x\r\n\r\n",
        headers(channel)
    ));
}

/// The channels that have a Hangup event in `text`.
fn hung_up(text: &str) -> Vec<&str> {
    let hangups = text
        .split("\r\n\r\n")
        .filter(|message| message.starts_with("Event: Hangup\r\nPrivilege: call,all\r\n"));
    hangups
        .filter_map(|message| {
            message
                .lines()
                .find_map(|line| line.strip_prefix("Channel: "))
        })
        .collect()
}

#[test]
fn each_call_that_was_up_gets_its_hangup_once() {
    let mut world = World::ready();
    let desk = world.login("desk");
    for channel in ["a", "b", "c"] {
        new_channel(&mut world, channel);
    }
    world.asterisk_sends("Event: Hangup\r\nPrivilege: call,all\r\nChannel: b\r\nUniqueid: id-b\r\n\r\nEvent: Rename\r\nPrivilege: call,all\r\nChannel: c\r\nNewname: d\r\nUniqueid: id-c\r\n\r\n");
    world.read(desk);
    world.hub.upstream_lost(world.now);
    assert_eq!(world.read(desk), "");
    // Asterisk's port refuses connections.
    world.hub.asterisk_is_gone();
    let output = world.read(desk);
    assert_eq!(hung_up(&output), ["a", "d"], "{output}");
    assert!(output.contains("ChannelState: 6\r\n") && output.contains("Cause: 41\r\n"));
    assert!(!output.contains("Extra"));
    world.connect();
    world.advance(RECONNECT_GRACE + TICK);
    assert_eq!(hung_up(&world.read(desk)), [""; 0]);
}

#[test]
fn a_lost_connection_alone_ends_no_call() {
    let mut world = World::ready();
    let desk = world.login("desk");
    for channel in ["a", "b"] {
        new_channel(&mut world, channel);
    }
    world.read(desk);
    world.hub.upstream_lost(world.now);
    world.advance(RECONNECT_GRACE / 2);
    world.log_in_upstream();
    world.boot();
    world.answer_startup_queries("all", "b");
    assert_eq!(hung_up(&world.read(desk)), ["a"]);
}

#[test]
fn old_channel_is_hung_up_before_a_new_one_takes_its_name_or_id() {
    for reused in [headers("a").replace("id-a", "new"), headers("a")] {
        let mut world = World::ready();
        let desk = world.login("desk");
        new_channel(&mut world, "a");
        world.read(desk);
        world.hub.upstream_lost(world.now);
        world.log_in_upstream();
        world.asterisk_sends(&format!(
            "Event: Newchannel\r\nPrivilege: call,all\r\n{reused}\r\n\r\n"
        ));
        let output = world.read(desk);
        let (before, _) = output.split_once("Event: Newchannel").unwrap();
        assert_eq!(hung_up(before), ["a"], "{output}");
    }
}

#[test]
fn calls_are_hung_up_when_asterisk_does_not_return() {
    let mut world = World::new();
    let desk = world.login("desk");
    world.log_in_upstream();
    world.boot();
    world.answer_startup_queries("all", "before");
    world.hub.upstream_lost(world.now);
    world.advance(RECONNECT_GRACE + TICK + TICK);
    assert_eq!(hung_up(&world.read(desk)), ["before"]);
}

#[test]
fn close_on_crash_closes_the_session() {
    let mut world = World::ready();
    let (closed, other) = (world.login("closed"), world.login("all"));
    world.send(closed, "Action: Ping");
    world.sent_to_asterisk();
    world.hub.upstream_lost(world.now);
    assert!(world.read(closed).contains("Outcome unknown"));
    assert!(world.hub.should_close(closed) && !world.hub.should_close(other));
}

/// Asterisk answers `CoreShowChannels` from its cache, which is ahead of its events.
#[test]
fn a_channel_that_is_listed_before_its_newchannel_is_announced_once() {
    let mut world = World::ready();
    let desk = world.login("desk");
    world.hub.upstream_lost(world.now);
    world.log_in_upstream();
    world.boot();
    world.answer_startup_queries("all", "listed");
    for channel in ["listed", "later"] {
        new_channel(&mut world, channel);
    }
    let output = world.read(desk);
    for channel in ["listed", "later"] {
        let event = format!("Event: Newchannel\r\nPrivilege: call,all\r\nChannel: {channel}\r\n");
        assert_eq!(output.matches(&event).count(), 1, "{output}");
    }
}

#[test]
fn a_dialer_learns_that_its_call_is_over_unless_its_asterisk_goes_on() {
    for (survivors, failures) in [("", 1), ("ringing", 0)] {
        let mut world = World::ready();
        let desk = world.login("desk");
        for name in ["open", "answered"] {
            let originate = "Action: Originate\r\nChannel: PJSIP/1\r\nAsync: true";
            world.send(desk, &format!("{originate}\r\nActionID: {name}"));
            let id = world.next_id("Originate");
            world.asterisk_sends(&format!("Response: Success\r\nActionID: {id}\r\n\r\n"));
            if name == "answered" {
                world.asterisk_sends(&format!(
                    "Event: OriginateResponse\r\nPrivilege: call,all\r\nActionID: {id}\r\n\r\n"
                ));
            }
        }
        new_channel(&mut world, "ringing");
        world.read(desk);
        world.hub.upstream_lost(world.now);
        world.log_in_upstream();
        world.boot();
        world.answer_startup_queries("all", survivors);
        let output = world.read(desk);
        let failure = "ActionID: open\r\nResponse: Failure\r\nChannel: PJSIP/1\r\n";
        for text in ["Event: OriginateResponse", failure] {
            assert_eq!(output.matches(text).count(), failures, "{output}");
        }
    }
}

#[test]
fn a_lost_caller_leaves_its_queue_before_its_hangup() {
    let mut world = World::ready();
    let all = world.login("all");
    new_channel(&mut world, "a");
    let channel = headers("a");
    for name in ["BridgeEnter", "BridgeLeave", "QueueCallerJoin"] {
        world.asterisk_sends(&format!(
            "Event: {name}\r\nPrivilege: agent,all\r\n{channel}\r\nCount: 3\r\n\r\n"
        ));
    }
    world.read(all);
    world.hub.asterisk_is_gone();
    let expected = format!(
        "Event: QueueCallerLeave\r\nPrivilege: agent,all\r\n{channel}\r\nCount: 0\r\n\r\nEvent: Hangup\r\n"
    );
    assert!(world.read(all).starts_with(&expected));
}
