//! Which datagrams are accepted, and which are rejected.

use pbx_core::{Body, Epoch, Message, Occupant, PeerCondition};
use proptest::prelude::*;

use super::super::key::KeyError;
use super::super::link_stats::Probe;
use super::super::replay_window::WINDOW_COUNTERS;
use super::super::{Sealer, header};
use super::*;

/// Of the receiver.
const INCARNATION: Incarnation = Incarnation(7);

fn key(byte: u8) -> ClusterKey {
    ClusterKey::new(&[byte; 32]).unwrap()
}

/// A session of seat 1 that began at `started_us`, with the first of the test's keys.
fn session(started_us: u64) -> Sealer {
    Sealer::new(&[key(1)], Seat(1), Occupant(9), started_us).unwrap()
}

fn opener() -> Opener {
    Opener::new(vec![key(1)])
}

fn at(now: u64) -> ReceiveContext {
    ReceiveContext {
        now: BootTime(now),
        incarnation: INCARNATION,
        is_sender_elsewhere: false,
    }
}

fn open(opener: &mut Opener, datagram: &[u8]) -> Result<Opened, OpenError> {
    opener.open(at(1), &mut datagram.to_vec())
}

fn sealed(sealer: &mut Sealer) -> Vec<u8> {
    sealer.begin();
    copy(sealer, 0)
}

fn copy(sealer: &mut Sealer, link: usize) -> Vec<u8> {
    copy_with(sealer, link, key(1).id())
}

fn copy_with(sealer: &mut Sealer, link: usize, key: KeyId) -> Vec<u8> {
    let mut datagram = Vec::new();
    sealer.seal(link, key, &mut datagram, |out| {
        codec::encode_ledger(b"{}", out);
    });
    datagram
}

fn opened(link: usize, is_duplicate: bool) -> Opened {
    Opened {
        seat: Seat(1),
        link,
        key: key(1).id(),
        is_duplicate,
        is_new_session: false,
        payload: Payload::Ledger(b"{}".to_vec()),
    }
}

fn first(opened: Opened) -> Opened {
    Opened {
        is_new_session: true,
        ..opened
    }
}

/// A hello that echoes the stamp `echo` of the receiver's incarnation `to`.
fn hello(sealer: &mut Sealer, to: Incarnation, echo: u64) -> Vec<u8> {
    let message = Message {
        from: Seat(1),
        occupant: Occupant(9),
        to: Seat(0),
        incarnation: Incarnation(3),
        to_incarnation: to,
        epoch: Epoch(5),
        sent_at: BootTime(6),
        condition: PeerCondition::default(),
        body: Body::Hello,
    };
    let probe = Probe {
        echo: BootTime(echo),
        held_us: 0,
    };
    let mut datagram = Vec::new();
    sealer.begin();
    sealer.seal(0, key(1).id(), &mut datagram, |out| {
        codec::encode_core(&message, 0, probe, out);
    });
    datagram
}

#[test]
fn a_datagram_opens_once() {
    let mut opener = opener();
    let datagram = sealed(&mut session(1));
    assert_eq!(open(&mut opener, &datagram), Ok(first(opened(0, false))));
    assert_eq!(open(&mut opener, &datagram), Err(OpenError::Replayed));
}

#[test]
fn a_duplicate_over_another_link_is_not_a_replay() {
    let mut sealer = session(1);
    let mut opener = opener();
    assert!(open(&mut opener, &sealed(&mut sealer)).is_ok());
    for _ in 0..3 {
        sealer.begin();
        let copies = [0, 1].map(|link| copy(&mut sealer, link));
        assert_ne!(copies[0][HEADER_BYTES..], copies[1][HEADER_BYTES..]);
        assert_eq!(open(&mut opener, &copies[1]), Ok(opened(1, false)));
        assert_eq!(open(&mut opener, &copies[0]), Ok(opened(0, true)));
        for copy in &copies {
            assert_eq!(open(&mut opener, copy), Err(OpenError::Replayed));
        }
    }
}

#[test]
fn a_datagram_that_is_shorter_than_a_header_has_none() {
    let datagram = sealed(&mut session(1));
    for length in 0..=datagram.len() {
        let header = Header::decode(&datagram[..length]);
        assert_eq!(header.is_some(), length >= HEADER_BYTES, "{length} bytes");
    }
}

