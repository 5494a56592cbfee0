//! Sends one of the PBX's INVITEs to a phone over UDP as a new call with `Replaces` (RFC 3891), in the place of a re-INVITE.
//!
//! A phone keeps its SRTP rollover counter through a re-INVITE (RFC 3711, 3.3.1), while the new PBX begins at zero and discards every packet. A new
//! dialog has a new stream. The PBX notices nothing, since its dialog with the relay stays. A phone that declines gets the re-INVITE after all.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use super::{Step, Tracker};
use crate::address::{host_and_port, tag, uri};
use crate::dialog_tracker::{CapturedMessage, late_dialog};
use crate::leg::{Leg, name};
use crate::message::{Message, StartLine};
use crate::relay::{OutgoingMessage, ack};
use crate::ringing::cancel;

/// A phone that has not answered by then rings, or ignores the request. Both times leave the re-INVITE half of the recovery's timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const CANCEL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the phone may repeat a request or a response (RFC 3261, 17.1.2.2).
const TRANSACTION_TIME: Duration = Duration::from_secs(32);
pub(super) const REPLACEMENT_TIME: Duration = ANSWER_TIMEOUT.saturating_add(CANCEL_TIMEOUT);

#[derive(Debug)]
struct Attempt {
    /// The PBX's address and its INVITE.
    original: (SocketAddr, Message),
    invite: OutgoingMessage,
    deadline: BootTime,
    is_cancelled: bool,
}

#[derive(Debug)]
enum State {
    /// For the PBX's next INVITE.
    Wanted,
    Sent(Box<Attempt>),
    Declined,
    Replaced,
}

/// By the name of the old leg, each with the time of its last change.
#[derive(Debug, Default)]
pub(super) struct Replacements(BTreeMap<Arc<str>, (State, BootTime)>);

impl Replacements {
    pub(super) fn want(&mut self, now: BootTime, name: Arc<str>) {
        self.0.insert(name, (State::Wanted, now));
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.attempts().map(|(_, it)| it.deadline).min()
    }

    pub(super) fn expire(&mut self, now: BootTime) {
        self.0
            .retain(|_, (_, at)| now.since(*at) < TRANSACTION_TIME);
    }

    fn attempts(&self) -> impl Iterator<Item = (&Arc<str>, &Attempt)> {
        self.0.iter().filter_map(|(name, (state, _))| match state {
            State::Sent(attempt) => Some((name, &**attempt)),
            _ => None,
        })
    }

    fn end(&mut self, now: BootTime, name: &Arc<str>, state: State) -> Option<Box<Attempt>> {
        match self.0.insert(name.clone(), (state, now))? {
            (State::Sent(attempt), _) => Some(attempt),
            _ => None,
        }
    }
}

impl Tracker {
    /// What is sent for `reinvite`, which is the translation of the PBX's `original`.
    pub(super) fn replace_if_needed(
        &mut self,
        now: BootTime,
        leg: &Leg,
        (pbx, original): (SocketAddr, &Message),
        reinvite: OutgoingMessage,
    ) -> Option<OutgoingMessage> {
        if !original.is_request("INVITE") {
            return Some(reinvite);
        }
        let name: Arc<str> = leg.name().into();
        let is_wanted = match self.replacements.0.get(&name) {
            Some((State::Sent(it), _)) => return (!it.is_cancelled).then(|| it.invite.clone()),
            Some((State::Wanted, at)) => now.since(*at) < ANSWER_TIMEOUT,
            Some(_) => false,
            None => leg.is_recovering && leg.has_long_srtp(self.store.clock()),
        };
        let message =
            (is_wanted && leg.is_replaceable()).then(|| replacing(leg, &reinvite.message));
        let Some(message) = message.flatten() else {
            return Some(reinvite);
        };
        let invite = OutgoingMessage {
            message,
            ..reinvite
        };
        let attempt = Box::new(Attempt {
            original: (pbx, original.clone()),
            invite: invite.clone(),
            deadline: now.after(ANSWER_TIMEOUT),
            is_cancelled: false,
        });
        self.replacements
            .0
            .insert(name, (State::Sent(attempt), now));
        Some(invite)
    }

