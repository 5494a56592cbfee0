//! Has Asterisk write the call detail record of a dead Asterisk's call, through the user's own CDR and CEL back ends, and the lines of `queue_log` that
//! `app_queue` cannot write. A record waits until an Asterisk has taken it; one that is given up is logged, counted and shown in the status.
//!
//! Asterisk writes records only for channels, and refuses to change their times. So a Local channel is answered and hung up, and the true times go
//! into the userfield.

use std::time::Duration;

use pbx_asterisk::AsteriskProcess;
use pbx_asterisk::ami_client::{Ami, AmiError};
use pbx_call_state::cdr::Cdr;
use pbx_call_state::leg_store::MAX_LEGS;
use pbx_call_state::snapshot::QueueLogEntry;
use pbx_support::clock::now;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::dialplan::add_steps;
use crate::metrics::CallMetrics;

/// The pause between two records, which leaves Asterisk time for new calls.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before the first record, while the phones of lost calls dial again.
const FIRST_WRITE_DELAY: Duration = Duration::from_secs(1);
/// A replicated database takes writes some seconds after a takeover, and Asterisk drops a record that it refuses.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(30);
const AMI_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A reload of the dialplan may cause a refusal. A missing module causes every one.
const MAX_REFUSALS: u32 = 3;
const CONTEXT: &str = "pbxha-records";
/// Not the extension `h`, which Asterisk runs after a hangup.
const EXTENSION_PATTERN: &str = "_[0-9A-Za-gi-z+*#]!";
/// CEL reads the channel's userfield, not the CDR's.
const STEPS: [(&str, &str); 4] = [
    (
        "ExecIf",
        "${LEN(${PBXHA_FIELD})}?Set(CDR(${PBXHA_FIELD})=${PBXHA_FILE})",
    ),
    ("Set", "CDR(userfield)=${PBXHA_RECORD}"),
    ("Set", "CHANNEL(userfield)=${PBXHA_RECORD}"),
    // Asterisk reads the 0 as a delay. The collector of call records reads the rest, as `lastdata`.
    ("Answer", "0 billsec=${PBXHA_BILLSEC}"),
];

#[derive(Debug)]
pub enum Record {
    Cdr(Cdr),
    QueueLog(QueueLogEntry),
}

/// The queues of records. Lines of `queue_log` have their own, since Asterisk dates them when it writes them.
#[derive(Clone)]
pub struct RecordWriter {
    cdrs: mpsc::Sender<Record>,
    queue_log: mpsc::Sender<Record>,
    metrics: CallMetrics,
}

impl RecordWriter {
    /// Writes through whichever Asterisk runs on this node.
    pub fn start(
        asterisk: &watch::Receiver<Option<AsteriskProcess>>,
        is_database_read_only: &watch::Receiver<bool>,
        metrics: CallMetrics,
    ) -> Self {
        let [cdrs, queue_log] = [
            [FIRST_WRITE_DELAY, WRITE_INTERVAL, DATABASE_TIMEOUT],
            [Duration::ZERO; 3],
        ]
        .map(|[first_delay, interval, database_timeout]| {
            let (sender, records) = mpsc::channel(MAX_LEGS);
            let (asterisk, is_read_only) = (asterisk.clone(), is_database_read_only.clone());
            let connect = move || {
                let (asterisk, mut is_read_only) = (asterisk.clone(), is_read_only.clone());
                async move {
                    let _ = timeout(database_timeout, is_read_only.wait_for(|it| !it)).await;
                    connect(asterisk).await
                }
            };
            tokio::spawn(write_all(
                records,
                connect,
                [first_delay, interval],
                metrics.clone(),
            ));
            sender
        });
        Self {
            cdrs,
            queue_log,
            metrics,
        }
    }

    pub fn push(&self, record: Record) {
        let queue = match record {
            Record::Cdr(_) => &self.cdrs,
            Record::QueueLog(_) => &self.queue_log,
        };
        match queue.try_send(record) {
            Ok(()) => drop(self.metrics.records_waiting.inc()),
            Err(error) => give_up(&self.metrics, &error.into_inner(), "QueueFull"),
        }
    }
}

async fn connect(mut asterisk: watch::Receiver<Option<AsteriskProcess>>) -> Option<Ami> {
    let process = asterisk.wait_for(Option::is_some).await.ok()?.clone()?;
    process
        .built_config
        .connect_without_events(AMI_TIMEOUT)
        .await
        .ok()
}

