//! A call that the PBX is dialling: which of its INVITEs is for which leg, and what the phones answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use super::conference::conference_led_by;
use super::plan::{Call, Kind};
use super::{
    AGENT_DEFERRAL_TIMEOUT, BUSY_PBX_TIMEOUT, DEFERRAL_TIMEOUT, Due, QUEUE_ENTRY_TIMEOUT,
    RECOVERY_TIMEOUT, RING_TIMEOUT, Recovery,
};
use crate::address::tag;
use crate::dialog_tracker::CapturedMessage;
use crate::give_up::Unrecoverable;
use crate::leg::{Leg, name};
use crate::leg_store::{ChannelUpdate, LegStore};
use crate::message::{Message, StartLine};
use crate::redial::{Party, RING_AGAIN_HEADER, Redial};
use crate::relay::{OutgoingMessage, RelayDialog, route_token};

/// The responses by which a phone declines `Replaces`: Asterisk takes them for no answer, or for the causes 17 and 21. After a 481 its call is over.
const DECLINED: [u16; 5] = [403, 480, 486, 600, 603];
/// The PBX gives up an INVITE of its own before the sidecar does, so that its CANCEL is seen.
const CANCEL_MARGIN: Duration = Duration::from_secs(2);
/// For this long the callers of a queue are dialled one after the other, and then all at once.
const IN_TURN_TIME: Duration = Duration::from_millis(500);
/// For the PBX to free the ID of a channel that has failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) call: Call,
    stage: Stage,
    deadline: BootTime,
    /// Until then the calls that follow all others wait for this one.
    pub(super) awaited_until: BootTime,
    /// The queue whose agent or caller is in this call, in lower case, and until when its further callers wait.
    pub(super) queue: Option<(String, BootTime)>,
    /// The PBX has been late once. Other calls do not wait for this one: a single queue of the PBX may be blocked.
    is_late: bool,
    /// One for each leg of the call.
    invites: Vec<Invite>,
    channel_id: Option<Box<str>>,
}

/// Whom an attempt waits for. A phone's time does not run while the PBX is busy.
#[derive(Debug)]
enum Stage {
    /// The PBX is to send an INVITE, and is late from this time on.
    Dialling(BootTime),
    /// A phone is to answer. For a relayed INVITE, this response ends the PBX's own wait.
    Invited(Option<Box<OutgoingMessage>>),
    /// A phone has sent an error, or the PBX was not asked to dial.
    Failed(Unrecoverable),
}

#[derive(Debug, Default)]
struct Invite {
    /// `None` until the PBX has sent it.
    call_id: Option<Box<str>>,
    /// The leg that it replaces. The phone may end that dialog before it answers.
    replaced: Option<Box<Leg>>,
    timeout: Duration,
    rings: bool,
    rings_if_declined: bool,
    is_answered: bool,
}

impl Invite {
    fn to(party: &Party) -> Self {
        Self {
            timeout: party.answer_timeout()
                + CANCEL_MARGIN * u32::from(party.replacement.is_some()),
            rings: party.rings(),
            rings_if_declined: party
                .replacement
                .as_ref()
                .is_some_and(|it| it.if_declined.is_some()),
            ..Self::default()
        }
    }
}

impl Attempt {
    /// Whether it waits for a person.
    pub(super) fn rings(&self) -> bool {
        self.invites.iter().any(|it| it.rings && !it.is_answered)
    }

    /// Whether it waits for a person, or for a PBX that is late.
    pub(super) fn is_long(&self) -> bool {
        self.is_late || self.rings()
    }

    pub(super) fn next_deadline(&self) -> BootTime {
        match self.stage {
            Stage::Dialling(late_at) if !self.is_late => late_at.min(self.deadline),
            _ => self.deadline,
        }
    }

    pub(super) fn unanswered(&self) -> impl Iterator<Item = &Arc<str>> {
        self.legs()
            .filter(|(_, it)| !it.is_answered)
            .map(|(name, _)| name)
    }

    fn legs(&self) -> impl Iterator<Item = (&Arc<str>, &Invite)> {
        self.call.legs.iter().zip(&self.invites)
    }

    fn has_hangup(&self, store: &LegStore) -> bool {
        self.legs()
            .any(|(name, it)| it.replaced.is_none() && store.get(name).is_none())
    }

    fn await_pbx(&mut self, now: BootTime) {
        self.stage = Stage::Dialling(now.after(RECOVERY_TIMEOUT));
        self.deadline = now.after(BUSY_PBX_TIMEOUT);
    }