    /// Returns whether the phone's message needs no other handling.
    pub(super) fn on_replacement_message(
        &mut self,
        now: BootTime,
        captured: &CapturedMessage,
    ) -> bool {
        let message = &captured.message;
        let Some((call_id, method)) = message.call_id_and_method() else {
            return false;
        };
        let StartLine::Response(status) = message.start else {
            // The phone ends the old dialog, perhaps before its answer has come.
            let pbx_tag = message.get("to").and_then(tag).filter(|_| method == "BYE");
            let state = pbx_tag.and_then(|it| self.replacements.0.get(&*name(call_id, it)));
            let is_replaced = matches!(state, Some((State::Sent(_) | State::Replaced, _)));
            if is_replaced {
                self.respond(captured, 200, "OK");
            }
            return is_replaced;
        };
        let found = (self.replacements.attempts())
            .find(|(_, it)| it.invite.message.get("call-id") == Some(call_id));
        let Some((name, invite)) = found.map(|(name, it)| (name.clone(), it.invite.clone())) else {
            return false;
        };
        match (status, method) {
            (200..300, "INVITE") => {
                self.on_replaced(now, &name, &invite.message, captured);
                // It goes to the PBX as the answer to a re-INVITE does.
                return false;
            }
            (300.., "INVITE") => {
                let ack = (self.store.get(&name)).and_then(|leg| ack(leg, invite.from, message));
                self.steps.extend(ack.map(Box::new).map(Step::Send));
                self.fall_back(now, &name);
            }
            _ => {}
        }
        true
    }

    /// An answer that begins no dialog changes nothing, so the attempt runs into its timeout.
    fn on_replaced(
        &mut self,
        now: BootTime,
        old: &Arc<str>,
        invite: &Message,
        answer: &CapturedMessage,
    ) {
        let dialog = late_dialog(&invite.with_only(&[]), answer, &self.addresses.local_ips);
        let Some((dialog, before)) = dialog.and_then(|it| Some((it, self.store.end(old)?))) else {
            return;
        };
        let leg = Leg {
            call_id: dialog.call_id,
            local: dialog.local,
            remote_tag: dialog.remote_tag,
            remote_target: dialog.remote_target,
            routes: dialog.routes,
            next_hop: dialog.next_hop,
            replaced_at: self.store.clock(),
            ..before
        };
        let new = leg.name().into();
        self.store.upsert(leg, true);
        self.recovery.rename(old, &new);
        self.audio.rename(old, &new);
        self.replacements.end(now, old, State::Replaced);
    }

    fn fall_back(&mut self, now: BootTime, name: &Arc<str>) {
        let Some(attempt) = self.replacements.end(now, name, State::Declined) else {
            return;
        };
        let (pbx, original) = attempt.original;
        // For a branch that the phone has not seen.
        self.store.update(name, |leg| {
            leg.relay_dialog.iter_mut().for_each(|it| it.bump_cseq());
        });
        self.on_pbx_message(now, pbx, &original);
    }

    /// Cancels the INVITEs that a phone has not answered in time.
    pub(super) fn end_late_replacements(&mut self, now: BootTime) {
        let late = self
            .replacements
            .attempts()
            .filter(|(_, it)| it.deadline <= now);
        for name in late.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            match self.replacements.0.get_mut(&name) {
                Some((State::Sent(it), _)) if !it.is_cancelled => {
                    (it.is_cancelled, it.deadline) = (true, now.after(CANCEL_TIMEOUT));
                    let cancel = cancel(&it.invite.message).map(|message| OutgoingMessage {
                        message,
                        ..it.invite.clone()
                    });
                    self.steps.extend(cancel.map(Box::new).map(Step::Send));
                }
                _ => self.fall_back(now, &name),
            }
        }
    }
}

/// The re-INVITE as the first request of another dialog. The PBX's tag stays, since the relay knows the leg by it.
fn replacing(leg: &Leg, reinvite: &Message) -> Option<Message> {
    let (mut message, number) = (reinvite.clone(), reinvite.cseq()?.0);
    let (call_id, local_tag, remote_tag) = (&leg.call_id, &leg.local_tag, &leg.remote_tag);
    // Linphone is busy for the address that it already talks to.
    let old_uri = uri(&leg.local);
    let (scheme_and_user, _) = old_uri.rsplit_once(host_and_port(old_uri)?)?;
    let from = leg
        .local
        .replace(old_uri, &format!("{scheme_and_user}pbx{number}.invalid"));
    message.set("from", format!("{from};tag={local_tag}"));
    message.set("to", leg.remote.clone());
    message.set("call-id", format!("{number}-{local_tag}"));
    message.set(
        "replaces",
        format!("{call_id};to-tag={remote_tag};from-tag={local_tag}"),
    );
    // Without the first the phone might ring, and with 100rel it would wait for a PRACK.
    for (name, value) in [("require", "replaces"), ("supported", "replaces, timer")] {
        message.remove(name);
        message.set(name, value);
    }
    Some(message)
}
