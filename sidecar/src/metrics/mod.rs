//! Counters and gauges of a sidecar, in OpenMetrics text. What changes with every beat is an atomic; nothing here is locked.

mod ami_hub;
mod backups;
#[cfg(test)]
mod sample_tests;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

pub use ami_hub::AmiHubMetrics;
pub use backups::BackupMetrics;
use pbx_calls::metrics::CallMetrics;
use pbx_crds::report::Report;
use pbx_health::metrics::HealthMetrics;
use pbx_peer::heartbeat::metrics::HeartbeatMetrics;
use pbx_replication::metrics::ReplicationMetrics;
use pbx_support::metrics::{Reason, register};
use pbx_vip::metrics::FenceMetrics;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, PartialEq, Eq, Hash, prometheus_client::encoding::EncodeLabelSet)]
struct ProblemLabel {
    reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, prometheus_client::encoding::EncodeLabelSet)]
struct CauseLabel {
    cause: String,
}

/// All metrics of a sidecar.
#[derive(Clone)]
pub struct Metrics {
    pub heartbeat: HeartbeatMetrics,
    pub replication: ReplicationMetrics,
    pub backups: BackupMetrics,
    /// 1 while this node serves.
    pub active: Gauge,
    /// 1 while it serves, and knows of nothing that keeps phones from an answer.
    pub answering: Gauge,
    /// 1 while this node is paused for maintenance.
    pub paused: Gauge,
    /// The highest epoch seen.
    pub epoch: Gauge,
    /// Changes of roles by cause, as the ledger has them.
    pub role_changes: Family<Reason, Gauge>,
    /// Starts of Asterisk.
    pub asterisk_starts: Counter,
    /// Restarts of the active's Asterisk in place.
    pub asterisk_restarts: Counter,
    /// 1 while this node's Asterisk is suspended.
    pub suspended: Gauge,
    /// 1 while this node serves without a majority: forced, or by `onQuorumLoss: Continue`.
    pub without_quorum: Gauge,
    /// Suspensions that have ended, by outcome.
    pub suspensions: Family<Reason, Counter>,
    /// Their total length.
    pub suspended_seconds: Counter<f64, AtomicU64>,
    /// 1 while this node is active and another could take over.
    pub redundant: Gauge,
    /// Kinds of data that have a problem, by its reason.
    pub data_problems: Family<Reason, Gauge>,
    /// 1 for each present problem, by its reason.
    problems: Family<ProblemLabel, Gauge>,
    /// The deadtime in force, with its cause.
    deadtime_seconds: Family<CauseLabel, Gauge<f64, AtomicU64>>,
    /// Calls to the API, by outcome.
    pub api_calls: Family<Reason, Counter>,
    /// Events of the floating addresses' fence.
    pub fence: FenceMetrics,
    /// Times that another machine claimed a floating address of this active node.
    pub address_conflicts: Counter,
    /// Runs of `check` and `take`, by outcome.
    pub address_commands: Family<Reason, Counter>,
    /// 1 while this node is active and does not have the address of those commands.
    pub address_elsewhere: Gauge,
    /// 1 while `check` fails.
    pub address_check_failing: Gauge,
    /// Actions that were asked for by HTTP, by outcome.
    pub actions: Family<Reason, Counter>,
    /// Clients that were dropped, by reason.
    pub clients_dropped: Family<Reason, Counter>,
    /// Incoming peer streams that were refused, by reason.
    pub peer_streams_refused: Family<Reason, Counter>,
    /// Messages that found their queue full.
    pub queue_full: Counter,
    /// Moves that were not made, by reason.
    pub suppressed: Family<Reason, Counter>,
    /// Calls of hooks, by outcome.
    pub hooks: Family<Reason, Counter>,
    /// Health, and what it comes from.
    pub health: HealthMetrics,
    pub ami_hub: AmiHubMetrics,
    /// Calls that a planned move waits for.
    pub calls_left: Gauge,
    /// Calls, and what phones have subscribed to.
    pub calls: CallMetrics,
    /// Digest of this node's ledger, sent with every beat.
    pub ledger_digest: Arc<AtomicU64>,
    /// When the core's loop made its last step, boot time in nanoseconds: `/healthz` checks nothing else.
    pub last_step_at_ns: Arc<AtomicU64>,
    registry: Arc<Registry>,
}

