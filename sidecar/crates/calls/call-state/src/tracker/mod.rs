//! The call-tracking state machine: records legs, replicates them to the peers, and recovers or ends them when their PBX dies.
//!
//! ```text
//!  active    tracks and replicates its PBX's legs   its PBX exits ──► the legs wait for the next PBX that serves
//!  standby   stores the active's legs               promoted ──► each leg is lost: recovered where that is enabled and possible,
//!                                                                else ended by a BYE, retransmitted until it is answered
//! ```
//!
//! # Contract
//!
//! [`Tracker`] has no socket, clock or randomness. Its owner repeats three things, with a `now` that never goes back:
//!
//! 1. It passes on whatever has happened, by the inputs below. An input only changes state.
//! 2. It calls [`Tracker::next_step`] until that returns `None`, and carries out each [`Step`] in that order. Where a step names a method, the result goes to
//!    that method. Only [`Step::Replicate`] waits for its result without a time limit.
//! 3. It waits for the next input, but no longer than until [`Tracker::next_deadline`] or [`Tracker::next_lag_check`], and while legs ring no longer
//!    than [`CONFIRM_INTERVAL`].
//!
//! | from | inputs | order |
//! |---|---|---|
//! | the node | `on_standing_by`, `on_role_change`, `on_handover`, `set_waiting_for_traffic`, `set_acknowledged_at` | `set_local_ips` and `set_clock` come before a promotion |
//! | its PBX | `on_pbx_started`, `on_pbx_ended` | in turn; nothing of a PBX comes after its end |
//! | | `on_hep_packet` | as sent; any may be lost |
//! | | `on_channel_update`, `on_channel_list` | as sent, but in any order with the HEP packets |
//! | phones and the PBX, at the relay | `on_datagram`, `on_tcp_message`, `on_response` | any; may be lost or repeated |
//! | peers | `on_opened`, `on_sent`, `on_closed`, `on_batch` | those of one stream as sent |
//!
//! For answered calls over UDP these hold. `tests/simulation.rs` checks them with phones, lost packets and failovers:
//!
//! - Only the active sends to phones: another node may own their calls by now.
//! - A phone is connected with no other party than the one that it talked to, and is never called anew.
//! - Each leg of a dead PBX is recovered, or its phone is sent a BYE. Only a call with direct media is left alone, and only without recovery.
//! - A takeover of calls ends with one [`Step::Lost`], which counts as recovered what the PBX has connected, and has not hung up at once. With recovery, each call that is lost has a [`Step::Unrecoverable`] before it.
//! - No time of a call is in two records of [`Step::WriteCdrs`].
//! - A new call is held for at most [`TURN_INVITES_TIME`](pbx_fence_requests::TURN_INVITES_TIME).
//!
//! # Parts
//!
//! Each file has the state of one part, and the methods that change it. The parts share only the legs and the queue of steps.
//!
//! | when | part |
//! |---|---|
//! | always | `capture` (SIP messages), `lag` (late events), `replication`, `summary` |
//! | the sidecar or the role is new | `restart`, `predecessor` |
//! | a PBX is lost | `traffic_wait`, then `takeover`, which hands each leg to one of the next two rows |
//! | a call goes on | [`recovery`] (answered), `callers` and `callees` (ringing), `applications` (ARI), `connections`, `new_calls`; then `relaying`, `replacing`, `audio` |
//! | a call ends | `ending`, with a reason from [`give_up`](crate::give_up) |

mod applications;
mod audio;
mod callees;
mod callers;
mod capture;
mod connections;
mod ending;
mod lag;
mod new_calls;
mod predecessor;
mod relaying;
mod replacing;
mod replication;
mod restart;
mod step;
mod summary;
mod takeover;
mod traffic_wait;

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use pbx_core::BootTime;

