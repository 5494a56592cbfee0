//! The world's events, and the behaviour of its network and API server.

use pbx_core::{ApiAnswer, ApiCall, CallId, DeadtimeNote, Message, StoredDeadtime};
use pbx_guard::protocol::{Command, Event as GuardEvent};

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
        note: Option<DeadtimeNote>,
    },
    /// A write reaches the disk.
    Stored {
        pod: usize,
        generation: u32,
        content: StoredDeadtime,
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
    /// The leash has stopped the last thread.
    LeashSuspends {
        pod: usize,
        timer: u64,
    },
    GuardReportsSuspension {
        pod: usize,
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
    /// The guard's container is gone, and the sidecar gets SIGTERM.
    Depart {
        pod: usize,
    },
    /// A departed pod's write of its word reaches the Lease.
    WriteWord {
        pod: usize,
        generation: u32,
    },
    /// Kubelet ends what still runs of this session, and starts the containers again.
    RestartContainers {
        pod: usize,
        session: u32,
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

/// One fault. Durations in nanoseconds of the world.
#[allow(
    missing_docs,
    reason = "the names of fields and plain variants say what they are"
)]
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The machine stops and comes back, without its tmpfs.
    Crash {
        seat: u8,
        for_ns: u64,
    },
    /// The same for the active's machine.
    CrashActive {
        for_ns: u64,
    },
    /// The same, and its disk is empty too.
    LoseDisk {
        seat: u8,
        for_ns: u64,
    },
    /// Writes that begin in this time wait for its end.
    StallDisk {
        seat: u8,
        for_ns: u64,
    },
    /// The sidecar's process dies.
    SidecarCrash {
        seat: u8,
        keeps_record: bool,
    },
    /// The sidecar dies between two effects of one step.
    SidecarCrashMidStep {
        seat: u8,
    },
    /// All of the pod's processes are paused; the kernel keeps running.
    Pause {
        seat: u8,
        for_ns: u64,
    },
    PauseActive {
        for_ns: u64,
    },
    /// The active's sidecar and guard do not run, but its leash does.
    StarveActive {
        for_ns: u64,
    },
    /// The same on all nodes.
    StarveAll {
        for_ns: u64,
    },
    /// No node reaches another, or the API. Each comes back up to `spread_ns` later.
    AllLinksDown {
        for_ns: u64,
        spread_ns: u64,
    },
    /// The whole machine stands still: processes, clock and the kernel's timers.
    StopClock {
        seat: u8,
        for_ns: u64,
    },
    /// A person says that the other nodes are off, whether or not they are (R20).
    Force {
        seat: u8,
    },
    StopClockOfActive {
        for_ns: u64,
    },
    /// The guard alone stands still: orders reach it late.
    PauseGuard {
        seat: u8,
        for_ns: u64,
    },
    /// The sidecar's connection to its guard breaks, and is made anew.
    LoseGuard {
        seat: u8,
    },
    /// One way.
    Cut {
        from: u8,
        to: u8,
        for_ns: u64,
    },
    CutBoth {
        one: u8,
        other: u8,
        for_ns: u64,
    },
    /// The active is cut from peers and API.
    IsolateActive {
        for_ns: u64,
    },
    ApiCut {
        seat: u8,
        for_ns: u64,
    },
    ApiDown {
        for_ns: u64,
    },
    AsteriskDies {
        seat: u8,
    },
    ActiveAsteriskDies,
    Switchover,
    Lossy {
        for_ns: u64,
    },
    /// An orderly replacement: Leave, and the next pod.
    Roll {
        seat: u8,
    },
    /// The containers are stopped as for a deletion, and start again in the same pod.
    RestartInPlace {
        seat: u8,
        /// Otherwise the grace period ends first, and the node departs at once.
        hands_over: bool,
    },
    /// The pod object is deleted by force: a new pod comes while the old one goes on, with or without the API.
    ForceReplace {
        seat: u8,
        keeps_api: bool,
        /// How long the old pod keeps running.
        for_ns: u64,
    },
    /// The same on a machine that runs, whose kubelet gives the old pod two seconds. Its Asterisk and its sidecar may outlast those.
    DeleteByForce {
        seat: u8,
        keeps_api: bool,
        /// Otherwise the old pod spends the time waiting for calls.
        hands_over: bool,
        for_ns: u64,
    },
    /// The machine is off until its pod is deleted, and a new one made elsewhere; then it comes back.
    Evict {
        seat: u8,
        for_ns: u64,
        /// The old pod returns with the machine, which kubelet should never allow.
        old_pod_returns: bool,
    },
    /// A person asks for another number of nodes.
    Resize {
        nodes: u8,
    },
    /// Sidecars that start from now on have these timings, in milliseconds.
    ChangeTimings {
        keepalive: u64,
        warntime: u64,
        deadtime: u64,
    },
    /// The Lease is lost; the operator recreates it after this time, from the copy of the map in the status.
    LeaseDeleted {
        for_ns: u64,
    },
}
