//! Schedules and checks actions. Clients with actions for Asterisk are served round robin, a few actions per turn, so a client with thousands
//! waiting delays the others only by its share.

use std::borrow::Cow;
use std::time::Instant;

use super::local::{Local, denied, local_of};
use super::originate::{self, Way};
use super::session::{Phase, Session, SessionId};
use super::upstream::{Asker, Stage, Upstream};
use super::{End, Hub, INPUT_LIMIT_BYTES, Submission, count};
use crate::class::Classes;
use crate::restrict;
use crate::wire::Frame;

/// The most actions per turn.
const TURN: usize = 16;
/// Unanswered actions of one client.
pub(super) const CLIENT_UNANSWERED_LIMIT: usize = 64;
pub(super) const AWAY: &str = "No Asterisk is connected: the action was not sent";

/// The result of serving a client's next action.
enum Served {
    /// The action was answered or sent.
    Done,
    /// The action waits for Asterisk.
    Waits,
    /// The action waits until an earlier one is answered or the client reads its output; either resumes the client.
    Capped,
    /// The client has no complete action.
    Idle,
}

/// How to handle an action.
enum Verdict {
    Local(Local),
    Forward(Stage),
    /// On a connection of its own.
    Beside,
    /// Sent as this CLI command, since the action itself answers with bare text.
    Translate(&'static str),
    Wait,
    Refuse(Cow<'static, str>),
}

impl Hub {
    /// Serves a client's actions until one must wait; if it waits for Asterisk, the client gets in line.
    pub(super) fn examine(&mut self, id: SessionId, now: Instant) {
        while self
            .sessions
            .get(id)
            .is_some_and(|session| !session.is_in_line && session.is_listened_to())
        {
            match self.serve_front(id, now) {
                Served::Done => {}
                Served::Waits => self.get_in_line(id),
                Served::Capped | Served::Idle => return,
            }
        }
    }

    /// Gives turns to the queue and the waiting clients while the connection to Asterisk has room.
    pub(super) fn take_turns(&mut self, now: Instant) {
        while self.upstream.has_room() {
            let submission = self.submissions.pop_front();
            let next = self.line.pop_front();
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
        session.is_in_line = false;
        let was_full = session.reader.held() >= INPUT_LIMIT_BYTES;
        for _ in 0..TURN {
            match self.serve_front(id, now) {
                Served::Done => {}
                Served::Waits => break,
                Served::Capped | Served::Idle => return self.read_on(id, was_full),
            }
        }
        self.get_in_line(id);
        self.read_on(id, was_full);
    }

    /// Tells the shell that a client whose input was full has room again.
    fn read_on(&mut self, id: SessionId, was_full: bool) {
        if was_full && self.wants_input(id) {
            self.mark(id);
        }
    }

    fn get_in_line(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id)
            && session.is_listened_to()
        {
            session.is_in_line = true;
            self.line.push_back(id);
        }
    }

    /// Records that one of a client's actions was answered, which may unblock its later ones.
    pub(super) fn answered(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        session.asking.count = session.asking.count.saturating_sub(1);
        let has_none = session.asking.count == 0;
        if has_none {
            session.asking.is_calling = false;
        }
        if has_none || session.asking.count == CLIENT_UNANSWERED_LIMIT / 2 {
            self.resumed.push(id);
        }
    }

    /// Continues with the clients that were blocked by their own earlier actions or unread output.
    pub(super) fn resume(&mut self, now: Instant) {
        while let Some(id) = self.resumed.pop() {
            let Some(session) = self.sessions.get_mut(id) else {
                continue;
            };
            if session.is_in_line || !session.is_listened_to() {
                continue;
            }
            let was_full = session.reader.held() >= INPUT_LIMIT_BYTES;
            if self.upstream.is_ready() && session.reader.fetch() {
                self.get_in_line(id);
            } else {
                self.examine(id, now);
                self.read_on(id, was_full);
            }
        }
    }

    /// Serves waiting clients while Asterisk is unavailable: local actions are answered, the others are refused after `HOLD`. Queued actions
    /// keep waiting, which is the purpose of the queue.
    pub(super) fn look_at_line(&mut self, now: Instant) {
        for id in std::mem::take(&mut self.line) {
            if let Some(session) = self.sessions.get_mut(id) {
                session.is_in_line = false;
                self.examine(id, now);
                self.mark(id);
            }
        }
    }

    fn serve_front(&mut self, id: SessionId, now: Instant) -> Served {
        let is_away = self.is_given_up(now);
        let Some(session) = self.sessions.get_mut(id) else {
            return Served::Idle;
        };
        let is_asking = session.asking.count > 0;
        if !session.reader.fetch() {
            if session.is_input_over && !is_asking {
                self.end_session(id);
            }
            return Served::Idle;
        }
        if session.asking.is_calling || session.output.is_full_of_answers() {
            return Served::Capped;
        }
        let frame = match session.reader.front().expect("just fetched") {
            Ok(frame) => frame,
            Err(_) if is_asking => return Served::Capped,
            Err(fault) => {
                let (text, is_endless) = (fault.to_string(), *fault == crate::wire::Fault::Endless);
                self.refuse_front(id, &text);
                if is_endless {
                    self.end_session(id);
                }
                return Served::Done;
            }
        };
        match judge(&frame, session, &self.upstream, is_away) {
            // Answers keep the order of the questions.
            Verdict::Local(_) | Verdict::Refuse(_) | Verdict::Beside if is_asking => {
                return Served::Capped;
            }
            Verdict::Local(local) => self.answer_front(id, local, now),
            Verdict::Refuse(why) => self.refuse_front(id, &why),
            Verdict::Wait => return Served::Waits,
            Verdict::Forward(_) | Verdict::Translate(_)
                if session.asking.count >= CLIENT_UNANSWERED_LIMIT =>
            {
                return Served::Capped;
            }
            Verdict::Forward(stage) => {
                if self.upstream.join(&frame, id) {
                    count(&self.counters.joined);
                } else {
                    count(&self.counters.actions);
                    self.upstream.ask(&frame, Asker::Client(id), stage);
                }
                session.asking.is_calling = stage == Stage::Calling;
                self.forwarded(id);
            }
            Verdict::Beside => {
                count(&self.counters.actions);
                self.asides.ask(&frame, Asker::Client(id));
                session.asking.is_calling = true;
                self.forwarded(id);
            }
            Verdict::Translate(command) => {
                let text = translated(&frame, command);
                let frame = Frame::parse(&text).expect("the hub writes its own actions well");
                self.upstream
                    .ask(&frame, Asker::Client(id), Stage::Unwrapped);
                count(&self.counters.actions);
                self.forwarded(id);
            }
        }
        Served::Done
    }

    fn forwarded(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.asking.count += 1;
            session.reader.pop();
        }
    }

    fn refuse_front(&mut self, id: SessionId, why: &str) {
        count(&self.counters.actions_refused);
        if let Some(session) = self.sessions.get_mut(id) {
            let action_id = session.reader.front_id().to_vec();
            session.respond("Error", &action_id, &[("Message", why)]);
            session.reader.pop();
            self.mark(id);
        }
    }

    pub(super) fn end_session(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.phase = Phase::Ending;
            self.mark(id);
        }
    }

