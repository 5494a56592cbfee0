//! Whether the PBX accepts the audio of a recovered party, and the new dialog that mends it.

use super::*;

const PHONE: &str = "192.0.2.21:5099";
const RTP: [u8; 2] = [0x80, 0];

/// Alice hears an echo, and the new PBX has sent its INVITE. Returns what she has received.
fn redialled(change: impl Fn(&mut Leg), status: &str) -> (Tracker, String) {
    let mut leg = legs_of_call().remove(0);
    leg.application = Application::example("Echo", "").map(Box::new);
    leg.user_agent = Some("Desk 1.0".into());
    change(&mut leg);
    let (mut tracker, first) = promoted_with(vec![leg]);
    tracker.set_clock(2000);
    let asked = respond_to_reinvite(
        &mut tracker,
        PHONE,
        &redial(&first).first.dial_string,
        "1",
        status,
    );
    (tracker, asked)
}

fn srtp_since(answered_at: u64) -> impl Fn(&mut Leg) {
    move |leg| {
        leg.sdp_media = vec!["audio RTP/SAVP".into()];
        (leg.answered_at, leg.supports_replaces) = (answered_at, true);
    }
}

/// The PBX has counted no packet. Returns the steps after `packets` have arrived, at this interval.
fn discards(tracker: &mut Tracker, packets: u64, interval: u64) -> Vec<Step> {
    assert!(run(tracker, at(1000)).contains(&Step::CountAudio(vec!["new1".into()])));
    tracker.on_audio_counts(at(1000), vec![("new1".into(), Some(0))]);
    assert_eq!(steps(tracker, at(1000)), [Step::WatchAudio(vec![6000])]);
    let from = PHONE.parse::<SocketAddr>().unwrap().ip();
    for packet in 0..packets {
        tracker.on_audio_packet(at(1000 + packet * interval), from, 6000, &RTP);
    }
    let now = at(1000 + packets * interval);
    if steps(tracker, now)
        .iter()
        .any(|it| matches!(it, Step::CountAudio(_)))
    {
        tracker.on_audio_counts(now, vec![("new1".into(), Some(0))]);
    }
    steps(tracker, now)
}

#[test]
fn only_a_long_srtp_call_of_an_extension_gets_a_new_dialog() {
    let (_, asked) = redialled(srtp_since(1000), "200 OK");
    assert!(
        asked.contains("Replaces: 1;to-tag=a;from-tag=p1\r\n"),
        "{asked}"
    );
    assert!(
        asked.contains("\r\nTo: \"A\" <sip:alice@192.0.2.50>\r\n"),
        "{asked}"
    );
    let exceptions: [fn(&mut Leg); 4] = [
        |leg| leg.answered_at = 1900,
        |leg| leg.is_held = true,
        |leg| leg.supports_replaces = false,
        |leg| leg.endpoint = Some("provider".into()),
    ];
    for exception in exceptions {
        let change = |leg: &mut Leg| {
            srtp_since(1000)(leg);
            exception(leg);
        };
        let (_, asked) = redialled(change, "200 OK");
        assert!(asked.contains("\r\nCall-ID: 1\r\n"), "{asked}");
    }
}

#[test]
fn a_phone_that_declines_the_new_dialog_gets_the_reinvite() {
    let (mut tracker, _) = redialled(srtp_since(1000), "486 Busy Here");
    let next = steps(&mut tracker, at(21));
    let [ack, reinvite] = &sent_texts(&next)[..] else {
        panic!("{next:?}")
    };
    assert!(ack.starts_with("ACK "), "{ack}");
    assert!(
        reinvite.starts_with("INVITE ") && reinvite.contains("\r\nCall-ID: 1\r\n"),
        "{reinvite}"
    );
}

#[test]
fn discarded_speech_is_reported_with_the_phones_model_and_the_call_goes_on() {
    let (mut tracker, _) = redialled(|_| {}, "200 OK");
    let last = discards(&mut tracker, 30, 20);
    let one_way = OneWay {
        endpoint: "alice".into(),
        user_agent: Some("Desk 1.0".into()),
    };
    assert!(last.contains(&Step::OneWay(one_way)), "{last:?}");
    assert_eq!(
        (byes(&run(&mut tracker, at(60_000))).len(), tracker.legs()),
        (0, 1)
    );
}

#[test]
fn a_phone_that_takes_replaces_gets_a_second_attempt() {
    let (mut tracker, _) = redialled(srtp_since(1900), "200 OK");
    assert!(discards(&mut tracker, 30, 20).contains(&Step::Reinvite("new1".into())));
}

#[test]
fn silence_and_keepalives_are_no_fault() {
    for (packets, interval) in [(0, 0), (40, 1000)] {
        let (mut tracker, _) = redialled(|_| {}, "200 OK");
        assert_eq!(discards(&mut tracker, packets, interval), []);
    }
}
