//! One ordered stream from each node to each other. It can lag, break unnoticed at either end, and linger after its sender's death.

use std::collections::VecDeque;

use fastrand::Rng;

use super::claims::Truth;
use super::content::Indexed;
use crate::rules::Message;

/// A sender waits while this many events are unread.
const CAPACITY: usize = 3;

pub enum Event<const IS_INLINE: bool> {
    /// With the sender's state at that time, for the ledger.
    Received(Box<(Message<Indexed<IS_INLINE>>, Truth)>),
    Ended,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Closed,
    Open,
    /// The sender has not noticed, and what it sends is lost.
    Broken,
}

#[derive(Default)]
pub struct Stream<const IS_INLINE: bool> {
    pub state: State,
    pub events: VecDeque<Event<IS_INLINE>>,
}

impl<const IS_INLINE: bool> Stream<IS_INLINE> {
    /// The receiver sees the end of the previous stream first.
    pub fn open(&mut self) {
        self.events.push_back(Event::Ended);
        self.state = State::Open;
    }

    pub fn has_room(&self) -> bool {
        self.state != State::Closed && self.events.len() < CAPACITY
    }

    pub fn send(&mut self, event: Event<IS_INLINE>) {
        if self.state == State::Open {
            self.events.push_back(event);
        }
    }

    /// Loses some of the last messages. Neither end notices yet.
    pub fn cut(&mut self, random: &mut Rng) {
        if self.state == State::Open {
            self.state = State::Broken;
            while matches!(self.events.back(), Some(Event::Received(_))) && random.bool() {
                self.events.pop_back();
            }
        }
    }

    /// The receiver notices that the stream is not open.
    pub fn time_out(&mut self) {
        if self.state != State::Open {
            self.events.push_back(Event::Ended);
        }
    }
}