#[test]
fn the_link_number_is_authenticated() {
    let mut opener = opener();
    let mut datagram = sealed(&mut session(1));
    assert!(open(&mut opener, &datagram).is_ok());
    datagram[HEADER_BYTES - 1] |= 1 << 4;
    assert_eq!(open(&mut opener, &datagram), Err(OpenError::WrongKey));
    datagram[HEADER_BYTES - 1] |= 1 << 7;
    assert_eq!(open(&mut opener, &datagram), Err(OpenError::Malformed));
}

#[test]
#[should_panic(expected = "a nonce is used once")]
fn a_message_is_sealed_once_for_each_link() {
    let mut sealer = session(1);
    sealed(&mut sealer);
    copy(&mut sealer, 0);
}

#[test]
fn reordered_datagrams_are_accepted() {
    let mut sealer = session(1);
    let mut opener = opener();
    let mut datagrams: Vec<_> = (0..1000).map(|_| sealed(&mut sealer)).collect();
    datagrams.reverse();
    for datagram in &datagrams {
        assert!(open(&mut opener, datagram).is_ok());
        assert_eq!(open(&mut opener, datagram), Err(OpenError::Replayed));
    }
}

#[test]
fn a_counter_below_the_window_is_a_replay() {
    let mut sealer = session(1);
    let mut opener = opener();
    let first = sealed(&mut sealer);
    for _ in 0..WINDOW_COUNTERS {
        assert!(open(&mut opener, &sealed(&mut sealer)).is_ok());
    }
    assert_eq!(open(&mut opener, &first), Err(OpenError::Replayed));
}

#[test]
fn an_old_session_never_returns() {
    let (mut old, mut new) = (session(1), session(2));
    let mut opener = opener();
    assert!(open(&mut opener, &sealed(&mut old)).is_ok());
    assert!(open(&mut opener, &sealed(&mut new)).is_ok());
    assert_eq!(
        open(&mut opener, &sealed(&mut old)),
        Err(OpenError::Replayed)
    );
}

#[test]
fn a_peer_restarted_with_its_clock_set_back_is_accepted_with_its_first_answer() {
    let mut opener = opener();
    let mut before = session(5_000);
    assert!(
        opener
            .open(at(100), &mut hello(&mut before, INCARNATION, 90))
            .is_ok()
    );
    let late = hello(&mut before, INCARNATION, 95);

    let mut after = session(2_000);
    let mut receive = |opener: &mut Opener, now, incarnation, echo| {
        let result = opener.open(at(now), &mut hello(&mut after, incarnation, echo));
        result.map(|opened| opened.is_new_session)
    };
    // The echo is missing or proves nothing: too early, from another boot, or in the future.
    for (incarnation, echo) in [
        (INCARNATION, 0),
        (INCARNATION, 100),
        (Incarnation(6), 110),
        (INCARNATION, 121),
    ] {
        let refused = receive(&mut opener, 120, incarnation, echo);
        assert_eq!(refused, Err(OpenError::Replayed), "{echo}");
    }
    assert_eq!(receive(&mut opener, 120, INCARNATION, 110), Ok(true));
    assert_eq!(receive(&mut opener, 130, INCARNATION, 0), Ok(false));
    let late = opener.open(at(140), &mut late.clone());
    assert_eq!(late, Err(OpenError::Replayed));
}

#[test]
fn a_duplicate_under_another_key_is_not_a_replay() {
    let (old, new) = (key(1).id(), key(2).id());
    let mut sealer = session(1);
    sealer.set_keys(&[key(1), key(2)]);
    let mut opener = opener();
    sealer.begin();
    let [early, again] = [old, new].map(|key| copy_with(&mut sealer, 0, key));
    assert!(open(&mut opener, &early).is_ok());
    assert_eq!(open(&mut opener, &again), Err(OpenError::Replayed));
    opener.set_keys(vec![key(1), key(2)]);
    // A datagram that was recorded before the key was known is not fresh.
    let late = open(&mut opener, &again).unwrap();
    assert!(late.is_duplicate && late.key == new);

    sealer.begin();
    let copies = [new, old].map(|key| copy_with(&mut sealer, 0, key));
    let is_duplicate = [0, 1].map(|at| open(&mut opener, &copies[at]).unwrap().is_duplicate);
    assert_eq!(is_duplicate, [false, true]);
    for copy in copies.iter().chain([&early, &again]) {
        assert_eq!(open(&mut opener, copy), Err(OpenError::Replayed));
    }
    opener.set_keys(vec![key(2)]);
    assert_eq!(
        open(&mut opener, &sealed(&mut sealer)),
        Err(OpenError::WrongKey)
    );
}

