//! Tracks Originates that block their AMI session, which the shell therefore sends on a separate connection each.

use std::collections::HashMap;
use std::time::Instant;

use pbx_syntax::ami::{Frame, value_of};

use super::session::write_response;
use super::upstream::Requester;
use super::{Completion, Hub, OUTCOME_UNKNOWN};

/// An action for a connection of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedicatedAction {
    /// Identifies the action in [`Hub::on_dedicated_outcome`].
    pub number: u64,
    /// The action as on the wire.
    pub action: Vec<u8>,
}

/// The outcome of a [`DedicatedAction`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DedicatedOutcome {
    /// Asterisk's answer, as it sent it.
    Answered(Vec<u8>),
    /// The action was not sent, for this reason.
    NotSent(String),
    /// The action was sent, and no answer came.
    Unknown,
}

/// The actions in flight on separate connections.
#[derive(Debug, Default)]
pub(super) struct DedicatedActions {
    next: u64,
    /// The sender and original `ActionID` of each action.
    in_flight: HashMap<u64, (Requester, Vec<u8>)>,
    unsent: Vec<DedicatedAction>,
}

impl DedicatedActions {
    pub(super) fn submit(&mut self, frame: &Frame<'_>, requester: Requester) {
        let number = self.next;
        self.next += 1;
        let mut action = Vec::with_capacity(frame.bytes.len());
        let lines = frame
            .lines()
            .filter(|line| value_of(line, b"Async").is_none());
        for line in lines {
            action.extend_from_slice(line);
            action.extend_from_slice(b"\r\n");
        }
        action.extend_from_slice(b"\r\n");
        self.in_flight
            .insert(number, (requester, frame.action_id.to_vec()));
        self.unsent.push(DedicatedAction { number, action });
    }
}

impl Hub {
    /// Whether [`Self::take_dedicated`] has any.
    pub fn has_dedicated(&self) -> bool {
        !self.dedicated.unsent.is_empty()
    }

    /// Takes the actions that the shell must send, each on a separate connection.
    pub fn take_dedicated(&mut self) -> Vec<DedicatedAction> {
        std::mem::take(&mut self.dedicated.unsent)
    }

    /// Delivers the outcome of an action that was given a separate connection.
    pub fn on_dedicated_outcome(&mut self, number: u64, end: &DedicatedOutcome, now: Instant) {
        let Some((requester, action_id)) = self.dedicated.in_flight.remove(&number) else {
            return;
        };
        match requester {
            Requester::Client(id) => {
                self.append(id, |out| match end {
                    DedicatedOutcome::Answered(answer) => out.extend_from_slice(answer),
                    DedicatedOutcome::NotSent(why) => {
                        write_response(out, "Error", &action_id, &[("Message", why)]);
                    }
                    DedicatedOutcome::Unknown => {
                        write_response(out, "Error", &action_id, &[("Message", OUTCOME_UNKNOWN)]);
                    }
                });
                self.on_answered(id);
            }
            Requester::Queue(submission) => {
                let end = match end {
                    DedicatedOutcome::Answered(answer) => {
                        self.answers.insert(submission, answer.clone());
                        let is_success = answer.starts_with(b"Response: Success");
                        Completion::Answered { is_success }
                    }
                    DedicatedOutcome::NotSent(why) => Completion::Refused(why.clone()),
                    DedicatedOutcome::Unknown => Completion::Unknown(OUTCOME_UNKNOWN.to_owned()),
                };
                self.end_submission(submission, end);
            }
            Requester::Hub(_) => {}
        }
        self.resume(now);
        self.run_round_robin(now);
    }
}
