//! The hub's own requests. Those of one task are sent one after the other, and none twice.

use std::collections::VecDeque;

use serde_json::Value;

use super::events::TEMPORARY_FAILURE;
use super::restoration::Phase;
use super::{Effect, Hub, Now, id_of, losses};
use crate::record::{CHANNEL, RECORDING, text};
use crate::request::Request;

/// A request with the IDs that the program knows.
#[derive(Debug)]
pub(super) struct Step(pub(super) Request, pub(super) OnFailure);

#[derive(Debug)]
pub(super) enum OnFailure {
    GoOn,
    /// The channel is not made.
    Lose,
    /// The channel must not go on in its application.
    Release,
    LeaveBridge,
    /// With the activity's URI.
    EndActivity(String),
    /// If Asterisk does not know the channel, it has ended unseen. So it has if it is no longer in Stasis.
    Gone,
    /// The same for an activity, with the URI of its channel or bridge and its own.
    Finished(String, String),
    /// The same for an activity whose end a plain Asterisk does not report either, with Asterisk's URI for it.
    EndedUnseen(String),
    /// The response describes a channel that the hub knows only by its ID.
    Describe,
    /// If Asterisk does not know the channel with this URI, its party has hung up while the program was away.
    HungUp(String),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Then {
    Nothing,
    Leave(Phase),
    /// The task's URI is that of an application.
    CheckAgain,
}

#[derive(Debug)]
pub(super) struct Task {
    /// The task ends with this resource.
    pub(super) uri: String,
    /// The first is on its way.
    steps: VecDeque<Step>,
    then: Then,
}

impl Hub {
    pub(super) fn run(&mut self, uri: &str, steps: Vec<Step>, then: Then) {
        let task = Task {
            uri: uri.into(),
            steps: steps.into(),
            then,
        };
        // Nothing that follows a task without steps has a deadline.
        self.send_next(Now::default(), task);
    }

    /// The response to [`Effect::Send`]; `status` is zero if there was none.
    pub fn on_response(&mut self, now: Now, number: u64, (status, body): (u16, &[u8])) {
        let Some(mut task) = self.tasks.remove(&number) else {
            return;
        };
        let Some(Step(_, on_failure)) = task.steps.pop_front() else {
            return;
        };
        let uri = &task.uri;
        let json = || serde_json::from_slice(body).unwrap_or(Value::Null);
        match (on_failure, status) {
            (OnFailure::Lose, 200..300) => self.on_made(uri, &json()),
            (OnFailure::Gone, 200..300) => {
                let has_left = self.resources.get(uri).is_some_and(|it| it.is_in_stasis)
                    && json()["dialplan"]
                        .get("app_name")
                        .is_some_and(|it| it != "Stasis")
                    && !text(&json(), "name").starts_with("Snoop/");
                if has_left {
                    self.lose(now, uri, TEMPORARY_FAILURE);
                }
            }
            (OnFailure::Describe, 200..300) => self.on_described(uri, json()),
            (_, 200..300) => {}
            (OnFailure::Lose, _) => {
                self.report(uri, losses::NOT_MADE);
                self.lose(now, uri, TEMPORARY_FAILURE);
            }
            (OnFailure::Gone, 404) => self.lose(now, uri, TEMPORARY_FAILURE),
            (OnFailure::EndedUnseen(activity), 404) => self.on_ended_unseen(&activity),
            (OnFailure::HungUp(channel), 404) => self.on_hung_up(now, &channel),
            (OnFailure::Release, _) => {
                self.report(uri, losses::NOT_MUTED);
                self.release(now, uri);
            }
            (OnFailure::LeaveBridge, _) => {
                self.report(uri, losses::NOT_BRIDGED);
                self.leave_bridge(now, uri);
            }
            (OnFailure::EndActivity(activity), _) => {
                if activity.starts_with(RECORDING) {
                    self.report(uri, losses::NOT_RECORDED);
                }
                self.end_activity(now, uri, &activity, "failed");
            }
            (OnFailure::Finished(target, activity), 404) => {
                self.end_activity(now, &target, &activity, "done");
            }
            _ => {}
        }
        let is_over = uri.starts_with(CHANNEL) && !self.resources.contains_key(uri);
        if !is_over {
            self.send_next(now, task);
        }
    }

    fn send_next(&mut self, now: Now, task: Task) {
        if let Some(Step(request, _)) = task.steps.front() {
            self.task_count += 1;
            let request = self.for_asterisk(request.clone());
            self.effects
                .push(Effect::Send(self.task_count, request.within_line_limit()));
            self.tasks.insert(self.task_count, task);
            return;
        }
        match task.then {
            Then::Nothing => {}
            Then::Leave(phase) => self.leave_phase(now, &task.uri, phase),
            Then::CheckAgain => self.check_again(now, id_of(&task.uri)),
        }
    }
}