    /// The PBX has sent an INVITE. A retransmission changes nothing.
    fn await_phone(&mut self, now: BootTime, place: usize, on_timeout: Option<OutgoingMessage>) {
        if matches!(self.stage, Stage::Dialling(_)) && !self.invites[place].is_answered {
            self.stage = Stage::Invited(on_timeout.map(Box::new));
            self.deadline = now.after(self.invites[place].timeout);
        }
    }

    fn end_in(&mut self, now: BootTime, stage: Stage) {
        (self.stage, self.deadline) = (stage, now);
    }

    fn failure(&self, store: &LegStore) -> Unrecoverable {
        match self.stage {
            Stage::Failed(reason) => reason,
            _ if self.has_hangup(store) => Unrecoverable::HungUp,
            Stage::Dialling(_) => Unrecoverable::NotDialled,
            Stage::Invited(_) => Unrecoverable::NoAnswer,
        }
    }
}

impl Recovery {
    pub(super) fn begin_attempt(&mut self, now: BootTime, call: Call, redial: Redial) {
        let parties = [&redial.first].into_iter().chain(redial.partner());
        let agent = (parties.clone())
            .filter_map(|it| it.snapshot.as_ref()?.queue_call.as_ref())
            .find(|it| it.is_with_agent && !call.kind.is_deferred())
            .map(|it| (it.queue.to_lowercase(), now.after(AGENT_DEFERRAL_TIMEOUT)));
        // A free agent gets the caller who enters first.
        let in_turn = call.queue.clone().map(|queue| {
            let until = self.in_turn_until.get_or_insert(now.after(IN_TURN_TIME));
            (queue, *until)
        });
        let awaited_until = if call.kind.is_deferred() {
            BootTime::default()
        } else {
            now.after(DEFERRAL_TIMEOUT)
        };
        let mut attempt = Attempt {
            call,
            stage: Stage::Dialling(now),
            deadline: now,
            awaited_until,
            queue: agent.or(in_turn),
            is_late: false,
            invites: parties.map(Invite::to).collect(),
            channel_id: redial.channel_id.clone(),
        };
        attempt.await_pbx(now);
        let rung = attempt.legs().filter(|(_, it)| it.rings);
        self.due
            .extend(rung.map(|(name, _)| Due::EndOldDialog(name.clone())));
        self.due.push_back(Due::Dial(Box::new(redial)));
        self.attempts.push(attempt);
    }

    pub(super) fn end_failed_attempts(&mut self, now: BootTime, store: &mut LegStore) {
        for attempt in &mut self.attempts {
            attempt.is_late |= matches!(attempt.stage, Stage::Dialling(late_at) if late_at <= now);
        }
        while let Some(at) = self
            .attempts
            .iter()
            .position(|it| it.deadline <= now || it.has_hangup(store))
        {
            let attempt = self.end_attempt(now, store, at);
            if let Stage::Invited(Some(response)) = &attempt.stage {
                self.due.push_back(Due::Send(response.clone()));
            }
            let reason = attempt.failure(store);
            let (first, invite) = (attempt.call.legs[0].clone(), &attempt.invites[0]);
            if invite.replaced.is_some() && !invite.is_answered && !attempt.has_hangup(store) {
                self.on_phone_lost(store, attempt.call, Some(&first), reason);
            } else {
                // The PBX itself sees to a leg that has answered.
                self.give_up(store, attempt.unanswered().cloned().collect(), Some(reason));
            }
        }
    }

    fn end_attempt(&mut self, now: BootTime, store: &mut LegStore, at: usize) -> Attempt {
        let attempt = self.attempts.swap_remove(at);
        for (name, _) in attempt.legs().filter(|(_, it)| it.is_answered) {
            if attempt.call.kind == Kind::Wait {
                self.waiting.insert(name.clone(), true);
            } else {
                // The time of a wait is not billed.
                let clock = store.clock();
                store.update(name, |leg| {
                    (leg.is_recovering, leg.answered_at) = (false, clock);
                });
                self.returned.push(name.clone());
                if attempt.call.kind == Kind::Queued {
                    self.entering
                        .insert(name.clone(), now.after(QUEUE_ENTRY_TIMEOUT));
                }
            }
        }
        let led = store.get(&attempt.call.legs[0]).and_then(conference_led_by);
        if attempt.call.kind == Kind::Wait || led.is_some() {
            self.review_at = now;
        }
        self.deferred_at = self.deferred_at.max(attempt.awaited_until.min(now));
        self.is_unsettled = true;
        attempt
    }

    /// The places of an attempt and of its leg.
    fn find(&self, is_wanted: impl Fn(&str, &Invite) -> bool) -> Option<(usize, usize)> {
        let mut attempts = self.attempts.iter().enumerate();
        attempts.find_map(|(at, attempt)| {
            Some((
                at,
                attempt.legs().position(|(name, it)| is_wanted(name, it))?,
            ))
        })
    }