    fn send_submission(&mut self, submission: &Submission) {
        let number = submission.number;
        let action = self.expected.expect(submission);
        let refused = match Frame::parse(&action) {
            Err(fault) => Some(Cow::from(fault.to_string())),
            // A queued Originate ends only when the call is answered or has failed.
            Ok(frame) => match judge_forward(&frame, submission.write, &self.upstream, true) {
                Verdict::Refuse(why) => Some(why),
                _ if local_of(&frame).is_some() => {
                    Some("the queue takes no action of a session".into())
                }
                verdict => {
                    count(&self.counters.actions);
                    self.answers.insert(number, Vec::new());
                    let by = Asker::Queue(number);
                    match verdict {
                        Verdict::Beside => self.asides.ask(&frame, by),
                        Verdict::Forward(stage) => self.upstream.ask(&frame, by, stage),
                        _ => self.upstream.ask(&frame, by, Stage::Response),
                    }
                    None
                }
            },
        };
        if let Some(why) = refused {
            count(&self.counters.actions_refused);
            self.end_submission(number, End::Refused(why.into_owned()));
        }
    }
}

fn judge(frame: &Frame<'_>, session: &Session, upstream: &Upstream, is_away: bool) -> Verdict {
    if let Some(local) = local_of(frame) {
        return Verdict::Local(local);
    }
    let Some(user) = session.user() else {
        return Verdict::Refuse("Permission denied".into());
    };
    if !upstream.is_ready() {
        return if is_away {
            Verdict::Refuse(AWAY.into())
        } else {
            Verdict::Wait
        };
    }
    match judge_forward(frame, user.write, upstream, false) {
        Verdict::Refuse(why) => Verdict::Refuse(why),
        _ if !upstream.has_room() => Verdict::Wait,
        verdict => verdict,
    }
}

/// Decides whether a user with these classes may send the action, and how. `is_waited_for`: wait for a call's outcome even with `Async`.
fn judge_forward(
    frame: &Frame<'_>,
    write: Classes,
    upstream: &Upstream,
    is_waited_for: bool,
) -> Verdict {
    let Some(classes) = upstream.classes_of(frame.action) else {
        let name = String::from_utf8_lossy(frame.action);
        return Verdict::Refuse(
            format!("Invalid/unknown command: {name}. Use Action: ListCommands to show available commands.").into(),
        );
    };
    let missing = (!write.permits(classes))
        .then_some(classes)
        .or_else(|| restrict::missing(frame, write));
    if let Some(needed) = missing {
        return Verdict::Refuse(denied(&String::from_utf8_lossy(frame.action), needed).into());
    }
    if frame.action.eq_ignore_ascii_case(b"IAXnetstats") {
        return Verdict::Translate("iax2 show netstats");
    }
    if frame.action.eq_ignore_ascii_case(b"Originate") {
        return match originate::way(frame, is_waited_for) {
            Way::Here(stage) => Verdict::Forward(stage),
            Way::Beside => Verdict::Beside,
            Way::Nowhere => Verdict::Refuse(originate::NOWHERE.into()),
        };
    }
    Verdict::Forward(Stage::Response)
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
