//! One pod in the checker: the real node, its guard with the kernel's timer, and what is on its way between them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::{
    BootTime, Deadtimes, GuardEvent, Lengthening, Node, Occupant, Record, Seat, TimingChange,
    TimingRange,
};

/// All clocks show this: stamps are moved back when time passes.
pub const NOW: BootTime = BootTime(1_000_000_000_000);

/// One pod.
#[derive(Clone, Debug, Hash)]
pub struct Pod {
    /// Its seat.
    pub seat: Seat,
    /// Its UID.
    pub occupant: Occupant,
    /// The sidecar's node, while it runs.
    pub node: Option<Node>,
    /// On tmpfs.
    pub record: Option<Record>,
    /// The timings of its sidecar, once that has run.
    pub timings: Option<TimingChange>,
    /// The deadtime of its sidecar, while that runs.
    pub deadtime: Option<Deadtime>,
    /// The longest deadtime that its disk allows.
    pub disk: Option<Duration>,
    /// Asterisk.
    pub process: Process,
    /// As last passed to the node.
    pub is_ready: bool,
    /// All its processes stand still.
    pub is_paused: bool,
    /// Its clock too: the whole machine stands still.
    pub is_clock_stopped: bool,
    /// Remaining ticks during which the pod may count expired votes, because its clock was stopped (R15).
    pub behind_for: u8,
    /// Once it has given its word: the ticks for which the operator still waits (R13 2c).
    pub vacated_in: Option<u8>,
    /// Orders on their way to the guard.
    pub orders: Vec<Order>,
    /// Guard events in flight to the node.
    pub guard_events: Vec<GuardEvent>,
}

/// A sidecar's part in adapting the deadtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Deadtime {
    /// The real one.
    pub lengthening: Lengthening,
    /// Zero: the configured deadtime.
    pub wanted: Duration,
    /// The write that has not reached the disk.
    pub writing: Option<Duration>,
    /// What the node has.
    pub passed_on: (TimingRange, Deadtimes),
}

/// The sidecar's orders to the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    /// The leash's deadline.
    Arm(BootTime),
    /// Kill.
    Stop,
    /// Start, armed.
    Restart(BootTime),
    /// Let a suspended Asterisk go on.
    Resume(BootTime),
}

/// Asterisk under its leash.
///
/// ```text
///  Dead ─ boot ─► Unarmed ── arm ──► Armed ── deadline ──► Dying ── kill_margin ──► Dead
///    └────────── restart ────────────┘ │ ▲                        (still serves)
///                        just before it ▼ │ resume
///                                    Suspended
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Process {
    /// Does not run.
    Dead,
    /// Runs unarmed, as on a standby.
    Unarmed,
    /// Serves; the kernel's timer is set.
    Armed(BootTime),
    /// The timer has fired at this deadline; Asterisk may still answer for the time that a kill takes.
    Dying(BootTime),
    /// All threads stand. The kernel's kill at the limit is one of the ways in which Asterisk dies by itself.
    Suspended {
        /// The deadline that it had.
        deadline: BootTime,
        /// Another Asterisk has served since.
        is_superseded: bool,
    },
}

impl Process {
    /// Whether Asterisk may answer clients.
    pub fn is_serving(self) -> bool {
        matches!(self, Self::Armed(_) | Self::Dying(_))
    }

    /// The deadline set in the kernel.
    pub fn deadline(self) -> Option<BootTime> {
        match self {
            Self::Armed(deadline) | Self::Dying(deadline) | Self::Suspended { deadline, .. } => {
                Some(deadline)
            }
            Self::Dead | Self::Unarmed => None,
        }
    }
}

/// A pod shared between states, with its hash: most steps change one pod of several.
#[derive(Clone, Debug)]
pub struct HashedPod {
    hash: u64,
    pod: Arc<Pod>,
}

impl HashedPod {
    /// Wraps and hashes a pod.
    pub fn new(pod: Pod) -> Self {
        let mut hasher = DefaultHasher::new();
        pod.hash(&mut hasher);
        Self {
            hash: hasher.finish(),
            pod: Arc::new(pod),
        }
    }
}

impl Deref for HashedPod {
    type Target = Pod;

    fn deref(&self) -> &Pod {
        &self.pod
    }
}

impl Hash for HashedPod {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

impl PartialEq for HashedPod {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}
