//! Whether this node's Asterisk could work on requests now. An idle one answers its sensors while all that requests need is stalled, so this
//! uses each of those things once: the databases, each table, the spool, DNS, and the locks of a call.

use std::convert::Infallible;
use std::time::Duration;

use pbx_asterisk::BuiltConfig;
use pbx_asterisk::ami_client::SequentialAmi;
use pbx_asterisk::backlog::SipQueues;
use pbx_asterisk::database::{DatabaseError, QUERY_TIMEOUT};
use pbx_support::clock::now;
use pbx_support::clock::sliced_timeout::SlicedTimeout;
use tokio::task::spawn_blocking;

use super::super::node_state::SensorContext;
use super::super::score::Verdict;
use super::super::standby_check::Answer;
use super::ami_sensors::ProbeState;
use super::{call_setup, sip, writable};

/// As long as the active's SIP probe waits.
const STEP_TIMEOUT: Duration = Duration::from_millis(650);
/// How often the queues of SIP are read. The failover after a deadlock waits for a second reading.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(100);
/// About as many as a REGISTER makes. So the queues are watched for this many times the duration of a query.
const QUERIES_PER_REQUEST: u32 = 10;
/// The sidecar's query reads no row, so it stays fast while a missing index or a slow disk delays those of requests.
const MIN_BACKLOG_WATCH: Duration = Duration::from_secs(2);
/// Shorter than the 5 s of a DNS timeout, whose end would look like progress.
const MAX_BACKLOG_WATCH: Duration = Duration::from_secs(4);

/// What is probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The databases that calls need: for the active itself.
    Databases,
    /// Also those of call records: for an active that sets up no call.
    AllDatabases,
    /// The databases that calls need, and whether the active, which misses its probes, is only busy.
    Backlog,
    /// All that calls need.
    Calls,
    /// Also what can stop SIP, but not AMI: a database of call records, whose backlog Asterisk takes for overload, DNS, and the locks of a call.
    Sip,
}

impl Scope {
    fn includes(self, is_needed_by_calls: bool) -> bool {
        is_needed_by_calls || matches!(self, Self::Sip | Self::AllDatabases)
    }

    fn is_of_active(self) -> bool {
        matches!(self, Self::Databases | Self::AllDatabases | Self::Backlog)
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
        let ami = process.built_config.sequential_ami();
        let answer = self.step(Answer::Down, ami.action(action, &[])).await;
        answer.map_err(|_| Answer::Down)?;
        let began_at = now();
        self.query_databases(&process.built_config).await?;
        if self.scope == Scope::Backlog && self.is_busy(&ami, now().since(began_at)).await {
            return Err(Answer::Busy);
        }
        self.query_tables(&process.built_config, &ami).await;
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
            let setup = call_setup::probe(&ami);
            let setup = self.step(stalled("the set-up of a call"), setup).await;
            setup.map_err(|_| Answer::Down)?;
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

    async fn query_databases(&self, config: &BuiltConfig) -> Result<(), Answer> {
        let databases = &self.context.databases;
        for connection in databases
            .connections
            .iter()
            .filter(|it| self.scope.includes(it.is_needed))
        {
            let what = format!("the database {}", connection.name);
            if let Err(DatabaseError::Failed(why)) = self
                .query(config, &what, config.ask_database(connection))
                .await
                && connection.is_needed
            {
                return Err(Answer::Refused(format!(
                    "the database {}: {why}",
                    connection.name
                )));
            }
        }
        Ok(())
    }

    /// An error does not count: extconfig.conf may name a table that nobody has made.
    async fn query_tables(&self, config: &BuiltConfig, ami: &SequentialAmi) {
        let tables = self.context.databases.tables.iter();
        for table in tables.filter(|it| self.scope.includes(it.is_needed)) {
            let command = [("Command", &*table.command)];
            let _ = self
                .query(
                    config,
                    &format!("the database's table {}", table.name),
                    ami.action("Command", &command),
                )
                .await;
        }
    }

    /// Whether Asterisk finishes a SIP message that has waited.
    async fn is_busy(&self, ami: &SequentialAmi, query_time: Duration) -> bool {
        let before = self.step(Answer::Down, SipQueues::read(ami)).await;
        let until = now().after(
            if self.context.databases.is_needed() && before.has_backlog() {
                (query_time * QUERIES_PER_REQUEST).clamp(MIN_BACKLOG_WATCH, MAX_BACKLOG_WATCH)
            } else {
                Duration::ZERO
            },
        );
        loop {
            tokio::time::sleep(BACKLOG_INTERVAL).await;
            let queues = self.step(Answer::Down, SipQueues::read(ami)).await;
            let is_busy = queues.has_progressed_since(&before);
            if is_busy || now() >= until {
                return is_busy;
            }
        }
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
        let ami = config.sequential_ami();
        loop {
            SlicedTimeout::wait(STEP_TIMEOUT, std::future::pending::<()>()).await;
            let answer = self.step(Answer::Down, ami.action("Ping", &[])).await;
            (self.report)(answer.map_or(Answer::Down, |_| stalled(what)));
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
