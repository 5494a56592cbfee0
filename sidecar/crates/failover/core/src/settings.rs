//! A node's startup parameters: seat, timing and recovered state.

use serde::{Deserialize, Serialize};

use crate::{BootTime, Incarnation, Occupant, Record, Seat, Seats, Timing};

/// Settings with which the sidecar starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Settings {
    /// This node's seat.
    pub seat: Seat,
    /// This node's identity.
    pub occupant: Occupant,
    /// The configured number of nodes, 2 to 5. The number in the Lease wins over it.
    pub nodes: u8,
    /// All durations. The shell has already checked them with [`Timing::problems`]. [`crate::Input::Timings`] replaces them.
    pub timing: Timing,
    /// Pod mode: a node that cannot reach the API cannot move the traffic, so it is not chosen as successor.
    pub traffic_needs_api: bool,
    /// The node that takes the role back when it is ready again; `None`: no failback.
    pub preferred_seat: Option<Seat>,
    /// The active's behaviour when its votes end.
    pub on_quorum_loss: OnQuorumLoss,
    /// Bare hosts without an API server: the seats are configured, no Lease is read or written.
    /// There is no witness, so of two nodes both are needed for a majority.
    pub fixed_seats: Option<Seats>,
}

/// The active's behaviour without a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OnQuorumLoss {
    /// The active stops in time: at most one node serves, whatever fails.
    #[default]
    Demote,
    /// The active keeps serving: there may be two actives until they reach each other (R15).
    Continue,
}

/// The state that a sidecar finds when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Start {
    /// The node's clock.
    pub now: BootTime,
    /// The incarnation to use if there is no record: nanoseconds of the wall clock, so that it is new.
    pub incarnation: Incarnation,
    /// The record of the same boot, if any (R7).
    pub record: Option<Record>,
    /// Asterisk's state as the guard reports it.
    pub guard: FoundAtStart,
}

/// Asterisk's state when the sidecar starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FoundAtStart {
    /// Asterisk does not run.
    Nothing,
    /// Asterisk runs.
    Running {
        /// The kernel's deadline; `None` for a standby's unarmed Asterisk.
        deadline: Option<BootTime>,
    },
}
