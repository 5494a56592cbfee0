//! Matching queued Originates to their channels.

use super::*;

fn submit(world: &mut World, number: u64, headers: &str) -> String {
    let submission = Submission {
        number,
        action: format!("Action: Originate\r\nChannel: Local/x\r\n{headers}\r\n\r\n").into(),
        write: Classes::ALL,
        at_ms: 1_766_000_000_500,
    };
    world.hub.submit(submission, world.now);
    world.heard()
}

fn begin(world: &mut World, id: &str) {
    world.say(&format!(
        "Event: Newchannel\r\nPrivilege: call,all\r\nChannel: Local/x-1;1\r\nUniqueid: {id}\r\nLinkedid: {id}\r\n\r\n"
    ));
}

#[test]
fn a_call_of_the_queue_is_known_by_the_first_event_of_its_channel() {
    let mut world = World::ready();
    let sent = submit(&mut world, 7, "Application: Wait");
    let id = "1766000000.1m7";
    let ids = format!("\r\nChannelId: {id}\r\nOtherChannelId: 1766000000.2m7\r\n");
    assert!(sent.contains(&ids), "{sent}");
    begin(&mut world, "1766000000.5");
    assert_eq!(world.hub.take_begun(), []);
    begin(&mut world, id);
    begin(&mut world, id);
    let begun = Begun {
        number: 7,
        channel: "Local/x-1;1".into(),
        uniqueid: id.into(),
    };
    assert_eq!(world.hub.take_begun(), [begun]);
}

#[test]
fn an_identifier_of_the_clients_own_stays() {
    let mut world = World::ready();
    let sent = submit(&mut world, 7, "Application: Wait\r\nChannelId: own");
    assert_eq!(sent.matches("ChannelId").count(), 1, "{sent}");
    begin(&mut world, "own");
    assert_eq!(world.hub.take_begun()[0].number, 7);
}

#[test]
fn a_call_with_all_the_headers_that_there_may_be_gets_none_more() {
    let mut world = World::ready();
    let many = ["Variable: a=1"; 123].join("\r\n");
    let sent = submit(&mut world, 7, &format!("Application: Wait\r\n{many}"));
    // Asterisk reads 128 headers.
    assert_eq!(sent.lines().count(), 128 + 1);
    assert!(!sent.contains("ChannelId"));
}
