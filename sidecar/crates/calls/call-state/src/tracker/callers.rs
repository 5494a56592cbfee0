//! The callers whom a dead PBX had not answered. Their INVITEs are replayed after the conversations are back, those of a queue in its order.
//!
//! ```text
//!  Waiting ──► Application ──► Line ──► Challenge ──► Digest ──► Replayed      a step that the INVITE does not need is left out
//!     └──► Answered                                                            a phone that rang for it has answered in the gap
//! ```
//!
//! The INVITE names a `line` and a nonce of the dead PBX, and the new one knows neither. Both are renewed for the endpoint that had been accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use super::{Step, Tracker};
use crate::admission::{self, Challenge, Lines};
use crate::dialog_tracker::{CapturedMessage, late_dialog};
use crate::give_up::Unconnected;
use crate::leg::Leg;
use crate::leg_store::ChannelUpdate;
use crate::message::{Message, StartLine};
use crate::relay::OutgoingMessage;
use crate::ringing::refusal;
use crate::teardown;

/// While legs ring, [`Tracker::next_step`] has to be called this often. The active then tells its peers that they still do.
pub const CONFIRM_INTERVAL: Duration = Duration::from_secs(10);
/// After a longer time without that, the caller may have given up unseen, and a replay would ring a phone for nobody.
const MAX_UNCONFIRMED: Duration = Duration::from_mins(1);
/// For Asterisk to update its device states, after the phones of the conversations have answered.
const SETTLE_TIME: Duration = Duration::from_millis(200);
/// Between two callers of a queue, so that a free agent gets the first.
const QUEUE_INTERVAL: Duration = Duration::from_millis(20);
/// For the other callers to come before the replays of a queue. One of them may be an agent.
const OTHER_CALLERS_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for a queue's answered callers. They hear nothing meanwhile, and have to be back before new calls pass.
const SILENT_QUEUE_TIMEOUT: Duration = Duration::from_millis(1500);
/// For the new PBX to register at the provider.
const LINE_TIMEOUT: Duration = Duration::from_secs(5);
/// For an ARI application's program to connect again, and between two questions whether it has.
const APPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
const APPLICATION_INTERVAL: Duration = Duration::from_millis(100);
/// For one of the PBX's answers.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than the replay is retransmitted.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(8);
const ANSWER_INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_ATTEMPTS: u8 = 6;

/// What became of the calls that a dead PBX had not answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnansweredCalls {
    /// Those that ring or wait again, or are connected.
    pub recovered: u32,
    /// The others, unless their callers have given up.
    pub lost: u32,
}

#[derive(Debug)]
enum Phase {
    Waiting,
    /// Until then the caller waits for its ARI application, without which Stasis would fail.
    Application(BootTime),
    /// With the client URIs of the endpoint's registrations, once the PBX has named them.
    Line(Vec<Box<str>>),
    Challenge,
    Digest(Challenge),
    Replayed,
    /// The leg that the 200 begins, and how often that is still sent.
    Answered(Arc<str>, Box<OutgoingMessage>, u8),
}

#[derive(Debug)]
struct Caller {
    leg: Leg,
    /// From the caller's address.
    invite: OutgoingMessage,
    phase: Phase,
    /// Of every phase but the first.
    deadline: Option<BootTime>,
    /// Until then an answered caller who is ahead of it may not be in the queue again.
    not_before: BootTime,
}

impl Caller {
    fn queue(&self) -> Option<String> {
        self.leg.ringing_channel()?.queue().map(str::to_lowercase)
    }

    fn queue_priority(&self) -> Option<i32> {
        let application = self.leg.ringing_channel()?.application.as_ref()?;
        Some(application.queue_priority)
    }

    /// `None` unless the INVITE was accepted, and names a line.
    fn find_registrations(&self) -> Option<Step> {
        let endpoint = self.leg.ringing_channel()?.endpoint.clone();
        let call_id = self.leg.call_id.clone();
        admission::has_line(&self.invite.message)
            .then_some(Step::FindRegistrations { call_id, endpoint })
    }

