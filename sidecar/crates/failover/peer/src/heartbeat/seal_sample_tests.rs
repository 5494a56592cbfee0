//! Heartbeat datagrams and derived keys of released versions.

use pbx_core::{
    Body, BootTime, Cause, Epoch, Incarnation, Message, Occupant, PeerCondition, Refusal, Seat,
};
use pbx_testkit::samples::{assert_encodes, hex_lines};

use super::super::link_stats::Probe;
use super::super::open::ReceiveContext;
use super::super::{Opener, Payload};
use super::{ClusterKey, Sealer, codec};
use crate::stream::StreamKey;

fn key() -> ClusterKey {
    ClusterKey::new(&[1; 32]).unwrap()
}

#[test]
fn payloads() {
    let causes = [
        Cause::Startup,
        Cause::AsteriskExited,
        Cause::AsteriskHung,
        Cause::HealthFailed,
        Cause::NodeSilent,
        Cause::PodDeleted,
        Cause::Switchover,
        Cause::Drill,
        Cause::Preferred,
        Cause::QuorumLost,
        Cause::GuardExpired,
        Cause::SidecarRestarted,
        Cause::Contention,
        Cause::TrafficFailed,
    ];
    let refusals = [Refusal::EpochTooLow, Refusal::Committed, Refusal::Serving];
    let mut bodies = vec![
        Body::Hello,
        Body::Beat { is_active: true },
        Body::Ack {
            beat_sent_at: BootTime(3),
        },
        Body::Release,
        Body::Leave,
        Body::Dismiss,
    ];
    bodies.extend(refusals.map(|because| Body::Nack { because }));
    bodies.extend(causes.map(|cause| Body::Handover {
        echo: BootTime(4),
        cause,
        detected_after_us: 5,
    }));
    assert_payloads(include_str!("samples/0.1.0/payloads.hex"), bodies);
}

#[test]
fn payloads_of_a_suspension() {
    let bodies = vec![
        Body::SuspendedHello,
        Body::SuspendedBeat,
        Body::Attestation {
            beat_sent_at: BootTime(3),
            since: Epoch(4),
        },
    ];
    assert_payloads(include_str!("samples/0.4.0/payloads.hex"), bodies);
}

fn assert_payloads(sample: &str, bodies: Vec<Body>) {
    let (from, occupant) = (Seat(1), Occupant(2));
    let message = |body| Message {
        from,
        occupant,
        to: Seat(2),
        incarnation: Incarnation(6),
        to_incarnation: Incarnation(7),
        epoch: Epoch(8),
        sent_at: BootTime(9),
        condition: PeerCondition {
            is_ready: body != Body::Hello,
            is_api_reachable: body == Body::Hello,
            rank: 10,
        },
        body,
    };
    let messages: Vec<_> = bodies.into_iter().map(message).collect();
    let (ledger_digest, probe) = (
        11,
        Probe {
            echo: BootTime(12),
            held_us: 13,
        },
    );
    assert_encodes(sample, &messages, |message| {
        let mut out = Vec::new();
        codec::encode_core(message, ledger_digest, probe, &mut out);
        out
    });
    for (bytes, message) in hex_lines(sample).iter().zip(messages) {
        assert_eq!(
            codec::decode(from, occupant, bytes),
            Ok(Payload::Core {
                message,
                ledger_digest,
                probe,
                deadtime: None,
            })
        );
    }
}

#[test]
fn sealed_datagram() {
    let sample = include_str!("samples/0.1.0/datagram.hex");
    let mut sealer = Sealer::new(&[], Seat(1), Occupant(2), 3).unwrap();
    sealer.header.random = 4;
    sealer.set_keys(&[key()]);
    sealer.begin();
    assert_encodes(sample, &[b"{}"], |json| {
        let mut datagram = Vec::new();
        sealer.seal(2, key().id(), &mut datagram, |out| {
            codec::encode_ledger(*json, out);
        });
        datagram
    });
    let now = ReceiveContext {
        is_sender_elsewhere: false,
        now: BootTime(1),
        incarnation: Incarnation(1),
    };
    let opened = Opener::new(vec![key()])
        .open(now, &mut hex_lines(sample)[0])
        .unwrap();
    assert_eq!(
        (opened.seat, opened.link, opened.payload),
        (Seat(1), 2, Payload::Ledger(b"{}".into()))
    );
}

#[test]
fn key_of_the_streams() {
    let bytes = hex_lines(include_str!("samples/0.1.0/stream-key.hex")).remove(0);
    assert!(key().stream_key() == StreamKey::new(bytes.try_into().unwrap()));
}
