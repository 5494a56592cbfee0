//! The reasons for which a call does not go on where it was. Each reaches the log and the failover history by its name.

use crate::application::{DIAL, QUEUE};
use crate::leg::Leg;

/// Why an answered call is ended, or sent to the fallback context. Of several reasons for one call, the first one here is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unrecoverable {
    /// A party has hung up before its call was back.
    HungUp,
    /// The PBX would send the INVITE to an endpoint's `outbound_proxy` instead of the relay.
    OutboundProxy,
    /// The PBX would cut the dial string.
    LongUri,
    /// A muted party might become audible.
    MuteUnknown,
    /// A fax cannot go on, and its sender would wait for a timeout before it tries again.
    Fax,
    /// The PBX has sent no INVITE to a party.
    NotDialled,
    /// A party has not answered that INVITE.
    NoAnswer,
    /// A party has answered it with an error.
    Refused,
    /// The new PBX has hung up as soon as the call was back.
    EndedAtOnce,
    /// A party has lost its connection, and there is no way to call it.
    Unreachable,
    /// Originate has put the party into a conference that it leaves with the last marked user, and none has come back.
    LeaderLeft,
    /// A step with an outside effect may have begun, and would run again.
    OutsideEffect,
    /// The party is in an application that cannot be started again, such as AGI.
    NotResumable,
    /// The dead PBX had not told what the party's channel does, or that channel was ending.
    StateUnknown,
    /// The party's partner is no PJSIP phone, or is not known.
    NoPartner,
}

impl Unrecoverable {
    /// For a leg that is neither in a conversation nor in an application that can be started again.
    pub(crate) fn of_single(leg: &Leg) -> Self {
        let snapshot = leg.snapshot.as_deref();
        match snapshot.and_then(|it| it.step.as_ref()) {
            _ if leg.endpoint.is_none() => Self::StateUnknown,
            _ if snapshot.is_some_and(|it| it.has_outside_effect) => Self::OutsideEffect,
            Some(step) if !step.runs(DIAL) && !step.runs(QUEUE) => Self::NotResumable,
            _ => Self::NoPartner,
        }
    }

    /// Its name in the status and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::HungUp => "HungUp",
            Self::OutboundProxy => "OutboundProxy",
            Self::LongUri => "LongUri",
            Self::MuteUnknown => "MuteUnknown",
            Self::Fax => "Fax",
            Self::NotDialled => "NotDialled",
            Self::NoAnswer => "NoAnswer",
            Self::Refused => "Refused",
            Self::EndedAtOnce => "EndedAtOnce",
            Self::Unreachable => "Unreachable",
            Self::LeaderLeft => "LeaderLeft",
            Self::OutsideEffect => "OutsideEffect",
            Self::NotResumable => "NotResumable",
            Self::StateUnknown => "StateUnknown",
            Self::NoPartner => "NoPartner",
        }
    }
}

/// Why a caller who was not answered is refused, or a phone that has answered in the gap is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unconnected {
    /// The caller's INVITE was not kept: it has keys, is too large, or did not come over UDP and IPv4.
    NotReplayable,
    /// It was replayed once, and may be the cause of the crash.
    ReplayedBefore,
    /// Its dialplan has had an outside effect, which a replay would repeat.
    OutsideEffect,
    /// No node has seen the caller for so long that it may have given up.
    Unconfirmed,
    /// The new PBX has refused the replay, or has not responded.
    ReplayFailed,
    /// The phone's caller is in a queue, behind a Local channel, or in a Dial that does something at the answer. Or it has hung up.
    NoDirectCaller,
    /// The sidecar cannot answer the phone's caller, or cannot have that caller dialled.
    CallerUnreachable,
    /// The phone's answer was not seen whole, or that phone cannot be dialled.
    CalleeUnreachable,
}

impl Unconnected {
    /// Its name in the status.
    pub fn name(self) -> &'static str {
        match self {
            Self::NotReplayable => "NotReplayable",
            Self::ReplayedBefore => "ReplayedBefore",
            Self::OutsideEffect => "OutsideEffect",
            Self::Unconfirmed => "Unconfirmed",
            Self::ReplayFailed => "ReplayFailed",
            Self::NoDirectCaller => "NoDirectCaller",
            Self::CallerUnreachable => "CallerUnreachable",
            Self::CalleeUnreachable => "CalleeUnreachable",
        }
    }
}
