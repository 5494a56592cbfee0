//! Bytes of a datagram's payload: little-endian, fixed layout, a kind byte first. Pure, bounded, fuzzed by proptest.
//!
//! The sender is named in the authenticated header ([`super::seal`]); the payload carries the rest of the core's message, a digest of the
//! sender's ledger, so that peers notice when they know different histories, and a round-trip probe. While the deadtime is lengthened, the time of the
//! vote and the stalls follow.

use std::time::Duration;

use pbx_core::{
    Body, BootTime, Cause, DeadtimeNote, Epoch, Incarnation, MAX_NODES, Message, Occupant,
    PastStall, PeerCondition, Refusal, Seat, Stall, StallKind,
};
use thiserror::Error;

use super::link_stats::Probe;

/// The largest payload: what fits an Ethernet frame with the header and the tag.
pub const MAX_PAYLOAD_BYTES: usize = 1300;

/// A datagram's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// A message of the failover protocol.
    Core {
        /// The message.
        message: Message,
        /// Digest of the sender's ledger.
        ledger_digest: u64,
        /// The round-trip probe of the link that carried the datagram.
        probe: Probe,
        /// `None`: the sender's deadtime cannot adapt.
        deadtime: Option<DeadtimeNote>,
    },
    /// A fragment of a ledger, as JSON.
    Ledger(Vec<u8>),
}

/// Why a payload could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CodecError {
    /// The payload is too short.
    #[error("the payload ends too early")]
    Truncated,
    /// The payload has trailing bytes.
    #[error("the payload goes on after its end")]
    Trailing,
    /// An unknown kind, cause, refusal or seat.
    #[error("the payload has an unknown {0}")]
    Unknown(&'static str),
}

const KIND_LEDGER: u8 = 100;
const FLAG_READY: u8 = 1;
const FLAG_API: u8 = 2;
/// On a hello or a candidate's beat.
const FLAG_SUSPENDED: u8 = 4;
/// The sender reads [`FLAG_LENGTHENED`]. 0.6.0 ignores unknown flags, but refuses further bytes.
const FLAG_ADAPTS: u8 = 8;
const FLAG_COUNTS_LONG_VOTES: u8 = 16;
const FLAG_LENGTHENED: u8 = 32;
/// The place of the flags in a payload.
const FLAGS_AT: usize = 2;
/// By wire number.
const STALL_KINDS: [StallKind; 3] = [StallKind::LateBeats, StallKind::SlowLink, StallKind::Pause];

/// Appends a message of the core to `out`.
pub fn encode_core(message: &Message, ledger_digest: u64, probe: Probe, out: &mut Vec<u8>) {
    let kind = match message.body {
        Body::Hello | Body::SuspendedHello => 0,
        Body::Beat { .. } | Body::SuspendedBeat => 1,
        Body::Ack { .. } => 2,
        Body::Nack { .. } => 3,
        Body::Handover { .. } => 4,
        Body::Release => 5,
        Body::Leave => 6,
        Body::Dismiss => 7,
        Body::Attestation { .. } => 8,
    };
    let is_suspended = matches!(message.body, Body::SuspendedHello | Body::SuspendedBeat);
    let condition = message.condition;
    let flags = u8::from(condition.is_ready) * FLAG_READY
        + u8::from(condition.is_api_reachable) * FLAG_API
        + u8::from(is_suspended) * FLAG_SUSPENDED;
    out.extend([kind, message.to.0, flags, condition.rank]);
    out.extend(message.incarnation.0.to_le_bytes());
    out.extend(message.to_incarnation.0.to_le_bytes());
    out.extend(message.epoch.0.to_le_bytes());
    out.extend(message.sent_at.0.to_le_bytes());
    out.extend(ledger_digest.to_le_bytes());
    out.extend(probe.echo.0.to_le_bytes());
    out.extend(probe.held_us.to_le_bytes());
    match message.body {
        Body::Beat { is_active } => out.push(u8::from(is_active)),
        Body::Ack { beat_sent_at } => out.extend(beat_sent_at.0.to_le_bytes()),
        Body::Handover {
            echo,
            cause,
            detected_after_us,
        } => {
            out.extend(echo.0.to_le_bytes());
            out.push(cause_code(cause));
            out.extend(detected_after_us.to_le_bytes());
        }
        Body::Nack { because } => out.push(match because {
            Refusal::EpochTooLow => 0,
            Refusal::Committed => 1,
            Refusal::Serving => 2,
        }),
        Body::SuspendedBeat => out.push(u8::from(false)),
        Body::Attestation {
            beat_sent_at,
            since,
        } => {
            out.extend(beat_sent_at.0.to_le_bytes());
            out.extend(since.0.to_le_bytes());
        }
        Body::Hello | Body::SuspendedHello | Body::Release | Body::Leave | Body::Dismiss => {}
    }
}

