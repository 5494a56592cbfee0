//! Actions that concern a client's session: the hub answers them itself, in Asterisk's words.

use std::time::{Duration, Instant};

use pbx_syntax::ami::Frame;

use super::session::{Phase, Session, SessionId};
use super::{FailedLogin, Hub, count};
use crate::class::Classes;
use crate::user::{Credentials, Users};

/// Delays the answer to a failed login, as Asterisk does, to slow down guessing.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// An action that the hub answers itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionAction {
    Challenge,
    Login,
    Logoff,
    Events,
    Filter,
    WaitEvent,
}

/// The action, if the hub answers it itself.
pub(super) fn session_action_of(frame: &Frame<'_>) -> Option<SessionAction> {
    const ALL: [(&[u8], SessionAction); 6] = [
        (b"Login", SessionAction::Login),
        (b"Challenge", SessionAction::Challenge),
        (b"Logoff", SessionAction::Logoff),
        (b"Events", SessionAction::Events),
        (b"Filter", SessionAction::Filter),
        (b"WaitEvent", SessionAction::WaitEvent),
    ];
    let mut all = ALL.iter();
    let found = all.find(|(name, _)| frame.action.eq_ignore_ascii_case(name))?;
    Some(found.1)
}

impl Hub {
    pub(super) fn answer_session_action(
        &mut self,
        id: SessionId,
        action: SessionAction,
        now: Instant,
    ) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        let reader = std::mem::take(&mut session.reader);
        if let Some(Ok(frame)) = reader.front() {
            match action {
                SessionAction::Login if session.user().is_some() => {
                    let done = [("Message", "Already authenticated")];
                    session.respond("Success", frame.action_id, &done);
                }
                SessionAction::Login => {
                    if log_in(session, &frame, &self.users, now) {
                        send_fully_booted(session, self.upstream.fully_booted.as_deref());
                    } else {
                        count(&self.counters.refused);
                        self.failed_logins
                            .push(FailedLogin::new(session.peer, &frame));
                    }
                }
                SessionAction::Challenge => challenge(session, &frame),
                SessionAction::Logoff => log_off(session, &frame),
                SessionAction::Events => set_events(session, &frame),
                SessionAction::Filter => add_filter(session, &frame),
                SessionAction::WaitEvent => session.respond(
                    "Error",
                    frame.action_id,
                    &[(
                        "Message",
                        "WaitEvent is for HTTP: events come here by themselves",
                    )],
                ),
            }
        }
        session.reader = reader;
        session.reader.pop();
        self.restore_wanted_dialplan_events(id);
        self.mark_dirty(id);
    }
}

/// Answers a Login, and returns whether it succeeded.
fn log_in(session: &mut Session, frame: &Frame<'_>, users: &Users, now: Instant) -> bool {
    let name = String::from_utf8_lossy(frame.get("Username").unwrap_or_default());
    let is_md5 = frame
        .get("AuthType")
        .is_some_and(|kind| kind.eq_ignore_ascii_case(b"MD5"));
    let credentials = if is_md5 {
        Credentials::Md5 {
            challenge: &session.challenge,
            key: frame.get("Key").unwrap_or_default(),
        }
    } else {
        Credentials::Secret(frame.get("Secret").unwrap_or_default())
    };
    // An MD5 key is refused unless the client has requested a challenge.
    let user = users
        .authenticate(&name, credentials, session.peer)
        .filter(|_| !is_md5 || session.is_challenged);
    let Some(user) = user else {
        session.respond(
            "Error",
            frame.action_id,
            &[("Message", "Authentication failed")],
        );
        session.phase = Phase::Refused {
            answer_at: now + REFUSAL_DELAY,
        };
        return false;
    };
    let events = frame.get("Events").map(String::from_utf8_lossy);
    session.events = events.map_or(Classes::ALL, |mask| {
        Classes::of_mask(&mask).unwrap_or(Classes::NONE)
    });
    session.filters = user.filters.clone();
    session.phase = Phase::LoggedIn(user);
    session.respond(
        "Success",
        frame.action_id,
        &[("Message", "Authentication accepted")],
    );
    true
}

/// Sends FullyBooted to a client that has just logged in, as Asterisk does.
fn send_fully_booted(session: &mut Session, fully_booted: Option<&[u8]>) {
    let Some(user) = session.user() else {
        return;
    };
    let may_receive =
        user.read.includes(Classes::SYSTEM) && session.events.includes(Classes::SYSTEM);
    if let Some(event) = fully_booted.filter(|_| may_receive) {
        session.output.answer(|out| out.extend_from_slice(event));
    }
}

fn challenge(session: &mut Session, frame: &Frame<'_>) {
    let kind = frame.get("AuthType").unwrap_or_default();
    if !kind.eq_ignore_ascii_case(b"MD5") {
        session.respond(
            "Error",
            frame.action_id,
            &[("Message", "Must specify AuthType")],
        );
        return;
    }
    session.is_challenged = true;
    let challenge = session.challenge.clone();
    session.respond("Success", frame.action_id, &[("Challenge", &challenge)]);
}

fn log_off(session: &mut Session, frame: &Frame<'_>) {
    let thanks = [("Message", "Thanks for all the fish.")];
    session.respond("Goodbye", frame.action_id, &thanks);
    session.phase = Phase::Ending;
}

fn set_events(session: &mut Session, frame: &Frame<'_>) {
    if session.user().is_none() {
        return deny(session, frame);
    }
    let mask = String::from_utf8_lossy(frame.get("EventMask").unwrap_or_default());
    let Some(events) = Classes::of_mask(&mask) else {
        let invalid = [("Message", "Invalid event mask")];
        return session.respond("Error", frame.action_id, &invalid);
    };
    session.events = events;
    let state = if session.events == Classes::NONE {
        "Off"
    } else {
        "On"
    };
    session.respond("Success", frame.action_id, &[("Events", state)]);
}

fn add_filter(session: &mut Session, frame: &Frame<'_>) {
    let Some(user) = session.user() else {
        return deny(session, frame);
    };
    if !user.write.includes(Classes::SYSTEM) {
        let denied = denied("Filter", Classes::SYSTEM);
        return session.respond("Error", frame.action_id, &[("Message", &denied)]);
    }
    let operation = frame.get("Operation").unwrap_or_default();
    if !operation.eq_ignore_ascii_case(b"Add") {
        let unknown = [("Message", "Unknown operation: only Add is known")];
        return session.respond("Error", frame.action_id, &unknown);
    }
    let criteria = frame.get("MatchCriteria").map(String::from_utf8_lossy);
    let filter = String::from_utf8_lossy(frame.get("Filter").unwrap_or_default());
    match session.filters.add_by(criteria.as_deref(), &filter) {
        Ok(()) => session.respond("Success", frame.action_id, &[("Message", "Success")]),
        Err(error) => {
            let text = error.to_string().replace(['\r', '\n'], " ");
            session.respond("Error", frame.action_id, &[("Message", &text)]);
        }
    }
}

fn deny(session: &mut Session, frame: &Frame<'_>) {
    let denied = [("Message", "Permission denied")];
    session.respond("Error", frame.action_id, &denied);
}

/// The error message for a user who lacks a class.
pub(super) fn denied(action: &str, needed: Classes) -> String {
    format!("Permission denied: {action} needs {}", needed.needed())
}
