//! A probe's log and its analysis: gaps, first answers, losses and answers by two nodes. No I/O.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use crate::clock::Moment;
use crate::split_brain;

/// Requests are a few milliseconds apart; a longer pause than this in the probe itself invalidates the run.
const STALL_MS: f64 = 25.0;

/// How a client uses its port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// A new source port for each request: nothing in the network remembers it.
    New,
    /// One source port for all, as a phone has: the nodes' connection tracking remembers where it went.
    Kept,
}

/// Both flows.
pub const FLOWS: [Flow; 2] = [Flow::New, Flow::Kept];

/// One request.
#[derive(Clone, Debug)]
pub struct Request {
    /// Whether the source port was new or kept.
    pub flow: Flow,
    /// When the request was sent.
    pub sent_at: Moment,
    /// When its 200 reached the client.
    pub answered_at: Option<Moment>,
}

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
pub struct Answer<Node> {
    /// The request's sequence number.
    pub number: usize,
    /// When the answer arrived.
    pub at: Moment,
    /// The node that answered.
    pub by: Node,
    /// The origin of the request.
    pub from: RequestOrigin,
}

/// An interval without an answer.
#[derive(Clone, Copy, Debug)]
pub struct Gap {
    /// The flow that got no answers.
    pub flow: Flow,
    /// The last answer before it.
    pub since: Moment,
    /// Its length in milliseconds.
    pub ms: f64,
}

impl Gap {
    fn longer(self, other: Self) -> Self {
        if other.ms > self.ms { other } else { self }
    }
}

/// All requests and answers of a probe.
#[derive(Clone, Debug)]
pub struct ProbeLog<Node = Ipv4Addr> {
    /// The client's requests, in the order of sending.
    pub requests: Vec<Request>,
    /// The answers, in the order in which they came.
    pub answers: Vec<Answer<Node>>,
    /// When the probe stopped sending.
    pub ended_at: Moment,
}

impl<Node: Copy + Ord> ProbeLog<Node> {
    /// The longest interval without an answer to `flow`, from the first answer to the end.
    pub fn longest_gap(&self, flow: Flow) -> Gap {
        let mut answers: Vec<Moment> = self
            .of(flow)
            .filter_map(|request| request.answered_at)
            .filter(|at| *at < self.ended_at)
            .collect();
        answers.sort();
        answers.push(self.ended_at);
        let gaps = answers.windows(2).map(|pair| Gap {
            flow,
            since: pair[0],
            ms: pair[1].ms_since(pair[0]),
        });
        let none = Gap {
            flow,
            since: self.ended_at,
            ms: 0.0,
        };
        gaps.fold(none, Gap::longer)
    }

    /// The worse of both flows' longest gaps.
    pub fn worst_gap(&self) -> Gap {
        let [new, kept] = FLOWS.map(|flow| self.longest_gap(flow));
        new.longer(kept)
    }

    /// When `pod` first answered a request of `flow` that was sent at or after `since`.
    pub fn first_answer_by(&self, pod: Node, flow: Flow, since: Moment) -> Option<Moment> {
        self.by(pod)
            .map(|answer| &self.requests[answer.number])
            .filter(|request| request.flow == flow && request.sent_at >= since)
            .filter_map(|request| request.answered_at)
            .min()
    }

    /// Requests that were never answered.
    pub fn lost(&self) -> usize {
        let unanswered = |request: &&Request| request.answered_at.is_none();
        self.requests.iter().filter(unanswered).count()
    }

    /// Answers of `old` to requests that were sent after `new` had first answered, and requests that both answered. For a probe
    /// during which the role moved from `old` to `new` once and not back.
    pub fn dual(&self, old: Node, new: Node) -> usize {
        let Some(first) = self.by(new).map(|answer| answer.at).min() else {
            return 0;
        };
        let of_new: BTreeSet<_> = self.by(new).map(|answer| answer.number).collect();
        let of_old = self.by(old).map(|answer| answer.number);
        of_old
            .filter(|number| self.requests[*number].sent_at > first || of_new.contains(number))
            .count()
    }

    /// Like `dual`, but allows `new == old` for a role that stayed. In that case it counts the other pods that answered.
    pub fn dual_if_moved(&self, old: Node, new: Node) -> usize {
        if new == old {
            self.answerers().iter().filter(|who| **who != old).count()
        } else {
            self.dual(old, new)
        }
    }

    /// Whether the machine was too busy to probe on time, so that a gap cannot be attributed to the fault.
    pub fn is_stalled(&self) -> bool {
        let pairs = self.requests.windows(2);
        let mut pauses = pairs.map(|pair| pair[1].sent_at.ms_since(pair[0].sent_at));
        pauses.any(|pause| pause > STALL_MS)
    }

    /// Every node that answered the client, in the order of first answers.
    pub fn answerers(&self) -> Vec<Node> {
        self.answerers_since(Moment(0))
    }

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
    pub fn answerers_since(&self, since: Moment) -> Vec<Node> {
        let mut nodes = Vec::new();
        for answer in self.to_client() {
            if answer.at > since && !nodes.contains(&answer.by) {
                nodes.push(answer.by);
            }
        }
        nodes
    }

