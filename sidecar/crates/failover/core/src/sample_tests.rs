//! The core's types as flight recordings of released versions have them: postcard, in which the order of fields and variants is the format.

use std::fmt::Debug;
use std::time::Duration;

use pbx_testkit::samples::assert_encodes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::asterisk::{AfterStop, Stopping};
use crate::attestation::{Evidence, LastVote};
use crate::bid::{Bid, Origin, Vacancy};
use crate::former_active::Wait;
use crate::grant::Grant;
use crate::lease_calls::{CallPurpose, PendingCall, Witness};
use crate::observation::Observation;
use crate::peer::Peer;
use crate::seats::Membership;
use crate::suspension::{Stage, Suspended};
use crate::{
    ApiAnswer, ApiCall, Body, BootTime, CallId, Cause, Command, Condition, Effect, Epoch, Force,
    ForceEnd, FoundAtStart, GuardEvent, Holder, Incarnation, Input, LeaseContent, LeaseView,
    LeaseWrite, MAX_NODES, Message, Node, Notice, Occupant, OnQuorumLoss, PeerCondition, Record,
    Refusal, Seat, Seats, Settings, Start, Suppression, SuspensionEnd, SuspensionState, Timing,
};

const SEAT: Seat = Seat(1);
const OCCUPANT: Occupant = Occupant(1000);
const INCARNATION: Incarnation = Incarnation(2000);
const EPOCH: Epoch = Epoch(3000);
const AT: BootTime = BootTime(4000);
const SEATS: Seats = Seats {
    count: 2,
    occupants: [Some(OCCUPANT), None, None, None, None],
    requested: [false, true, false, false, false],
};
const RECORD: Record = Record {
    occupant: OCCUPANT,
    incarnation: INCARNATION,
    highest_epoch: EPOCH,
    grant: Some((SEAT, Occupant(1), Incarnation(2), Epoch(3))),
    bid: Some(Epoch(4)),
    seats: Some(SEATS),
    struck: [true, false, false, false, false],
    former: [None, Some(Occupant(5)), None, None, None],
    has_left: true,
    resumable: None,
};
const CONDITION: Condition = Condition {
    is_ready: true,
    is_api_reachable: false,
    rank: 2,
    is_held_back: true,
};
const PEER_CONDITION: PeerCondition = PeerCondition {
    is_ready: true,
    is_api_reachable: false,
    rank: 2,
};

fn check<T: Debug + Serialize>(sample: &str, values: &[T]) {
    assert_encodes(sample, values, |value| postcard::to_vec(value).unwrap());
}

/// Builds a type with private fields from a tuple of them.
fn from_fields<T: DeserializeOwned>(fields: impl Serialize) -> T {
    postcard::from_bytes(&postcard::to_vec(&fields).unwrap()).unwrap()
}

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn message(body: Body) -> Message {
    Message {
        from: SEAT,
        occupant: OCCUPANT,
        to: Seat(2),
        incarnation: INCARNATION,
        to_incarnation: Incarnation(3),
        epoch: EPOCH,
        sent_at: AT,
        condition: PEER_CONDITION,
        body,
    }
}

fn lease(holder: Holder) -> LeaseView {
    LeaseView {
        uid: 1,
        version: 2,
        content: LeaseContent {
            holder,
            epoch: EPOCH,
            hold: ms(3),
            seats: SEATS,
        },
    }
}

fn settings(on_quorum_loss: OnQuorumLoss) -> Settings {
    let timing = Timing {
        keepalive: ms(1),
        warntime: ms(2),
        deadtime: ms(3),
        witness_hold: ms(4),
        witness_hold_alone: ms(5),
        api_deadline: ms(6),
        kill_margin: ms(7),
        stop_margin: ms(8),
        rank_delay: ms(9),
        clock_drift_ppm: 10,
    };
    Settings {
        seat: SEAT,
        occupant: OCCUPANT,
        nodes: 2,
        timing,
        traffic_needs_api: true,
        preferred_seat: Some(Seat(3)),
        on_quorum_loss,
        fixed_seats: Some(SEATS),
    }
}

