//! The gauges of backups by schedule. On a standby all are 0, unless it cannot use the destination.

use pbx_crds::backups::{
    BACKUP_DAMAGED, BACKUP_FAILED, BACKUP_INCOMPLETE, BACKUP_NAMESAKE, BACKUP_OVERDUE,
    BACKUP_SHRUNK, BackupsStatus,
};
use pbx_support::metrics::register;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The reasons for which a restore might not bring what the owner expects.
const FAULTS: [&str; 5] = [
    BACKUP_FAILED,
    BACKUP_INCOMPLETE,
    BACKUP_DAMAGED,
    BACKUP_SHRUNK,
    BACKUP_NAMESAKE,
];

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
                "When the newest good backup was completed",
            ),
            failed: register(
                registry,
                "backup_failed",
                "1 while the last backup has failed or is incomplete, or the archives have another fault",
            ),
            overdue: register(registry, "backup_overdue", "1 while a backup is overdue"),
        }
    }

    pub fn set(&self, status: Option<&BackupsStatus>) {
        let has =
            |reason| status.is_some_and(|it| it.problems.iter().any(|it| it.reason == reason));
        let last = status.and_then(|it| it.last_good_at.as_ref());
        self.last_success
            .set(last.map_or(0, |time| time.0.as_second()));
        self.failed.set(FAULTS.into_iter().any(has).into());
        self.overdue.set(has(BACKUP_OVERDUE).into());
    }
}
