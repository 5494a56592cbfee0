//! The gauges of backups by schedule. On a standby all are 0, unless it cannot use the destination.

use pbx_crds::Reason;
use pbx_crds::backups::BackupsStatus;
use pbx_crds::reason::Mark;
use pbx_support::metrics::register;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Clone)]
pub struct BackupMetrics {
    last_success: Gauge,
    failed: Gauge,
    overdue: Gauge,
}

impl BackupMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        Self {
            last_success: register(
                registry,
                "backup_last_success_timestamp_seconds",
                "On the active, when the newest good backup was completed; 0 while it knows none, and on other nodes",
            ),
            failed: register(
                registry,
                "backup_failed",
                "1 during BackupFailed, BackupIncomplete, BackupDamaged, BackupShrunk or BackupNamesake",
            ),
            overdue: register(registry, "backup_overdue", "1 while a backup is overdue"),
        }
    }

    pub fn set(&self, status: Option<&BackupsStatus>) {
        let has = |reason: &Reason| {
            status.is_some_and(|it| it.problems.iter().any(|it| it.reason == *reason))
        };
        let last = status.and_then(|it| it.last_good_at.as_ref());
        self.last_success
            .set(last.map_or(0, |time| time.0.as_second()));
        let mut faults = Reason::all_with(|row| row.marks.contains(&Mark::UnsureRestore));
        self.failed.set(faults.any(has).into());
        self.overdue.set(has(&Reason::BackupOverdue).into());
    }
}