impl Metrics {
    /// All at zero; `peers` are all nodes that may ever come, by seat (none for the own), `links` the names of the links.
    #[expect(clippy::too_many_lines, reason = "one entry for each metric")]
    pub fn new(peers: &[Option<&str>], links: &[Option<&str>]) -> Self {
        let mut registry = Registry::with_prefix("pbxha");
        let ami_hub = AmiHubMetrics::default();
        registry.register_collector(Box::new(ami_hub.clone()));
        let metrics_registry = &mut registry;
        Self {
            ami_hub,
            heartbeat: HeartbeatMetrics::new(metrics_registry, peers, links),
            replication: ReplicationMetrics::new(metrics_registry),
            backups: BackupMetrics::new(metrics_registry),
            fence: FenceMetrics::new(metrics_registry),
            active: register(metrics_registry, "active", "1 while this node serves"),
            answering: register(
                metrics_registry,
                "answering",
                "1 while this node serves, and knows of nothing that keeps phones from an answer",
            ),
            paused: register(
                metrics_registry,
                "paused",
                "1 while this node is paused for maintenance",
            ),
            epoch: register(metrics_registry, "epoch", "Highest epoch seen"),
            role_changes: register(
                metrics_registry,
                "role_changes",
                "Changes of the active that this node knows, by cause",
            ),
            asterisk_starts: register(metrics_registry, "asterisk_starts", "Starts of Asterisk"),
            asterisk_restarts: register(
                metrics_registry,
                "asterisk_restarts",
                "Restarts of the active's Asterisk in place",
            ),
            suspended: register(
                metrics_registry,
                "suspended",
                "1 while Asterisk is suspended",
            ),
            without_quorum: register(
                metrics_registry,
                "without_quorum",
                "1 while this node is forced, or serves by onQuorumLoss: Continue",
            ),
            suspensions: register(
                metrics_registry,
                "suspensions",
                "Suspensions that have ended, by outcome",
            ),
            suspended_seconds: register(
                metrics_registry,
                "suspended_seconds",
                "Total length of the suspensions that have ended",
            ),
            redundant: register(
                metrics_registry,
                "redundant",
                "1 while active and another could take over",
            ),
            data_problems: register(
                metrics_registry,
                "data_problems",
                "Kinds of this node's data that have a problem, by reason",
            ),
            problems: register(
                metrics_registry,
                "problem",
                "1 for each problem of this node",
            ),
            deadtime_seconds: register(
                metrics_registry,
                "deadtime_seconds",
                "The deadtime in force, with its cause: Configured, LateBeats, SlowLink, Pause",
            ),
            api_calls: register(
                metrics_registry,
                "api_calls",
                "API calls for the Lease: Answered, Failed",
            ),
            address_conflicts: register(
                metrics_registry,
                "address_conflicts",
                "Times that another machine claimed a floating address of this active node",
            ),
            address_commands: register(
                metrics_registry,
                "address_commands",
                "Runs of check and take: Here, Elsewhere, CheckFailed, TakeAccepted, TakeFailed",
            ),
            address_elsewhere: register(
                metrics_registry,
                "address_elsewhere",
                "1 during AddressElsewhere",
            ),
            address_check_failing: register(
                metrics_registry,
                "address_check_failing",
                "1 during CommandFailed",
            ),
            actions: register(
                metrics_registry,
                "actions",
                "Actions asked for by HTTP: Begun, or the reason of the refusal",
            ),
            clients_dropped: register(
                metrics_registry,
                "doors_dropped",
                "Clients of the doors that were dropped, by reason",
            ),
            peer_streams_refused: register(
                metrics_registry,
                "channel_refused",
                "TCP connections to the heartbeat port that were refused or failed",
            ),
            queue_full: register(
                metrics_registry,
                "queue_full",
                "Messages inside the sidecar that found their queue full. It should stay 0",
            ),
            suppressed: register(
                metrics_registry,
                "moves_suppressed",
                "Moves that were not made, by reason",
            ),
            hooks: register(
                metrics_registry,
                "hooks",
                "Calls of hooks: Told, QueueFull, StartFailed, CommandFailed, TimedOut, PostFailed",
            ),
            health: HealthMetrics::new(metrics_registry),
            calls_left: register(
                metrics_registry,
                "calls_left",
                "Calls that a planned move waits for",
            ),
            calls: CallMetrics::new(metrics_registry),
            ledger_digest: Arc::default(),
            last_step_at_ns: Arc::default(),
            registry: Arc::new(registry),
        }
    }

    /// The report has changed. A scrape in between misses no problem that stays.
    pub fn set_problems(&self, before: &Report, now: &Report) {
        let labels = |report: &Report| -> Vec<ProblemLabel> {
            let of_backups = report.backups.iter().flat_map(|it| &it.problems);
            let reasons = report
                .problems
                .iter()
                .chain(of_backups)
                .map(|it| &it.reason);
            reasons
                .filter(|it| it.needs_attention())
                .map(|it| ProblemLabel {
                    reason: it.to_string(),
                })
                .collect()
        };
        let present = labels(now);
        for label in &present {
            self.problems.get_or_create(label).set(1);
        }
        for label in labels(before).iter().filter(|it| !present.contains(it)) {
            self.problems.remove(label);
        }
    }

    /// The report has changed.
    pub fn set_deadtime(&self, before: &Report, now: &Report) {
        let label = |report: &Report| {
            let cause = report.deadtime.as_ref()?.cause.clone();
            Some(CauseLabel { cause })
        };
        if let Some((label, deadtime)) = label(now).zip(now.deadtime.as_ref()) {
            let seconds = deadtime.in_force.get().as_secs_f64();
            self.deadtime_seconds.get_or_create(&label).set(seconds);
        }
        if let Some(former) = label(before).filter(|it| Some(it) != label(now).as_ref()) {
            self.deadtime_seconds.remove(&former);
        }
    }

    /// The text of `/metrics`.
    pub fn text(&self) -> String {
        let mut text = String::new();
        encode(&mut text, &self.registry).expect("writing to a String does not fail");
        text
    }
}