/// Adds the note to the message that [`encode_core`] has written to `out` from `start` on. A receiver that does not adapt gets only the flags.
pub fn encode_deadtime(
    note: &DeadtimeNote,
    receiver_adapts: bool,
    start: usize,
    out: &mut Vec<u8>,
) {
    let has_more = !note.lends_for.is_zero() || note.stalls != [None; 2];
    let is_lengthened = has_more && receiver_adapts;
    out[start + FLAGS_AT] |= FLAG_ADAPTS
        + u8::from(note.counts_long_votes) * FLAG_COUNTS_LONG_VOTES
        + u8::from(is_lengthened) * FLAG_LENGTHENED;
    if !is_lengthened {
        return;
    }
    let milliseconds = |duration: Duration| (duration.as_millis() as u32).to_le_bytes();
    out.extend(milliseconds(note.lends_for));
    for PastStall { stall, age } in note.stalls.iter().flatten() {
        let kind = STALL_KINDS.iter().position(|kind| *kind == stall.kind);
        let kind = kind.expect("every kind has a wire number") as u8;
        out.extend([kind, stall.node.0, stall.seen_by.0]);
        out.extend(milliseconds(stall.length));
        out.extend((age.as_secs() as u32).to_le_bytes());
    }
}

/// Appends a fragment of a ledger to `out`.
pub fn encode_ledger(json: &[u8], out: &mut Vec<u8>) {
    out.push(KIND_LEDGER);
    out.extend(json);
}

/// Reads a payload that `from` and `occupant` sent.
pub fn decode(from: Seat, occupant: Occupant, bytes: &[u8]) -> Result<Payload, CodecError> {
    let mut reader = Reader(bytes);
    let kind = reader.u8()?;
    if kind == KIND_LEDGER {
        return Ok(Payload::Ledger(reader.0.to_vec()));
    }
    let to = seat(reader.u8()?)?;
    let flags = reader.u8()?;
    let condition = PeerCondition {
        is_ready: flags & FLAG_READY != 0,
        is_api_reachable: flags & FLAG_API != 0,
        rank: reader.u8()?,
    };
    let (incarnation, to_incarnation) = (Incarnation(reader.u64()?), Incarnation(reader.u64()?));
    let (epoch, sent_at) = (Epoch(reader.u64()?), BootTime(reader.u64()?));
    let ledger_digest = reader.u64()?;
    let probe = Probe {
        echo: BootTime(reader.u64()?),
        held_us: reader.u32()?,
    };
    let body = match body(kind, &mut reader)? {
        Body::Hello if flags & FLAG_SUSPENDED != 0 => Body::SuspendedHello,
        Body::Beat { is_active: false } if flags & FLAG_SUSPENDED != 0 => Body::SuspendedBeat,
        body => body,
    };
    let deadtime = deadtime_note(flags, &mut reader)?;
    if !reader.0.is_empty() {
        return Err(CodecError::Trailing);
    }
    let message = Message {
        from,
        occupant,
        to,
        incarnation,
        to_incarnation,
        epoch,
        sent_at,
        condition,
        body,
    };
    Ok(Payload::Core {
        message,
        ledger_digest,
        probe,
        deadtime: (flags & FLAG_ADAPTS != 0).then_some(deadtime),
    })
}

fn deadtime_note(flags: u8, reader: &mut Reader<'_>) -> Result<DeadtimeNote, CodecError> {
    let mut note = DeadtimeNote {
        counts_long_votes: flags & FLAG_COUNTS_LONG_VOTES != 0,
        ..DeadtimeNote::default()
    };
    if flags & FLAG_LENGTHENED == 0 {
        return Ok(note);
    }
    note.lends_for = Duration::from_millis(reader.u32()?.into());
    for past in &mut note.stalls {
        if reader.0.is_empty() {
            break;
        }
        let kind = STALL_KINDS.get(usize::from(reader.u8()?));
        let stall = Stall {
            kind: *kind.ok_or(CodecError::Unknown("stall"))?,
            node: seat(reader.u8()?)?,
            seen_by: seat(reader.u8()?)?,
            length: Duration::from_millis(reader.u32()?.into()),
        };
        let age = Duration::from_secs(reader.u32()?.into());
        *past = Some(PastStall { stall, age });
    }
    Ok(note)
}

fn body(kind: u8, reader: &mut Reader<'_>) -> Result<Body, CodecError> {
    Ok(match kind {
        0 => Body::Hello,
        1 => Body::Beat {
            is_active: reader.u8()? != 0,
        },
        2 => Body::Ack {
            beat_sent_at: BootTime(reader.u64()?),
        },
        3 => Body::Nack {
            because: refusal(reader.u8()?)?,
        },
        4 => Body::Handover {
            echo: BootTime(reader.u64()?),
            cause: cause(reader.u8()?)?,
            detected_after_us: reader.u32()?,
        },
        5 => Body::Release,
        6 => Body::Leave,
        7 => Body::Dismiss,
        8 => Body::Attestation {
            beat_sent_at: BootTime(reader.u64()?),
            since: Epoch(reader.u64()?),
        },
        _ => return Err(CodecError::Unknown("kind")),
    })
}

