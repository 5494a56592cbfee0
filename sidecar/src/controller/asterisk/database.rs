//! What the running Asterisk still has to read from its databases, and the calls that wait for that. `pbx_asterisk::database` does the reading.

use std::time::Duration;

use pbx_asterisk::{BootedAsterisk, BuiltConfig};
use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_health::DatabaseWarning;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::timeout;

use super::AsteriskEvent;
use crate::controller::context::Context;
use crate::controller::health::monitor::HealthState;
use crate::controller::{TaskEvent, now};

/// A promotion that has read the shared tables by then is not reported.
const SLOW_READ: Duration = Duration::from_secs(5);
/// Queues ring once the phones are read, and would log in an older layout until `queue_log` is open. Its database may be away.
const QUEUE_LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a task of this module.
pub enum DatabaseEvent {
    /// The databases that calls need have answered the Asterisk that has begun to serve.
    Answered,
    /// That Asterisk has read the phones of the shared tables.
    PhonesRead,
    /// The modules that loaded without their database have read it.
    ReadAgain,
}

/// It belongs to one run of Asterisk.
#[derive(Default)]
pub(crate) struct DatabaseState {
    promotion: Option<AbortHandle>,
    /// From then on lost calls are recovered: when the databases have answered, or at the limit. `None` until this Asterisk serves.
    calls_wait_until: Option<BootTime>,
    /// While the phones of the shared tables lack their states: from when on that is reported.
    slow_read_at: Option<BootTime>,
    /// While modules lack what they read when they load.
    reading_again: Option<AbortHandle>,
    /// At the last tick, a database that calls need was away or unread.
    was_away: bool,
}

impl Drop for DatabaseState {
    fn drop(&mut self) {
        for task in self.promotion.iter().chain(&self.reading_again) {
            task.abort();
        }
    }
}

impl DatabaseState {
    /// This Asterisk serves. A reload of PJSIP registers the trunks, so it waits if they do.
    pub(crate) fn serve(
        &mut self,
        context: &Context,
        config: BuiltConfig,
        booted: BootedAsterisk,
        holds_trunks: bool,
    ) {
        let limit = context.config.file.calls.reconnect_timeout();
        self.calls_wait_until.get_or_insert(now().after(limit));
        let reads_phones = !holds_trunks && config.snapshot.databases.shared.has_phones();
        self.slow_read_at = reads_phones.then(|| now().after(SLOW_READ));
        let events = context.task_events.clone();
        let (node, nodes) = (context.config.node.clone(), context.config.names.clone());
        let task = spawn_local(async move {
            config.show_shared_tables(&booted).await;
            // Calls that wait would have their phones connect again, only to be refused.
            let reads_first =
                !holds_trunks && config.snapshot.databases.shared.needs_reload_for_phones();
            let (has_all_aors, has_queue_log) = (Notify::new(), Notify::new());
            let send = async |event| {
                let event = TaskEvent::Asterisk(AsteriskEvent::Database(event));
                let _ = events.send(event).await;
            };
            let for_calls = async {
                config.wait_for_needed_databases().await;
                if reads_first {
                    has_all_aors.notified().await;
                }
                send(DatabaseEvent::Answered).await;
                config.remove_dead_contacts(&node, &nodes).await;
            };
            let read = async {
                if !holds_trunks {
                    let _ = timeout(QUEUE_LOG_TIMEOUT, has_queue_log.notified()).await;
                    config.read_shared_tables(&has_all_aors).await;
                    send(DatabaseEvent::PhonesRead).await;
                }
            };
            let open_queue_log = async {
                config.open_queue_log().await;
                has_queue_log.notify_one();
            };
            tokio::join!(for_calls, read, open_queue_log);
        });
        if let Some(earlier) = self.promotion.replace(task.abort_handle()) {
            earlier.abort();
        }
    }

    /// Asterisk has started or reloaded while a database was away.
    pub(crate) fn read_again(&mut self, context: &Context, config: BuiltConfig) {
        tracing::warn!(
            "Asterisk has loaded modules without their database: they read it when it is back"
        );
        let task = context.spawn(async move {
            config.read_databases_again().await;
            TaskEvent::Asterisk(AsteriskEvent::Database(DatabaseEvent::ReadAgain))
        });
        if let Some(earlier) = self.reading_again.replace(task) {
            earlier.abort();
        }
    }

    /// Asterisk takes a queue whose table it cannot read for deleted, with its dynamic members (`find_queue_by_name_rt`). AstDB still has those.
    pub(crate) fn restore_members_on_return(&mut self, health: &HealthState) {
        let is_away = self.is_unread() || health.assessment().database_fault.is_some();
        let is_back = std::mem::replace(&mut self.was_away, is_away) && !is_away;
        let sensors = health.sensor_context();
        if is_back
            && sensors.databases.has_persistent_members
            && let Some(process) = &sensors.asterisk
        {
            process.queue_members_lost.notify_one();
        }
    }

    pub(crate) fn on_event(&mut self, event: &DatabaseEvent) {
        match event {
            DatabaseEvent::Answered => self.calls_wait_until = self.calls_wait_until.map(|_| now()),
            DatabaseEvent::PhonesRead => self.slow_read_at = None,
            DatabaseEvent::ReadAgain => self.reading_again = None,
        }
    }

    /// Whether modules lack what they read when they load.
    pub(crate) fn is_unread(&self) -> bool {
        self.reading_again.is_some()
    }

    /// Whether calls that need a database are left as they are. A standby counts as waiting, since the calls' thread may learn of a promotion first.
    pub(crate) fn holds_calls(&self) -> bool {
        self.calls_wait_until.is_none_or(|until| now() < until)
    }

    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        let deadlines = [self.calls_wait_until, self.slow_read_at];
        deadlines
            .into_iter()
            .flatten()
            .filter(|at| now() < *at)
            .min()
    }

    pub(crate) fn warning(
        &self,
        node: &str,
        of_sensor: Option<&DatabaseWarning>,
    ) -> Option<Problem> {
        let message = match of_sensor {
            Some(DatabaseWarning::RefusesRecords(why)) => format!(
                "Asterisk on {node}: {why}; Asterisk's log has the statement, and the database's the error: unless the database was only read-only while the role moved, mend that table or the back end's file (a column such as `end` needs quoted_identifiers); this ends after a new call whose record is not refused"
            ),
            Some(DatabaseWarning::Unreachable(why)) => format!(
                "Asterisk on {node} gets nothing from the database {why}; calls go on, but what they read or save there may be missing: mend that database, its tables, or the way to it"
            ),
            None if self.is_unread() => format!(
                "Asterisk on {node} has loaded modules while their database was away: they are reloaded when it answers"
            ),
            None if self.slow_read_at.is_some_and(|at| at <= now()) => format!(
                "Asterisk on {node} is still reading the phones from the database; until that ends, their requests may wait, and lamps and queues may take them for unavailable: if it takes minutes, see whether the database is slow, or has a table of contacts without an index for LIKE on its id"
            ),
            None => return None,
        };
        Some(Problem {
            reason: Reason::DatabaseDegraded,
            message,
        })
    }
}

/// The problem of a node whose calls fail for `why`. `obstacle` says why an active keeps the role.
pub(crate) fn unreachable_problem(node: &str, why: &str, obstacle: Option<&str>) -> Problem {
    let obstacle = obstacle.map_or_else(String::new, |it| format!("; the role stays: {it}"));
    Problem {
        reason: Reason::DatabaseUnreachable,
        message: format!(
            "Asterisk on {node} gets nothing from a database that calls use ({why}): mend the database, the way to it, or its login{obstacle}"
        ),
    }
}
