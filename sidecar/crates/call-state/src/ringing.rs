//! An INVITE over UDP that has a provisional response and no final one. Neither side retransmits then, so both would wait for a dead PBX.
//!
//! A called phone gets a CANCEL. A caller's INVITE is replayed to the new PBX, whose responses the caller takes for those of a second fork (RFC 3261,
//! 13.2.2.1); if that is not possible, the caller gets a 503.

use std::time::Duration;

use pbx_core::BootTime;
use serde::{Deserialize, Serialize};

use crate::leg::MAX_TEXT_BYTES;
use crate::message::Message;

/// After a longer time the caller may have given up unseen, and a replay would ring a phone for nobody.
const MAX_REPLAY_AGE: Duration = Duration::from_mins(1);
/// Lines of an SDP that carry keys of encrypted media (RFC 4568, 4567, 8866).
const KEY_LINES: [&str; 3] = ["a=crypto:", "a=key-mgmt:", "k="];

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
    /// When this node learned of the INVITE.
    #[serde(skip)]
    pub known_since: BootTime,
}

impl Ringing {
    /// `is_outgoing`: the PBX sent the INVITE. `replays`: a caller's INVITE is kept. `None` if the INVITE is malformed or too large.
    pub fn from_invite(
        now: BootTime,
        invite: &Message,
        is_outgoing: bool,
        replays: bool,
    ) -> Option<Self> {
        let teardown_message = if is_outgoing {
            cancel(invite)?
        } else {
            service_unavailable(invite)?
        }
        .text();
        // The rest is room for the leg's Call-ID.
        let room = (MAX_TEXT_BYTES * 9 / 10).checked_sub(teardown_message.len())?;
        let body = invite.body.to_ascii_lowercase();
        let has_key = body
            .lines()
            .any(|line| KEY_LINES.iter().any(|key| line.starts_with(key)));
        let text = (replays && !is_outgoing && !has_key).then(|| invite.text());
        Some(Self {
            teardown_message: teardown_message.into(),
            invite: text.filter(|text| text.len() <= room).map(Into::into),
            known_since: now,
        })
    }

    /// The INVITE to replay, unless it is too old.
    pub fn replay(&self, now: BootTime) -> Option<&str> {
        self.invite
            .as_deref()
            .filter(|_| now.since(self.known_since) < MAX_REPLAY_AGE)
    }
}

/// RFC 3261, 9.1.
fn cancel(invite: &Message) -> Option<Message> {
    let mut cancel = invite.with_only(&["via", "from", "to", "call-id", "route", "max-forwards"]);
    cancel.set_request("CANCEL", invite.uri()?);
    cancel.set("cseq", format!("{} CANCEL", invite.cseq()?.0));
    Some(cancel)
}

fn service_unavailable(invite: &Message) -> Option<Message> {
    let mut service_unavailable = invite.response(503, "Service Unavailable");
    service_unavailable.set("to", format!("{};tag=pbxha", invite.get("to")?));
    Some(service_unavailable)
}
