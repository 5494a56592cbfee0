//! What the controller does while this node's Asterisk is suspended: it keeps the role's state, claims no traffic, and judges nothing.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::supervisor::Phase;
use pbx_core::{Cause, Epoch, SuspensionEnd};
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_crds::suspension::{SuspensionOutcome, SuspensionRecord};
use pbx_driver::SuspensionSupport;
use pbx_support::metrics::count_reason;

use crate::controller::Controller;
use crate::controller::context::Context;
use crate::state_store::history::{ceil_ms, crd_cause};

/// From this length on a provider may have dropped the trunk for an unanswered OPTIONS: it is Asterisk's own `qualify_timeout`. Asterisk can only
/// register again by unregistering first, which costs a second of incoming calls. A registration that has expired it renews by itself.
const TRUNKS_MAY_BE_DROPPED_AFTER: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct SuspensionState {
    /// The present suspension: under which epoch, and why.
    current: Option<(Epoch, Cause)>,
    support: SuspensionSupport,
}

impl SuspensionState {
    pub(crate) fn on_support(&mut self, support: SuspensionSupport) {
        self.support = support;
    }

    fn problem(&self, context: &Context, of_network: Option<&Problem>) -> Option<Problem> {
        let (node, failover) = (&context.config.node, &context.config.file.failover);
        let by_signal = if self.support == SuspensionSupport::BySignal {
            "; the guard may not use ptrace here, so SIGCONT would get Asterisk killed"
        } else {
            ""
        };
        let or_api = context.config.file.kubernetes.as_ref();
        let or_api = or_api.map_or("", |_| ", or the API server,");
        let network = || of_network.map_or_else(String::new, |it| format!("; {}", it.message));
        self.current.map(|_| Problem {
            reason: Reason::Suspended,
            message: format!(
                "{node} has no majority of the votes, and keeps its Asterisk suspended for up to {:?}: its calls go on if the other \
                 nodes{or_api} can be reached again in that time{}{by_signal}",
                failover.suspend_limit(),
                network()
            ),
        })
    }
}

impl Controller {
    pub(crate) fn suspension_problem(&self) -> Option<Problem> {
        self.suspension
            .problem(&self.context, self.traffic.vips.problem())
    }

    /// Another node may take the traffic now, so this one stops claiming it.
    pub(crate) fn on_suspended(&mut self, epoch: Epoch, cause: Cause) {
        tracing::warn!(?cause, "Asterisk is suspended");
        self.suspension.current = Some((epoch, cause));
        if !self.context.is_active() {
            self.on_found_suspended(epoch);
        }
        self.context.metrics.suspended.set(1);
        self.traffic.release();
        self.health.pause_sensors();
    }

    /// A new sidecar takes the role's state as for an Asterisk that it finds serving, but claims no traffic.
    fn on_found_suspended(&mut self, epoch: Epoch) {
        self.context.active_epoch = Some(epoch);
        self.settings.manual_requests.on_active();
        self.asterisk.supervisor.on_role(true);
        self.traffic.wait.begin(&mut self.history, epoch, true);
        self.health.update_sensor_role(&self.context);
        self.asterisk.on_active(true);
    }

    pub(crate) fn on_suspension_ended(
        &mut self,
        epoch: Epoch,
        end: SuspensionEnd,
        length: Duration,
    ) {
        let outcome = crd_outcome(end);
        let metrics = &self.context.metrics;
        metrics.suspended.set(0);
        metrics.suspended_seconds.inc_by(length.as_secs_f64());
        count_reason(&metrics.suspensions, outcome.as_str());
        if let Some((served, cause)) = self.suspension.current.take() {
            self.history.on_suspension(&SuspensionRecord {
                time: Time(Timestamp::now() - length),
                node: self.context.config.node.clone(),
                epoch: served.0.cast_signed(),
                cause: crd_cause(cause),
                duration_ms: ceil_ms(length),
                outcome,
                forced: self.context.view().is_forced,
            });
        }
        if end != SuspensionEnd::Resumed {
            let reason = outcome.as_str();
            return tracing::warn!(reason, ?length, "the suspended Asterisk is killed");
        }
        tracing::warn!(?length, "Asterisk is resumed");
        self.traffic.acquire(&self.context, epoch, true);
        self.health.resume_sensors(&self.context);
        if self.asterisk.supervisor.phase() == Phase::Starting {
            // Only now can a new sidecar log in.
            self.serving.on_started(true);
        }
        if length >= TRUNKS_MAY_BE_DROPPED_AFTER {
            self.refresh_trunks();
        }
    }
}

fn crd_outcome(end: SuspensionEnd) -> SuspensionOutcome {
    match end {
        SuspensionEnd::Resumed => SuspensionOutcome::Resumed,
        SuspensionEnd::Limit => SuspensionOutcome::Limit,
        SuspensionEnd::Doubt => SuspensionOutcome::Doubt,
        SuspensionEnd::OtherActive => SuspensionOutcome::OtherActive,
        SuspensionEnd::Leaving => SuspensionOutcome::Leaving,
        SuspensionEnd::Exited => SuspensionOutcome::Exited,
    }
}