use self::applications::Applications;
pub use self::applications::{HubNotice, StasisCalls};
use self::audio::AudioChecks;
pub use self::audio::OneWay;
use self::callees::Callees;
use self::callers::Callers;
pub use self::callers::{CONFIRM_INTERVAL, UnansweredCalls};
use self::capture::Addresses;
pub use self::connections::Probe;
pub use self::ending::TeardownOutcome;
use self::lag::Lag;
pub use self::lag::{CallsBehind, ListedCalls, REPORTED_LAG};
use self::new_calls::NewCalls;
use self::predecessor::Succession;
use self::relaying::Gap;
use self::replacing::Replacements;
pub use self::replication::HandoverMode;
use self::replication::{Outbox, Source};
use self::restart::Restoration;
pub use self::step::Step;
pub use self::summary::{CallSummary, CallsOfKind, HandoverForecast};
pub use self::takeover::CallLoss;
use self::takeover::Takeover;
use self::traffic_wait::TrafficWait;
use crate::dialog_tracker::DialogTracker;
use crate::external_address::ExternalAddresses;
use crate::give_up::Unrecoverable;
use crate::leg::Leg;
use crate::leg_store::{ChannelUpdate, LegStore};
use crate::recording_files::name_next_parts;
use crate::recovery::{self, Recovery};
use crate::refusals::{RefusedCounts, ResponseLimiter};
use crate::resets::Resets;
use crate::teardown::TeardownSchedule;
use crate::transfer::DelayedRefers;

/// The PBX's assumed port when both ends of a message are on this machine.
const SIP_PORT: u16 = 5060;

/// This node's role and epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoleState {
    /// This node is the active.
    pub is_active: bool,
    /// The active's own epoch; on other nodes, the highest known.
    pub epoch: u64,
}

/// The call-tracking state machine. The module's documentation has its contract.
#[derive(Debug, Default)]
pub struct Tracker {
    role: RoleState,
    /// The legs, which every part reads and changes.
    store: LegStore,
    /// Steps that a part has decided on, in their order.
    steps: VecDeque<Step>,

    // Tracking.
    addresses: Addresses,
    dialogs: DialogTracker,
    lag: Lag,
    refused: RefusedCounts,
    response_limiter: ResponseLimiter,

    // Replication.
    outbox: Outbox,
    source: Source,
    restoration: Restoration,
    succession: Succession,
    /// When the active's PBX was last known to have its ringing calls.
    confirmed_at: BootTime,

    // Taking over.
    traffic_wait: TrafficWait,
    takeover: Takeover,
    recovery: Recovery,
    callers: Callers,
    callees: Callees,
    new_calls: NewCalls,
    applications: Applications,
    resets: Resets,

    // Relaying.
    gap: Gap,
    transfers: DelayedRefers,
    replacements: Replacements,
    audio: AudioChecks,

    // Ending.
    teardowns: TeardownSchedule,
    /// Lost legs whose phones are told when they connect again, and when each was given up.
    unnotified: VecDeque<(BootTime, Leg)>,
}

impl Tracker {
    /// `vips` are the floating addresses, or else the machine's own behind fenced ports. If there are none, lost calls are ended and never taken over.
    pub fn new(vips: Vec<IpAddr>) -> Self {
        Self {
            dialogs: DialogTracker::new(!vips.is_empty()),
            recovery: Recovery::new(vips, true),
            ..Self::default()
        }
    }

    /// Takes calls over at an address that the dead PBX did not have, such as a pod's.
    pub fn at_pod_address(local: IpAddr) -> Self {
        Self {
            recovery: Recovery::new(vec![local], false),
            ..Self::default()
        }
    }

    /// Sets what the owner has chosen.
    pub fn set_settings(&mut self, settings: recovery::Settings) {
        self.recovery.settings = settings;
    }

    /// Without floating addresses: this PBX's external addresses, or `None` if they are not known.
    pub fn set_external_addresses(&mut self, external: Option<ExternalAddresses>) {
        self.recovery.set_external_addresses(external);
    }

    /// A quorum has answered the beat that this node sent `at`. Until this is called, no call waits for that.
    pub fn set_acknowledged_at(&mut self, at: BootTime) {
        self.recovery.acknowledged_at = Some(at);
        self.recovery.on_ack();
    }

