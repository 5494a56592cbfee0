//! The core's inputs, its only source of information.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{BootTime, Cause, Deadtimes, Epoch, LeaseView, Message, Seat, TimingRange};

/// One event, applied by [`crate::Node::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Input {
    /// Time passed: due at [`crate::Node::next_deadline`], harmless at any other moment.
    Tick,
    /// An authenticated datagram.
    Message(Message),
    /// The answer to a call that an effect asked for.
    Api {
        /// Which call.
        call: CallId,
        /// The result.
        answer: ApiAnswer,
    },
    /// The guard reports.
    Guard(GuardEvent),
    /// This node's condition; sent on every change.
    Condition(Condition),
    /// A request from a user or from the sidecar.
    Command(Command),
    /// The timings that nodes may be using, from a [`crate::TimingChange`] (R16).
    Timings(TimingRange),
    /// How long the leash keeps a suspended Asterisk (R17). Zero, as at the start: it suspends none.
    SuspendLimit(Duration),
    /// [`Input::Timings`], and this node's deadtimes from a [`crate::Lengthening`] (R22).
    Lengthened(TimingRange, Deadtimes),
    /// [`Input::Message`] from a node that lends its vote for this longer time (R21).
    LongMessage(Message, Duration),
}

impl Input {
    /// The input for a message whose sender [lends its vote for](crate::Lengthening::lends_for) this time.
    pub fn of_message(message: &Message, lends_for: Duration) -> Self {
        if lends_for.is_zero() {
            Self::Message(*message)
        } else {
            Self::LongMessage(*message, lends_for)
        }
    }

    /// The input for these timings.
    pub fn of_timings(range: &TimingRange, deadtimes: Deadtimes) -> Self {
        if deadtimes == Deadtimes::default() {
            Self::Timings(*range)
        } else {
            Self::Lengthened(*range, deadtimes)
        }
    }
}

/// Numbers the calls to the API; one is outstanding at a time (R14).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CallId(pub u64);

/// The result of an API call. A call that timed out is never answered later (R14).
#[allow(clippy::large_enum_variant, reason = "the core does not allocate")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ApiAnswer {
    /// The Lease as read, or as it stands after our write.
    Lease(LeaseView),
    /// There is no Lease (the operator makes it).
    Missing,
    /// The Lease was modified or recreated since it was read.
    Conflict,
    /// No answer within the deadline, or an error: the outcome of a write is unknown.
    Failed,
}

/// The guard's confirmations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GuardEvent {
    /// The kernel's timer is set to this deadline: Asterisk cannot outlive it.
    Armed {
        /// Absolute.
        deadline: BootTime,
    },
    /// Asterisk ended by itself, or by the kernel at its deadline; certainly gone.
    Exited {
        /// When the guard saw it.
        at: BootTime,
    },
    /// Asterisk is certainly not running, as ordered or as found.
    Stopped,
    /// The sidecar reconnected and found Asterisk running.
    Adopted {
        /// The kernel's deadline; `None` for a standby's unarmed Asterisk.
        deadline: Option<BootTime>,
    },
    /// The guard has not confirmed a first deadline in time: it is frozen or gone. That says nothing of Asterisk.
    Silent,
    /// All of Asterisk's threads stand, and will until [`crate::Effect::Resume`] or the kill.
    Suspended {
        /// The last deadline that the leash has taken, or was asked to resume under.
        deadline: BootTime,
    },
}

/// This node's fitness to serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Condition {
    /// Asterisk runs, is fully booted, and may be promoted: the shell has seen that the traffic points elsewhere (Pod mode).
    pub is_ready: bool,
    /// The API server answers.
    pub is_api_reachable: bool,
    /// Lower is better; compared before the seat.
    pub rank: u8,
    /// Disables unplanned moves: this node neither hands over nor takes over from a silent peer. A first start, regaining its own role and
    /// a restart in place remain allowed.
    pub is_held_back: bool,
}

impl Condition {
    /// The rank of a node that knows it would answer no calls. It serves only when no other node is reachable.
    pub const LAST_RESORT: u8 = 200;
}

/// A request from a user or the shell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Hand over, to this seat or to the best standby.
    Switchover {
        /// `None`: the best.
        to: Option<Seat>,
        /// The cause recorded in the history.
        cause: Cause,
    },
    /// The pod ends: hand over if active, then leave the cluster for good.
    Leave,
    /// Moving the traffic to this node failed within its deadline: hand the role back.
    TrafficFailed {
        /// The promotion concerned.
        epoch: Epoch,
    },
    /// The EndpointSlice carries a newer epoch (I2): raise the bid above it.
    SeenEpoch(Epoch),
    /// The Lease's seat map differs from this node's: read the Lease.
    #[serde(rename = "LookAtSeats")]
    ReadSeatMap,
    /// A person says that the other nodes are off: serve without them (R20).
    Force,
    /// That word has lapsed: see [`crate::Node::has_force_lapsed`].
    LapseForce,
    /// The pod is about to be killed: never vote again, whoever may still need this vote (R13 2c).
    Depart,
}
