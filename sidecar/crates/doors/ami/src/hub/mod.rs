//! The hub as a state machine: bytes of clients and of Asterisk in, bytes for them out. No sockets, no clock, no randomness.
//!
//! Reading order: this file (inputs and outputs), `session.rs`, `sessions.rs`, `output.rs` (clients and their buffers), `upstream.rs` (the connection
//! to Asterisk), `dispatch.rs` (scheduling and checking actions), `session_actions.rs` (actions that the hub answers itself), `routing.rs` (routing
//! Asterisk's messages), `channels.rs`, `states.rs` and `open_calls.rs` (the events that a crash has left out), `rest.rs`, `originate.rs` and `dedicated.rs` (synchronous Originates), `originated.rs`
//! (the channels of queued Originates), `dialplan_events.rs`, `failed_login.rs`.
//!
//! After each input the shell asks which clients have output ([`Hub::take_dirty`]), writes it, and reports how many bytes were written.

mod channels;
mod dedicated;
mod dialplan_events;
mod dispatch;
mod failed_login;
pub mod mute;
mod open_calls;
mod originate;
mod originated;
mod output;
mod recovery_events;
mod rest;
mod routing;
mod session;
mod session_actions;
mod sessions;
mod states;
#[cfg(test)]
mod tests;
mod upstream;

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use channels::Channels;
use dedicated::DedicatedActions;
pub use dedicated::{DedicatedAction, DedicatedOutcome};
pub use failed_login::FailedLogin;
use open_calls::OpenCalls;
use originated::ExpectedChannels;
pub use originated::OriginatedChannel;
pub use output::OUTPUT_LIMIT_BYTES;
use rest::Rest;
pub use routing::first_header;
pub use session::SessionId;
use session::{Phase, Session, Urgency};
use sessions::Sessions;
use states::States;
pub use upstream::{Account, Readiness};
use upstream::{InFlight, Requester, Upstream};

use crate::class::Classes;
use crate::user::Users;

/// The most clients at a time.
pub const CLIENTS_LIMIT: usize = 1024;
/// The hub stops reading from a client that has this much unprocessed input.
pub const INPUT_LIMIT_BYTES: usize = 64 << 10;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// A client that reads none of its pending output for this long is dropped.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Clients' actions wait this long for an unavailable Asterisk; then they are refused.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
/// If Asterisk is not back this long after a lost connection, its calls count as ended.
const RECONNECT_GRACE: Duration = Duration::from_secs(3);
/// The error message for an action that was sent and whose answer was lost.
const OUTCOME_UNKNOWN: &str = "Outcome unknown: the connection to Asterisk ended before the answer; the action is not repeated";
/// Events are batched for this long: a write per event would cost more than all other work.
const EVENT_BATCH_INTERVAL: Duration = Duration::from_millis(1);
/// How often timeouts are checked.
const TICK: Duration = Duration::from_millis(250);
/// The tick of an idle hub: still often enough to ping a silent Asterisk.
const IDLE_TICK: Duration = Duration::from_secs(10);
/// How much of the answer to a queued action is kept.
const ANSWER_LIMIT_BYTES: usize = 1 << 20;

/// The hub's metrics.
#[derive(Debug, Default)]
pub struct Counters {
    /// Clients at present.
    pub clients: AtomicU64,
    /// Clients accepted in total.
    pub accepted: AtomicU64,
    /// Clients refused: too many, or a wrong login.
    pub refused: AtomicU64,
    /// Clients dropped since they did not read.
    pub dropped_slow: AtomicU64,
    /// Actions forwarded.
    pub actions: AtomicU64,
    /// Pings that shared the answer to another one.
    pub merged_pings: AtomicU64,
    /// Actions refused: malformed, unknown or not permitted.
    pub actions_refused: AtomicU64,
    /// Actions whose outcome is unknown.
    pub unknown: AtomicU64,
    /// Events received from Asterisk.
    pub events: AtomicU64,
    /// Messages from Asterisk that are neither an event nor the response to a pending action.
    pub stray: AtomicU64,
    /// Connections to Asterisk that came up.
    pub connections: AtomicU64,
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// How an action of the queue ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completion {
    /// Asterisk answered.
    Answered {
        /// The response was `Success`; for an Originate, the call was answered.
        is_success: bool,
    },
    /// The action was not sent.
    Refused(String),
    /// The action was sent, and its outcome is unknown.
    Unknown(String),
}

/// An action of the queue that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Its number.
    pub number: u64,
    /// How the action ended.
    pub completion: Completion,
    /// Every message that belongs to the answer, as Asterisk sent it; cut beyond 1 MiB.
    pub answer: Vec<u8>,
}