#[test]
fn a_wrong_key_or_an_altered_byte_is_refused() {
    let mut sealer = Sealer::new(&[key(2)], Seat(1), Occupant(9), 1).unwrap();
    sealer.begin();
    let datagram = copy_with(&mut sealer, 0, key(2).id());
    assert_eq!(open(&mut opener(), &datagram), Err(OpenError::WrongKey));
    for at in 1..datagram.len() {
        let mut altered = datagram.clone();
        altered[at] ^= 1;
        let mut opener = Opener::new(vec![key(1), key(2)]);
        assert!(open(&mut opener, &altered).is_err(), "byte {at}");
    }
}

#[test]
fn a_short_key_is_refused() {
    assert_eq!(
        ClusterKey::new(&[0; 16]).err(),
        Some(KeyError::TooShort(16))
    );
}

/// Events between a receiver and a sender that restarts with an arbitrary clock, while datagrams are recorded and replayed.
#[derive(Clone, Copy, Debug)]
enum Event {
    Restart {
        started_us: u64,
    },
    /// The sender gets a stamp from the receiver.
    Answer,
    /// The sender sends a datagram, which arrives or is lost.
    Send {
        arrives: bool,
    },
    /// An earlier datagram arrives again, or late.
    Replay(usize),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        1 => (0..50_u64).prop_map(|started_us| Event::Restart { started_us }),
        3 => Just(Event::Answer),
        4 => any::<bool>().prop_map(|arrives| Event::Send { arrives }),
        4 => any::<usize>().prop_map(Event::Replay),
    ]
}

proptest! {
    #[test]
    fn replays_fail_and_restarted_peers_are_accepted_under_any_clock(
        events in proptest::collection::vec(event(), 1..150),
    ) {
        let mut opener = opener();
        let (mut sealer, mut incarnation, mut echo) = (session(25), 0, 0);
        // Each with its incarnation, and whether it opened.
        let mut recorded: Vec<(usize, Vec<u8>, bool)> = Vec::new();
        let mut incarnations_seen: Vec<usize> = Vec::new();
        for (now, event) in (1..).zip(events) {
            let arrives = match event {
                Event::Restart { started_us } => {
                    (sealer, incarnation, echo) = (session(started_us), incarnation + 1, 0);
                    continue;
                }
                Event::Answer => {
                    echo = now;
                    continue;
                }
                Event::Send { arrives } => {
                    recorded.push((incarnation, hello(&mut sealer, INCARNATION, echo), false));
                    if !arrives { continue; }
                    recorded.len() - 1
                }
                Event::Replay(_) if recorded.is_empty() => continue,
                Event::Replay(at) => at % recorded.len(),
            };
            let (of_incarnation, datagram, has_opened) = &mut recorded[arrives];
            let opened = opener.open(at(now), &mut datagram.clone());
            if opened.is_ok_and(|opened| !opened.is_duplicate) {
                prop_assert!(!*has_opened, "twice");
                *has_opened = true;
                if incarnations_seen.last() != Some(of_incarnation) {
                    let is_replaced = incarnations_seen.iter().any(|seen| seen > of_incarnation);
                    let was_seen = incarnations_seen.contains(of_incarnation);
                    prop_assert!(!(was_seen && is_replaced), "a session returned");
                    incarnations_seen.push(*of_incarnation);
                }
            }
        }
        let mut answer = hello(&mut sealer, INCARNATION, 1_000);
        prop_assert!(opener.open(at(1_000), &mut answer).is_ok(), "silenced");
    }

    #[test]
    fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..1600)) {
        if !bytes.is_empty() { bytes[0] = header::VERSION; }
        prop_assert!(open(&mut opener(), &bytes).is_err());
    }
}