    /// The 200 for its INVITE, and the leg that this begins. `None` if the sidecar cannot answer its offer.
    fn answered(
        &self,
        unique_id: &str,
        partner: &Leg,
        local_ips: &BTreeSet<IpAddr>,
    ) -> Option<(Leg, Message)> {
        let (ringing, channel) = (self.leg.ringing.as_ref()?, self.leg.ringing_channel()?);
        let answer = CapturedMessage {
            is_outgoing: true,
            is_udp: true,
            local: self.invite.to,
            remote: self.invite.from,
            message: ringing.answer(&format!("{}a", partner.local_tag), self.invite.to.ip())?,
        };
        let leg = Leg {
            linkedid: Some(unique_id.into()),
            endpoint: Some(channel.endpoint.clone()),
            snapshot: channel.snapshot.clone(),
            ..late_dialog(&self.invite.message, &answer, local_ips)?
        };
        Some((leg, answer.message))
    }

    fn enter(&mut self, phase: Phase, deadline: BootTime) {
        (self.phase, self.deadline) = (phase, Some(deadline));
    }
}

#[derive(Debug, Default)]
pub(super) struct Callers {
    /// In the order of their replays.
    pending: Vec<Caller>,
    review_at: Option<BootTime>,
    /// At the last review.
    were_conversations_back: bool,
    queued_at: BootTime,
    /// Until then a queue's callers wait for the others.
    others_first_until: BootTime,
    /// The queue and the priority of each replayed caller who has not entered it again, by Call-ID.
    places: BTreeMap<Box<str>, (Box<str>, i32)>,
    lines: Lines,
    /// Callers who are to be counted, and those of them that the PBX has accepted again.
    total: u32,
    accepted: u32,
}

impl Callers {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn review_at(&mut self, now: BootTime) {
        self.review_at = (!self.is_empty()).then_some(now);
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.review_at
    }

    pub(super) fn legs(&self) -> impl Iterator<Item = &Leg> {
        self.pending.iter().map(|it| &it.leg)
    }

    fn has_any_outside_queues(&self) -> bool {
        self.pending.iter().any(|it| it.queue().is_none())
    }

    /// The legs that wait for their caller's ACK.
    pub(super) fn unacknowledged(&self) -> impl Iterator<Item = Arc<str>> {
        self.pending.iter().filter_map(|it| match &it.phase {
            Phase::Answered(name, ..) => Some(name.clone()),
            _ => None,
        })
    }

    /// The INVITE of a leg that is being replayed.
    pub(super) fn replay_of(&self, leg: &Leg) -> Option<&OutgoingMessage> {
        let caller = &self.pending[self.find(&leg.call_id)?];
        (leg.ringing.is_some() && matches!(caller.phase, Phase::Replayed)).then_some(&caller.invite)
    }

    /// Forgets the places of callers who have no channel.
    pub(super) fn retain_places(&mut self, call_ids: &BTreeSet<Box<str>>) {
        if self.is_empty() {
            self.places.retain(|call_id, _| call_ids.contains(call_id));
        }
    }

    fn get_mut(&mut self, call_id: &str) -> Option<&mut Caller> {
        let at = self.find(call_id)?;
        self.pending.get_mut(at)
    }

    /// The step that gives a replayed caller its place, once it is in its queue again.
    pub(super) fn take_place(&mut self, call_id: &str, update: &ChannelUpdate) -> Option<Step> {
        let (queue, _) = self.places.get(call_id)?;
        let entered = update.application.as_ref()?.queue()?;
        let snapshot = update.snapshot.as_ref()?;
        if snapshot.queue_call.is_none() || !entered.eq_ignore_ascii_case(queue) {
            return None;
        }
        let (queue, priority) = self.places.remove(call_id)?;
        Some(Step::SetQueuePriority {
            channel: snapshot.channel.clone(),
            queue,
            priority,
        })
    }