/// An action of the queue.
#[derive(Clone, Debug)]
pub struct Submission {
    /// Its number, unique among those under way.
    pub number: u64,
    /// One complete action as on the wire.
    pub action: Vec<u8>,
    /// The write classes of the action's user.
    pub write: Classes,
    /// Wall clock, milliseconds since 1970: the identifiers of its channels begin with it, as Asterisk's own do.
    pub at_ms: u64,
}

/// The hub's state machine.
#[derive(Debug)]
pub struct Hub {
    users: Users,
    sessions: Sessions,
    upstream: Upstream,
    /// Clients whose next action waits for Asterisk, each once.
    waiting_clients: VecDeque<SessionId>,
    submissions: VecDeque<Submission>,
    answers: HashMap<u64, Vec<u8>>,
    dedicated: DedicatedActions,
    channels: Channels,
    states: States,
    open_calls: OpenCalls,
    rest: Rest,
    expected: ExpectedChannels,
    /// Clients that can continue because an earlier action was answered or they have read their output.
    resumed: Vec<SessionId>,
    failed_logins: Vec<FailedLogin>,
    outcomes: Vec<Outcome>,
    dirty: Vec<SessionId>,
    lazily_dirty: Vec<SessionId>,
    events_sent_at: Instant,
    ticked_at: Instant,
    fatal_error: Option<String>,
    counters: Arc<Counters>,
}

impl Hub {
    /// Creates a hub for these users. `hub_id`, some random letters or digits, makes its action and channel IDs unique.
    pub fn new(users: Users, hub_id: &str, now: Instant) -> Self {
        Self {
            users,
            sessions: Sessions::default(),
            upstream: Upstream::new(hub_id, now),
            waiting_clients: VecDeque::new(),
            submissions: VecDeque::new(),
            answers: HashMap::new(),
            dedicated: DedicatedActions::default(),
            channels: Channels::default(),
            states: States::default(),
            open_calls: OpenCalls::default(),
            rest: Rest::Awake,
            expected: ExpectedChannels::new(hub_id),
            resumed: Vec::new(),
            failed_logins: Vec::new(),
            outcomes: Vec::new(),
            dirty: Vec::new(),
            lazily_dirty: Vec::new(),
            events_sent_at: now,
            ticked_at: now,
            fatal_error: None,
            counters: Arc::new(Counters::default()),
        }
    }

    /// The hub's metrics.
    pub fn counters(&self) -> Arc<Counters> {
        self.counters.clone()
    }

    /// Opens a session for a client from `peer` or a unix socket. `challenge` is random digits. `None` if there are too many clients.
    pub fn open(
        &mut self,
        peer: Option<IpAddr>,
        challenge: String,
        now: Instant,
    ) -> Option<SessionId> {
        if self.sessions.count() >= CLIENTS_LIMIT {
            count(&self.counters.refused);
            return None;
        }
        let id = self
            .sessions
            .insert(|id| Session::new(id, peer, challenge, now));
        let default = b"Asterisk Call Manager/11.0.0".as_slice();
        let banner = self.upstream.banner.as_deref().unwrap_or(default);
        let session = self.sessions.get_mut(id).expect("just inserted");
        session.output.answer(|out| {
            out.extend_from_slice(banner);
            out.extend_from_slice(b"\r\n");
        });
        count(&self.counters.accepted);
        self.counters.clients.fetch_add(1, Ordering::Relaxed);
        Some(id)
    }