    /// Sets the Unix time in seconds, for the records.
    pub fn set_clock(&mut self, clock: u64) {
        self.store.set_clock(clock);
    }

    /// The PBX was not asked to place the [`Step::Dial`] of this leg.
    pub fn on_unrecoverable(&mut self, now: BootTime, leg: &Arc<str>, reason: Unrecoverable) {
        self.recovery.abandon(now, leg, reason);
    }

    /// The PBX has failed to place the [`Step::Dial`] of this leg.
    pub fn on_dial_failed(&mut self, now: BootTime, leg: &str) {
        self.recovery.on_dial_failed(now, leg);
    }

    /// The role or the epoch may have changed.
    pub fn on_role_change(&mut self, now: BootTime, role: RoleState) {
        self.note_succession(now, role);
        let before = std::mem::replace(&mut self.role, role);
        if role.is_active {
            self.store.begin_epoch(role.epoch);
            self.source.own_epoch = role.epoch;
        }
        if role.is_active != before.is_active {
            self.resets.on_role_change(role.is_active);
            self.unnotified.clear();
        }
        if role.is_active && !before.is_active {
            self.store.forget_new_connections();
            self.takeover.promoted_at = now;
            self.gap.on_promoted(now, self.recovery.is_fenced());
            if self.source.take_is_draining() {
                self.gap.draining = self.store.forget_draining_calls();
            }
            self.report_no_calls(now);
            self.on_pbx_lost(now, true);
        } else if role.is_active && role.epoch != before.epoch {
            // Peers must learn the new epoch: a restarted sidecar ignores legs that they return under an older one.
            self.store.force_batch();
            self.schedule_replication(now);
        } else if !role.is_active {
            self.stop_replication(now, before.is_active);
            self.teardowns.clear();
            self.stop_recovery();
            self.gap.learning_until = None;
            self.new_calls = NewCalls::default();
            self.traffic_wait.postponed = None;
        }
    }

    /// Whether this node is the active, and neither a phone nor a switchover waits for its next step.
    pub fn is_idle(&self) -> bool {
        let is_waited_for = self.outbox.handover().is_some()
            || self.new_calls.is_holding()
            || self.teardowns.next_deadline().is_some()
            || self.traffic_wait.postponed.is_some()
            || !self.callers.is_empty()
            || self.replacements.next_deadline().is_some();
        self.role.is_active && self.recovery.is_finished() && !is_waited_for
    }

    /// This node's PBX has exited; the next PBX to serve handles its legs.
    pub fn on_pbx_ended(&mut self, now: BootTime) {
        // An Asterisk that is restarted in place answers SIP before it is fully booted.
        if self.role.is_active && self.recovery.is_fenced() && self.legs() > 0 {
            self.hold_481(now);
        }
        self.stop_recovery();
        self.dialogs.forget_requests();
        self.store.on_pbx_ended();
        self.restoration.channels = None;
    }

    /// This node's PBX has started. On the active, that is a restart in place.
    pub fn on_pbx_started(&mut self, now: BootTime) {
        if self.role.is_active {
            self.store.resume_subscriptions();
            self.on_pbx_lost(now, false);
        }
    }

    /// Assigns the leg with this Call-ID to a call.
    pub fn on_channel_update(&mut self, now: BootTime, call_id: &str, update: &ChannelUpdate) {
        let old = self.old_call_id(call_id).to_owned();
        // That channel only plays a tone, and the leg has to keep the state from which its call is dialled.
        if !self.recovery.has_wait_channel(&old) {
            self.store.apply_update(&old, update);
        }
        if update.dialled_by.is_none() {
            self.lag.on_reported(call_id);
        }
        self.steps.extend(self.callers.take_place(call_id, update));
        if update.is_in_queue || update.is_bridged {
            self.recovery.on_queue_entered(call_id);
        }
        if update.is_bridged {
            let hold = self.recovery.holds.remove(call_id);
            self.steps.extend(hold.map(Box::new).map(Step::Send));
        }
        self.schedule_replication(now);
    }

