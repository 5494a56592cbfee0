//! Schedules and checks actions. Clients with actions for Asterisk are served round robin, a few actions per turn, so a client with thousands
//! waiting delays the others only by its share.

use std::borrow::Cow;
use std::time::Instant;

use pbx_syntax::ami::Frame;

use super::originate::{self, OriginateRoute};
use super::session::{Phase, Session, SessionId};
use super::session_actions::{SessionAction, denied, session_action_of};
use super::upstream::{Requester, Stage, Upstream};
use super::{Completion, Hub, INPUT_LIMIT_BYTES, Submission, count};
use crate::class::Classes;
use crate::restrict;

/// The most actions per turn.
const ACTIONS_PER_TURN: usize = 16;
/// Unanswered actions of one client.
pub(super) const CLIENT_UNANSWERED_LIMIT: usize = 64;
pub(super) const NOT_CONNECTED: &str = "No Asterisk is connected: the action was not sent";

/// The result of serving a client's next action.
enum Served {
    /// The action was answered or sent.
    Done,
    /// The action waits for Asterisk.
    Waits,
    /// The action waits until an earlier one is answered or the client reads its output; either resumes the client.
    Blocked,
    /// The client has no complete action.
    Idle,
}

/// How to handle an action.
enum Disposition {
    Local(SessionAction),
    Forward(Stage),
    /// On a connection of its own.
    Dedicated,
    /// Sent as this CLI command, since the action itself answers with bare text.
    Translate(&'static str),
    Wait,
    Refuse(Cow<'static, str>),
}

impl Hub {
    /// Serves a client's actions until one must wait; if it waits for Asterisk, the client is queued.
    pub(super) fn serve_client(&mut self, id: SessionId, now: Instant) {
        while self
            .sessions
            .get(id)
            .is_some_and(|session| !session.is_queued && session.accepts_input())
        {
            match self.serve_front(id, now) {
                Served::Done => {}
                Served::Waits => self.enqueue_client(id),
                Served::Blocked | Served::Idle => return,
            }
        }
    }

    /// Gives turns to the queue and the waiting clients while the connection to Asterisk has room.
    pub(super) fn run_round_robin(&mut self, now: Instant) {
        while self.upstream.has_room() {
            let submission = self.submissions.pop_front();
            let next = self.waiting_clients.pop_front();
            if submission.is_none() && next.is_none() {
                return;
            }
            if let Some(submission) = submission {
                self.send_submission(&submission);
            }
            if let Some(id) = next {
                self.take_turn(id, now);
            }
        }
    }

    fn take_turn(&mut self, id: SessionId, now: Instant) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        session.is_queued = false;
        let was_full = session.reader.buffered() >= INPUT_LIMIT_BYTES;
        for _ in 0..ACTIONS_PER_TURN {
            match self.serve_front(id, now) {
                Served::Done => {}
                Served::Waits => break,
                Served::Blocked | Served::Idle => return self.resume_reading(id, was_full),
            }
        }
        self.enqueue_client(id);
        self.resume_reading(id, was_full);
    }

    /// Tells the shell that a client whose input was full has room again.
    fn resume_reading(&mut self, id: SessionId, was_full: bool) {
        if was_full && self.wants_input(id) {
            self.mark_dirty(id);
        }
    }

    fn enqueue_client(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id)
            && session.accepts_input()
        {
            session.is_queued = true;
            self.waiting_clients.push_back(id);
        }
    }

    /// Records that one of a client's actions was answered, which may unblock its later ones.
    pub(super) fn on_answered(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        session.in_flight.count = session.in_flight.count.saturating_sub(1);
        let has_none = session.in_flight.count == 0;
        if has_none {
            session.in_flight.awaits_originate = false;
        }
        if has_none || session.in_flight.count == CLIENT_UNANSWERED_LIMIT / 2 {
            self.resumed.push(id);
        }
    }