/// Holds a connection only while records wait.
async fn write_all<F: Future<Output = Option<Ami>>>(
    mut records: mpsc::Receiver<Record>,
    mut connect: impl FnMut() -> F,
    [first_delay, interval]: [Duration; 2],
    metrics: CallMetrics,
) {
    let mut connection = None;
    while let Some(record) = records.recv().await {
        if connection.is_none() {
            sleep(first_delay).await;
        }
        let (next_at, mut refusals, mut unanswered) = (Instant::now() + interval, 0, None);
        while refusals < MAX_REFUSALS {
            if connection.is_none() {
                connection = connect().await;
            }
            if let Some(ami) = &connection {
                match write_once(ami, &record, &mut unanswered).await {
                    Ok(()) => break,
                    Err(error) if is_refusal(&error) && !error.is_shutting_down() => refusals += 1,
                    Err(_) => connection = None,
                }
            }
            sleep(RETRY_DELAY).await;
        }
        if refusals == MAX_REFUSALS {
            give_up(&metrics, &record, "Refused");
        }
        metrics.records_waiting.dec();
        sleep_until(next_at).await;
        connection.take_if(|_| records.is_empty());
    }
}

fn is_refusal(error: &AmiError) -> bool {
    matches!(error, AmiError::Refused { .. } | AmiError::Protocol { .. })
}

fn give_up(metrics: &CallMetrics, record: &Record, reason: &'static str) {
    tracing::error!(
        reason,
        ?record,
        "a call record was not written: add it to your records, and see Asterisk's log"
    );
    metrics.count_dropped_record(reason);
}

/// An action without an answer may have been carried out, and a second one would bill the call twice. Asterisk handles a session's actions in order,
/// so each is followed by one that puts a mark into a global variable. `unanswered` is the mark of such an attempt.
async fn write_once(
    ami: &Ami,
    record: &Record,
    unanswered: &mut Option<String>,
) -> Result<(), AmiError> {
    let variable = match record {
        Record::Cdr(_) => ("Variable", "PBXHA_LAST_CDR"),
        Record::QueueLog(_) => ("Variable", "PBXHA_LAST_QUEUE_LOG"),
    };
    if let Some(mark) = unanswered.as_deref()
        && ami
            .action("Getvar", &[variable])
            .await?
            .message
            .get("Value")
            == Some(mark)
    {
        return Ok(());
    }
    if let Record::Cdr(_) = record {
        // If Asterisk refuses these, it refuses the Originate too.
        add_steps(ami, CONTEXT, EXTENSION_PATTERN, 1, &STEPS).await?;
    }
    let write = async {
        match record {
            Record::Cdr(cdr) => write_cdr(ami, cdr).await,
            Record::QueueLog(entry) => write_queue_log(ami, entry).await,
        }
    };
    let mark = now().0.to_string();
    let headers = [variable, ("Value", &*mark)];
    let (written, _) = futures::join!(write, ami.action("Setvar", &headers));
    *unanswered = written
        .as_ref()
        .is_err_and(|error| !is_refusal(error))
        .then_some(mark);
    written
}

/// Without `Async`, so that the answer tells whether there was a channel.
async fn write_cdr(ami: &Ami, cdr: &Cdr) -> Result<(), AmiError> {
    let Cdr {
        answered_at,
        billsec: seconds,
        ..
    } = cdr;
    let to = Some(&*cdr.to).filter(|to| !to.starts_with(['h', '.', '-', '_']));
    let [linkedid, from, to] = [cdr.linkedid.as_deref(), Some(&cdr.from), to].map(sanitize);
    let recording = cdr.recording.as_ref();
    let recording = recording.filter(|(field, file)| is_plain_path(field) && is_plain_path(file));
    let (field, file) = recording.map_or(("", ""), |(field, file)| (field, file));
    let headers = [
        ("Channel", &*format!("Local/{to}@{CONTEXT}/n")),
        ("CallerID", &format!("<{from}>")),
        (
            "Variable",
            &format!("PBXHA_RECORD=linkedid={linkedid} answer={answered_at} billsec={seconds}"),
        ),
        ("Variable", &format!("PBXHA_BILLSEC={seconds}")),
        // A Local channel has two halves, and this one would have a record too.
        ("Variable", "CDR_PROP(disable)=1"),
        ("Variable", &format!("PBXHA_FIELD={field}")),
        ("Variable", &format!("PBXHA_FILE={file}")),
        ("Account", &cdr.account_code),
        ("Application", "NoOp"),
    ];
    ami.action("Originate", &headers).await.map(drop)
}