    /// What the leg with this Call-ID tells of its channel, for a restarted sidecar that has missed the events.
    pub fn channel(&self, call_id: &str) -> Option<ChannelUpdate> {
        self.store.channel(self.old_call_id(call_id))
    }

    /// The Call-ID that the phone knows for a dialog of the PBX.
    fn old_call_id<'a>(&'a self, call_id: &'a str) -> &'a str {
        let taken_over = self.recovery.name_of(call_id);
        taken_over
            .and_then(|name| name.split(' ').next())
            .unwrap_or(call_id)
    }

    /// The Call-IDs of all channels that the PBX has.
    pub fn on_channel_list(&mut self, now: BootTime, call_ids: &BTreeSet<Box<str>>) {
        self.store.retain_listed(call_ids);
        self.restoration.channels = Some(call_ids.clone());
        self.recovery.forget_ended(&self.store);
        self.callees.expire(now);
        self.callers.retain_places(call_ids);
        self.replacements.expire(now);
        self.watch_audio();
        self.keep_connections(now);
        self.schedule_replication(now);
    }

    /// The next step, until there is none. Phones come first, then reports, and the peers last.
    pub fn next_step(&mut self, now: BootTime) -> Option<Step> {
        if let Some(step) = self.steps.pop_front() {
            return Some(step);
        }
        if let Some(step) = self.next_teardown(now) {
            return Some(step);
        }
        if let Some(pair) = self.resets.next(now) {
            return Some(Step::ResetConnection(pair));
        }
        self.hold_callers_back(now);
        self.release_queues(now);
        while let Some(due) = self.recovery.next(now, &mut self.store) {
            match due {
                recovery::Due::Send(message) => return Some(Step::Send(message)),
                recovery::Due::EndOldDialog(name) => {
                    if let Some(bye) = self
                        .store
                        .get(&name)
                        .and_then(connections::bye_on_websocket)
                    {
                        return Some(bye);
                    }
                }
                recovery::Due::Settled => {
                    self.steps.push_back(Step::RestoreConferences);
                    self.write_cdrs();
                }
                recovery::Due::Dial(mut redial) => {
                    redial.unfold_chain();
                    name_next_parts(&mut redial, self.role.epoch);
                    return Some(Step::Dial(redial));
                }
                recovery::Due::Undialable(call) => self.steps.push_back(Step::Undialable(call)),
                recovery::Due::InFallback(reason) => self.steps.push_back(Step::InFallback(reason)),
                recovery::Due::GiveUp(names, reason) => {
                    self.steps.extend(reason.map(Step::Unrecoverable));
                    self.tear_down(now, names);
                }
            }
        }
        self.report_loss();
        self.advance_callers(now);
        self.confirm_callers(now);
        self.review_applications(now);
        self.end_late_replacements(now);
        self.check_audio(now);
        self.release_transfers(now);
        self.release_new_calls(now);
        self.advance_lag(now);
        if self.next_481_hold().is_some_and(|at| at <= now) {
            self.hold_481(now);
        }
        let step = self.steps.pop_front().or_else(|| self.next_teardown(now));
        step.or_else(|| self.next_batch(now))
    }

    /// When the next timer of the calls expires. [`Self::next_lag_check`] has the others.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let due = [
            self.teardowns.next_deadline(),
            self.recovery.next_deadline(),
            self.resets.next_deadline(),
            self.callees.next_deadline(),
            self.callers.next_deadline(),
            self.applications.next_deadline(),
            self.replacements.next_deadline(),
            self.next_audio_check(),
            self.recovery
                .bridged_at()
                .filter(|_| !self.transfers.is_empty()),
            self.next_release_of_new_calls(),
            self.next_481_hold(),
            self.outbox.next_deadline(),
        ];
        due.into_iter().flatten().min()
    }

    /// Returns and resets the numbers of refused inputs.
    pub fn take_refused(&mut self) -> RefusedCounts {
        std::mem::take(&mut self.refused)
    }
}

#[cfg(test)]
mod tests;
