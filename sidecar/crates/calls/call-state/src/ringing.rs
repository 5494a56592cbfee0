//! An INVITE that has a provisional response and no final one. Neither side retransmits then, so both would wait for a dead PBX.
//!
//! A called phone gets a CANCEL. A caller's INVITE is replayed to the new PBX, whose responses the caller takes for those of a second fork (RFC 3261,
//! 13.2.2.1); if that is not possible, the caller gets a 503.

use std::net::IpAddr;
use std::sync::Arc;

use pbx_syntax::arguments::argument;
use serde::{Deserialize, Serialize};

use crate::application::Application;
use crate::identity;
use crate::leg::MAX_TEXT_BYTES;
use crate::leg_store::ChannelUpdate;
use crate::message::{Message, to_bytes};
use crate::sdp;
use crate::snapshot::{ChannelSnapshot, QueueCall};

/// Lines of an SDP that carry keys of encrypted media (RFC 4568, 4567, 8866).
const KEY_LINES: [&str; 3] = ["a=crypto:", "a=key-mgmt:", "k="];

const DIALOG_HEADERS: [&str; 7] = [
    "via",
    "record-route",
    "from",
    "to",
    "call-id",
    "cseq",
    "contact",
];

/// The messages that end an unanswered INVITE, or start it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ringing {
    /// The CANCEL or the 503.
    #[serde(rename = "farewell")]
    pub teardown_message: Box<str>,
    /// The caller's INVITE, if it may be replayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invite: Option<Box<str>>,
    /// It has been replayed, and may be the cause of the crash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_replayed: bool,
    /// What a dialog needs of the PBX's own INVITE, without keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_invite: Option<Box<str>>,
    /// The URI in the Contact of the PBX's provisional response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_contact: Option<Box<str>>,
    /// The headers of a callee's provisional response that make a dialog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub early_dialog: Option<Box<str>>,
    /// `None` until the PBX has reported the channel. Older releases would take a leg with an endpoint of its own for an answered one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<RingingChannel>,
}

/// The channel of a ringing leg. That it exists shows that the PBX has accepted a caller's INVITE.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RingingChannel {
    /// Asterisk's endpoint.
    pub endpoint: Box<str>,
    /// Asterisk's linkedid, which a caller shares with the phones that ring for it.
    pub linkedid: Box<str>,
    /// For a callee: the unique ID of the channel that has dialled it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dialled_by: Option<Box<str>>,
    /// A caller's Queue, or its Dial if that [connects at the answer](Application::connects_at_answer).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub application: Option<Box<Application>>,
    /// With such a Dial, and for a callee of a phone's own channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<Arc<ChannelSnapshot>>,
    /// With a Queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue_call: Option<QueueCall>,
    /// The ARI application in which a caller is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stasis_application: Option<Box<str>>,
    /// A replay would repeat an outside effect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_had_effect: bool,
}

impl RingingChannel {
    /// The name of the queue in which the caller waits.
    pub(crate) fn queue(&self) -> Option<&str> {
        self.application.as_ref()?.queue()
    }
}

impl Ringing {
    /// `is_outgoing`: the PBX sent the INVITE. `is_kept`: the call may be taken over. `None` if the INVITE is malformed or too large.
    pub fn from_invite(invite: &Message, is_outgoing: bool, is_kept: bool) -> Option<Self> {
        let teardown_message = if is_outgoing {
            cancel(invite)?
        } else {
            refusal(invite, 503, "Service Unavailable")?
        }
        .text();
        // The rest is room for the leg's Call-ID and the PBX's Contact.
        let room = (MAX_TEXT_BYTES * 9 / 10).checked_sub(teardown_message.len())?;
        let has_key = invite.body.lines().any(is_key);
        let fit = |text: Option<String>| text.filter(|it| it.len() <= room).map(Into::into);
        Some(Self {
            teardown_message: teardown_message.into(),
            invite: fit((is_kept && !is_outgoing && !has_key).then(|| invite.text())),
            was_replayed: false,
            own_invite: fit((is_kept && is_outgoing).then(|| without_keys(invite).text())),
            own_contact: None,
            early_dialog: None,
            channel: None,
        })
    }

    /// Whether the PBX has sent the INVITE.
    pub fn is_callee(&self) -> bool {
        self.teardown_message.starts_with("CANCEL")
    }

    /// The caller's INVITE.
    pub(crate) fn invite(&self) -> Option<Message> {
        Message::parse(&to_bytes(self.invite.as_ref()?)).ok()
    }

    /// Whether a provisional response has anything that is not kept yet.
    pub(crate) fn learns_from(&self, response: &Message) -> bool {
        let lacks_contact = self.invite.is_some() && self.own_contact.is_none();
        let lacks_dialog = self.own_invite.is_some() && self.early_dialog.is_none();
        (lacks_contact || lacks_dialog) && response.get("contact").is_some()
    }

