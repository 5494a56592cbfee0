//! The node: its state, the step that applies one input, and when the next one is due.
//!
//! The rules are implemented in their own modules; this one ties them together.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::asterisk::{AfterStop, Asterisk};
use crate::bid::{Bid, Vacancy};
use crate::grant::Grant;
use crate::handover::Successor;
use crate::lease_calls::Witness;
use crate::leave::Leaving;
use crate::long_votes::counted_time;
use crate::peer::Peer;
use crate::rule::{Rule, holds};
use crate::seats::Membership;
use crate::settings::{FoundAtStart, Settings, Start};
use crate::{
    BootTime, Cause, Command, Condition, Deadtimes, Effect, Epoch, Force, Incarnation, Input,
    LongVotes, MAX_NODES, Notice, Record, Seat, SuspensionState, Timing,
};

/// One voter and candidate of the quorum lease.
///
/// - [`Node::step`] applies one input, in no time, and appends what has to be done to `effects`; the shell carries
///   out all of it, in order, before the next step, and clears the buffer.
/// - [`Node::next_deadline`] says when the next [`Input::Tick`] is due; it changes with every step.
/// - [`Node::view`] is what the rest of the sidecar may see.
///
/// Time is an argument: the node's own `CLOCK_BOOTTIME`. A time earlier than the last step's is clamped to that.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub struct Node {
    pub(crate) settings: Settings,
    pub(crate) incarnation: Incarnation,
    /// This sidecar's incarnation before it was raised. The Lease may still name it as holder.
    pub(crate) former_incarnation: Option<Incarnation>,
    pub(crate) booted_at: BootTime,
    pub(crate) quarantine_until: BootTime,
    pub(crate) stepped_at: BootTime,
    pub(crate) highest_epoch: Epoch,
    /// The candidate that bid for `highest_epoch`. No other gets a vote for that epoch, so that each epoch names one active.
    pub(crate) highest_epoch_of: Option<(Seat, Incarnation)>,
    pub(crate) grant: Option<Grant>,
    pub(crate) last_granted_at: BootTime,
    pub(crate) bid: Option<Bid>,
    pub(crate) may_bid_at: BootTime,
    pub(crate) vacancy: Vacancy,
    #[serde(rename = "heir")]
    pub(crate) successor: Option<Successor>,
    pub(crate) asterisk: Asterisk,
    pub(crate) condition: Condition,
    pub(crate) known_active: Option<(Seat, Epoch)>,
    pub(crate) peers: [Peer; MAX_NODES],
    pub(crate) next_beat_at: BootTime,
    pub(crate) witness: Witness,
    pub(crate) membership: Membership,
    pub(crate) leaving: Option<Leaving>,
    pub(crate) recorded: Option<Record>,
    /// While the timings change (R16, R21); `settings` then has the shortest.
    #[serde(skip)]
    pub(crate) longest: Option<Timing>,
    #[serde(skip)]
    pub(crate) suspension: SuspensionState,
    #[serde(skip)]
    pub(crate) force: Force,
    #[serde(skip)]
    pub(crate) long_votes: LongVotes,
    /// Only in a replay: see [`Node::follow_earlier_rules`].
    #[serde(skip)]
    pub(crate) has_earlier_rules: bool,
    /// Only in a replay or a simulation: see [`Node::follow_rules_of_0_5`].
    #[serde(skip)]
    pub(crate) is_before_0_6: bool,
    /// Only in a replay or a simulation: see [`Node::follow_rules_of_0_6`].
    #[serde(skip)]
    pub(crate) is_before_0_7: bool,
}

impl Node {
    /// Creates a node and appends its initial effects to `effects`.
    ///
    /// With a record of this occupant the node resumes its former incarnation (R7); otherwise it begins a new one in quarantine, and stops
    /// an Asterisk whose authority it cannot know (R4).
    pub fn new(settings: Settings, start: Start, effects: &mut Vec<Effect>) -> Self {
        assert!(
            (2..=MAX_NODES as u8).contains(&settings.nodes),
            "2 to 5 nodes are configured"
        );
        let mut node = Self::initial_state(&settings, &start);
        match start
            .record
            .filter(|record| record.occupant == settings.occupant)
        {
            Some(record) => node.resume(start.now, &record, start.guard, effects),
            None => node.adopt_orphaned_asterisk(start.now, start.guard, effects),
        }
        node.check_invariants();
        node
    }

    /// Makes this node beat and wait as the releases before 0.5.0 do, so that their flight recordings replay.
    pub fn follow_earlier_rules(&mut self) {
        self.has_earlier_rules = true;
        self.follow_rules_of_0_5();
    }

    /// Makes this node hand over and admit peers as 0.5.0 does, so that its flight recordings replay.
    pub fn follow_rules_of_0_5(&mut self) {
        self.is_before_0_6 = true;
        self.follow_rules_of_0_6();
    }

