//! Sign-on, a client's first request: identification and authorisation.

use pbx_api::view::View;

use super::message::Message;
use super::nodes;
use super::permission::{ApiAuth, Credentials};
use super::requests::{INVALID, VERSION, reply_to};

/// Heartbeat's own bound on the name of a client.
const MAX_NAME_BYTES: usize = 31;
/// The prefix of the client handles that hubs exchange (see `routing`); no client name may begin with it.
pub const HANDLE_PREFIX: char = '#';

/// The identity that a client claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// Heartbeat's read-only "casual" client, whose name is its PID.
    Casual,
    /// A service of this name; one at a time on each node.
    Named(String),
}

impl Identity {
    /// The name of a service.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Casual => None,
            Self::Named(name) => Some(name),
        }
    }
}

/// The reply to a signon, without its result. Even a refusal carries the timings.
pub fn reply(view: &View) -> Message {
    let hex = |duration: std::time::Duration| format!("{:x}", duration.as_millis());
    reply_to("signon")
        .with("deadtime", &hex(view.deadtime))
        .with("keepalive", &hex(view.keepalive))
        .with("node", &view.own().name)
        .with("hbversion", VERSION)
        .with("pacemaker", "off")
        .with("logfacility", "-1")
}

/// Checks a signon, and returns the client's identity or the reason for refusal. `taken` says whether a name is in use on this node.
pub fn admit(
    message: &Message,
    peer: Credentials,
    auth: &ApiAuth,
    taken: impl Fn(&str) -> bool,
) -> Result<Identity, &'static str> {
    let pid: u32 = number(message, "pid")?;
    if number(message, "uid") != Ok(peer.uid) || number(message, "gid") != Ok(peer.gid) {
        return Err("incorrect/false credentials");
    }
    let identity = match message.text("from_id") {
        Some(name) if name.parse() != Ok(pid) => Identity::Named(name.to_owned()),
        _ => Identity::Casual,
    };
    if let Some(name) = identity.name() {
        if name.is_empty() || name.len() > MAX_NAME_BYTES || name.starts_with(HANDLE_PREFIX) {
            return Err(INVALID);
        }
        if taken(name) {
            return Err("duplicate add request");
        }
    }
    if auth.permits(identity.name(), peer) {
        Ok(identity)
    } else {
        Err("client failed authorization")
    }
}

fn number(message: &Message, name: &str) -> Result<u32, &'static str> {
    let text = message.text(name).ok_or(INVALID)?;
    text.parse().map_err(|_| INVALID)
}

/// Whether `node` in a message names this node, or all.
pub fn is_for_us(view: &View, node: Option<&str>) -> bool {
    node.is_none_or(|name| nodes::find(view, name).is_some_and(|node| nodes::is_own(view, node)))
}