    /// The leg that a message from the PBX to the relay belongs to. The first INVITE creates the leg's relay dialog.
    pub fn leg_of(
        &mut self,
        store: &mut LegStore,
        pbx: SocketAddr,
        message: &Message,
    ) -> Option<Leg> {
        let call_id = message.get("call-id")?;
        if let Some(name) = self.legs.get(call_id) {
            let mut leg = store.get(name)?.clone();
            let relay_dialog = leg.relay_dialog.as_mut()?;
            // The response has to take the request's connection.
            if !leg.is_udp
                && relay_dialog.pbx != pbx
                && matches!(message.start, StartLine::Request(_))
            {
                relay_dialog.pbx = pbx;
                store.upsert(leg.clone(), true);
            }
            return Some(leg);
        }
        let suffix = format!(" {}", route_token(message)?);
        let (at, place) = self.find(|name, it| name.ends_with(&suffix) && it.call_id.is_none())?;
        let attempt = &mut self.attempts[at];
        let name = attempt.call.legs[place].clone();
        let mut leg = store.get(&name)?.clone();
        let relay_dialog = RelayDialog::begin(&leg, pbx, message)?;
        attempt.invites[place].call_id = Some(call_id.into());
        if self.is_waiting(&name) {
            self.end_wait(store, &name);
        }
        self.legs.insert(call_id.into(), name);
        leg.relay_dialog = Some(Box::new(relay_dialog));
        store.upsert(leg.clone(), true);
        Some(leg)
    }

    /// The relay has got an INVITE for this leg from the PBX.
    pub(crate) fn on_relayed_invite(&mut self, now: BootTime, leg: &Leg, invite: &Message) {
        let call_id = invite.get("call-id");
        if let Some((at, place)) = self.find(|_, it| it.call_id.as_deref() == call_id)
            && let Some(relayed) = self.relayed(leg)
        {
            let on_timeout = relayed.build_no_answer(invite);
            self.attempts[at].await_phone(now, place, Some(on_timeout));
        }
    }

    /// Follows the INVITEs that the PBX sends to phones itself. `store` has the leg that the message begins.
    pub fn on_captured(&mut self, now: BootTime, store: &mut LegStore, captured: &CapturedMessage) {
        let message = &captured.message;
        let Some((call_id, method)) = message.call_id_and_method().filter(|_| !captured.is_udp)
        else {
            return;
        };
        let open = self.find(|_, it| it.call_id.as_deref() == Some(call_id) && !it.is_answered);
        match (&message.start, method, captured.is_outgoing, open) {
            // A JsSIP page that does not handle `Replaces` sends no final response.
            (StartLine::Request(_), "CANCEL", true, Some(open)) if self.may_ring_instead(open) => {
                self.on_declined(now, store, open);
            }
            (StartLine::Request(_), "INVITE", true, _) => {
                self.on_direct_invite(now, store, call_id, message);
            }
            (&StartLine::Response(status @ 200..), "INVITE", false, Some(open @ (at, place))) => {
                if status < 300 {
                    let pbx_tag = message.get("from").and_then(tag).unwrap_or_default();
                    self.on_replaced(store, open, &name(call_id, pbx_tag).into());
                }
                let name = self.attempts[at].call.legs[place].clone();
                // It may be another device that looks the same. The right one is then told when it is back.
                if status == 481 {
                    store.update_connection(&name, |it| it.new_remote = None);
                }
                if DECLINED.contains(&status) && self.may_ring_instead(open) {
                    self.on_declined(now, store, open);
                } else {
                    self.on_final_response(now, store, &name, status);
                }
            }
            _ => {}
        }
    }

    fn on_direct_invite(
        &mut self,
        now: BootTime,
        store: &LegStore,
        call_id: &str,
        invite: &Message,
    ) {
        let header = invite.get("replaces").or(invite.get(RING_AGAIN_HEADER));
        let old = header.and_then(|it| it.split(';').next());
        let Some((at, place)) = self.find(|name, _| name.split(' ').next() == old) else {
            return;
        };
        let attempt = &mut self.attempts[at];
        if let Some(leg) = store.get(&attempt.call.legs[place]) {
            attempt.invites[place].replaced = Some(Box::new(leg.clone()));
            attempt.invites[place].call_id = Some(call_id.into());
            attempt.await_phone(now, place, None);
        }
    }

