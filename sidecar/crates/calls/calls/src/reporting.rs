//! The calls' metrics, the log lines that go with them, and what the failover history learns after its count of answered calls.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use pbx_call_state::Tracker;
use pbx_call_state::give_up::{Unconnected, Unrecoverable};
use pbx_call_state::leg_store::MAX_LEGS;
use pbx_call_state::redial::{Destination, Redial};
use pbx_call_state::refusals::RefusedCounts;
use pbx_call_state::tracker::{CallLoss, CallsBehind, OneWay, TeardownOutcome, UnansweredCalls};
use pbx_core::BootTime;
use pbx_crds::calls::CallOutcomes;
use pbx_support::metrics::{Reason, count_reason};
use tokio::sync::watch;

use crate::metrics::CallMetrics;

/// A few refusals are normal, such as a retransmission after a call's end. This many within [`REFUSALS_WINDOW`] are logged.
const REFUSALS_LOG_THRESHOLD: u64 = 100;
const REFUSALS_WINDOW: Duration = Duration::from_mins(1);
/// The history tells of a recovery that has taken this long.
const SLOW_RECOVERY: Duration = Duration::from_secs(2);

pub struct MetricsReporter {
    metrics: CallMetrics,
    outcomes: watch::Sender<(u64, CallOutcomes)>,
    behind: watch::Sender<CallsBehind>,
    has_logged_full: bool,
    /// Refusals in the window that ends at `refusals_until`.
    refusals: u64,
    refusals_until: BootTime,
}

impl MetricsReporter {
    pub fn new(
        metrics: CallMetrics,
        outcomes: watch::Sender<(u64, CallOutcomes)>,
        behind: watch::Sender<CallsBehind>,
    ) -> Self {
        Self {
            metrics,
            outcomes,
            behind,
            has_logged_full: false,
            refusals: 0,
            refusals_until: BootTime::default(),
        }
    }

    /// Copies the tracker's numbers into the metrics.
    pub fn update(&mut self, now: BootTime, tracker: &mut Tracker) {
        let count = |known: usize| i64::try_from(known).unwrap_or(i64::MAX);
        let metrics = &self.metrics;
        metrics.legs.set(count(tracker.legs()));
        metrics
            .revision
            .set(tracker.revision().map_or(-1, u64::cast_signed));
        metrics.ringing.set(count(tracker.ringing()));
        metrics.calls.set(count(tracker.calls()));
        metrics.subscriptions.set(count(tracker.subscriptions()));
        if tracker.is_full() && !std::mem::replace(&mut self.has_logged_full, true) {
            tracing::error!(
                most = MAX_LEGS,
                "too many calls to replicate: after a failover, the excess calls are neither recovered nor ended; \
                 spread them over several clusters"
            );
        }
        self.on_refused(now, tracker.take_refused());
        let behind = tracker.calls_behind();
        (self.behind).send_if_modified(|before| std::mem::replace(before, behind) != behind);
    }

    fn on_refused(&mut self, now: BootTime, refused: RefusedCounts) {
        if now >= self.refusals_until {
            (self.refusals, self.refusals_until) = (0, now.after(REFUSALS_WINDOW));
        }
        let before = self.refusals;
        for (reason, count) in [
            ("Malformed", refused.malformed),
            ("UnknownCall", refused.unknown),
            ("State", refused.state),
        ] {
            if count > 0 {
                let counter = self.metrics.refused.get_or_create(&Reason { reason });
                counter.inc_by(count);
            }
        }
        // Stale legs of a peer have not come through the relay's port.
        self.refusals += refused.malformed + refused.unknown;
        if before < REFUSALS_LOG_THRESHOLD && self.refusals >= REFUSALS_LOG_THRESHOLD {
            tracing::warn!(
                "the call relay refuses many messages: see pbxha_calls_refused_total, and open port 15061 only to your phones and trunks"
            );
        }
    }

    pub fn on_tls_failed(&self, peer: SocketAddr, error: &io::Error) {
        tracing::warn!(%peer, %error, "the relay's TLS handshake has failed, so calls over TLS may be lost without a BYE");
        count_reason(&self.metrics.refused, "Tls");
    }

    pub fn on_ambiguous(&self, count: u64) {
        let reason = Reason {
            reason: "LineBreak",
        };
        self.metrics.refused.get_or_create(&reason).inc_by(count);
    }