    pub(crate) fn on_provisional(&mut self, response: &Message) {
        if !self.learns_from(response) {
            return;
        }
        if self.invite.is_some() {
            let contact = response.get("contact");
            self.own_contact = contact.map(|it| crate::address::uri(it).into());
        } else {
            self.early_dialog = Some(response.with_only(&DIALOG_HEADERS).text().into());
        }
    }

    /// The callee's 200 as it would be, but for its SDP.
    pub(crate) fn assumed_answer(&self) -> Option<Message> {
        let mut answer = Message::parse(&to_bytes(self.early_dialog.as_ref()?)).ok()?;
        answer.set_response(200, "OK");
        Some(answer)
    }

    pub(crate) fn texts(&self) -> impl Iterator<Item = &Box<str>> {
        let optional = [
            &self.invite,
            &self.own_invite,
            &self.own_contact,
            &self.early_dialog,
        ];
        let optional = optional.into_iter().flatten();
        optional.chain([&self.teardown_message])
    }

    /// Returns whether anything has changed.
    pub(crate) fn apply(&mut self, update: &ChannelUpdate) -> bool {
        let snapshot = update.snapshot.as_ref();
        let application = update.application.as_ref();
        let is_queued = application.is_some_and(|it| it.queue().is_some());
        let connects = application.is_some_and(|it| it.connects_at_answer());
        let channel = update.endpoint.clone().map(|endpoint| RingingChannel {
            endpoint,
            linkedid: snapshot.map_or(&update.linkedid, |it| &it.linkedid).clone(),
            dialled_by: update.dialled_by.clone(),
            has_had_effect: update.has_had_effect,
            application: application.filter(|_| is_queued || connects).cloned(),
            snapshot: snapshot
                .filter(|_| connects || update.dialled_by.is_some())
                .cloned(),
            queue_call: snapshot.and_then(|it| it.queue_call.clone()),
            stasis_application: snapshot
                .filter(|it| it.is_in_stasis())
                .and_then(|it| Some(argument(&it.step.as_ref()?.data, 0).into())),
        });
        // An INVITE that has led into a queue has crashed nothing.
        self.was_replayed &= !is_queued;
        std::mem::replace(&mut self.channel, channel) != self.channel
    }

    /// The 200 by which the sidecar answers the caller in the dead PBX's place. Its audio goes nowhere until the re-INVITE that follows.
    pub(crate) fn answer(&self, tag: &str, own_ip: IpAddr) -> Option<Message> {
        let (invite, contact) = (self.invite()?, self.own_contact.as_deref()?);
        // Behind NAT the Contact names the external address.
        let ip = crate::address::socket_address(contact)?.ip();
        if ip.is_ipv4() != own_ip.is_ipv4() {
            return None;
        }
        let mut answer =
            invite.with_only(&["via", "record-route", "from", "to", "call-id", "cseq"]);
        answer.set_response(200, "OK");
        answer.set("to", format!("{};tag={tag}", invite.get("to")?));
        answer.set("contact", format!("<{contact}>"));
        accept_session_timer(&invite, &mut answer);
        answer.set("content-type", "application/sdp");
        answer.body = sdp::discarding_answer(&invite.body, ip)?.into();
        Some(answer)
    }
}

/// RFC 4028, 9. The re-INVITE that follows negotiates the timer anew, with the PBX's own settings.
fn accept_session_timer(invite: &Message, answer: &mut Message) {
    let Some(timer) = invite.get("session-expires").or(invite.get("x")) else {
        return;
    };
    let mut lists = ["supported", "require"]
        .into_iter()
        .flat_map(|it| invite.all(it));
    let is_supported = lists.any(|list| list.split(',').any(|it| it.trim() == "timer"));
    let has_refresher = timer.to_ascii_lowercase().contains("refresher");
    let refresher = if has_refresher { "" } else { ";refresher=uas" };
    answer.set("session-expires", format!("{timer}{refresher}"));
    if is_supported {
        answer.set("require", "timer");
    }
}

fn is_key(line: &str) -> bool {
    let line = line.to_ascii_lowercase();
    KEY_LINES.iter().any(|key| line.starts_with(key))
}

fn without_keys(invite: &Message) -> Message {
    let mut kept = invite.with_only(&[&["contact"][..], &identity::HEADERS].concat());
    let lines = invite.body.lines().filter(|line| !is_key(line));
    kept.body = lines.flat_map(|line| [line, "\r\n"]).collect();
    kept
}

/// RFC 3261, 9.1.
pub(crate) fn cancel(invite: &Message) -> Option<Message> {
    let mut cancel = invite.with_only(&["via", "from", "to", "call-id", "route", "max-forwards"]);
    cancel.set_request("CANCEL", invite.uri()?);
    cancel.set("cseq", format!("{} CANCEL", invite.cseq()?.0));
    Some(cancel)
}

/// The final response that ends a caller's INVITE.
pub(crate) fn refusal(invite: &Message, status: u16, reason: &str) -> Option<Message> {
    let mut refusal = invite.response(status, reason);
    refusal.set("to", format!("{};tag=pbxha", invite.get("to")?));
    Some(refusal)
}