#[test]
fn inputs() {
    let bodies = [
        Body::Hello,
        Body::Beat { is_active: true },
        Body::Ack { beat_sent_at: AT },
        Body::Nack {
            because: Refusal::EpochTooLow,
        },
        Body::Nack {
            because: Refusal::Committed,
        },
        Body::Nack {
            because: Refusal::Serving,
        },
        Body::Handover {
            echo: AT,
            cause: Cause::Drill,
            detected_after_us: 5,
        },
        Body::Release,
        Body::Leave,
        Body::Dismiss,
    ];
    let node = Holder::Node {
        seat: SEAT,
        occupant: OCCUPANT,
        incarnation: INCARNATION,
    };
    let answers = [
        ApiAnswer::Lease(lease(Holder::Nobody)),
        ApiAnswer::Lease(lease(Holder::Created)),
        ApiAnswer::Lease(lease(node)),
        ApiAnswer::Missing,
        ApiAnswer::Conflict,
        ApiAnswer::Failed,
    ];
    let events = [
        GuardEvent::Armed { deadline: AT },
        GuardEvent::Exited { at: AT },
        GuardEvent::Stopped,
        GuardEvent::Adopted { deadline: Some(AT) },
    ];
    let commands = [
        Command::Switchover {
            to: Some(SEAT),
            cause: Cause::Drill,
        },
        Command::Leave,
        Command::TrafficFailed { epoch: EPOCH },
        Command::SeenEpoch(EPOCH),
        Command::ReadSeatMap,
    ];
    let mut inputs = vec![Input::Tick, Input::Condition(CONDITION)];
    inputs.extend(bodies.map(message).map(Input::Message));
    inputs.extend(answers.map(|answer| Input::Api {
        call: CallId(6),
        answer,
    }));
    inputs.extend(events.map(Input::Guard));
    inputs.extend(commands.map(Input::Command));
    check(include_str!("samples/0.1.0/inputs.hex"), &inputs);
}

#[test]
fn effects() {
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
    let reasons = [
        Suppression::NoSuccessor,
        Suppression::SuccessorNotReady,
        Suppression::SuccessorWithoutApi,
        Suppression::NotActive,
        Suppression::SuccessorSicker,
        Suppression::HeldBack,
    ];
    let notices = [
        Notice::Promoted {
            epoch: EPOCH,
            from: Some(SEAT),
            cause: Cause::Drill,
            detection_us: 1,
            promotion_us: 2,
        },
        Notice::EpochRaised { epoch: EPOCH },
        Notice::RestartedInPlace {
            epoch: EPOCH,
            reason: Suppression::NoSuccessor,
        },
        Notice::Resumed { epoch: EPOCH },
        Notice::SeatsChanged,
        Notice::Left,
    ];
    let write = LeaseWrite {
        uid: 1,
        version: 2,
        content: lease(Holder::Created).content,
    };
    let mut effects = vec![
        Effect::Record(RECORD),
        Effect::Send(message(Body::Hello)),
        Effect::Arm { deadline: AT },
        Effect::Stop,
        Effect::RestartInPlace { deadline: AT },
    ];
    effects.extend(
        [ApiCall::Read, ApiCall::Write(write)].map(|call| Effect::Call {
            id: CallId(6),
            call,
        }),
    );
    effects.extend(notices.map(Effect::Notice));
    effects.extend(causes.map(|cause| {
        Effect::Notice(Notice::Demoted {
            epoch: EPOCH,
            cause,
        })
    }));
    effects.extend(reasons.map(|reason| Effect::Notice(Notice::SwitchoverRefused { reason })));
    check(include_str!("samples/0.1.0/effects.hex"), &effects);
}

#[test]
fn starts() {
    let start = |guard| Start {
        now: AT,
        incarnation: INCARNATION,
        record: Some(RECORD),
        guard,
    };
    let starts = [
        (settings(OnQuorumLoss::Demote), start(FoundAtStart::Nothing)),
        (
            settings(OnQuorumLoss::Continue),
            start(FoundAtStart::Running { deadline: Some(AT) }),
        ),
    ];
    check(include_str!("samples/0.1.0/starts.hex"), &starts);
}

