//! A client's session: its permissions, unprocessed input and pending output.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use pbx_syntax::ami::{ActionReader, Message};

use super::output::Output;
use crate::class::Classes;
use crate::filter::Filters;
use crate::user::User;

/// A client's slot and generation. A slot is reused with a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionId {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

impl SessionId {
    /// The slot: a small index for the shell's tables.
    pub fn slot(self) -> usize {
        self.slot as usize
    }
}

/// The state of a session.
///
/// ```text
///  Anonymous ──► LoggedIn ──► Ending (what waits is written, then it is closed)
///      │  └─► Refused (its answer comes a second later) ──► Ending
///      └─────────────► Dropped (nothing is written any more)
/// ```
#[derive(Clone, Debug)]
pub(super) enum Phase {
    /// The client has not logged in yet.
    Anonymous,
    /// The client is authenticated as this user.
    LoggedIn(Arc<User>),
    /// The login failed; the answer is delayed to slow down guessing.
    Refused { answer_at: Instant },
    /// Closed once the pending output is written.
    Ending,
    /// Closed at once.
    Dropped,
}

/// When the shell must attend to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// Nothing is pending.
    None,
    /// With the next batch of events.
    Lazy,
    /// At once.
    Now,
}

/// A client's actions in flight.
#[derive(Debug, Default)]
pub(super) struct InFlightActions {
    /// Actions sent and not answered yet.
    pub(super) count: usize,
    /// The last action is a synchronous Originate: as with Asterisk, the client's later actions wait for its outcome.
    pub(super) awaits_originate: bool,
}

/// A client.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: SessionId,
    /// `None`: a unix socket.
    pub(super) peer: Option<IpAddr>,
    pub(super) opened_at: Instant,
    pub(super) phase: Phase,
    pub(super) reader: ActionReader,
    pub(super) output: Output,
    /// The challenge for an MD5 login.
    pub(super) challenge: String,
    pub(super) is_challenged: bool,
    /// The client's event mask; the user's read classes also apply.
    pub(super) events: Classes,
    /// The user's filters and those that the client added: as with Asterisk, they form one list.
    pub(super) filters: Filters,
    pub(super) in_flight: InFlightActions,
    /// The client has closed its sending side, and is served until all its actions are answered.
    pub(super) is_input_closed: bool,
    /// The client is waiting for its turn.
    pub(super) is_queued: bool,
    /// Whether the client is on one of the hub's dirty lists.
    pub(super) urgency: Urgency,
    /// Since when output has been pending without any progress.
    pub(super) stuck_since: Option<Instant>,
}

impl Session {
    pub(super) fn new(
        id: SessionId,
        peer: Option<IpAddr>,
        challenge: String,
        now: Instant,
    ) -> Self {
        Self {
            id,
            peer,
            opened_at: now,
            phase: Phase::Anonymous,
            reader: ActionReader::default(),
            output: Output::default(),
            challenge,
            is_challenged: false,
            events: Classes::NONE,
            filters: Filters::default(),
            in_flight: InFlightActions::default(),
            is_input_closed: false,
            is_queued: false,
            urgency: Urgency::None,
            stuck_since: None,
        }
    }

    pub(super) fn user(&self) -> Option<&Arc<User>> {
        match &self.phase {
            Phase::LoggedIn(user) => Some(user),
            _ => None,
        }
    }

    /// Whether the client's permissions, mask and filters allow this event.
    pub(super) fn receives(&self, classes: Classes, message: &Message<'_>) -> bool {
        let Phase::LoggedIn(user) = &self.phase else {
            return false;
        };
        self.events.includes(classes)
            && user.read.includes(classes)
            && self.filters.pass(message.bytes)
    }

    /// Whether the client's input is still processed.
    pub(super) fn accepts_input(&self) -> bool {
        matches!(self.phase, Phase::Anonymous | Phase::LoggedIn(_))
    }

    /// Appends a response of the hub's own: `kind` is Success, Error or Goodbye.
    pub(super) fn respond(&mut self, kind: &str, action_id: &[u8], headers: &[(&str, &str)]) {
        self.output
            .answer(|out| write_response(out, kind, action_id, headers));
    }
}

/// A response as Asterisk writes one.
pub(super) fn write_response(
    out: &mut Vec<u8>,
    kind: &str,
    action_id: &[u8],
    headers: &[(&str, &str)],
) {
    let mut header = |name: &[u8], value: &[u8]| {
        for part in [name, b": ", value, b"\r\n"] {
            out.extend_from_slice(part);
        }
    };
    header(b"Response", kind.as_bytes());
    if !action_id.is_empty() {
        header(b"ActionID", action_id);
    }
    for (name, value) in headers {
        header(name.as_bytes(), value.as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}