    /// Continues with the clients that were blocked by their own earlier actions or unread output.
    pub(super) fn resume(&mut self, now: Instant) {
        while let Some(id) = self.resumed.pop() {
            let Some(session) = self.sessions.get_mut(id) else {
                continue;
            };
            if session.is_queued || !session.accepts_input() {
                continue;
            }
            let was_full = session.reader.buffered() >= INPUT_LIMIT_BYTES;
            if self.upstream.is_ready() && session.reader.fetch() {
                self.enqueue_client(id);
            } else {
                self.serve_client(id, now);
                self.resume_reading(id, was_full);
            }
        }
    }

    /// Serves waiting clients while Asterisk is unavailable: local actions are answered, the others are refused after `HOLD_TIMEOUT`. Queued actions
    /// keep waiting, which is the purpose of the queue.
    pub(super) fn serve_waiting_clients(&mut self, now: Instant) {
        for id in std::mem::take(&mut self.waiting_clients) {
            if let Some(session) = self.sessions.get_mut(id) {
                session.is_queued = false;
                self.serve_client(id, now);
                self.mark_dirty(id);
            }
        }
    }

    fn serve_front(&mut self, id: SessionId, now: Instant) -> Served {
        let (is_unavailable, holds_logins) = (self.is_hold_expired(now), self.holds_logins());
        let Some(session) = self.sessions.get_mut(id) else {
            return Served::Idle;
        };
        let has_in_flight = session.in_flight.count > 0;
        if !session.reader.fetch() {
            if session.is_input_closed && !has_in_flight {
                self.end_session(id);
            }
            return Served::Idle;
        }
        if session.in_flight.awaits_originate || session.output.is_full_of_answers() {
            return Served::Blocked;
        }
        let frame = match session.reader.front().expect("just fetched") {
            Ok(frame) => frame,
            Err(_) if has_in_flight => return Served::Blocked,
            Err(fault) => {
                let (text, is_endless) =
                    (fault.to_string(), *fault == pbx_syntax::ami::Fault::Endless);
                self.refuse_front(id, &text);
                if is_endless {
                    self.end_session(id);
                }
                return Served::Done;
            }
        };
        match decide(&frame, session, &self.upstream, is_unavailable) {
            // Answers keep the order of the actions.
            Disposition::Local(_) | Disposition::Refuse(_) | Disposition::Dedicated
                if has_in_flight =>
            {
                return Served::Blocked;
            }
            Disposition::Local(SessionAction::Login) if holds_logins => return Served::Waits,
            Disposition::Local(local) => self.answer_session_action(id, local, now),
            Disposition::Refuse(why) => self.refuse_front(id, &why),
            Disposition::Wait => return Served::Waits,
            Disposition::Forward(_) | Disposition::Translate(_)
                if session.in_flight.count >= CLIENT_UNANSWERED_LIMIT =>
            {
                return Served::Blocked;
            }
            Disposition::Forward(stage) => {
                if self.upstream.merge_ping(&frame, id) {
                    count(&self.counters.merged_pings);
                } else {
                    count(&self.counters.actions);
                    let number = self.upstream.send(&frame, Requester::Client(id), stage);
                    if stage == Stage::Response {
                        self.open_calls.on_action(number, &frame);
                    }
                }
                session.in_flight.awaits_originate = stage == Stage::OriginateAck;
                self.on_forwarded(id);
            }
            Disposition::Dedicated => {
                count(&self.counters.actions);
                self.dedicated.submit(&frame, Requester::Client(id));
                session.in_flight.awaits_originate = true;
                self.on_forwarded(id);
            }
            Disposition::Translate(command) => {
                let text = translated(&frame, command);
                let frame = Frame::parse(&text).expect("the hub's own actions are well-formed");
                self.upstream
                    .send(&frame, Requester::Client(id), Stage::BareText);
                count(&self.counters.actions);
                self.on_forwarded(id);
            }
        }
        Served::Done
    }

