//! A probe's log and its analysis: the longest gap between answers, and answers by two nodes at once. No I/O.

use crate::clock::Moment;
use crate::split_brain;

/// Requests are a few milliseconds apart; a longer pause than this in the probe itself invalidates the run.
const STALL_MS: f64 = 25.0;

/// The origin of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOrigin {
    /// The ordinary client, which behaves like a phone.
    Client,
    /// The client that reaches all nodes at once.
    Observer,
    /// A node probing itself.
    Node(usize),
}

/// One answer.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    /// The request's sequence number.
    pub number: usize,
    /// When the answer arrived.
    pub at: Moment,
    /// The node that answered.
    pub by: usize,
    /// The origin of the request.
    pub from: RequestOrigin,
}

/// All requests and answers of one probe run.
#[derive(Clone, Debug, Default)]
pub struct RequestLog {
    /// When each request was sent.
    pub sent: Vec<Moment>,
    /// The answers, in the order in which they came.
    pub answers: Vec<Answer>,
    /// When the probe stopped sending.
    pub ended_at: Moment,
}

impl RequestLog {
    /// The longest time without an answer for the client that ends after `since`, in milliseconds.
    pub fn longest_gap_ms(&self, since: Moment) -> f64 {
        let mut before: Option<Moment> = None;
        let mut longest = 0.0_f64;
        for at in self
            .to_client()
            .map(|answer| answer.at)
            .chain([self.ended_at])
        {
            let from = before.unwrap_or(since);
            if at > since {
                longest = longest.max(at.ms_since(from));
            }
            before = Some(at);
        }
        longest
    }

    /// The longest time between the last answer of one node and the first of another for the client, of those that end after `since`.
    pub fn longest_move_ms(&self, since: Moment) -> Option<f64> {
        let pairs = self.to_client().zip(self.to_client().skip(1));
        pairs
            .filter(|(before, after)| after.at > since && before.by != after.by)
            .map(|(before, after)| after.at.ms_since(before.at))
            .max_by(f64::total_cmp)
    }

    /// Counts answers of one node that lie between two of another, across all request origins.
    pub fn interleaved_answers(&self) -> usize {
        let answers = self.answers.iter();
        split_brain::interleaved_answers(answers.map(|answer| (answer.at, answer.by)))
    }

    /// The nodes that answered the client after `since`, in the order of their first answer.
    pub fn answerers(&self, since: Moment) -> Vec<usize> {
        let mut nodes = Vec::new();
        for answer in self.to_client() {
            if answer.at > since && !nodes.contains(&answer.by) {
                nodes.push(answer.by);
            }
        }
        nodes
    }

    fn to_client(&self) -> impl Iterator<Item = &Answer> {
        let answers = self.answers.iter();
        answers.filter(|answer| answer.from == RequestOrigin::Client)
    }

    /// Whether the machine was too busy to probe on time, so that a gap cannot be attributed to the fault.
    pub fn is_stalled(&self) -> bool {
        self.sent
            .windows(2)
            .any(|pair| pair[1].ms_since(pair[0]) > STALL_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment(1_000_000_000 + ms * 1_000_000)
    }

    fn log(answers: &[(u64, usize)]) -> RequestLog {
        let answers = answers.iter().map(|(ms, by)| Answer {
            number: 0,
            at: at(*ms),
            by: *by,
            from: RequestOrigin::Client,
        });
        RequestLog {
            sent: Vec::new(),
            answers: answers.collect(),
            ended_at: at(1000),
        }
    }

    #[test]
    fn a_move_has_a_gap_and_two_answerers() {
        let moved = log(&[(0, 0), (2, 0), (40, 1), (42, 1), (900, 1), (990, 0)]);
        assert_eq!(moved.longest_move_ms(at(10)), Some(90.0));
        assert_eq!(moved.longest_move_ms(at(991)), None);
        assert_eq!(moved.answerers(at(10)), [1, 0]);
    }

    #[test]
    fn a_gap_lasts_to_the_next_answer_or_the_end() {
        let found = log(&[(0, 0), (100, 1), (980, 1)]).longest_gap_ms(at(50));
        assert!((found - 880.0).abs() < 1e-6, "{found}");
        let never = log(&[(0, 0)]).longest_gap_ms(at(1));
        assert!((never - 1000.0).abs() < 1e-6, "{never}");
        let before = log(&[(0, 0), (500, 0), (502, 0), (998, 0)]).longest_gap_ms(at(501));
        assert!((before - 496.0).abs() < 1e-6, "{before}");
    }

    #[test]
    fn stalled_client_is_detected() {
        let mut busy = log(&[]);
        busy.sent = vec![at(0), at(2), at(40)];
        assert!(busy.is_stalled());
        busy.sent.pop();
        assert!(!busy.is_stalled());
    }
}
