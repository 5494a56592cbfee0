//! The world's events, and the behaviour of its network and API server.

use pbx_core::{ApiAnswer, ApiCall, CallId, Message};
use pbx_guard::protocol::{Command, Event as GuardEvent};

use super::faults::Fault;

/// A scheduled event.
#[allow(
    missing_docs,
    reason = "the names of fields and plain variants say what they are"
)]
#[derive(Clone, Copy, Debug)]
pub enum Event {
    Tick {
        pod: usize,
        serial: u64,
    },
    Deliver {
        pod: usize,
        message: Message,
    },
    ApiApply {
        pod: usize,
        generation: u32,
        id: CallId,
        call: ApiCall,
    },
    ApiAnswer {
        pod: usize,
        generation: u32,
        id: CallId,
        answer: ApiAnswer,
    },
    GuardCommandArrives {
        pod: usize,
        connection: u32,
        command: Command,
    },
    /// The guard notices that Asterisk ended.
    GuardDetectsExit {
        pod: usize,
        run: u64,
    },
    /// The guard has reaped all of the run's processes.
    GuardReaps {
        pod: usize,
        run: u64,
    },
    GuardEventArrives {
        pod: usize,
        connection: u32,
        event: GuardEvent,
    },
    /// The sidecar's connection to its guard is there again.
    Reconnected {
        pod: usize,
        connection: u32,
    },
    KernelKills {
        pod: usize,
        timer: u64,
    },
    StartStandby {
        pod: usize,
        run: u64,
    },
    Booted {
        pod: usize,
        run: u64,
    },
    SidecarUp {
        pod: usize,
        keeps_record: bool,
    },
    ShellPoll {
        pod: usize,
    },
    Operator,
    /// The operator recreates a deleted Lease.
    NewLease,
    NewPod {
        seat: u8,
    },
    EndPod {
        pod: usize,
    },
    Fault(Fault),
}

/// How the network and the API behave.
#[derive(Clone, Copy, Debug)]
pub struct NetworkConditions {
    /// Losses, duplicates, reordering, long delays, slow API calls.
    pub is_noisy: bool,
    /// Half of all messages are lost until then.
    pub lossy_until: u64,
    /// How long a message takes, at least and at most.
    pub network_us: (u64, u64),
    /// How long a call to the API takes, there and back.
    pub api_us: (u64, u64),
}