    fn on_forwarded(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.in_flight.count += 1;
            session.reader.pop();
        }
    }

    fn refuse_front(&mut self, id: SessionId, why: &str) {
        count(&self.counters.actions_refused);
        if let Some(session) = self.sessions.get_mut(id) {
            let action_id = session.reader.front_id().to_vec();
            session.respond("Error", &action_id, &[("Message", why)]);
            session.reader.pop();
            self.mark_dirty(id);
        }
    }

    pub(super) fn end_session(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.phase = Phase::Ending;
            self.mark_dirty(id);
        }
    }

    fn send_submission(&mut self, submission: &Submission) {
        let number = submission.number;
        let action = self.expected.expect(submission);
        let refused = match Frame::parse(&action) {
            Err(fault) => Some(Cow::from(fault.to_string())),
            // A queued Originate ends only when the call is answered or has failed.
            Ok(frame) => match decide_forward(&frame, submission.write, &self.upstream, true) {
                Disposition::Refuse(why) => Some(why),
                _ if session_action_of(&frame).is_some() => {
                    Some("the queue takes no action of a session".into())
                }
                disposition => {
                    count(&self.counters.actions);
                    self.answers.insert(number, Vec::new());
                    let requester = Requester::Queue(number);
                    let stage = match disposition {
                        Disposition::Forward(stage) => stage,
                        _ => Stage::Response,
                    };
                    if matches!(disposition, Disposition::Dedicated) {
                        self.dedicated.submit(&frame, requester);
                    } else {
                        self.upstream.send(&frame, requester, stage);
                    }
                    None
                }
            },
        };
        if let Some(why) = refused {
            count(&self.counters.actions_refused);
            self.end_submission(number, Completion::Refused(why.into_owned()));
        }
    }
}

fn decide(
    frame: &Frame<'_>,
    session: &Session,
    upstream: &Upstream,
    is_unavailable: bool,
) -> Disposition {
    if let Some(local) = session_action_of(frame) {
        return Disposition::Local(local);
    }
    let Some(user) = session.user() else {
        return Disposition::Refuse("Permission denied".into());
    };
    if !upstream.is_ready() {
        return if is_unavailable {
            Disposition::Refuse(NOT_CONNECTED.into())
        } else {
            Disposition::Wait
        };
    }
    match decide_forward(frame, user.write, upstream, false) {
        Disposition::Refuse(why) => Disposition::Refuse(why),
        _ if !upstream.has_room() => Disposition::Wait,
        disposition => disposition,
    }
}

/// Decides whether a user with these classes may send the action, and how. `awaits_outcome`: wait for a call's outcome even with `Async`.
fn decide_forward(
    frame: &Frame<'_>,
    write: Classes,
    upstream: &Upstream,
    awaits_outcome: bool,
) -> Disposition {
    let Some(classes) = upstream.classes_of(frame.action) else {
        let name = String::from_utf8_lossy(frame.action);
        return Disposition::Refuse(
            format!("Invalid/unknown command: {name}. Use Action: ListCommands to show available commands.").into(),
        );
    };
    let missing = (!write.permits(classes))
        .then_some(classes)
        .or_else(|| restrict::missing(frame, write));
    if let Some(needed) = missing {
        return Disposition::Refuse(denied(&String::from_utf8_lossy(frame.action), needed).into());
    }
    if frame.action.eq_ignore_ascii_case(b"IAXnetstats") {
        return Disposition::Translate("iax2 show netstats");
    }
    if frame.action.eq_ignore_ascii_case(b"Originate") {
        return match originate::route(frame, awaits_outcome) {
            OriginateRoute::Shared(stage) => Disposition::Forward(stage),
            OriginateRoute::Dedicated => Disposition::Dedicated,
            OriginateRoute::NoTarget => Disposition::Refuse(originate::NO_TARGET.into()),
        };
    }
    Disposition::Forward(Stage::Response)
}

fn translated(frame: &Frame<'_>, command: &str) -> Vec<u8> {
    let mut text = format!("Action: Command\r\nCommand: {command}\r\n").into_bytes();
    if !frame.action_id.is_empty() {
        text.extend_from_slice(b"ActionID: ");
        text.extend_from_slice(frame.action_id);
        text.extend_from_slice(b"\r\n");
    }
    text.extend_from_slice(b"\r\n");
    text
}
