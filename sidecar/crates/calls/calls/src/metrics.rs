//! The metrics of calls and subscriptions.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use pbx_support::metrics::{Reason, count_reason, register};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// How long the status shows a record that was given up.
const DROP_SHOWN_FOR: Duration = Duration::from_hours(1);

/// The metrics of calls and subscriptions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct CallMetrics {
    /// Legs of answered calls that this node knows.
    pub legs: Gauge,
    /// Legs that are not answered yet.
    pub ringing: Gauge,
    /// The phones' subscriptions that this node knows.
    pub subscriptions: Gauge,
    /// Answered calls that this node knows.
    pub calls: Gauge,
    /// Changes of the active's calls that this node has.
    pub revision: Gauge,
    /// Calls that ended with their Asterisk.
    pub lost: Counter,
    /// Calls whose Asterisk died, and that went on through this node's.
    pub recovered: Counter,
    /// Unanswered calls whose Asterisk died, and that went on through this node's.
    pub unanswered_recovered: Counter,
    /// Those that ended.
    pub unanswered_lost: Counter,
    /// Parties of recovered calls whose audio Asterisk does not accept.
    pub one_way: Counter,
    /// Callers who were dialled for `calls.fallbackContext`.
    pub fallback: Counter,
    /// Calls that were dialled again without a part of their state.
    pub incomplete: Counter,
    /// Legs of lost calls, by how they ended.
    pub ended_legs: Family<Reason, Counter>,
    /// Lost calls whose recovery would have done harm.
    pub unrecoverable: Family<Reason, Counter>,
    /// What listed ARI applications have lost at takeovers.
    pub left_applications: Family<Reason, Counter>,
    /// Messages at the relay, and legs from other nodes, that could not be used.
    pub refused: Family<Reason, Counter>,
    /// CDRs and lines of `queue_log` that Asterisk has not taken yet.
    pub records_waiting: Gauge,
    /// Those that were given up.
    pub records_dropped: Family<Reason, Counter>,
    last_drop: Arc<Mutex<Option<Instant>>>,
}

impl CallMetrics {
    /// Whether a record was given up in the last hour.
    pub fn has_dropped_records(&self) -> bool {
        let last = self
            .last_drop
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        last.is_some_and(|at| at.elapsed() < DROP_SHOWN_FOR)
    }

    pub(crate) fn count_dropped_record(&self, reason: &'static str) {
        count_reason(&self.records_dropped, reason);
        *self
            .last_drop
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Registers the metrics.
    #[allow(clippy::too_many_lines, reason = "one entry for each metric")]
    pub fn new(metrics_registry: &mut Registry) -> Self {
        Self {
            legs: register(
                metrics_registry,
                "call_legs",
                "Legs of answered calls that this node knows",
            ),
            subscriptions: register(
                metrics_registry,
                "subscriptions",
                "Subscriptions of phones (BLF, MWI and others) that this node knows",
            ),
            ringing: register(
                metrics_registry,
                "ringing_legs",
                "Unanswered legs that this node knows",
            ),
            calls: register(
                metrics_registry,
                "calls",
                "Answered calls that this node knows",
            ),
            revision: register(
                metrics_registry,
                "calls_revision",
                "Grows with each change of the active's calls. A standby with the active's number knows all calls; -1 if unknown",
            ),
            lost: register(
                metrics_registry,
                "calls_lost",
                "Answered calls that ended with their Asterisk",
            ),
            recovered: register(
                metrics_registry,
                "calls_recovered",
                "Answered calls that went on after a takeover",
            ),
            unanswered_recovered: register(
                metrics_registry,
                "calls_unanswered_recovered",
                "Unanswered calls that went on after a takeover",
            ),
            unanswered_lost: register(
                metrics_registry,
                "calls_unanswered_lost",
                "Unanswered calls that ended with their Asterisk",
            ),
            one_way: register(
                metrics_registry,
                "calls_one_way",
                "Parties of recovered calls whose audio Asterisk does not accept",
            ),
            fallback: register(
                metrics_registry,
                "calls_fallback",
                "Callers who could not be put back, and were sent to calls.fallbackContext",
            ),
            incomplete: register(
                metrics_registry,
                "calls_incomplete",
                "Calls that were dialled again without a variable or another part of their state",
            ),
            ended_legs: register(
                metrics_registry,
                "calls_ended_legs",
                "Legs of lost calls: Answered the BYE, Silent, or Connection (not over UDP)",
            ),
            unrecoverable: register(
                metrics_registry,
                "calls_unrecoverable",
                "Calls that were ended because their recovery was unsafe or has failed",
            ),
            left_applications: register(
                metrics_registry,
                "calls_left_application",
                "Calls that were lost to their ARI programs (NotRestored), and phones whose program did not return (ProgramAbsent)",
            ),
            records_waiting: register(
                metrics_registry,
                "takeover_records_waiting",
                "CDRs and lines of queue_log for a dead Asterisk's calls that are not written yet",
            ),
            last_drop: Arc::default(),
            records_dropped: register(
                metrics_registry,
                "takeover_records_dropped",
                "CDRs and lines of queue_log that were given up, and are only in the sidecar's log: Refused, QueueFull",
            ),
            refused: register(
                metrics_registry,
                "calls_refused",
                "Input that could not be used: Malformed or UnknownCall at the relay, Tls for its handshakes, State from another node, LineBreak in a value of AMI",
            ),
        }
    }
}
