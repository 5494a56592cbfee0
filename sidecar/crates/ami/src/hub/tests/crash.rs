//! Calls that end with their Asterisk.

use super::*;

fn begin(world: &mut World, channel: &str) {
    world.say(&format!(
        "Event: Newchannel\r\nPrivilege: call,all\r\n{}\r\nExtra: x\r\n\r\n",
        headers(channel)
    ));
}

/// The channels that have a Hangup event in `text`.
fn ended(text: &str) -> Vec<&str> {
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
        begin(&mut world, channel);
    }
    world.say("Event: Hangup\r\nPrivilege: call,all\r\nChannel: b\r\nUniqueid: id-b\r\n\r\nEvent: Rename\r\nPrivilege: call,all\r\nChannel: c\r\nNewname: d\r\nUniqueid: id-c\r\n\r\n");
    world.read(desk);
    world.hub.upstream_lost(world.now);
    assert_eq!(world.read(desk), "");
    // Asterisk's port refuses connections.
    world.hub.asterisk_is_gone();
    let told = world.read(desk);
    assert_eq!(ended(&told), ["a", "d"], "{told}");
    assert!(told.contains("ChannelState: 6\r\n") && told.contains("Cause: 41\r\n"));
    assert!(!told.contains("Extra"));
    world.connect();
    world.pass(GONE_AFTER + TICK);
    assert_eq!(ended(&world.read(desk)), [""; 0]);
}

#[test]
fn a_lost_connection_alone_ends_no_call() {
    let mut world = World::ready();
    let desk = world.login("desk");
    for channel in ["a", "b"] {
        begin(&mut world, channel);
    }
    world.read(desk);
    world.hub.upstream_lost(world.now);
    world.pass(GONE_AFTER / 2);
    world.log_in_upstream();
    world.boot();
    world.settle("all", "b");
    assert_eq!(ended(&world.read(desk)), ["a"]);
}

#[test]
fn an_asterisk_that_stays_away_has_taken_its_calls_with_it() {
    let mut world = World::new();
    let desk = world.login("desk");
    world.log_in_upstream();
    world.boot();
    world.settle("all", "before");
    world.hub.upstream_lost(world.now);
    world.pass(GONE_AFTER + TICK + TICK);
    assert_eq!(ended(&world.read(desk)), ["before"]);
}

#[test]
fn one_who_wants_it_is_closed_as_by_asterisk() {
    let mut world = World::ready();
    let (closed, other) = (world.login("closed"), world.login("all"));
    world.send(closed, "Action: Ping");
    world.heard();
    world.hub.upstream_lost(world.now);
    assert!(world.read(closed).contains("Outcome unknown"));
    assert!(world.hub.is_over(closed) && !world.hub.is_over(other));
}
