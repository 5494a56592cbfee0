//! Whether this node's Asterisk could work on requests now. An idle one answers its sensors while all that requests need is stalled, so this
//! uses each of those things once: the databases, each table, the spool and DNS.

use std::convert::Infallible;
use std::time::Duration;

use pbx_asterisk::BuiltConfig;
use pbx_asterisk::ami_client::SequentialAmi;
use pbx_asterisk::backlog::works_off_sip;
use pbx_asterisk::database::{DatabaseError, QUERY_TIMEOUT};
use pbx_support::clock::sliced_timeout::SlicedTimeout;
use tokio::task::spawn_blocking;

use super::super::node_state::SensorContext;
use super::super::score::Verdict;
use super::super::standby_check::{Answer, LOCK_MARGIN};
use super::ami_sensors::ProbeState;
use super::{sip, writable};

/// As long as the active's SIP probe waits.
const STEP_TIMEOUT: Duration = Duration::from_millis(650);
/// How long the queues of SIP are watched. It delays the failover after a deadlock. With a database, that waits for [`LOCK_MARGIN`] anyway.
const BACKLOG_WINDOW: Duration = Duration::from_millis(100);

/// What is probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The databases that calls need: for the active itself.
    Databases,
    /// Also whether the active, which misses its probes, is only busy.
    Backlog,
    /// All that calls need.
    Calls,
    /// Also what can stop SIP, but not AMI: a database of call records, whose backlog Asterisk takes for overload, and DNS.
    Sip,
}

impl Scope {
    fn is_of_active(self) -> bool {
        matches!(self, Self::Databases | Self::Backlog)
    }
}

/// Probes once. `report` gets an answer as soon as a step is overdue, and the last one at the end.
pub async fn probe(context: SensorContext, scope: Scope, report: impl Fn(Answer)) {
    let steps = Steps {
        context: &context,
        scope,
        report: &report,
    };
    if let Ok(result) = tokio::time::timeout(QUERY_TIMEOUT, steps.run()).await {
        report(result.err().unwrap_or(Answer::Fit));
    }
}

struct Steps<'a, R> {
    context: &'a SensorContext,
    scope: Scope,
    report: &'a R,
}

impl<R: Fn(Answer)> Steps<'_, R> {
    async fn run(&self) -> Result<(), Answer> {
        let process = self.context.asterisk.as_ref().ok_or(Answer::Down)?;
        let action = if self.scope.is_of_active() {
            "Ping"
        } else {
            "CoreShowChannels"
        };
        let connect = async {
            let mut ami = process.built_config.connect_sensor().await.ok()?;
            ami.action(action, &[]).await.ok().map(|_| ami)
        };
        let mut ami = self.step(Answer::Down, connect).await.ok_or(Answer::Down)?;
        self.query_databases(&process.built_config, &mut ami)
            .await?;
        if self.scope == Scope::Backlog {
            let window = if self.context.databases.is_needed() {
                LOCK_MARGIN
            } else {
                BACKLOG_WINDOW
            };
            let watch = SlicedTimeout::wait(window + STEP_TIMEOUT, works_off_sip(&mut ami, window));
            if watch.await.ok_or(Answer::Down)? == Some(true) {
                return Err(Answer::Busy);
            }
        }
        if self.scope.is_of_active() {
            return Ok(());
        }
        if self.context.databases.has_identifies {
            let list = ami.action("Command", &[("Command", "pjsip show identifies")]);
            let _ = self
                .step(stalled("DNS, for the hosts of the identify objects"), list)
                .await;
        }
        if let Some(root) = self.context.file_system.clone() {
            let _ = self
                .step(
                    stalled("the disk"),
                    spawn_blocking(move || writable::read(&root, "")),
                )
                .await;
        }
        if self.scope == Scope::Sip {
            // PJSIP resolves this name for each call (`pj_gethostip`).
            let name = rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned();
            let _ = self
                .step(
                    stalled("DNS, for the machine's own name"),
                    tokio::net::lookup_host((name, 0)),
                )
                .await;
        }
        let mut state = ProbeState::default();
        match SlicedTimeout::wait(
            STEP_TIMEOUT,
            sip::read(&mut state, self.context, STEP_TIMEOUT),
        )
        .await
        {
            Some(reading) if reading.verdict == Verdict::Critical => Err(Answer::Down),
            Some(_) => Ok(()),
            None => Err(stalled("Asterisk's SIP")),
        }
    }

    async fn query_databases(
        &self,
        config: &BuiltConfig,
        ami: &mut SequentialAmi,
    ) -> Result<(), Answer> {
        let databases = &self.context.databases;
        let is_wanted = |is_needed| is_needed || self.scope == Scope::Sip;
        for connection in databases
            .connections
            .iter()
            .filter(|it| is_wanted(it.is_needed))
        {
            let what = format!("the database {}", connection.name);
            if let Err(DatabaseError::Failed(why)) = self
                .query(config, &what, config.ask_database(ami, connection))
                .await
                && connection.is_needed
            {
                return Err(Answer::Refused(format!(
                    "the database {}: {why}",
                    connection.name
                )));
            }
        }
        // An error does not count: extconfig.conf may name a table that nobody has made.
        for table in databases.tables.iter().filter(|it| is_wanted(it.is_needed)) {
            let command = [("Command", &*table.command)];
            let _ = self
                .query(
                    config,
                    &format!("the database's table {}", table.name),
                    ami.action("Command", &command),
                )
                .await;
        }
        Ok(())
    }

    /// A [step](Self::step) that waits for the database `what`.
    async fn query<T>(
        &self,
        config: &BuiltConfig,
        what: &str,
        query: impl Future<Output = T>,
    ) -> T {
        if !self.scope.is_of_active() {
            return self.step(stalled(what), query).await;
        }
        tokio::select! {
            biased;
            result = query => result,
            never = Box::pin(self.report_while_overdue(config, what)) => match never {},
        }
    }

    /// An Asterisk that hangs answers no query either. So the database is at fault only while another session gets an answer.
    async fn report_while_overdue(&self, config: &BuiltConfig, what: &str) -> Infallible {
        let mut session = None;
        loop {
            SlicedTimeout::wait(STEP_TIMEOUT, std::future::pending::<()>()).await;
            let ping = async {
                let mut ami = match session {
                    Some(ami) => ami,
                    None => config.connect_sensor().await.ok()?,
                };
                ami.action("Ping", &[]).await.ok().map(|_| ami)
            };
            session = self.step(Answer::Down, ping).await;
            (self.report)(session.as_ref().map_or(Answer::Down, |_| stalled(what)));
        }
    }

    /// An overdue step is awaited all the same, since another probe would block another thread.
    async fn step<T>(&self, if_overdue: Answer, step: impl Future<Output = T>) -> T {
        tokio::pin!(step);
        if let Some(result) = SlicedTimeout::wait(STEP_TIMEOUT, &mut step).await {
            return result;
        }
        (self.report)(if_overdue);
        step.await
    }
}

fn stalled(what: &str) -> Answer {
    Answer::Stalled(format!("{what} does not answer"))
}