fn refusal(code: u8) -> Result<Refusal, CodecError> {
    match code {
        0 => Ok(Refusal::EpochTooLow),
        1 => Ok(Refusal::Committed),
        2 => Ok(Refusal::Serving),
        _ => Err(CodecError::Unknown("refusal")),
    }
}

/// A seat of a cluster of the largest size.
pub fn seat(number: u8) -> Result<Seat, CodecError> {
    if usize::from(number) < MAX_NODES {
        Ok(Seat(number))
    } else {
        Err(CodecError::Unknown("seat"))
    }
}

/// The wire number of each cause: listed separately, so that reordering the core's enum does not change the protocol.
pub const CAUSES: [Cause; 14] = [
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

fn cause_code(cause: Cause) -> u8 {
    CAUSES
        .iter()
        .position(|known| *known == cause)
        .expect("every cause has a wire number") as u8
}

fn cause(code: u8) -> Result<Cause, CodecError> {
    CAUSES
        .get(usize::from(code))
        .copied()
        .ok_or(CodecError::Unknown("cause"))
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let (head, tail) = self
            .0
            .split_first_chunk::<N>()
            .ok_or(CodecError::Truncated)?;
        self.0 = tail;
        Ok(*head)
    }

    fn u8(&mut self) -> Result<u8, CodecError> {
        Ok(self.take::<1>()?[0])
    }

    fn u32(&mut self) -> Result<u32, CodecError> {
        Ok(u32::from_le_bytes(self.take()?))
    }

    fn u64(&mut self) -> Result<u64, CodecError> {
        Ok(u64::from_le_bytes(self.take()?))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PROBE: Probe = Probe {
        echo: BootTime(12),
        held_us: 13,
    };

    fn message(body: Body) -> Message {
        Message {
            from: Seat(1),
            occupant: Occupant(77),
            to: Seat(0),
            incarnation: Incarnation(3),
            to_incarnation: Incarnation(4),
            epoch: Epoch(5),
            sent_at: BootTime(6),
            condition: PeerCondition {
                is_ready: true,
                is_api_reachable: false,
                rank: 9,
            },
            body,
        }
    }

    #[test]
    fn every_body_is_read_as_it_was_written() {
        let handovers = CAUSES.map(|cause| Body::Handover {
            echo: BootTime(8),
            cause,
            detected_after_us: 70_000,
        });
        let others = [
            Body::Hello,
            Body::Beat { is_active: true },
            Body::Beat { is_active: false },
            Body::Ack {
                beat_sent_at: BootTime(7),
            },
            Body::Nack {
                because: Refusal::EpochTooLow,
            },
            Body::Nack {
                because: Refusal::Committed,
            },
            Body::Nack {
                because: Refusal::Serving,
            },
            Body::Release,
            Body::Leave,
            Body::Dismiss,
            Body::SuspendedHello,
            Body::SuspendedBeat,
            Body::Attestation {
                beat_sent_at: BootTime(7),
                since: Epoch(2),
            },
        ];
        for body in handovers.into_iter().chain(others) {
            let mut bytes = Vec::new();
            encode_core(&message(body), 11, PROBE, &mut bytes);
            let read = decode(Seat(1), Occupant(77), &bytes);
            assert_eq!(
                read,
                Ok(Payload::Core {
                    message: message(body),
                    ledger_digest: 11,
                    probe: PROBE,
                    deadtime: None,
                })
            );
            assert!(bytes.len() <= MAX_PAYLOAD_BYTES);
            for end in 0..bytes.len() {
                assert!(
                    decode(Seat(1), Occupant(77), &bytes[..end]).is_err(),
                    "{body:?} cut at {end}"
                );
            }
            bytes.push(0);
            assert_eq!(
                decode(Seat(1), Occupant(77), &bytes),
                Err(CodecError::Trailing)
            );
        }
    }

    #[test]
    fn a_lengthened_deadtime_is_told_only_to_a_receiver_that_adapts() {
        let past = |kind| {
            let (node, seen_by, length) = (Seat(0), Seat(4), Duration::from_millis(1_500));
            Some(PastStall {
                stall: Stall {
                    kind,
                    node,
                    seen_by,
                    length,
                },
                age: Duration::from_hours(200),
            })
        };
        let note = DeadtimeNote {
            lends_for: Duration::from_secs(10),
            counts_long_votes: true,
            stalls: [past(StallKind::SlowLink), past(StallKind::Pause)],
        };
        let mut plain = Vec::new();
        encode_core(&message(Body::Hello), 11, PROBE, &mut plain);
        let [mut for_old, mut for_new] = [plain.clone(), plain.clone()];
        encode_deadtime(&note, false, 0, &mut for_old);
        encode_deadtime(&note, true, 0, &mut for_new);
        assert_eq!(for_old.len(), plain.len());
        let Ok(Payload::Core { deadtime, .. }) = decode(Seat(1), Occupant(77), &for_new) else {
            panic!("not read");
        };
        assert_eq!(deadtime, Some(note));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(Seat(0), Occupant(1), &bytes);
        }
    }
}