    fn find(&self, call_id: &str) -> Option<usize> {
        let mut callers = self.pending.iter();
        callers.position(|it| *it.leg.call_id == *call_id)
    }
}

impl Tracker {
    pub(super) fn confirm_callers(&mut self, now: BootTime) {
        let is_due = self.store.ringing() > 0 && now.since(self.confirmed_at) >= CONFIRM_INTERVAL;
        let is_own = |leg: &Leg| leg.ringing.is_some() && self.store.is_local(&leg.name());
        if is_due && self.role.is_active && self.store.iter().any(is_own) {
            self.confirmed_at = now;
            self.store.force_batch();
        }
    }

    /// Takes the callers whose INVITEs are replayed out of `lost`.
    pub(super) fn queue_callers(&mut self, now: BootTime, lost: &mut Vec<Arc<str>>) {
        let is_confirmed = now.since(self.confirmed_at) < MAX_UNCONFIRMED;
        lost.retain(|name| {
            let leg = self.store.get(name);
            let Some((leg, ringing)) = leg.and_then(|leg| Some((leg, leg.ringing.as_ref()?)))
            else {
                return true;
            };
            if ringing.is_callee() {
                return true;
            }
            self.callers.total += 1;
            let kept = match ringing.invite().zip(self.recovery.relay_of(leg)) {
                None => Err(Unconnected::NotReplayable),
                Some(_) if ringing.was_replayed => Err(Unconnected::ReplayedBefore),
                Some(_) if leg.ringing_channel().is_some_and(|it| it.has_had_effect) => {
                    Err(Unconnected::OutsideEffect)
                }
                Some(_) if !is_confirmed => Err(Unconnected::Unconfirmed),
                Some(kept) => Ok(kept),
            };
            let (message, relay) = match kept {
                Ok(kept) => kept,
                Err(reason) => {
                    let reason = self.recovery.is_enabled().then_some(reason);
                    self.steps.extend(reason.map(Step::Unconnected));
                    return true;
                }
            };
            self.callers.pending.push(Caller {
                leg: leg.clone(),
                invite: OutgoingMessage {
                    from: leg.next_hop,
                    to: SocketAddr::new(relay.ip(), leg.local_address.port()),
                    is_udp: true,
                    tls: None,
                    message,
                },
                phase: Phase::Waiting,
                deadline: None,
                not_before: now,
            });
            false
        });
        self.callers
            .pending
            .sort_by_key(|it| std::cmp::Reverse(it.queue_priority()));
        self.callers.others_first_until = now.after(OTHER_CALLERS_TIMEOUT);
        self.recovery.awaits_replays_until = now.after(SILENT_QUEUE_TIMEOUT);
        self.callers.review_at(now);
    }

    /// Lets the answered callers of queues be dialled, once every caller who may be an agent has a channel again.
    pub(super) fn release_queues(&mut self, now: BootTime) {
        if now < self.recovery.awaits_replays_until && !self.callers.has_any_outside_queues() {
            self.recovery.awaits_replays_until = BootTime::default();
        }
    }

    /// Takes each caller as far as it can go now, and reports the counts after the last.
    pub(super) fn advance_callers(&mut self, now: BootTime) {
        let back_at = self
            .recovery
            .conversations_back_at()
            .map(|at| at.after(SETTLE_TIME));
        let may_begin = back_at.is_some_and(|at| at <= now);
        let is_due = self.callers.review_at.is_some_and(|at| at <= now);
        if !self.callers.is_empty() && (is_due || may_begin != self.callers.were_conversations_back)
        {
            self.callers.were_conversations_back = may_begin;
            self.review_callers(now, may_begin);
        }
        if let Some(at) = back_at.filter(|at| *at > now && !self.callers.is_empty()) {
            self.callers.review_at = Some(self.callers.review_at.map_or(at, |it| it.min(at)));
        }
        if self.callers.total > 0
            && self.callers.is_empty()
            && let Some(connected) = self.recovery.take_connected()
        {
            let total = std::mem::take(&mut self.callers.total);
            let recovered = (std::mem::take(&mut self.callers.accepted) + connected).min(total);
            let lost = total - recovered;
            self.steps
                .push_back(Step::Unanswered(UnansweredCalls { recovered, lost }));
        }
    }

