//! The hub's own requests. Those of one task are sent one after the other, and none twice.

use std::collections::VecDeque;

use serde_json::Value;

use super::events::TEMPORARY_FAILURE;
use super::restoration::Phase;
use super::{Effect, Hub, Now};
use crate::record::{CHANNEL, text};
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
    /// The same for the activity with this URI.
    Finished(String),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Then {
    Nothing,
    Leave(Phase),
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
        // No phase that follows a task without steps has a deadline.
        self.send_next(Now::default(), task);
    }

    /// The response to [`Effect::Send`]; `status` is zero if there was none.
    pub fn on_response(
        &mut self,
        now: Now,
        number: u64,
        (status, body): (u16, &[u8]),
    ) -> Option<()> {
        let mut task = self.tasks.remove(&number)?;
        let (Step(_, on_failure), uri) = (task.steps.pop_front()?, &task.uri);
        let json = || serde_json::from_slice(body).unwrap_or(Value::Null);
        match (on_failure, status) {
            (OnFailure::Lose, 200..300) => self.on_made(uri, &json()),
            (OnFailure::Gone, 200..300) => {
                let has_left = self.resources.get(uri)?.is_in_stasis
                    && json()["dialplan"]
                        .get("app_name")
                        .is_some_and(|it| it != "Stasis")
                    && !text(&json(), "name").starts_with("Snoop/");
                has_left
                    .then(|| self.lose(now, uri, TEMPORARY_FAILURE))
                    .flatten()
            }
            (_, 200..300) => None,
            (OnFailure::Lose, _) | (OnFailure::Gone, 404) => self.lose(now, uri, TEMPORARY_FAILURE),
            (OnFailure::Release, _) => self.release(now, uri),
            (OnFailure::LeaveBridge, _) => self.leave_bridge(now, uri),
            (OnFailure::EndActivity(activity), _) => {
                self.end_activity(now, uri, &activity, "failed")
            }
            (OnFailure::Finished(activity), 404) => self.end_activity(now, uri, &activity, "done"),
            _ => None,
        };
        let is_over = uri.starts_with(CHANNEL) && !self.resources.contains_key(uri);
        (!is_over).then(|| self.send_next(now, task))
    }

    fn send_next(&mut self, now: Now, task: Task) {
        if let Some(Step(request, _)) = task.steps.front() {
            self.task_count += 1;
            let request = self.for_asterisk(request.clone());
            self.effects.push(Effect::Send(self.task_count, request));
            self.tasks.insert(self.task_count, task);
        } else if let Then::Leave(phase) = task.then {
            self.leave_phase(now, &task.uri, phase);
        }
    }
}