#[test]
fn checkpoints() {
    let take = CallPurpose::Take {
        epoch: EPOCH,
        hold: ms(1),
    };
    // The stage of leaving is a private enum: its number, then its field.
    let nodes = [
        node(
            AfterStop::HandOver(Some(SEAT)),
            CallPurpose::Read,
            (0_u8, true),
        ),
        node(AfterStop::KeepBid, take, (1_u8, AT)),
        node(AfterStop::GiveWay, CallPurpose::Free, 2_u8),
        node(AfterStop::Nothing, CallPurpose::Seat, 2_u8),
    ];
    check(include_str!("samples/0.1.0/checkpoints.hex"), &nodes);
}

#[test]
fn inputs_of_a_suspension() {
    let bodies = [
        Body::SuspendedHello,
        Body::SuspendedBeat,
        Body::Attestation {
            beat_sent_at: AT,
            since: Epoch(5),
        },
    ];
    let mut inputs = vec![
        Input::SuspendLimit(ms(1500)),
        Input::Guard(GuardEvent::Suspended { deadline: AT }),
    ];
    inputs.extend(bodies.map(message).map(Input::Message));
    check(include_str!("samples/0.4.0/inputs.hex"), &inputs);
}

#[test]
fn effects_of_a_suspension() {
    let ends = [
        SuspensionEnd::Resumed,
        SuspensionEnd::Limit,
        SuspensionEnd::Doubt,
        SuspensionEnd::OtherActive,
        SuspensionEnd::Leaving,
        SuspensionEnd::Exited,
    ];
    let mut effects = vec![
        Effect::Resume { deadline: AT },
        Effect::Notice(Notice::Suspended {
            epoch: EPOCH,
            cause: Cause::QuorumLost,
        }),
    ];
    effects.extend(ends.map(|end| {
        Effect::Notice(Notice::SuspensionEnded {
            epoch: EPOCH,
            end,
            suspended_us: 5,
        })
    }));
    check(include_str!("samples/0.4.0/effects.hex"), &effects);
}

#[test]
fn checkpoints_of_a_suspension() {
    let stopping = node(AfterStop::Suspend, CallPurpose::Read, 2_u8);
    let (at, doubted_since) = (BootTime, Some(BootTime(1)));
    let stages = [
        (Stage::Waiting { doubted_since }, Wait::Possible),
        (Stage::Resuming { deadline: at(2) }, Wait::CutOff),
        (Stage::Killing(SuspensionEnd::Doubt), Wait::Until(at(3))),
        (Stage::Killing(SuspensionEnd::Limit), Wait::Over),
    ];
    let votes = [None, Some((INCARNATION, Epoch(4))), None, None, None];
    let evidence: Evidence = from_fields((true, votes, RECORD.struck, false, true));
    let suspensions = stages.map(|(stage, wait)| SuspensionState {
        limit: ms(5),
        suspended: Some(Suspended {
            epoch: EPOCH,
            since: at(6),
            deadline: at(7),
            cause: Cause::GuardExpired,
            stage,
        }),
        evidence,
        last_vote: Some(from_fields::<LastVote>((
            (SEAT, OCCUPANT, INCARNATION),
            Epoch(8),
            wait,
        ))),
    });
    check(include_str!("samples/0.4.0/checkpoint.hex"), &[stopping]);
    check(include_str!("samples/0.4.0/suspensions.hex"), &suspensions);
}

#[test]
fn force() {
    let input = Input::Command(Command::Force);
    check(include_str!("samples/0.5.0/inputs.hex"), &[input]);
    let ends = [ForceEnd::Majority, ForceEnd::OtherActive];
    let effects = ends.map(|end| Effect::Notice(Notice::ForceEnded { end }));
    check(include_str!("samples/0.5.0/effects.hex"), &effects);
    let forces = [Force::Off, Force::Listening(BootTime(1)), Force::Serving];
    check(include_str!("samples/0.5.0/forces.hex"), &forces);
}

