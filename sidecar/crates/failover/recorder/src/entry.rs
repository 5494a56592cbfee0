//! The flight recorder's entries and their encoding: [postcard](https://postcard.jamesmunns.com/wire-format) with a length in front.

use std::convert::Infallible;

use pbx_core::{
    BootTime, CallId, Effect, Epoch, Force, Input, LongVotes, Node, Resumable, Seat, Settings,
    Start, SuspensionState, Timing,
};
use postcard::ser_flavors::Flavor;
use serde::{Deserialize, Serialize};

/// Room for the largest entry, a checkpoint of five nodes: 1.2 KB at most (test `a_checkpoint_fits`).
pub const MAX_ENTRY_BYTES: usize = 4096;
/// Bytes of an entry's length.
pub const LENGTH_BYTES: usize = 2;

#[allow(
    clippy::large_enum_variant,
    reason = "encoded at once: the core does not allocate"
)]
/// One entry. `N` is the node that a checkpoint holds: borrowed to write, owned when read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Entry<N = Box<Node>> {
    /// The core began.
    Start {
        /// The core's settings.
        settings: Settings,
        /// The state found at startup.
        start: Start,
        /// Digest of the initial effects.
        digest: u32,
    },
    /// The core's full state: a replay needs no earlier entry.
    Checkpoint(N),
    /// One step of the core.
    Step {
        /// The time of the step.
        at: BootTime,
        /// Which input.
        input: Input,
        /// Digest of the step's effects.
        digest: u32,
    },
    /// Something that the core does not see.
    Mark {
        /// The time of the event.
        at: BootTime,
        /// The event.
        mark: Mark,
    },
    /// A checkpoint while the timings change, with [`Node::longest_timing`].
    CheckpointWithTiming(N, Timing),
    /// A checkpoint since 0.4.0, with [`Node::longest_timing`] and [`Node::suspension_state`].
    CheckpointWithSuspension(N, Option<Timing>, SuspensionState),
    /// The same of a forced node, with [`Node::force`].
    CheckpointWithForce(N, Option<Timing>, SuspensionState, Force),
    /// An [`Entry::Start`] whose record has a [`Resumable`].
    StartWithResumable(Settings, Start, u32, Resumable),
    /// [`Entry::CheckpointWithForce`], with [`Node::long_votes`].
    CheckpointWithLongVotes(N, Option<Timing>, SuspensionState, Force, LongVotes),
}

/// Failover events outside the core, from which the latency can be broken down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mark {
    /// The guard detected Asterisk's exit; the core's step follows.
    #[serde(rename = "EndSeen")]
    ExitDetected,
    /// Asterisk was reaped: nothing of it is left.
    #[serde(rename = "AsteriskGone")]
    AsteriskReaped,
    /// The packet that gives the role away has left the socket.
    HandoverSent {
        /// The successor.
        to: Seat,
    },
    /// A Lease call was sent.
    #[serde(rename = "LeaseAsked")]
    LeaseRequested(CallId),
    /// Its answer came; the core's step follows.
    LeaseAnswered(CallId),
    /// The write that points the traffic here was sent.
    #[serde(rename = "TrafficAsked")]
    TrafficRequested(Epoch),
    /// It was answered: the traffic points here.
    TrafficWritten(Epoch),
    /// Asterisk was executed.
    AsteriskStarted,
    /// Asterisk is fully booted.
    AsteriskBooted,
    /// The kernel has killed Asterisk at its deadline, since the leash could not suspend it.
    NotSuspended(Obstacle),
}

/// What has kept the leash from suspending Asterisk, as the guard has reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// The leash did not run in time.
    LeashLate,
    /// A thread got no processor in time.
    ThreadLate,
    /// Another program traces a thread.
    Debugger,
    /// A thread waits in a system call that is not harmless.
    PendingCall,
    /// A thread waits in the kernel, and the leash may not trace it.
    NoPtrace,
}

impl Obstacle {
    /// For people: it follows "since".
    pub fn in_words(self) -> &'static str {
        match self {
            Self::LeashLate => "its guard did not run in time",
            Self::ThreadLate => "one of its threads got no processor in time",
            Self::Debugger => "a program such as gdb or strace was attached to it",
            Self::PendingCall => {
                "one of its threads waited for a disk or device, in a system call that could still have done harm"
            }
            Self::NoPtrace => {
                "one of its threads waited for a disk or device, and the guard may not use ptrace"
            }
        }
    }
}

/// Appends `entry` to `free`, its length first; `None`: there is no room. Nothing is allocated.
pub fn encode(entry: &Entry<&Node>, free: &mut [u8]) -> Option<usize> {
    let (length, body) = free.split_first_chunk_mut::<LENGTH_BYTES>()?;
    let used = postcard::to_slice(entry, body).ok()?.len();
    *length = u16::try_from(used).ok()?.to_le_bytes();
    Some(LENGTH_BYTES + used)
}

/// A small digest of what a step decided: FNV-1a of its effects' bytes. It detects a diverging replay, but is not cryptographic.
pub fn digest_of(effects: &[Effect]) -> u32 {
    postcard::serialize_with_flavor(effects, Fnv::default()).expect("effects can be serialised")
}

/// Digest of a node's serialised state, for comparing checkpoints and the layouts of builds.
pub fn digest_of_node(node: &Node) -> u32 {
    postcard::serialize_with_flavor(node, Fnv::default()).expect("a node can be serialised")
}

struct Fnv(u32);

impl Default for Fnv {
    fn default() -> Self {
        Self(0x811c_9dc5)
    }
}

impl Flavor for Fnv {
    type Output = u32;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0 = (self.0 ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        Ok(())
    }

    fn finalize(self) -> Result<u32, Infallible> {
        Ok(self.0)
    }
}
