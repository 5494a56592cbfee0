//! A pod: the real node, and around it a shell, a guard with its kernel, and a tmpfs.

use std::collections::VecDeque;

use pbx_core::{
    Adaptation, BootTime, Condition, Input, Node, Occupant, Record, Seat, StoredDeadtime,
    TimingChange,
};
use pbx_driver::Driver;
use pbx_guard::deadline::SuspendPolicy;

use super::api::Boot;
use super::guard::Process;
use super::random::Clock;

/// One pod, permanently identified by its index in the world's list.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Pod {
    /// Where it sits, or sat.
    pub seat: Seat,
    /// Its UID.
    pub occupant: Occupant,
    /// Counts how often its machine has booted.
    pub boot: u32,
    /// The machine's clock.
    pub clock: Clock,
    /// The running sidecar's node.
    pub node: Option<Node>,
    /// The timings of its sidecar.
    pub timings: TimingChange,
    /// Its sidecar's part in adapting the deadtime.
    pub adaptation: Adaptation,
    /// What its disk says of that.
    pub disk: Option<StoredDeadtime>,
    /// Its disk stands still until then.
    pub disk_stalled_until: u64,
    /// It runs 0.6.0, whose deadtime is fixed.
    pub is_of_old_release: bool,
    /// Between the node and the guard.
    pub driver: Driver,
    /// Inputs queued for the node in this step.
    pub inputs: VecDeque<Input>,
    /// The queued inputs are being processed.
    pub is_stepping: bool,
    /// Counts the sidecar's processes; answers addressed to an earlier one are lost.
    pub generation: u32,
    /// The last generation that has started without a record.
    pub session: u32,
    /// Its containers are being stopped since this session, and kubelet will start them again.
    pub restarts_in_place: Option<u32>,
    /// The word in the report of its last sidecar that has departed.
    pub reported_word: Option<Boot>,
    /// On its tmpfs.
    pub record: Option<Record>,
    /// Asterisk, and the leash.
    pub asterisk: Process,
    /// The condition last passed to the node.
    pub condition: Condition,
    /// Certainly dead since then: never to act again.
    pub dead_since: Option<u64>,
    /// Neither kubelet nor an administrator will tell the operator of its death.
    pub is_end_unproven: bool,
    /// Its machine is off, and its object will be gone by the time that it boots: nothing of it is started again.
    pub is_evicted: bool,
    /// Its processes stand still until then.
    pub paused_until: u64,
    /// So does its leash, until then.
    pub leash_paused_until: u64,
    /// What the guard's present connection has asked for.
    pub suspend_policy: Option<SuspendPolicy>,
    /// Until this time on its own clock the pod may count expired votes, because the clock was stopped (R15).
    pub behind_until: BootTime,
    /// Its guard stands still until then.
    pub guard_paused_until: u64,
    /// Counts the sidecar's connections to the guard.
    pub connection: u32,
    /// The first connection that the guard still listens to: orders of earlier ones are lost.
    pub guard_min_connection: u32,
    /// It reaches no API until then.
    pub api_cut_until: u64,
    /// It was ordered to terminate.
    pub is_terminating: bool,
    /// The sidecar dies in the middle of its next effects.
    pub crashes_mid_step: bool,
    /// The serial of the current tick; earlier ticks are obsolete.
    pub tick_serial: u64,
    /// Arrival time of the last order to the guard; keeps orders in sequence.
    pub last_order_arrives_at: u64,
    /// The same for the guard's events to the sidecar.
    pub last_event_arrives_at: u64,
    /// The rank reported in the pod's condition.
    pub rank: u8,
}

impl Pod {
    /// Ends the sidecar's process, dropping its queued inputs and its connection to the guard.
    pub(super) fn end_sidecar(&mut self) {
        self.node = None;
        self.inputs.clear();
        self.generation += 1;
        self.connection += 1;
    }
}
