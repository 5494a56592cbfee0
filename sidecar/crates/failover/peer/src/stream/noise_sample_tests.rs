//! The bytes of a stream between sidecars of released versions.

use pbx_testkit::samples::{assert_encodes, hex_lines};

use super::super::frame::{self, FrameBuffer};
use super::super::message::write_message;
use super::{
    ANSWER_BYTES, HELLO_BYTES, Initiator, Responder, Service, StreamKey, TAG_BYTES, read, write,
};

#[test]
fn service_numbers() {
    let sample = include_str!("samples/0.1.0/services.hex");
    let services = [
        Service::Report,
        Service::Action,
        Service::Heartbeat,
        Service::Ami,
        Service::SysAdm,
        Service::Phones,
        Service::Configuration,
        Service::Calls,
    ];
    assert_numbers(sample, &services);
    let services = [
        Service::Data,
        Service::Restore,
        Service::Http,
        Service::ManagedDir,
        Service::Memory,
        Service::Settings,
    ];
    // 16 is retired.
    let lines = include_str!("samples/0.6.0/services.hex").lines();
    let sample: Vec<_> = lines.filter(|it| *it != "10").collect();
    assert_numbers(&sample.join("\n"), &services);
}

fn assert_numbers(sample: &str, services: &[Service]) {
    assert_encodes(sample, services, |service| vec![service.byte()]);
    for (line, service) in hex_lines(sample).iter().zip(services) {
        assert_eq!(Service::from_byte(line[0]), Some(*service));
    }
}

#[tokio::test]
async fn handshake_and_frames() {
    let (sample, key) = (
        include_str!("samples/0.1.0/handshake.hex"),
        StreamKey::new([1; 32]),
    );
    let with_ephemeral = |secret| key.builder().fixed_ephemeral_key_for_testing_only(secret);
    let mut state = with_ephemeral(&[2; 32]).build_initiator().unwrap();
    let mut listener = with_ephemeral(&[3; 32]).build_responder().unwrap();
    let hello = write(&mut state, &[0, 1], HELLO_BYTES).unwrap();
    read::<2>(&mut listener, &hello, HELLO_BYTES).unwrap();
    let answer = write(&mut listener, &[1], ANSWER_BYTES).unwrap();
    let mut session = Initiator { state, to: 1 }.on_answer(&answer).unwrap();
    let mut message = Vec::new();
    write_message(&mut message, b"{}").await.unwrap();
    let mut frames = vec![hello, answer];
    for text in [vec![Service::Report.byte()], message] {
        let mut sealed = vec![0; text.len() + TAG_BYTES];
        session.seal(&text, &mut sealed);
        frames.push(sealed);
    }
    assert_encodes(sample, &frames, |content| {
        let mut out = Vec::new();
        frame::append(&mut out, content.len(), |room| {
            room.copy_from_slice(content);
            content.len()
        });
        out
    });
    let mut received = FrameBuffer::default();
    received.push(&hex_lines(sample)[0]);
    let hello = received.next_frame().unwrap().unwrap();
    assert_eq!(Responder::new(&key, 1, hello).unwrap().0.from, 0);
}