    /// Makes this node record, wait and choose a successor as 0.6.0 does, so that its flight recordings replay.
    pub fn follow_rules_of_0_6(&mut self) {
        self.is_before_0_7 = true;
    }

    /// Applies one input at `now`.
    pub fn step(&mut self, now: BootTime, input: Input, effects: &mut Vec<Effect>) {
        if self.has_left_cluster() {
            return;
        }
        let now = now.max(self.stepped_at);
        self.stepped_at = now;
        let resumable = self.resumable();
        self.expire_grant(now);
        self.track_lapse(now);
        self.track_silence(now, effects);
        self.apply(now, &input, effects);
        self.run_due_work(now, effects);
        if self.resumable() != resumable {
            self.recorded = None;
            self.save_record(effects);
        }
        self.check_invariants();
    }

    /// When the next tick is due, at the latest; the far future for a node that has left.
    pub fn next_deadline(&self) -> BootTime {
        if self.has_left_cluster() {
            return BootTime::FAR_FUTURE;
        }
        let mut earliest = BootTime::FAR_FUTURE;
        // Anything due by the last step is either done or waiting for an event.
        let mut schedule = |at: BootTime| {
            if at > self.stepped_at && at < earliest {
                earliest = at;
            }
        };
        schedule(self.next_beat_at);
        self.schedule_vote_ticks(&mut schedule);
        self.schedule_asterisk_ticks(&mut schedule);
        self.schedule_suspension_ticks(&mut schedule);
        self.schedule_force_tick(&mut schedule);
        self.schedule_witness_ticks(&mut schedule);
        self.schedule_leaving_ticks(&mut schedule);
        earliest
    }

    fn initial_state(settings: &Settings, start: &Start) -> Self {
        let now = start.now;
        let mut node = Self {
            settings: *settings,
            incarnation: start.incarnation,
            former_incarnation: None,
            booted_at: now,
            quarantine_until: now.after(settings.timing.quarantine()),
            stepped_at: now,
            highest_epoch: Epoch(0),
            highest_epoch_of: None,
            grant: None,
            last_granted_at: now,
            bid: None,
            may_bid_at: now,
            vacancy: Vacancy {
                cause: Cause::Startup,
                from: None,
                since: now,
            },
            successor: None,
            asterisk: Asterisk::default(),
            condition: Condition::default(),
            known_active: None,
            peers: [Peer::default(); MAX_NODES],
            next_beat_at: now,
            witness: Witness::new(now),
            membership: Membership::new(settings),
            leaving: None,
            recorded: None,
            longest: None,
            suspension: SuspensionState::default(),
            force: Force::Off,
            long_votes: LongVotes::default(),
            has_earlier_rules: false,
            is_before_0_6: false,
            is_before_0_7: false,
        };
        if !holds(Rule::Quarantine) {
            node.quarantine_until = now;
        }
        node
    }

    /// R7: resumes the recorded incarnation. A recorded grant lasts a full T again; votes received are lost.
    fn resume(
        &mut self,
        now: BootTime,
        record: &Record,
        guard: FoundAtStart,
        effects: &mut Vec<Effect>,
    ) {
        self.incarnation = record.incarnation;
        let epochs = [record.bid, record.grant.map(|(.., epoch)| epoch)];
        let seen = epochs.into_iter().flatten().max().unwrap_or_default();
        self.highest_epoch = record.highest_epoch.max(seen);
        self.quarantine_until = now;
        self.membership.resume(record);
        self.witness.may_own = true;
        if record.has_left {
            self.depart_at_once(now);
            return self.adopt_orphaned_asterisk(now, guard, effects);
        }
        self.grant = record.grant.map(|grant| self.resumed_grant(now, grant));
        if let Some((seat, occupant, incarnation, epoch)) = record.grant {
            self.note_vote_given((seat, occupant, incarnation), epoch);
        }
        if let (
            Some(resumable),
            FoundAtStart::Running {
                deadline: Some(deadline),
            },
        ) = (record.resumable, guard)
        {
            self.suspension.evidence.votes = resumable.votes;
            if deadline <= now {
                let epoch = record.bid.unwrap_or(self.next_epoch());
                self.resume_bid(now, epoch, false);
                return self.adopt_suspended(now, &resumable, deadline, effects);
            }
        }
        match (record.bid, guard) {
            (None, _) => self.adopt_orphaned_asterisk(now, guard, effects),
            // It is dying, or is suspended without the votes that could prove anything (R18).
            (
                Some(_),
                FoundAtStart::Running {
                    deadline: Some(deadline),
                },
            ) if deadline <= now => {
                self.resume_bid(now, self.next_epoch(), false);
                self.asterisk.resume(deadline);
                self.begin_stop(now, AfterStop::KeepBid, Cause::SidecarRestarted, effects);
            }
            (
                Some(epoch),
                FoundAtStart::Running {
                    deadline: Some(deadline),
                },
            ) => {
                self.resume_bid(now, epoch, true);
                self.asterisk.resume(deadline);
                effects.push(Effect::Notice(Notice::Resumed { epoch }));
            }
            // This node may have served under the recorded epoch, so the next promotion needs a new one (I2).
            (Some(_), guard) => {
                self.resume_bid(now, self.next_epoch(), false);
                let bid = self.bid.as_mut().expect("just resumed");
                bid.has_served = guard == FoundAtStart::Nothing;
            }
        }
    }

