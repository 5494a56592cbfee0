//! A client's output buffer. Answers are never dropped; unsolicited events are bounded.

use std::collections::VecDeque;

/// The most bytes of events buffered for a client before it is dropped. Including the kernel's socket buffer and its input, a client that only
/// listens costs less than 1 MiB.
pub const OUTPUT_LIMIT_BYTES: usize = 384 << 10;
/// With more answers than this waiting, a client's next action waits too.
const ANSWERS_LIMIT_BYTES: usize = 256 << 10;
/// An empty buffer larger than this is freed.
const IDLE_CAPACITY_BYTES: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct Output {
    bytes: Vec<u8>,
    sent: usize,
    /// The unsent bytes as runs of answers and of events, in order.
    runs: VecDeque<Run>,
    /// How many of the unsent bytes are events.
    events: usize,
}

/// Consecutive bytes of one kind.
#[derive(Debug)]
struct Run {
    is_event: bool,
    length: usize,
}

impl Output {
    /// Appends an answer, or a part of one.
    pub(super) fn answer(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.append(false, write);
    }

    /// Appends an unsolicited event.
    pub(super) fn event(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.append(true, write);
    }

    fn append(&mut self, is_event: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.bytes.len();
        write(&mut self.bytes);
        let length = self.bytes.len() - before;
        if length == 0 {
            return;
        }
        if is_event {
            self.events += length;
        }
        match self.runs.back_mut() {
            Some(last) if last.is_event == is_event => last.length += length,
            _ => self.runs.push_back(Run { is_event, length }),
        }
    }

    pub(super) fn unsent(&self) -> &[u8] {
        &self.bytes[self.sent..]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sent == self.bytes.len()
    }

    /// Whether more events wait than a client may leave unread.
    pub(super) fn is_overflowing(&self) -> bool {
        self.events > OUTPUT_LIMIT_BYTES
    }

    /// Whether so many answers are unsent that the client's next action must wait.
    pub(super) fn is_full_of_answers(&self) -> bool {
        self.bytes.len() - self.sent - self.events > ANSWERS_LIMIT_BYTES
    }

    /// `count` bytes were written.
    pub(super) fn advance(&mut self, count: usize) {
        self.sent += count;
        self.consume_runs(count);
        if self.is_empty() {
            self.bytes.clear();
            self.sent = 0;
            if self.bytes.capacity() > IDLE_CAPACITY_BYTES {
                self.bytes = Vec::new();
                self.runs = VecDeque::new();
            }
        } else if self.sent > (OUTPUT_LIMIT_BYTES / 4).max(self.bytes.len() / 2) {
            // Compact only after half of the buffer is written, so that copying a long list stays linear.
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
    }

    fn consume_runs(&mut self, mut count: usize) {
        while let Some(first) = self.runs.front_mut()
            && count > 0
        {
            let part = first.length.min(count);
            first.length -= part;
            count -= part;
            if first.is_event {
                self.events -= part;
            }
            if first.length == 0 {
                self.runs.pop_front();
            }
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
