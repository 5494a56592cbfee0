//! The fuzz target of tracker and relay: one call is tracked, recovered and transferred, with the input in place of one of its messages.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use pbx_core::BootTime;

use crate::application::Application;
use crate::hep::{self, HepPacket};
use crate::recovery::BRIDGE_DELAY;
use crate::{ChannelUpdate, RoleState, Step, Tracker};

const PBX: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 50)), 5060);
const PHONE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 21)), 5060);

/// The messages of the call, in order: INVITE and answer, the new PBX's INVITE and its answer, a transfer.
pub const SAMPLES: [&[u8]; 5] = [
    b"INVITE sip:5@p SIP/2.0\r\nf: <sip:a@p>;tag=a\r\nt: <sip:5@p>\r\ni: 1\r\nCSeq: 7 INVITE\r\nm: <sip:a@192.0.2.21>\r\nRecord-Route: <sip:192.0.2.21;lr>\r\n\r\n",
    b"SIP/2.0 200 OK\r\nv: SIP/2.0/TCP h\r\nf: <sip:a@p>;tag=a\r\nt: <sip:5@p>;tag=p\r\ni: 1\r\nCSeq: 7 INVITE\r\n\r\nv=0\r\no=- 1 2 IN IP4 p\r\nm=audio 4 RTP/AVP 0\r\n",
    b"INVITE sip:a@h SIP/2.0\r\nv: SIP/2.0/UDP p;branch=z9hG4bK1\r\nRoute: <sip:p@r;lr>\r\nf: <sip:n>;tag=n\r\nt: <sip:a>\r\ni: 2\r\nCSeq: 1 INVITE\r\n\
      m: <sip:n>\r\n\r\nv=0\r\no=- 5 5 IN IP4 p\r\nm=audio 6 RTP/AVP 0\r\n",
    b"SIP/2.0 200 OK\r\nv: SIP/2.0/UDP r;branch=r999\r\nv: SIP/2.0/UDP p\r\nf: <sip:5@p>;tag=p\r\nt: <sip:a@p>;tag=a\r\ni: 1\r\nCSeq: 1000 INVITE\r\n\r\nv=0\r\nm=audio 8 RTP/AVP 0\r\n",
    b"REFER sip:p SIP/2.0\r\nv: SIP/2.0/UDP h;branch=z9hG4bK2\r\nf: <sip:a@p>;tag=a\r\nt: <sip:5@p>;tag=p\r\ni: 1\r\nCSeq: 8 REFER\r\n\
      Refer-To: <sip:b?Replaces=1%3Bto-tag%3Dp%3Bfrom-tag%3Da>\r\n\r\n",
];

const TRYING: &[u8] =
    b"SIP/2.0 100 Trying\r\nf: <sip:a@p>;tag=a\r\nt: <sip:5@p>\r\ni: 1\r\nCSeq: 7 INVITE\r\n\r\n";

/// Panics if the input breaks the tracker, or makes it send to an address that is neither the phone's nor the PBX's.
pub fn fuzz_one(bytes: &[u8]) {
    hep::decode(bytes).ok();
    assert_ne!(
        crate::message::first_message_length(bytes),
        Some(0),
        "a connection's reader would never end"
    );
    // A mutated sample is most likely the one of about its length.
    let mut messages = SAMPLES;
    if let Some(nearest) = messages
        .iter_mut()
        .min_by_key(|sample| sample.len().abs_diff(bytes.len()))
    {
        *nearest = bytes;
    }
    let is_udp = bytes.len().is_multiple_of(2);
    for to in destinations(messages, is_udp) {
        assert!([PBX.ip(), PHONE.ip()].contains(&to.ip()), "sent to {to}");
    }
}

fn destinations(
    [invite, answer, new_invite, new_answer, transfer]: [&[u8]; 5],
    is_udp: bool,
) -> Vec<SocketAddr> {
    let (now, mut tracker, mut sent) = (BootTime(1), Tracker::new(vec![PBX.ip()]), Vec::new());
    let mut drain = |tracker: &mut Tracker, now| {
        while let Some(step) = tracker.next_step(now) {
            match step {
                Step::Send(message) | Step::Replay(message) => sent.push(message.to),
                Step::Teardown(leg) => sent.push(leg.next_hop),
                Step::Probe(probe) => {
                    sent.push(probe.to);
                    tracker.on_probed(now, probe.to, crate::connection::ProbeOutcome::Connected);
                }
                _ => {}
            }
        }
    };
    tracker.set_local_ips([PBX.ip()].into());
    tracker.on_role_change(
        now,
        RoleState {
            is_active: true,
            epoch: 1,
        },
    );
    for (from, to, message) in [
        (PHONE, PBX, invite),
        (PBX, PHONE, TRYING),
        (PBX, PHONE, answer),
    ] {
        tracker.on_hep_packet(
            now,
            &HepPacket {
                is_udp,
                from,
                to,
                message,
            },
        );
    }
    let application = Application {
        name: "Echo".into(),
        ..Application::default()
    };
    tracker.on_channel_update(
        now,
        "1",
        &ChannelUpdate {
            linkedid: "x".into(),
            endpoint: Some("a".into()),
            application: Some(Box::new(application)),
            ..ChannelUpdate::default()
        },
    );
    tracker.on_pbx_ended(now);
    tracker.on_pbx_started(now);
    for (from, message) in [(PBX, new_invite), (PHONE, new_answer), (PHONE, transfer)] {
        drain(&mut tracker, now);
        tracker.on_datagram(now, from, message);
    }
    drain(&mut tracker, now.after(BRIDGE_DELAY));
    sent
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    #[test]
    fn the_samples_pass_the_relay() {
        assert_eq!(destinations(SAMPLES, true), [PHONE, PBX, PBX]);
        assert_eq!(destinations(SAMPLES, false), [PHONE, PHONE, PBX, PBX]);
    }

    /// Random bytes rarely pass the start line, so pieces of a sample are replaced: by any byte, or by one with a meaning in SIP.
    fn edited_sample() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![any::<u8>(), select(&b"\r\n :;,<>@=%\"019"[..])];
        let edit = (any::<Index>(), 0..8usize, prop::collection::vec(byte, 0..8));
        let edits = prop::collection::vec(edit, 0..4);
        (select(&SAMPLES[..]), edits).prop_map(|(sample, edits)| {
            let mut bytes = sample.to_vec();
            for (at, removed, inserted) in edits {
                let at = at.index(bytes.len());
                bytes.splice(at..bytes.len().min(at + removed), inserted);
            }
            bytes
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn no_message_causes_a_panic_or_a_send_to_a_third_party(
            bytes in prop_oneof![9 => edited_sample(), 1 => prop::collection::vec(any::<u8>(), 0..300)],
        ) {
            fuzz_one(&bytes);
        }
    }
}