    /// R4: an armed Asterisk without a bid of ours is stopped; till then there is no vote.
    fn adopt_orphaned_asterisk(
        &mut self,
        now: BootTime,
        guard: FoundAtStart,
        effects: &mut Vec<Effect>,
    ) {
        if let FoundAtStart::Running {
            deadline: Some(deadline),
        } = guard
        {
            self.asterisk.resume(deadline);
            self.stop_orphaned_asterisk(now, effects);
        }
    }

    fn apply(&mut self, now: BootTime, input: &Input, effects: &mut Vec<Effect>) {
        match *input {
            Input::Tick => {}
            Input::Message(ref message) => self.on_message(now, message, Duration::ZERO, effects),
            Input::LongMessage(ref message, lent) => self.on_message(now, message, lent, effects),
            Input::Api { call, ref answer } => self.on_api(now, call, answer, effects),
            Input::Guard(event) => self.on_guard(now, event, effects),
            Input::Condition(condition) => self.on_condition(now, condition),
            Input::Command(command) => self.on_command(now, command, effects),
            Input::Timings(ref range) => self.on_timings(now, range, Deadtimes::default()),
            Input::Lengthened(ref range, deadtimes) => self.on_timings(now, range, deadtimes),
            Input::SuspendLimit(limit) => self.suspension.limit = limit,
        }
    }

    fn on_command(&mut self, now: BootTime, command: Command, effects: &mut Vec<Effect>) {
        match command {
            Command::Switchover { to, cause } => self.on_switchover(now, to, cause, effects),
            Command::Leave => self.on_leave_command(now, effects),
            Command::Depart => self.on_depart_command(now, effects),
            Command::TrafficFailed { epoch } => self.on_traffic_failed(now, epoch, effects),
            Command::SeenEpoch(epoch) => self.on_epoch_in_api(now, epoch, effects),
            Command::Force => self.on_force(now),
            Command::LapseForce => self.end_force(crate::ForceEnd::Lapsed, effects),
            Command::ReadSeatMap => self.on_seat_map_differs(),
        }
    }

    /// Does all work made due by time or the last input. Idempotent for the same `now`.
    fn run_due_work(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        self.tick_asterisk(now, effects);
        self.tick_seats(now, effects);
        self.tick_force(now, effects);
        self.tick_suspension(now, effects);
        self.tick_leaving(now, effects);
        self.wait_if_reconnected(now, effects);
        self.tick_bid(now, effects);
        self.tick_handover(now, effects);
        self.push_deadline(now, effects);
        self.tick_beats(now, effects);
        self.tick_witness(now, effects);
    }

    /// R7, R13, R4: the node is out of quarantine, is seated, and has no Asterisk armed by an unknown incarnation.
    pub(crate) fn can_vote(&self, now: BootTime) -> bool {
        now >= self.quarantine_until
            && self.is_seated()
            && !self.has_departed()
            && (self.asterisk.is_idle() || self.bid.is_some())
    }

    /// How long a candidate relies on a grant at most (R1).
    pub(crate) fn counted_grant(&self) -> Duration {
        counted_time(&self.settings.timing)
    }

    /// From the kernel's timer to a dead Asterisk (R3).
    pub(crate) fn kill_margin(&self) -> Duration {
        if holds(Rule::DriftMargin) {
            self.settings.timing.kill_margin
        } else {
            Duration::ZERO
        }
    }

    fn schedule_vote_ticks(&self, schedule: &mut impl FnMut(BootTime)) {
        let timing = &self.settings.timing;
        schedule(self.quarantine_until);
        schedule(self.bid_due_at());
        if let Some(grant) = &self.grant {
            schedule(grant.expires_at);
            schedule(grant.silent_at(self.longest()));
        }
        if let Some(successor) = &self.successor {
            schedule(successor.next_send_at);
        }
        if let Some(bid) = &self.bid {
            schedule(bid.times_out_at(timing));
            schedule(bid.raise_at.unwrap_or(BootTime::FAR_FUTURE));
        }
    }
}
