//! The sensor Database: one query on each connection, and a look at whether call records are refused.
//!
//! A query that has no answer blocks a thread of Asterisk and a connection of its pool. So the next readings wait for that same query.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{FutureExt as _, LocalBoxFuture, join_all};
use pbx_asterisk::BuiltConfig;
use pbx_asterisk::database::{DatabaseError, QUERY_TIMEOUT};
use pbx_asterisk::refused_records::{Calls, Refusal, RefusedRecords};
use pbx_asterisk_config::Connection;
use pbx_core::BootTime;
use pbx_support::clock::now;
use pbx_support::clock::sliced_timeout::SlicedTimeout;

use super::super::node_state::SensorContext;
use super::super::score::{Reading, Verdict};

/// A connection that calls do not need warns after so many failures in a row.
const FAILURES_TO_WARN: u32 = 2;

type Answer = Result<(), DatabaseError>;

#[derive(Default)]
pub(super) struct DatabaseProbe {
    /// The run of Asterisk that the sessions belong to.
    process: u64,
    /// By the connection's name.
    sessions: BTreeMap<String, Session>,
    records: RefusedRecords,
}

#[derive(Default)]
struct Session {
    unanswered: Option<(BootTime, LocalBoxFuture<'static, Answer>)>,
    failures: u32,
    /// Of this outage. While the next attempt to connect runs, the status keeps it.
    last_error: Option<String>,
}

impl DatabaseProbe {
    pub(super) async fn read(&mut self, context: &SensorContext, limit: Duration) -> Reading {
        let process = context
            .asterisk
            .as_ref()
            .expect("it is read only while Asterisk runs");
        let mut sessions = std::mem::take(&mut self.sessions);
        if std::mem::replace(&mut self.process, process.number) != process.number {
            sessions.clear();
            self.records = RefusedRecords::default();
        }
        let readings = context.databases.connections.iter().map(|connection| {
            let mut session = sessions.remove(&connection.name).unwrap_or_default();
            async move {
                let reading = session.read(&process.built_config, connection, limit).await;
                ((connection.name.clone(), session), reading)
            }
        });
        let (sessions, readings): (_, Vec<_>) = join_all(readings).await.into_iter().unzip();
        self.sessions = sessions;
        let order = [
            Verdict::Silent,
            Verdict::Critical,
            Verdict::Warning,
            Verdict::Unreadable,
            Verdict::Good,
            Verdict::Skipped,
        ];
        let worst = readings
            .into_iter()
            .min_by_key(|it| order.iter().position(|verdict| *verdict == it.verdict));
        let Some(worst) = worst else {
            return Reading::new(Verdict::Skipped, "the files name no database");
        };
        let config = &process.built_config;
        let is_reachable = self.sessions.values().all(|it| it.failures == 0);
        let refusal = Refusal::last_in(&config.snapshot.log_channel());
        self.records
            .on_log(refusal, is_reachable && !context.is_database_read_only);
        if is_reachable
            && self.records.message().is_some()
            && let Some(Some(calls)) =
                SlicedTimeout::wait(limit, Calls::read(&config.sequential_ami())).await
        {
            self.records
                .on_calls(now(), calls, context.databases.batch_time);
        }
        match self.records.message() {
            Some(message) if worst.verdict.is_harmless() => Reading {
                has_refused_records: true,
                ..Reading::new(Verdict::Warning, message)
            },
            _ => worst,
        }
    }
}

impl Session {
    async fn read(
        &mut self,
        config: &Arc<BuiltConfig>,
        connection: &Connection,
        limit: Duration,
    ) -> Reading {
        let earlier = self
            .unanswered
            .take()
            .filter(|(at, _)| now().since(*at) < QUERY_TIMEOUT);
        let (asked_at, mut query) = earlier
            .unwrap_or_else(|| (now(), ask(config.clone(), connection.clone()).boxed_local()));
        let (verdict, why) = match SlicedTimeout::wait(limit, &mut query).await {
            None => {
                self.unanswered = Some((asked_at, query));
                let why = self
                    .last_error
                    .as_deref()
                    .unwrap_or("a query has no answer");
                (Verdict::Silent, why.to_owned())
            }
            Some(answer) => {
                self.last_error = None;
                match answer {
                    Ok(()) => (Verdict::Good, "answered".to_owned()),
                    Err(DatabaseError::Failed(why)) => {
                        (Verdict::Critical, self.last_error.insert(why).clone())
                    }
                    Err(DatabaseError::NoTable(why)) => (Verdict::Warning, why),
                    // AMI's own sensors judge AMI, and the status names a missing module.
                    Err(DatabaseError::NotAsked(error)) => (Verdict::Skipped, error.to_string()),
                }
            }
        };
        self.failures = if verdict.is_harmless() {
            0
        } else {
            self.failures.saturating_add(1)
        };
        let verdict = match self.failures {
            _ if connection.is_needed || verdict.is_harmless() => verdict,
            FAILURES_TO_WARN.. => Verdict::Warning,
            _ => Verdict::Good,
        };
        Reading::new(verdict, format!("{}: {why}", connection.name))
    }
}

/// It owns its arguments, since the query may outlast a reading.
async fn ask(config: Arc<BuiltConfig>, connection: Connection) -> Answer {
    config.ask_database(&connection).await
}
