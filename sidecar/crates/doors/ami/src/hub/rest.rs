//! A hub that nobody uses may rest without a connection: before 22.11, each session costs Asterisk time at each step of each call.

use std::time::{Duration, Instant};

use super::Hub;

/// A login waits this long for the connection, so that its client gets all events from then on.
const WAKE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Rest {
    #[default]
    Awake,
    Resting,
    /// With the time until which logins wait.
    Waking(Instant),
}

impl Hub {
    /// Whether a client is connected, or an action is under way.
    pub fn is_in_use(&self) -> bool {
        self.sessions.count() > 0 || self.is_wanted() || !self.answers.is_empty()
    }

    /// Whether it rests, and a login or an action waits for the connection.
    pub fn should_wake(&self) -> bool {
        self.rest == Rest::Resting && self.is_wanted()
    }

    fn is_wanted(&self) -> bool {
        !self.waiting_clients.is_empty() || !self.submissions.is_empty()
    }

    /// The connection of a hub that is not [in use](Self::is_in_use) is closed. Nobody needs to hear what happens until the next one.
    pub fn rest(&mut self, now: Instant) {
        self.upstream.lost(now);
        (self.channels, self.states, self.open_calls) = Default::default();
        self.rest = Rest::Resting;
    }

    /// The shell is about to connect again.
    pub fn wake(&mut self, now: Instant) {
        self.rest = Rest::Waking(now + WAKE_TIMEOUT);
        self.upstream.set_paused(false, now);
    }

    pub(super) fn holds_logins(&self) -> bool {
        self.rest != Rest::Awake && !self.upstream.is_ready()
    }

    pub(super) fn tick_rest(&mut self, now: Instant) {
        if matches!(self.rest, Rest::Waking(until) if until <= now) {
            self.rest = Rest::Awake;
            self.serve_waiting_clients(now);
        }
    }
}
