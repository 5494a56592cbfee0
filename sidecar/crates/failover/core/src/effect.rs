//! The core's outputs, which must be carried out in order.

use serde::{Deserialize, Serialize};

use crate::{BootTime, CallId, Cause, Epoch, LeaseWrite, Message, Record, Seat, SuspensionEnd};

/// One thing for the shell to do. The shell carries out all effects of a step, in order, before the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "the core does not allocate")]
pub enum Effect {
    /// Write the record (tmpfs) before anything that follows (R7).
    Record(Record),
    /// Send a datagram to the seat in `message.to`.
    Send(Message),
    /// Call the API; the answer comes back as [`crate::Input::Api`].
    Call {
        /// Matches the answer to this call.
        id: CallId,
        /// The request.
        call: ApiCall,
    },
    /// Arm the leash: Asterisk may serve until then and no longer. Confirmed by [`crate::GuardEvent::Armed`].
    /// It also extends a [`Effect::RestartInPlace`] that the shell has not carried out yet. A shell that
    /// reports a stopped Asterisk as ready (a cold standby) starts it, armed.
    Arm {
        /// Absolute.
        deadline: BootTime,
    },
    /// Kill Asterisk. Confirmed by [`crate::GuardEvent::Stopped`].
    Stop,
    /// Start Asterisk again here, already armed: the authority lasts, and no successor could do better.
    RestartInPlace {
        /// The start is refused after it (R3).
        deadline: BootTime,
    },
    /// Something the rest of the sidecar acts on.
    Notice(Notice),
    /// Let the suspended Asterisk go on. Confirmed by [`crate::GuardEvent::Armed`]; if it comes too late, by [`crate::GuardEvent::Suspended`].
    Resume {
        /// The kernel's timer is set to it first.
        deadline: BootTime,
    },
}

/// A call to the API server.
#[allow(clippy::large_enum_variant, reason = "the core does not allocate")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ApiCall {
    /// GET of the Lease without a resourceVersion (R14).
    Read,
    /// A write of the Lease, bound to the resourceVersion that it was read with.
    Write(LeaseWrite),
}

/// An event for the parts that handle traffic, trunks, history and the interfaces for other programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Notice {
    /// This node serves: authority held and the kernel's deadline confirmed.
    Promoted {
        /// The epoch it serves under.
        epoch: Epoch,
        /// The previous active, if known.
        from: Option<Seat>,
        /// The cause of the promotion.
        cause: Cause,
        /// From the cause (or the old active's last sign of life) to the decision, microseconds.
        detection_us: u64,
        /// From the decision to the confirmed deadline, microseconds.
        promotion_us: u64,
    },
    /// This node serves no longer.
    Demoted {
        /// The epoch it served under.
        epoch: Epoch,
        /// The cause of the demotion.
        cause: Cause,
    },
    /// The active raised its own epoch and kept its votes (R10): not a failover.
    EpochRaised {
        /// The new epoch.
        epoch: Epoch,
    },
    /// Asterisk is started again in place, under the same authority.
    RestartedInPlace {
        /// The unchanged epoch.
        epoch: Epoch,
        /// Why there was no handover.
        reason: Suppression,
    },
    /// The active's sidecar restarted with its record and keeps serving under this epoch. The shell makes sure that the traffic points here.
    Resumed {
        /// The unchanged epoch.
        epoch: Epoch,
    },
    /// A switchover that was asked for does not happen; the active goes on.
    SwitchoverRefused {
        /// The reason for the refusal.
        reason: Suppression,
    },
    /// A seat was filled or emptied, or the number of seats changed.
    SeatsChanged,
    /// This node has stopped, and has vacated its seat or announced that it leaves. The sidecar may exit.
    Left,
    /// This node's Asterisk is suspended: the node does not serve, and is not demoted either (R17).
    Suspended {
        /// The epoch it has served under.
        epoch: Epoch,
        /// [`Cause::QuorumLost`], or [`Cause::GuardExpired`] if sidecar or guard did not run in time.
        cause: Cause,
    },
    /// The suspension is over. Unless Asterisk was resumed, [`Notice::Demoted`] follows.
    SuspensionEnded {
        /// The epoch that this node serves under, or has served under.
        epoch: Epoch,
        /// How it has ended.
        end: SuspensionEnd,
        /// How long Asterisk has stood still, microseconds.
        suspended_us: u64,
    },
    /// [`crate::Command::Force`] is refused, or no longer holds (R20).
    ForceEnded {
        /// The reason.
        end: crate::ForceEnd,
    },
}

/// Why a move that could have happened did not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Suppression {
    /// No peer answered within warntime.
    #[serde(rename = "NoHeir")]
    NoSuccessor,
    /// The only successors are not ready.
    #[serde(rename = "HeirNotReady")]
    SuccessorNotReady,
    /// The successor could not move the traffic.
    #[serde(rename = "HeirWithoutApi")]
    SuccessorWithoutApi,
    /// This node is not the active, or is already giving the role up.
    NotActive,
    /// The successor is not healthier than this node.
    #[serde(rename = "HeirSicker")]
    SuccessorSicker,
    /// Unplanned moves are held back.
    HeldBack,
}
