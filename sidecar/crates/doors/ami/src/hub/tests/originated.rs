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
    world.sent_to_asterisk()
}

fn new_channel(world: &mut World, id: &str) {
    world.asterisk_sends(&format!(
        "Event: Newchannel\r\nPrivilege: call,all\r\nChannel: Local/x-1;1\r\nUniqueid: {id}\r\nLinkedid: {id}\r\n\r\n"
    ));
}

#[test]
fn a_queued_originate_is_matched_by_newchannel() {
    let mut world = World::ready();
    let sent = submit(&mut world, 7, "Application: Wait");
    let id = "1766000000.1m7";
    let ids = format!("\r\nChannelId: {id}\r\nOtherChannelId: 1766000000.2m7\r\n");
    assert!(sent.contains(&ids), "{sent}");
    new_channel(&mut world, "1766000000.5");
    assert_eq!(world.hub.take_originated(), []);
    new_channel(&mut world, id);
    new_channel(&mut world, id);
    let originated = OriginatedChannel {
        number: 7,
        channel: "Local/x-1;1".into(),
        uniqueid: id.into(),
    };
    assert_eq!(world.hub.take_originated(), [originated]);
}

#[test]
fn a_clients_channel_id_is_kept() {
    let mut world = World::ready();
    let sent = submit(&mut world, 7, "Application: Wait\r\nChannelId: own");
    assert_eq!(sent.matches("ChannelId").count(), 1, "{sent}");
    new_channel(&mut world, "own");
    assert_eq!(world.hub.take_originated()[0].number, 7);
}

#[test]
fn an_originate_at_the_header_limit_gets_no_channel_id() {
    let mut world = World::ready();
    let many = ["Variable: a=1"; 123].join("\r\n");
    let sent = submit(&mut world, 7, &format!("Application: Wait\r\n{many}"));
    // Asterisk reads 128 headers.
    assert_eq!(sent.lines().count(), 128 + 1);
    assert!(!sent.contains("ChannelId"));
}
