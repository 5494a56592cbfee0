//! Ends the legs that are not taken over. [`crate::teardown`] has the times of their messages.

use std::sync::Arc;

use pbx_core::BootTime;

use super::{Step, Tracker, connections};
use crate::leg::Leg;
use crate::teardown::{self, Due};

/// How a lost leg has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TeardownOutcome {
    /// The phone has answered.
    Acknowledged,
    /// The phone has not answered.
    TimedOut,
    /// The connection closed when the PBX died. The phone is told if it listens, or when it connects again.
    ConnectionLost,
}

impl Tracker {
    /// Schedules the messages that end these calls and subscriptions.
    pub(super) fn tear_down(&mut self, now: BootTime, names: Vec<Arc<str>>) {
        let (mut calls, mut subscriptions) = (Vec::new(), Vec::new());
        for name in names {
            let leg = self.store.get(&name);
            let queue_call = leg.and_then(Leg::queue_call).filter(|it| !it.is_completed);
            let end = queue_call.map(|call| call.end(self.store.clock(), true));
            self.steps.extend(end.map(Step::WriteQueueLog));
            match leg.filter(|leg| !leg.is_udp) {
                Some(leg) if leg.is_answered() => self.notify_phone(now, leg.clone()),
                Some(leg) if leg.ringing.is_some() => {
                    self.steps.extend(connections::bye_to_own_port(leg));
                }
                _ => {}
            }
            if !self.store.give_up(&name) {
                self.end(&name, TeardownOutcome::ConnectionLost);
            } else if self.store.get(&name).is_some_and(|leg| leg.event.is_some()) {
                subscriptions.push(name);
            } else {
                calls.push(name);
            }
        }
        self.teardowns.schedule(now, teardown::CALL_INTERVAL, calls);
        let first = now.after(teardown::SUBSCRIPTION_DELAY);
        self.teardowns
            .schedule(first, teardown::SUBSCRIPTION_INTERVAL, subscriptions);
        self.schedule_replication(now);
    }

    pub(super) fn next_teardown(&mut self, now: BootTime) -> Option<Step> {
        loop {
            let due = self.teardowns.next(now)?;
            if let Some(step) = self.teardown_step(&due) {
                return Some(step);
            }
        }
    }

    fn teardown_step(&mut self, due: &Due) -> Option<Step> {
        let (Due::Send(name) | Due::GiveUp(name)) = due;
        // A replayed INVITE rings again under the same name.
        let leg = Box::new(self.store.get(name).filter(|leg| leg.is_lost)?.clone());
        let replay = self.callers.replay_of(&leg).cloned().map(Box::new);
        if let Due::Send(_) = due {
            // A caller chooses its Contact, so only a pod whose re-INVITEs go there anyway sends a copy. A phone that gets both takes one
            // for a retransmission.
            let advertised = self.recovery.advertised_hop(&leg);
            if let Some(next_hop) = advertised.filter(|_| self.recovery.is_enabled()) {
                let copy = Leg {
                    next_hop,
                    ..(*leg).clone()
                };
                self.steps.push_back(Step::Teardown(Box::new(copy)));
            }
            return Some(replay.map_or(Step::Teardown(leg), Step::Replay));
        }
        self.end(name, TeardownOutcome::TimedOut);
        replay.map(|_| Step::Teardown(leg))
    }

    fn end(&mut self, name: &str, outcome: TeardownOutcome) {
        let ended = self.store.end(name);
        if ended.is_some_and(|leg| leg.is_answered()) {
            self.steps.push_back(Step::Ended(outcome));
        }
    }
}