    /// The `new` leg takes the place of the old one, in its call too.
    fn on_replaced(&mut self, store: &mut LegStore, (at, place): (usize, usize), new: &Arc<str>) {
        let attempt = &self.attempts[at];
        let Some(old) = attempt.invites[place].replaced.clone() else {
            return;
        };
        let old_name = attempt.call.legs[place].clone();
        store.end(&old_name);
        self.waiting.remove(&old_name);
        self.rename(&old_name, new);
        let Some(mut leg) = store.get(new).cloned() else {
            return;
        };
        if leg.linkedid.is_none() {
            ChannelUpdate::of(&old).apply(&mut leg);
        }
        if let (Some(connection), Some(before)) = (&mut leg.connection, old.connection) {
            (connection.supports_replaces, connection.new_remote) =
                (before.supports_replaces, before.new_remote);
        }
        (leg.is_recovering, leg.first_answered_at) = (true, old.first_answered_at);
        store.upsert(leg, true);
    }

    fn may_ring_instead(&self, (at, place): (usize, usize)) -> bool {
        let attempt = &self.attempts[at];
        attempt.call.kind == Kind::Wait || attempt.invites[place].rings_if_declined
    }

    /// The phone rings instead. The PBX's dialplan does that for the second phone of a call.
    fn on_declined(&mut self, now: BootTime, store: &mut LegStore, (at, place): (usize, usize)) {
        let attempt = &mut self.attempts[at];
        let (name, is_wait) = (
            attempt.call.legs[place].clone(),
            attempt.call.kind == Kind::Wait,
        );
        store.update_connection(&name, |it| it.supports_replaces = false);
        if place > 0 {
            attempt.invites[place] = Invite {
                rings: true,
                timeout: RING_TIMEOUT + CANCEL_MARGIN,
                ..Invite::default()
            };
            attempt.await_pbx(now);
            self.due.push_back(Due::EndOldDialog(name));
            return;
        }
        let Attempt {
            call, channel_id, ..
        } = self.end_attempt(now, store, at);
        self.waiting.remove(&name);
        self.used_channel_ids
            .remove(&channel_id.unwrap_or_default());
        if !is_wait {
            self.searching.insert(
                0,
                Call {
                    not_before: now.after(RETRY_DELAY),
                    ..call
                },
            );
        }
    }

    /// A phone has sent a final response to the PBX's INVITE.
    pub fn on_final_response(
        &mut self,
        now: BootTime,
        store: &mut LegStore,
        name: &str,
        status: u16,
    ) {
        let Some((at, place)) = self.find(|known, _| known == name) else {
            return;
        };
        let attempt = &mut self.attempts[at];
        self.responded_at = Some(now);
        match status {
            200..300 => attempt.invites[place].is_answered = true,
            // The PBX retries with credentials, or with a longer session timer (RFC 4028, 7.3).
            401 | 407 | 422 => return attempt.await_pbx(now),
            // The phone's BYE may still be on its way. To `Replaces` another device may respond so.
            481 if attempt.invites[place].replaced.is_none() => {
                return attempt.end_in(now, Stage::Failed(Unrecoverable::HungUp));
            }
            _ => return attempt.end_in(now, Stage::Failed(Unrecoverable::Refused)),
        }
        if attempt.unanswered().next().is_some() {
            return attempt.await_pbx(now);
        }
        let call = self.end_attempt(now, store, at).call;
        if call.is_counted() {
            self.on_connected(now, &call);
        }
        self.connected += u32::from(call.was_unanswered);
        if let Kind::Fallback(reason) = call.kind {
            self.due.push_back(Due::InFallback(reason));
        }
    }

    /// Whether the leg is being dialled for a conversation, in the dialplan or in an ARI application.
    pub fn is_dialled_for_partner(&self, store: &LegStore, leg: &Leg) -> bool {
        let name = leg.name();
        let found = self.find(|known, _| known == name);
        match found.map(|(at, _)| self.attempts[at].call.kind) {
            Some(Kind::Conversation) => true,
            Some(Kind::Stasis { .. }) => leg
                .stasis_id()
                .is_some_and(|id| store.ari_records.has_partner(id)),
            _ => false,
        }
    }

    /// The PBX reports that it has not reached this leg, so it is not just busy. The copies of its SIP messages may still be on their way.
    pub fn on_dial_failed(&mut self, now: BootTime, name: &str) {
        if let Some((at, _)) = self.find(|known, _| known == name)
            && let attempt @ Attempt {
                stage: Stage::Dialling(_),
                ..
            } = &mut self.attempts[at]
        {
            attempt.deadline = attempt.deadline.min(now.after(RECOVERY_TIMEOUT));
        }
    }

    /// Gives up the call of this leg at the next step.
    pub fn abandon(&mut self, now: BootTime, name: &str, reason: Unrecoverable) {
        if let Some((at, _)) = self.find(|known, _| known == name) {
            self.attempts[at].end_in(now, Stage::Failed(reason));
        }
    }
}