    pub fn on_lost(&self, loss: CallLoss, recovery_time: Duration) {
        if loss.is_promotion && recovery_time >= SLOW_RECOVERY {
            self.add_outcome(Some(loss.epoch), |it| {
                it.recovery_seconds = recovery_time.as_secs() as u32;
            });
        }
        if loss.is_promotion && loss.unknown + loss.unknown_parties + loss.direct_media > 0 {
            self.add_outcome(Some(loss.epoch), |it| {
                (it.unknown, it.unknown_parties) = (loss.unknown, loss.unknown_parties);
                it.direct_media = loss.direct_media;
            });
        }
        let ended = loss.lost();
        tracing::warn!(
            calls = loss.calls,
            recovered = loss.recovered,
            lost = ended,
            unknown = loss.unknown,
            unknown_parties = loss.unknown_parties,
            direct_media = loss.direct_media,
            epoch = loss.epoch,
            "the previous Asterisk had calls: any that are not recovered are ended"
        );
        self.metrics.lost.inc_by(ended.into());
        self.metrics.recovered.inc_by(loss.recovered.into());
    }

    pub fn on_unanswered(&self, promotion: Option<u64>, calls: UnansweredCalls) {
        let UnansweredCalls { recovered, lost } = calls;
        tracing::warn!(
            recovered,
            lost,
            "the previous Asterisk had unanswered calls"
        );
        self.metrics.unanswered_recovered.inc_by(recovered.into());
        self.metrics.unanswered_lost.inc_by(lost.into());
        self.add_outcome(promotion, |it| {
            it.unanswered_recovered += recovered;
            it.unanswered_lost += lost;
        });
    }

    pub fn on_one_way(&self, promotion: Option<u64>, party: &OneWay) {
        tracing::warn!(
            endpoint = &*party.endpoint,
            model = party.user_agent.as_deref(),
            "a party of a recovered call is not heard, and has to call again: see docs/calls.md"
        );
        self.metrics.one_way.inc();
        self.add_outcome(promotion, |it| it.add_one_way(party.user_agent.as_deref()));
    }

    pub fn on_unrestored(&self, promotion: Option<u64>, reason: &str) {
        tracing::warn!(
            reason,
            "a recovered call is lost to its ARI program: see docs/ari.md"
        );
        count_reason(&self.metrics.left_applications, "NotRestored");
        self.add_outcome(promotion, |it| it.add_unrestored(reason));
    }

    pub fn on_program_absent(&self, promotion: Option<u64>, application: &str, phones: u32) {
        tracing::warn!(
            application,
            phones,
            "the program of an ARI application has not connected again within calls.reconnectTimeout: let it reconnect, as docs/ari.md shows"
        );
        let reason = Reason {
            reason: "ProgramAbsent",
        };
        self.metrics
            .left_applications
            .get_or_create(&reason)
            .inc_by(phones.into());
        self.add_outcome(promotion, |it| it.without_program += phones);
    }

    fn add_outcome(&self, promotion: Option<u64>, add: impl FnOnce(&mut CallOutcomes)) {
        let Some(promotion) = promotion else { return };
        self.outcomes.send_modify(|(epoch, outcomes)| {
            if std::mem::replace(epoch, promotion) != promotion {
                *outcomes = CallOutcomes::default();
            }
            add(outcomes);
        });
    }

    pub fn on_redial(&self, redial: &Redial) {
        if matches!(
            redial.destination,
            Destination::Fallback(_) | Destination::PartnerLost
        ) {
            self.metrics.fallback.inc();
        }
        let partner = redial.partner().and_then(|it| it.snapshot.as_deref());
        let mut snapshots = redial.first.snapshot.as_deref().into_iter().chain(partner);
        if let Some(snapshot) = snapshots.find(|it| !it.is_complete) {
            self.metrics.incomplete.inc();
            tracing::info!(
                linkedid = &*snapshot.linkedid,
                variable = snapshot.omitted.as_deref(),
                "a call is recovered with an incomplete state, and may not go on after its Dial"
            );
        }
    }

    pub fn on_unrecoverable(&self, promotion: Option<u64>, reason: Unrecoverable) {
        let reason = reason.name();
        tracing::warn!(
            reason,
            "a call is ended because it cannot be recovered: see docs/calls.md#lost-calls"
        );
        count_reason(&self.metrics.unrecoverable, reason);
        self.add_outcome(promotion, |it| it.add_loss_reason(reason));
    }

    pub fn on_fallback(&self, promotion: Option<u64>, reason: Unrecoverable) {
        let reason = reason.name();
        tracing::warn!(
            reason,
            "a caller is in the fallback context instead of where it was: see docs/calls.md#lost-calls"
        );
        self.add_outcome(promotion, |it| it.add_fallback(reason));
    }

    pub fn on_unconnected(&self, promotion: Option<u64>, reason: Unconnected) {
        let reason = reason.name();
        tracing::warn!(
            reason,
            "a party of an unanswered call is released: see docs/calls.md#ringing-calls"
        );
        self.add_outcome(promotion, |it| it.add_unanswered_reason(reason));
    }

    pub fn on_ended(&self, outcome: TeardownOutcome) {
        let reason = match outcome {
            TeardownOutcome::Acknowledged => "Answered",
            TeardownOutcome::TimedOut => "Silent",
            TeardownOutcome::ConnectionLost => "Connection",
        };
        count_reason(&self.metrics.ended_legs, reason);
    }
}