    /// Handles bytes received from a client.
    pub fn client_bytes(&mut self, id: SessionId, bytes: &[u8], now: Instant) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        if session.accepts_input() {
            session.reader.push(bytes);
            self.serve_client(id, now);
            self.run_round_robin(now);
        }
    }

    /// A client has closed its sending side. Its session ends once all its actions are answered.
    pub fn end_of_input(&mut self, id: SessionId, now: Instant) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.is_input_closed = true;
            self.serve_client(id, now);
            self.run_round_robin(now);
        }
    }

    /// A client is gone. Its actions under way are carried out, and their answers dropped.
    pub fn close(&mut self, id: SessionId) {
        if self.sessions.get(id).is_some() {
            self.sessions.remove(id);
            self.counters.clients.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Whether a client should be read from.
    pub fn wants_input(&self, id: SessionId) -> bool {
        self.sessions.get(id).is_some_and(|session| {
            session.accepts_input()
                && !session.is_input_closed
                && session.reader.buffered() < INPUT_LIMIT_BYTES
        })
    }

    /// The bytes waiting to be written to a client.
    pub fn unsent(&self, id: SessionId) -> &[u8] {
        let session = self.sessions.get(id);
        // The answer to a failed login is held back for a second.
        let session = session.filter(|session| !matches!(session.phase, Phase::Refused { .. }));
        session.map_or(&[], |session| session.output.unsent())
    }

    /// Records bytes written to a client. Afterwards call [`Self::resume_clients`] if [`Self::can_resume`] is true.
    pub fn sent(&mut self, id: SessionId, bytes: usize) {
        if let Some(session) = self.sessions.get_mut(id) {
            let was_full = session.output.is_full_of_answers();
            session.output.advance(bytes);
            session.stuck_since = None;
            if was_full && !session.output.is_full_of_answers() {
                self.resumed.push(id);
            }
        }
    }

    /// Whether a client that was blocked by unread answers can continue.
    pub fn can_resume(&self) -> bool {
        !self.resumed.is_empty()
    }

    /// Processes the actions of clients that are no longer blocked.
    pub fn resume_clients(&mut self, now: Instant) {
        self.resume(now);
        self.run_round_robin(now);
    }

    /// Whether a client's connection is to be closed now.
    pub fn should_close(&self, id: SessionId) -> bool {
        self.sessions
            .get(id)
            .is_none_or(|session| match session.phase {
                Phase::Dropped => true,
                Phase::Ending => session.output.is_empty(),
                _ => false,
            })
    }

    /// Collects the clients to write to or close. Clients with only events pending are returned once per `EVENT_BATCH_INTERVAL`.
    pub fn take_dirty(&mut self, now: Instant, into: &mut Vec<SessionId>) {
        if !self.lazily_dirty.is_empty() && now >= self.events_sent_at + EVENT_BATCH_INTERVAL {
            self.events_sent_at = now;
            self.dirty.append(&mut self.lazily_dirty);
        }
        for id in self.dirty.drain(..) {
            if let Some(session) = self.sessions.get_mut(id) {
                // A client in both lists is returned once.
                if std::mem::replace(&mut session.urgency, Urgency::None) != Urgency::None {
                    into.push(id);
                }
            }
        }
    }

    /// Actions of the queue that have ended.
    pub fn take_outcomes(&mut self) -> Vec<Outcome> {
        std::mem::take(&mut self.outcomes)
    }

    /// Takes the channels that queued Originates have created since the last call.
    pub fn take_originated(&mut self) -> Vec<OriginatedChannel> {
        std::mem::take(&mut self.expected.originated)
    }

    /// Clients that failed to log in.
    pub fn take_failed_logins(&mut self) -> Vec<FailedLogin> {
        std::mem::take(&mut self.failed_logins)
    }

    /// The hub's readiness, if a message from Asterisk has changed it.
    pub fn take_readiness(&mut self) -> Option<Readiness> {
        self.upstream.readiness.take()
    }

    /// Accepts an action from the queue.
    pub fn submit(&mut self, submission: Submission, now: Instant) {
        self.submissions.push_back(submission);
        self.run_round_robin(now);
    }

    /// The connection to Asterisk's manager is open; the hub logs in on it with this account.
    pub fn upstream_connected(&mut self, account: Account, now: Instant) {
        self.fatal_error = None;
        self.channels.next_generation();
        self.upstream.connected(account, now);
    }

    /// The connection to Asterisk is lost. Actions in flight get an unknown outcome, and none is sent again.
    pub fn upstream_lost(&mut self, now: Instant) {
        let was_ready = self.upstream.is_ready() || self.upstream.is_paused();
        self.fatal_error = None;
        self.open_calls.on_connection_lost();
        for in_flight in self.upstream.lost(now) {
            self.report_unknown(&in_flight);
        }
        if was_ready {
            self.announce("Lost");
            self.close_sessions_on_crash();
        }
        self.resume(now);
        self.serve_waiting_clients(now);
    }

    /// Whether the hub waits for an Asterisk that may be suspended.
    pub fn is_paused(&self) -> bool {
        self.upstream.is_paused()
    }

    /// The last connection's Asterisk does not serve, and may go on. Actions wait as they do without a connection, but clients are told of no loss.
    pub fn pause_upstream(&mut self, now: Instant) {
        self.upstream.set_paused(true, now);
    }

    /// That Asterisk serves again.
    pub fn resume_upstream(&mut self, now: Instant) {
        self.upstream.set_paused(false, now);
        self.resume_clients(now);
    }

    /// Asterisk has certainly ended: sends a Hangup event for each of its channels, and the outcomes of its Originates.
    pub fn asterisk_is_gone(&mut self) {
        let ended = [self.channels.take_all(), self.open_calls.take_failures()].concat();
        self.broadcast_generated(&ended);
    }

    /// Closes the sessions of users with `close_on_crash`: some clients notice a crash only when their connection closes.
    fn close_sessions_on_crash(&mut self) {
        let wants = |session: &&mut Session| session.user().is_some_and(|user| user.close_on_crash);
        let ending: Vec<SessionId> = self
            .sessions
            .iter_mut()
            .filter(wants)
            .map(|session| session.id)
            .collect();
        for id in ending {
            self.end_session(id);
        }
    }

    /// The bytes waiting to be written to Asterisk.
    pub fn upstream_unsent(&self) -> &[u8] {
        self.upstream.unwritten()
    }

    /// Records bytes written to Asterisk.
    pub fn upstream_sent(&mut self, bytes: usize, now: Instant) {
        self.upstream.written(bytes);
        self.run_round_robin(now);
    }

    /// Why the connection to Asterisk is to be closed, if it is.
    pub fn upstream_fault(&self) -> Option<&str> {
        self.fatal_error.as_deref()
    }

    /// Whether actions can be forwarded to Asterisk now.
    pub fn is_ready(&self) -> bool {
        self.upstream.is_ready()
    }

    /// When [`Self::tick`] is due.
    pub fn next_deadline(&self) -> Instant {
        let tick = self.ticked_at + self.tick_interval();
        if self.lazily_dirty.is_empty() {
            tick
        } else {
            tick.min(self.events_sent_at + EVENT_BATCH_INTERVAL)
        }
    }

    /// Handles timeouts.
    pub fn tick(&mut self, now: Instant) {
        if now < self.ticked_at + self.tick_interval() {
            return;
        }
        self.ticked_at = now;
        if let Err(why) = self.upstream.tick(now) {
            self.fatal_error = Some(why);
        }
        self.tick_dialplan_events();
        self.tick_states(now);
        self.tick_rest(now);
        let mut due = Vec::new();
        for session in self.sessions.iter_mut() {
            if tick_session(session, &self.counters, now) {
                due.push(session.id);
            }
        }
        for id in due {
            self.mark_dirty(id);
        }
        let unready = self.upstream.unready_since();
        let is_gone = |since| now.saturating_duration_since(since) > RECONNECT_GRACE;
        let has_calls = !self.channels.is_empty() || !self.open_calls.is_empty();
        if has_calls && !self.upstream.is_paused() && unready.is_some_and(is_gone) {
            self.asterisk_is_gone();
        }
        if self.is_hold_expired(now) {
            self.serve_waiting_clients(now);
        }
    }

    fn tick_interval(&self) -> Duration {
        let is_idle = self.sessions.count() == 0
            && self.waiting_clients.is_empty()
            && self.submissions.is_empty()
            && self.upstream.is_idle();
        if is_idle { IDLE_TICK } else { TICK }
    }

    /// Whether Asterisk has been away for so long that actions are refused.
    fn is_hold_expired(&self, now: Instant) -> bool {
        let since = self.upstream.unready_since();
        since.is_some_and(|since| now.saturating_duration_since(since) > HOLD_TIMEOUT)
    }

    /// Marks a client for the shell's immediate attention.
    fn mark_dirty(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id)
            && std::mem::replace(&mut session.urgency, Urgency::Now) != Urgency::Now
        {
            self.dirty.push(id);
        }
    }

    fn report_unknown(&mut self, in_flight: &InFlight) {
        match in_flight.requester {
            Requester::Hub(_) => {}
            Requester::Client(id) => {
                count(&self.counters.unknown);
                if let Some(session) = self.sessions.get_mut(id) {
                    session.respond(
                        "Error",
                        &in_flight.action_id,
                        &[("Message", OUTCOME_UNKNOWN)],
                    );
                    self.mark_dirty(id);
                }
                self.on_answered(id);
            }
            Requester::Queue(number) => {
                count(&self.counters.unknown);
                self.end_submission(number, Completion::Unknown(OUTCOME_UNKNOWN.to_owned()));
            }
        }
    }

    fn end_submission(&mut self, number: u64, completion: Completion) {
        self.expected.forget(number);
        let answer = self.answers.remove(&number).unwrap_or_default();
        self.outcomes.push(Outcome {
            number,
            completion,
            answer,
        });
    }
}

/// Applies a client's timeouts, and returns whether the shell must write to it or close it.
fn tick_session(session: &mut Session, counters: &Counters, now: Instant) -> bool {
    let age = now.saturating_duration_since(session.opened_at);
    match session.phase {
        Phase::Refused { answer_at } if now >= answer_at => {
            session.phase = Phase::Ending;
            return true;
        }
        Phase::Anonymous if age > LOGIN_TIMEOUT => {
            session.phase = Phase::Dropped;
            return true;
        }
        _ => {}
    }
    if session.output.is_empty() || matches!(session.phase, Phase::Refused { .. }) {
        session.stuck_since = None;
        return false;
    }
    let since = *session.stuck_since.get_or_insert(now);
    if now.saturating_duration_since(since) > WRITE_STALL_TIMEOUT {
        count(&counters.dropped_slow);
        session.phase = Phase::Dropped;
        session.output.clear();
    }
    true
}