#[test]
fn lapsed_force_and_departure() {
    let inputs = [Command::LapseForce, Command::Depart].map(Input::Command);
    check(include_str!("samples/0.6.0/inputs.hex"), &inputs);
    let end = ForceEnd::Lapsed;
    let effect = Effect::Notice(Notice::ForceEnded { end });
    check(include_str!("samples/0.6.0/effects.hex"), &[effect]);
}

#[test]
fn further_waits_for_a_former_active() {
    let waits = [Wait::Unsettled(BootTime(3)), Wait::CutOffAgain];
    check(include_str!("samples/0.5.0/waits.hex"), &waits);
}

fn node(then: AfterStop, purpose: CallPurpose, leaving: impl Serialize) -> Node {
    let (at, cause, from) = (BootTime, Cause::Drill, Some(SEAT));
    let stopping = Stopping {
        then,
        cause,
        since: at(1),
    };
    let origin = Origin {
        cause,
        from,
        detection: ms(2),
        decided_at: at(3),
    };
    let bid = Bid {
        epoch: EPOCH,
        last_quorum_at: at(4),
        counted: [at(5); MAX_NODES],
        witness_until: at(6),
        origin,
        promoted_at: Some(at(7)),
        raise_at: Some(at(8)),
        has_served: true,
    };
    let peer = Peer {
        occupant: Some(OCCUPANT),
        incarnation: INCARNATION,
        last_sent_at: at(9),
        last_seen_at: Some(at(10)),
        last_sent_to_at: at(11),
        condition: PEER_CONDITION,
        ready_since: Some(at(12)),
        is_leaving: true,
    };
    let grant = Grant {
        candidate: SEAT,
        occupant: OCCUPANT,
        incarnation: INCARNATION,
        epoch: EPOCH,
        expires_at: at(13),
    };
    Node {
        longest: None,
        suspension: SuspensionState::default(),
        long_votes: crate::LongVotes::default(),
        force: crate::Force::Off,
        has_earlier_rules: false,
        is_before_0_6: false,
        is_before_0_7: false,
        settings: settings(OnQuorumLoss::Demote),
        incarnation: INCARNATION,
        former_incarnation: Some(Incarnation(14)),
        booted_at: at(15),
        quarantine_until: at(16),
        stepped_at: at(17),
        highest_epoch: EPOCH,
        highest_epoch_of: Some((SEAT, INCARNATION)),
        grant: Some(grant),
        last_granted_at: at(18),
        bid: Some(bid),
        may_bid_at: at(19),
        vacancy: Vacancy {
            cause,
            from,
            since: at(20),
        },
        successor: Some(from_fields((SEAT, EPOCH, at(21), cause, at(22)))),
        asterisk: from_fields((
            Some(at(23)),
            Some(at(24)),
            Some(stopping),
            Some(at(25)),
            true,
        )),
        condition: CONDITION,
        known_active: Some((SEAT, EPOCH)),
        peers: [peer; MAX_NODES],
        next_beat_at: at(26),
        witness: witness(purpose),
        membership: Membership {
            seats: Some(SEATS),
            struck: RECORD.struck,
            former: RECORD.former,
        },
        leaving: Some(from_fields((at(27), leaving))),
        recorded: Some(RECORD),
    }
}

fn witness(purpose: CallPurpose) -> Witness {
    let at = BootTime;
    Witness {
        seen: Some(Observation {
            lease: lease(Holder::Created),
            since: at(30),
            is_fresh: true,
        }),
        call: Some(PendingCall {
            id: CallId(31),
            purpose,
            sent_at: at(32),
        }),
        next_id: CallId(33),
        next_call_at: at(34),
        next_poll_at: at(35),
        poll_interval: ms(36),
        may_own: true,
        renewed_at: Some(at(37)),
        wanted_since: Some(at(38)),
        answered_at: Some(at(39)),
        failures: 40,
        hinted: false,
        next_hint_at: at(41),
        hint_interval: ms(42),
    }
}