    fn review_callers(&mut self, now: BootTime, may_begin: bool) {
        let (mut kept, mut behind) = (Vec::new(), BTreeSet::new());
        let mut priorities = BTreeMap::new();
        let has_other_replays = self.callers.has_any_outside_queues();
        for mut caller in std::mem::take(&mut self.callers.pending) {
            let is_late = caller.deadline.is_some_and(|at| at <= now);
            let queue = caller.queue();
            let ahead = queue.clone().and_then(|queue| {
                *priorities
                    .entry(queue)
                    .or_insert_with_key(|it| self.recovery.pending_priority(now, &self.store, it))
            });
            if ahead > caller.queue_priority() {
                caller.not_before = now.after(QUEUE_INTERVAL * 2);
            }
            let awaits_others = |queue: &str| {
                has_other_replays || self.recovery.awaits_caller_of_other_queue(queue)
            };
            if now < self.callers.others_first_until && queue.as_deref().is_some_and(awaits_others)
            {
                caller.not_before = caller.not_before.max(now.after(SETTLE_TIME));
            }
            let channel = caller.leg.ringing_channel();
            let is_held = channel.is_some_and(|it| self.callees.holds_back(&it.linkedid));
            let is_behind = queue.as_ref().is_some_and(|it| {
                behind.contains(it)
                    || now < caller.not_before
                    || now < self.callers.queued_at.after(QUEUE_INTERVAL)
            });
            let has_line = self.renew_line(&mut caller);
            match &mut caller.phase {
                Phase::Waiting if may_begin && !is_held && !is_behind => {
                    self.await_application(now, &mut caller, now.after(APPLICATION_TIMEOUT));
                }
                &mut Phase::Application(until) if is_late => {
                    self.await_application(now, &mut caller, until);
                }
                Phase::Line(_) if has_line || is_late => {
                    self.ask_for_challenge(now, &mut caller);
                }
                Phase::Challenge | Phase::Digest(_) if is_late => self.replay(now, &mut caller),
                Phase::Replayed if is_late => {
                    self.steps
                        .push_back(Step::Unconnected(Unconnected::ReplayFailed));
                    continue;
                }
                Phase::Answered(_, _, 0) if is_late => {
                    self.on_caller_acknowledged();
                    continue;
                }
                Phase::Answered(_, answer, attempts) if is_late => {
                    *attempts -= 1;
                    self.steps.push_back(Step::Send(answer.clone()));
                    caller.deadline = Some(now.after(ANSWER_INTERVAL));
                }
                _ => {}
            }
            behind.extend(queue.filter(|_| !matches!(caller.phase, Phase::Replayed)));
            kept.push(caller);
        }
        let next_in_queue = self.callers.queued_at.after(QUEUE_INTERVAL);
        let next_in_queue = Some(next_in_queue).filter(|at| *at > now && !behind.is_empty());
        let deadlines = kept.iter().filter_map(|it| it.deadline);
        // The caller who is ahead is looked for again.
        let is_waiting = kept.iter().any(|it| it.not_before > now);
        let poll = is_waiting.then(|| now.after(QUEUE_INTERVAL));
        self.callers.review_at = deadlines.chain(next_in_queue).chain(poll).min();
        self.callers.pending = kept;
    }

    fn await_application(&mut self, now: BootTime, caller: &mut Caller, until: BootTime) {
        let channel = caller.leg.ringing_channel().filter(|_| now < until);
        let Some(name) = channel.and_then(|it| it.stasis_application.clone()) else {
            return self.begin_replay(now, caller);
        };
        let call_id = caller.leg.call_id.clone();
        self.steps
            .push_back(Step::FindApplication { call_id, name });
        caller.enter(Phase::Application(until), now.after(APPLICATION_INTERVAL));
    }