async fn write_queue_log(ami: &Ami, entry: &QueueLogEntry) -> Result<(), AmiError> {
    let headers = [
        ("Queue", &*entry.queue),
        ("Uniqueid", &entry.id),
        ("Interface", &entry.agent),
        ("Event", entry.event),
        ("Message", &entry.message),
    ];
    ami.action("QueueLog", &headers).await?;
    let event: Vec<_> = entry
        .ami_event
        .iter()
        .map(|(name, value)| (&**name, &**value))
        .collect();
    if !event.is_empty() {
        // The line is written, and must not be repeated for the event's sake.
        let _ = ami.action("UserEvent", &event).await;
    }
    Ok(())
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"+*#.-_".contains(&byte)
}

/// A recording's name may hold a caller's number, and becomes an argument of `ExecIf`.
fn is_plain_path(text: &str) -> bool {
    text.len() < 512 && text.bytes().all(|it| is_plain(it) || it == b'/')
}

/// A caller chooses the numbers, and must not choose the context that is dialled.
fn sanitize(text: Option<&str>) -> &str {
    text.filter(|text| (1..80).contains(&text.len()) && text.bytes().all(is_plain))
        .unwrap_or("unknown")
}

#[cfg(test)]
mod tests {
    use pbx_asterisk::ami_client::FakeManager;
    use pbx_support::metrics::Reason;
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn a_number_cannot_name_a_context_or_a_variable() {
        assert_eq!(sanitize(Some("+431234")), "+431234");
        for unsafe_text in ["900@outside", "1/b", "1,A=b", "${SHELL(x)}", ""] {
            assert_eq!(sanitize(Some(unsafe_text)), "unknown");
        }
    }

    const SUCCESS: &str = "Response: Success\r\nValue: 7\r\n\r\n";

    fn record() -> Record {
        Record::QueueLog(pbx_call_state::snapshot::QueueCall::default().end(0, true))
    }

    /// Queues two records where one has room, and writes through one connection for each answer. Returns how often each connection got the record, and
    /// the counts of `QueueFull` and `Refused`.
    async fn write_through(answers: &[&'static str]) -> (Vec<usize>, [u64; 2]) {
        let managers: Vec<_> = answers
            .iter()
            .map(|&answer| FakeManager::start(move |_| answer.into()))
            .collect();
        let (metrics, (cdrs, records)) =
            (CallMetrics::new(&mut Registry::default()), mpsc::channel(1));
        let writer = RecordWriter {
            queue_log: cdrs.clone(),
            cdrs,
            metrics: metrics.clone(),
        };
        writer.push(record());
        assert!(!metrics.has_dropped_records());
        writer.push(record());
        assert!(metrics.has_dropped_records());
        drop(writer);
        let mut unused = managers.iter();
        let connect = || {
            let manager = unused.next().unwrap();
            async move { Some(manager.connect(Duration::from_secs(1)).await) }
        };
        write_all(records, connect, [Duration::ZERO; 2], metrics.clone()).await;
        assert_eq!(metrics.records_waiting.get(), 0);
        let count = |manager: &FakeManager| {
            manager
                .received()
                .iter()
                .filter(|it| *it == "QueueLog")
                .count()
        };
        let dropped = ["QueueFull", "Refused"].map(|reason| {
            metrics
                .records_dropped
                .get_or_create(&Reason { reason })
                .get()
        });
        (managers.iter().map(count).collect(), dropped)
    }

    #[tokio::test]
    async fn a_record_outlives_a_silent_asterisk_and_one_that_shuts_down() {
        let stopping = "Response: Error\r\nMessage: Asterisk is shutting down\r\n\r\n";
        assert_eq!(
            write_through(&[stopping, "", SUCCESS]).await,
            (vec![1, 1, 1], [1, 0])
        );
    }

    #[tokio::test]
    async fn a_record_that_is_always_refused_is_counted() {
        assert_eq!(
            write_through(&["Response: Error\r\n\r\n"]).await,
            (vec![3], [1, 1])
        );
    }

    #[tokio::test]
    async fn a_record_whose_mark_asterisk_has_is_not_written_again() {
        let manager = FakeManager::start(|_| SUCCESS.into());
        let ami = manager.connect(AMI_TIMEOUT).await;
        for mark in ["7", "8"] {
            write_once(&ami, &record(), &mut Some(mark.into()))
                .await
                .unwrap();
        }
        assert_eq!(
            manager.received(),
            ["Getvar", "Getvar", "QueueLog", "Setvar", "UserEvent"]
        );
    }
}
