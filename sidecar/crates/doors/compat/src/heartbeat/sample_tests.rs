//! What the Heartbeat hubs of released versions send to each other.

use std::sync::Arc;
use std::time::Duration;

use pbx_api::fixtures;
use pbx_testkit::samples::{assert_encodes, hex_lines};

use super::hub::{ClientId, Hub, Input, Moment, Output};
use super::message::Message;
use super::permission::{Credentials, Settings};

#[test]
fn messages_between_hubs() {
    let (sample, view) = (
        include_str!("samples/0.1.0/between-hubs.hex"),
        fixtures::two_nodes(),
    );
    let now = Moment {
        wall: view.started_at,
        uptime: Duration::ZERO,
    };
    let mut hub = Hub::new(Settings::default(), Arc::new(view), now);
    let (client, mut outputs) = (ClientId(1), Vec::new());
    let peer = Credentials {
        uid: 0,
        gid: 0,
        can_be_signalled: true,
    };
    hub.step(now, Input::Connected { client, peer }, &mut outputs);
    let request = |kind| {
        Message::of_type("hbapi-req")
            .with("reqtype", kind)
            .with("dest", "office-0")
            .with("pid", "42")
            .with("from_id", "ipfail")
    };
    let question = Message::of_type("query-cstatus")
        .with("cn", "ipfail")
        .with("from_id", "#1");
    for message in [
        request("signon").with("uid", "0").with("gid", "0"),
        Message::of_type("hello"),
        request("clientstatus")
            .with("node", "office-1")
            .with("cn", "ipfail"),
    ] {
        hub.step(
            now,
            Input::Received {
                client,
                body: &message.encode(),
            },
            &mut outputs,
        );
    }
    let from = "office-1";
    hub.step(
        now,
        Input::Peer {
            from,
            body: &question.encode(),
        },
        &mut outputs,
    );
    let sent = outputs.into_iter().filter_map(|output| match output {
        Output::Peers { body, .. } => Some(body),
        _ => None,
    });
    assert_encodes(sample, &sent.collect::<Vec<_>>(), Clone::clone);
    for body in &hex_lines(sample) {
        let mut outputs = Vec::new();
        hub.step(now, Input::Peer { from, body }, &mut outputs);
        assert!(
            !outputs.is_empty(),
            "ignored: {}",
            String::from_utf8_lossy(body)
        );
    }
}