    /// The ARI application of this caller is registered: the result of [`Step::FindApplication`].
    pub fn on_application(&mut self, now: BootTime, call_id: &str) {
        let caller = self.callers.get_mut(call_id);
        if let Some(caller) = caller.filter(|it| matches!(it.phase, Phase::Application(_))) {
            caller.enter(Phase::Application(now), now);
            self.callers.review_at(now);
        }
    }

    fn begin_replay(&mut self, now: BootTime, caller: &mut Caller) {
        match caller.find_registrations() {
            Some(step) => {
                self.steps.push_back(step);
                caller.enter(Phase::Line(Vec::new()), now.after(LINE_TIMEOUT));
            }
            None => self.ask_for_challenge(now, caller),
        }
    }

    /// The result of [`Step::FindRegistrations`].
    pub fn on_registrations(&mut self, now: BootTime, call_id: &str, client_uris: Vec<Box<str>>) {
        let caller = self.callers.get_mut(call_id);
        if let Some(caller) = caller.filter(|it| matches!(it.phase, Phase::Line(_))) {
            caller.phase = Phase::Line(client_uris);
            self.callers.review_at(now);
        }
    }

    /// Returns whether the caller has waited for a line, and has it now.
    fn renew_line(&self, caller: &mut Caller) -> bool {
        let Phase::Line(client_uris) = &caller.phase else {
            return false;
        };
        let line = client_uris.iter().find_map(|it| self.callers.lines.of(it));
        if let Some(line) = line {
            admission::set_line(&mut caller.invite.message, line);
        }
        line.is_some()
    }

    fn ask_for_challenge(&mut self, now: BootTime, caller: &mut Caller) {
        let is_accepted = caller.leg.ringing_channel().is_some();
        match admission::request_for_challenge(&caller.invite.message).filter(|_| is_accepted) {
            Some(message) => {
                let request = OutgoingMessage {
                    message,
                    ..caller.invite.clone()
                };
                self.steps.push_back(Step::Replay(Box::new(request)));
                caller.enter(Phase::Challenge, now.after(STEP_TIMEOUT));
            }
            None => self.replay(now, caller),
        }
    }

    fn on_challenge(&mut self, now: BootTime, call_id: &str, response: &Message) {
        let caller = self.callers.get_mut(call_id);
        let Some(caller) = caller.filter(|it| matches!(it.phase, Phase::Challenge)) else {
            return;
        };
        let channel = caller.leg.ringing_channel();
        if let Some(challenge) =
            channel.and_then(|it| Challenge::of(response, &caller.invite.message, &it.endpoint))
        {
            self.steps
                .push_back(Step::Digest(Box::new(challenge.clone())));
            caller.enter(Phase::Digest(challenge), now.after(STEP_TIMEOUT));
        } else {
            caller.deadline = Some(now);
        }
        self.callers.review_at(now);
    }

    /// The result of [`Step::Digest`]. Without a `response` the INVITE is replayed as it is, and the caller is challenged.
    pub fn on_digest(&mut self, now: BootTime, call_id: &str, response: Option<&str>) {
        if let Some(caller) = self.callers.get_mut(call_id)
            && let Phase::Digest(challenge) = &caller.phase
        {
            if let Some(response) = response {
                challenge.authorize(&mut caller.invite.message, response);
            }
            caller.deadline = Some(now);
            self.callers.review_at(now);
        }
    }

    fn replay(&mut self, now: BootTime, caller: &mut Caller) {
        let name: Arc<str> = caller.leg.name().into();
        self.store.update(&name, |leg| {
            leg.ringing.iter_mut().for_each(|it| it.was_replayed = true);
        });
        let application = caller
            .leg
            .ringing_channel()
            .and_then(|it| it.application.as_ref());
        if let Some((queue, priority)) =
            application.and_then(|it| Some((it.queue()?, it.queue_priority)))
        {
            self.callers
                .places
                .insert(caller.leg.call_id.clone(), (queue.into(), priority));
            self.callers.queued_at = now;
        }
        self.teardowns
            .schedule(now, teardown::CALL_INTERVAL, [name]);
        caller.enter(Phase::Replayed, now.after(REPLAY_TIMEOUT));
    }