    /// The answers to the ordinary client.
    pub fn to_client(&self) -> impl Iterator<Item = &Answer<Node>> {
        let answers = self.answers.iter();
        answers.filter(|answer| answer.from == RequestOrigin::Client)
    }

    fn by(&self, node: Node) -> impl Iterator<Item = &Answer<Node>> {
        self.to_client().filter(move |answer| answer.by == node)
    }

    fn of(&self, flow: Flow) -> impl Iterator<Item = &Request> {
        self.requests
            .iter()
            .filter(move |request| request.flow == flow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Ipv4Addr = Ipv4Addr::new(198, 18, 128, 5);
    const NEW: Ipv4Addr = Ipv4Addr::new(198, 18, 129, 5);

    fn at_ms(ms: u64) -> Moment {
        Moment(ms * 1_000_000)
    }

    fn request(sent_ms: u64, answered_ms: Option<u64>) -> Request {
        Request {
            flow: Flow::New,
            sent_at: at_ms(sent_ms),
            answered_at: answered_ms.map(at_ms),
        }
    }

    fn answer<Node>(number: usize, ms: u64, by: Node) -> Answer<Node> {
        Answer {
            number,
            at: at_ms(ms),
            by,
            from: RequestOrigin::Client,
        }
    }

    fn moved() -> ProbeLog {
        ProbeLog {
            requests: vec![
                request(0, Some(1)),
                request(10, Some(11)),
                request(20, None),
                request(30, None),
                request(40, Some(45)),
                request(50, Some(51)),
            ],
            answers: vec![
                answer(0, 1, OLD),
                answer(1, 11, OLD),
                answer(4, 45, NEW),
                answer(5, 51, NEW),
            ],
            ended_at: at_ms(60),
        }
    }

    fn assert_ms(found: f64, expected: f64) {
        assert!((found - expected).abs() < 1e-9, "{found} is not {expected}");
    }

    #[test]
    fn clean_move_has_a_gap_and_losses_and_no_dual() {
        let log = moved();
        assert_ms(log.longest_gap(Flow::New).ms, 34.0);
        assert_eq!(log.lost(), 2);
        assert_eq!(log.dual(OLD, NEW), 0);
        assert_eq!(log.answerers(), [OLD, NEW]);
        let first = log.first_answer_by(NEW, Flow::New, at_ms(15)).unwrap();
        assert_eq!(first, at_ms(45));
    }

    #[test]
    fn silence_up_to_the_end_is_a_gap() {
        let mut log = moved();
        log.requests.truncate(3);
        assert_ms(log.longest_gap(Flow::New).ms, 49.0);
    }

    #[test]
    fn late_answer_to_an_early_request_is_no_dual() {
        let mut log = moved();
        log.requests[2] = request(20, Some(58));
        log.answers.push(answer(2, 58, OLD));
        assert_eq!(log.dual(OLD, NEW), 0);
    }

    #[test]
    fn answer_of_the_old_to_a_request_after_the_first_of_the_new_is_dual() {
        let mut log = moved();
        log.requests.push(request(55, Some(56)));
        log.answers.push(answer(6, 56, OLD));
        assert_eq!(log.dual(OLD, NEW), 1);
    }

    #[test]
    fn request_that_both_answered_is_dual() {
        let mut log = moved();
        log.answers.insert(3, answer(4, 46, OLD));
        assert_eq!(log.dual(OLD, NEW), 1);
    }

    fn log(answers: &[(u64, usize)]) -> ProbeLog<usize> {
        let answers = answers.iter().map(|(ms, by)| answer(0, *ms, *by));
        ProbeLog {
            requests: Vec::new(),
            answers: answers.collect(),
            ended_at: at_ms(1000),
        }
    }

    #[test]
    fn a_move_has_a_gap_and_two_answerers() {
        let moved = log(&[(0, 0), (2, 0), (40, 1), (42, 1), (900, 1), (990, 0)]);
        assert_eq!(moved.longest_move_ms(at_ms(10)), Some(90.0));
        assert_eq!(moved.longest_move_ms(at_ms(991)), None);
        assert_eq!(moved.answerers_since(at_ms(10)), [1, 0]);
    }

    #[test]
    fn a_gap_lasts_to_the_next_answer_or_the_end() {
        let found = log(&[(0, 0), (100, 1), (980, 1)]).longest_gap_ms(at_ms(50));
        assert!((found - 880.0).abs() < 1e-6, "{found}");
        let never = log(&[(0, 0)]).longest_gap_ms(at_ms(1));
        assert!((never - 1000.0).abs() < 1e-6, "{never}");
        let before = log(&[(0, 0), (500, 0), (502, 0), (998, 0)]).longest_gap_ms(at_ms(501));
        assert!((before - 496.0).abs() < 1e-6, "{before}");
    }

    #[test]
    fn stalled_client_is_detected() {
        let mut busy = log(&[]);
        busy.requests = [0, 2, 40].map(|ms| request(ms, None)).into();
        assert!(busy.is_stalled());
        busy.requests.pop();
        assert!(!busy.is_stalled());
    }
}
