//! Tracks Originates that block their AMI session, which the shell therefore sends on a separate connection each.

use std::collections::HashMap;
use std::time::Instant;

use super::session::write_response;
use super::upstream::Asker;
use super::{End, Hub, UNKNOWN};
use crate::wire::{Frame, value_of};

/// An action for a connection of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aside {
    /// Identifies the action in [`Hub::aside_ended`].
    pub number: u64,
    /// The action as on the wire.
    pub action: Vec<u8>,
}

/// The outcome of an [`Aside`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AsideEnd {
    /// Asterisk's answer, as it sent it.
    Answered(Vec<u8>),
    /// The action was not sent, for this reason.
    NotSent(String),
    /// The action was sent, and no answer came.
    Unknown,
}

/// The actions in flight on separate connections.
#[derive(Debug, Default)]
pub(super) struct Asides {
    next: u64,
    /// The sender and original `ActionID` of each action.
    asked: HashMap<u64, (Asker, Vec<u8>)>,
    new: Vec<Aside>,
}

impl Asides {
    pub(super) fn ask(&mut self, frame: &Frame<'_>, by: Asker) {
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
        self.asked.insert(number, (by, frame.action_id.to_vec()));
        self.new.push(Aside { number, action });
    }
}

impl Hub {
    /// Whether [`Self::take_asides`] has any.
    pub fn has_asides(&self) -> bool {
        !self.asides.new.is_empty()
    }

    /// Takes the actions that the shell must send, each on a separate connection.
    pub fn take_asides(&mut self) -> Vec<Aside> {
        std::mem::take(&mut self.asides.new)
    }

    /// Delivers the outcome of an action that was given a separate connection.
    pub fn aside_ended(&mut self, number: u64, end: &AsideEnd, now: Instant) {
        let Some((by, action_id)) = self.asides.asked.remove(&number) else {
            return;
        };
        match by {
            Asker::Client(id) => {
                self.append(id, |out| match end {
                    AsideEnd::Answered(answer) => out.extend_from_slice(answer),
                    AsideEnd::NotSent(why) => {
                        write_response(out, "Error", &action_id, &[("Message", why)]);
                    }
                    AsideEnd::Unknown => {
                        write_response(out, "Error", &action_id, &[("Message", UNKNOWN)]);
                    }
                });
                self.answered(id);
            }
            Asker::Queue(submission) => {
                let end = match end {
                    AsideEnd::Answered(answer) => {
                        self.answers.insert(submission, answer.clone());
                        let is_success = answer.starts_with(b"Response: Success");
                        End::Answered { is_success }
                    }
                    AsideEnd::NotSent(why) => End::Refused(why.clone()),
                    AsideEnd::Unknown => End::Unknown(UNKNOWN.to_owned()),
                };
                self.end_submission(submission, end);
            }
            Asker::Hub(_) => {}
        }
        self.resume(now);
        self.take_turns(now);
    }
}