    /// Follows the PBX's registrations, and its responses to these callers.
    pub(super) fn on_caller_message(&mut self, now: BootTime, captured: &CapturedMessage) {
        let message = &captured.message;
        if captured.is_outgoing && self.callers.lines.on_request(message) {
            // A standby has no registrations, so an earlier answer may have come before they were loaded.
            let callers = self.callers.pending.iter();
            let unknown =
                callers.filter(|it| matches!(&it.phase, Phase::Line(uris) if uris.is_empty()));
            self.steps
                .extend(unknown.filter_map(Caller::find_registrations));
            self.callers.review_at(now);
        }
        let Some((call_id, method)) = message.call_id_and_method() else {
            return;
        };
        if let Some(call_id) = admission::challenged_call(message).filter(|_| captured.is_outgoing)
        {
            return self.on_challenge(now, call_id, message);
        }
        let Some(at) = self.callers.find(call_id) else {
            return;
        };
        let caller = &self.callers.pending[at];
        match (&message.start, method, &caller.phase) {
            // The caller may try again with credentials, or with a longer session timer.
            (StartLine::Response(401 | 407 | 422), ..) => return,
            (&StartLine::Response(status), "INVITE", _) if captured.is_outgoing => {
                self.callers.accepted += u32::from(status < 300);
                let failure = (status >= 300).then_some(Unconnected::ReplayFailed);
                self.steps.extend(failure.map(Step::Unconnected));
            }
            (StartLine::Request(_), "ACK", Phase::Answered(..)) => self.on_caller_acknowledged(),
            (StartLine::Request(_), "CANCEL", phase) if !matches!(phase, Phase::Answered(..)) => {
                if !matches!(phase, Phase::Replayed)
                    && let Some(terminated) =
                        refusal(&caller.invite.message, 487, "Request Terminated")
                {
                    let terminated = reply(&caller.invite, terminated);
                    self.respond(captured, 200, "OK");
                    self.steps.push_back(Step::Send(terminated));
                }
                self.callers.total = self.callers.total.saturating_sub(1);
            }
            _ => return,
        }
        self.callers.pending.remove(at);
        self.callers.review_at(now);
    }

    /// Answers the waiting caller whose channel had this unique ID, and has it connected with `partner`.
    pub(super) fn answer_caller(
        &mut self,
        now: BootTime,
        unique_id: &str,
        partner: &Leg,
    ) -> Result<(), Unconnected> {
        let is_caller = |caller: &Caller| {
            let snapshot = caller
                .leg
                .ringing_channel()
                .and_then(|it| it.snapshot.as_ref());
            matches!(caller.phase, Phase::Waiting)
                && snapshot.is_some_and(|it| *it.unique_id == *unique_id)
        };
        let caller = self.callers.pending.iter_mut().find(|it| is_caller(it));
        let caller = caller.ok_or(Unconnected::NoDirectCaller)?;
        let answered = caller.answered(unique_id, partner, &self.addresses.local_ips);
        let (leg, answer) = answered
            .filter(|(leg, _)| self.recovery.can_connect(leg))
            .ok_or(Unconnected::CallerUnreachable)?;
        self.store.end(&caller.leg.name());
        self.recovery
            .connect_unanswered(now, &mut self.store, [&leg, partner]);
        let mut answer = reply(&caller.invite, answer);
        answer.from.set_port(leg.local_address.port());
        caller.enter(
            Phase::Answered(leg.name().into(), answer, ANSWER_ATTEMPTS),
            now,
        );
        self.callers.review_at(now);
        Ok(())
    }
}

fn reply(invite: &OutgoingMessage, message: Message) -> Box<OutgoingMessage> {
    Box::new(OutgoingMessage {
        from: invite.to,
        to: invite.from,
        is_udp: true,
        tls: None,
        message,
    })
}
