//! `history`: the changes of the active, one a line, and the suspensions. Also the ledger and the words that `why` shares.

use std::time::Duration;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use pbx_crds::Cause;
use pbx_crds::asterisk_exit::AsteriskExit;
use pbx_crds::ledger::{KEPT_ENTRIES, Ledger};
use pbx_crds::status::FailoverRecord;
use pbx_crds::suspension::SuspensionRecord;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::cluster::operator::{self, Liveness};
use crate::options::Options;
use crate::sidecar::Status;
use crate::terminal::counted;
use crate::{Outcome, terminal};

/// What each node says of itself, or why it cannot be asked.
pub type Statuses = [(String, Result<Status>)];

/// A change of the active, as it is printed.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    /// With its namespace.
    pub cluster: String,
    #[serde(flatten)]
    pub record: FailoverRecord,
    /// The cause in words.
    pub summary: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<u64>,
    /// See [`ends_outage`].
    #[serde(skip)]
    pub ends_outage: bool,
}

/// A suspension, as it is printed.
#[derive(Serialize)]
struct Suspension {
    /// With its namespace.
    cluster: String,
    #[serde(flatten)]
    record: SuspensionRecord,
}

pub fn run(options: &Options) -> Result<Outcome> {
    let clusters = Cluster::all(options)?;
    let (mut moves, mut suspended, mut notes) = (Vec::new(), Vec::new(), Vec::new());
    for cluster in &clusters {
        // To ask the sidecars of a fleet would take minutes.
        let statuses = if clusters.len() == 1 {
            cluster.statuses()
        } else {
            Vec::new()
        };
        let ledger = ledger(cluster, &statuses)?;
        if let Some(doubt) = why_incomplete(cluster, &statuses) {
            terminal::warn(&doubt);
        }
        for (node, error) in unreachable(&statuses) {
            terminal::warn(&format!(
                "a move that only {node} knows would be missing: {error}"
            ));
        }
        if ledger.through_epoch > 0 && clusters.len() == 1 {
            terminal::note(&format!("Only the newest {KEPT_ENTRIES} moves are kept."));
        }
        notes.extend(suspensions(&ledger));
        suspended.extend(ledger.suspensions.iter().map(|record| Suspension {
            cluster: cluster.full_name(),
            record: record.clone(),
        }));
        moves.extend(
            ledger.history().into_iter().map(|record| {
                Move::new(cluster.full_name(), ends_outage(&ledger, &record), record)
            }),
        );
    }
    moves.sort_by_key(|one| std::cmp::Reverse(one.record.time.0));
    let has_clusters = clusters.len() > 1 || options.kubectl.all_namespaces;
    let all = serde_json::json!({"items": moves, "suspensions": suspended});
    options.print(&all, || table(&moves, has_clusters, options.is_wide()))?;
    // Beside the table, which scripts cut into columns.
    for note in &notes {
        terminal::note(&terminal::plain(note));
    }
    Ok(Outcome::Done)
}

/// A sentence for each suspension, newest first.
pub fn suspensions(ledger: &Ledger) -> impl Iterator<Item = String> {
    ledger.suspensions.iter().map(|record| {
        let time = terminal::local_time(record.time.0);
        format!("At {time} {}.", record.describe())
    })
}

/// All that the resource's status and the nodes know: the status is old while no operator runs, and a node forgets when it boots.
pub fn ledger(cluster: &Cluster, statuses: &Statuses) -> Result<Ledger> {
    let mut ledger = match cluster {
        Cluster::Kubernetes(resource) => Ledger::from_status(&resource.status),
        Cluster::Servers(_) => {
            let errors: Vec<String> = unreachable(statuses).map(|(_, error)| error).collect();
            ensure!(
                errors.len() < statuses.len(),
                "no node answers, and only they know the history: {}",
                errors.join("; ")
            );
            Ledger::default()
        }
    };
    for status in reached(statuses) {
        ledger.merge(&status.report.ledger);
    }
    Ok(ledger)
}

/// A warning, if the ledger comes from a status alone that may be old.
pub fn why_incomplete(cluster: &Cluster, statuses: &Statuses) -> Option<String> {
    let (Cluster::Kubernetes(resource), None) = (cluster, reached(statuses).next()) else {
        return None;
    };
    match operator::liveness(resource, false) {
        Liveness::Running => None,
        Liveness::Away(why) | Liveness::Forbidden(why) | Liveness::Unknown(why) => Some(format!(
            "Newer moves of {} may be missing, since {why}",
            cluster.full_name()
        )),
    }
}

pub fn reached(statuses: &Statuses) -> impl Iterator<Item = &Status> {
    statuses
        .iter()
        .filter_map(|(_, status)| status.as_ref().ok())
}

/// The nodes that cannot be asked, each with the reason.
pub fn unreachable(statuses: &Statuses) -> impl Iterator<Item = (&str, String)> {
    statuses
        .iter()
        .filter_map(|(node, status)| Some((&**node, format!("{:#}", status.as_ref().err()?))))
}

/// Whether this is a start after a node had been active. How long none was, and which calls that cut off, is not recorded.
pub fn ends_outage(ledger: &Ledger, record: &FailoverRecord) -> bool {
    let has_earlier = ledger.entries.range(..record.epoch).next().is_some();
    record.cause == Cause::Startup
        && (has_earlier || ledger.through_epoch > 0 || record.from.is_some())
}

impl Move {
    pub fn new(cluster: String, ends_outage: bool, record: FailoverRecord) -> Self {
        Self {
            cluster,
            summary: if ends_outage && !record.forced {
                "no node was active for a time".into()
            } else {
                cause_in_words(&record)
            },
            ends_outage,
            pause_ms: pause(&record).map(|pause| pause.as_millis() as u64),
            record,
        }
    }
}

pub fn table(moves: &[Move], has_clusters: bool, is_wide: bool) -> String {
    if moves.is_empty() {
        return "No node has been active yet.".into();
    }
    let columns = usize::from(!has_clusters)..if is_wide { 13 } else { 9 };
    let heading = [
        "CLUSTER",
        "TIME",
        "AGE",
        "EPOCH",
        "FROM",
        "TO",
        "PAUSE",
        "CALLS",
        "WHY",
        "CAUSE",
        "DETECTION",
        "PROMOTION",
        "TRAFFIC",
    ];
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    let row = |one: &Move| {
        let record = &one.record;
        let unknown = || (one.ends_outage || record.forced).then(|| "unknown".to_owned());
        let cells = [
            one.cluster.clone(),
            terminal::local_time(record.time.0),
            terminal::age(record.time.0, Timestamp::now()),
            record.epoch.to_string(),
            or_dash(record.from.clone()),
            record.to.clone(),
            or_dash(pause(record).map(duration_in_words).or_else(unknown)),
            or_dash(calls_in_words(record).or_else(unknown)),
            one.summary.clone(),
            record.cause.to_string(),
            duration_in_words(milliseconds(record.detection_ms)),
            duration_in_words(milliseconds(record.promotion_ms)),
            or_dash(record.traffic_ms.map(milliseconds).map(duration_in_words)),
        ];
        cells[columns.clone()]
            .iter()
            .map(|cell| terminal::plain(cell))
            .collect()
    };
    terminal::table(
        &heading[columns.clone()],
        &moves.iter().map(row).collect::<Vec<_>>(),
    )
}

pub fn cause_in_words(record: &FailoverRecord) -> String {
    match record.cause {
        _ if record.forced => "a person forced it to serve without a majority".into(),
        Cause::AsteriskExited => format!("Asterisk {}", exit_in_words(record.exit.as_ref())),
        cause => words_for(cause).into(),
    }
}

pub fn words_for(cause: Cause) -> &'static str {
    match cause {
        Cause::Startup => "start: no node was active",
        Cause::AsteriskExited => "Asterisk ended",
        Cause::AsteriskHung => "Asterisk stopped answering",
        Cause::HealthFailed => "the active was unhealthy",
        Cause::NodeSilent => "the active fell silent",
        Cause::PodDeleted => "the active was shut down",
        Cause::Switchover => "a planned switchover",
        Cause::Drill => "a drill",
        Cause::Preferred => "the preferred node was back",
        Cause::QuorumLost => "the active lost contact with the others",
        Cause::GuardExpired => "the active was paused for too long",
        Cause::SidecarRestarted => "the active's sidecar restarted",
        Cause::Contention => "two nodes were active",
        Cause::TrafficFailed => "the Service could not be pointed at the active",
    }
}

/// What follows "Asterisk".
pub fn exit_in_words(exit: Option<&AsteriskExit>) -> String {
    let Some(exit) = exit else {
        return "ended".into();
    };
    match (exit.signal.as_deref(), exit.exit_code, &exit.start_error) {
        (Some(signal), ..) if is_crash(signal) => format!("crashed ({signal})"),
        (Some(signal), ..) => format!("was killed ({signal})"),
        (_, Some(0), _) => "was told to stop (exit code 0)".into(),
        (_, Some(code), _) => format!("ended with exit code {code}"),
        (.., Some(error)) => format!("could not be started ({error})"),
        (None, None, None) => "ended".into(),
    }
}

/// Whether a process gets this signal for a fault of its own.
pub fn is_crash(signal: &str) -> bool {
    [
        "SIGSEGV", "SIGABRT", "SIGBUS", "SIGFPE", "SIGILL", "SIGTRAP", "SIGSYS",
    ]
    .contains(&signal)
}

/// From the cause until the traffic pointed at the new active. Before a start nobody served, for a time that no node knows.
/// Before a force the old active may have served all the time.
pub fn pause(record: &FailoverRecord) -> Option<Duration> {
    let parts = [
        record.detection_ms,
        record.promotion_ms,
        record.traffic_ms.unwrap_or(0),
    ];
    (record.cause != Cause::Startup && !record.forced)
        .then(|| parts.into_iter().map(milliseconds).sum())
}

fn calls_in_words(record: &FailoverRecord) -> Option<String> {
    let outcomes = record.call_outcomes.clone().unwrap_or_default();
    let recovered = match outcomes.recovery_seconds {
        0 => "recovered".to_owned(),
        seconds => format!("recovered in {seconds} s"),
    };
    let counts = [
        (record.calls_recovered.unwrap_or(0), &*recovered),
        (record.calls_lost.unwrap_or(0), "lost"),
        (outcomes.in_fallback, "in the fallback context"),
        (outcomes.direct_media, "left alone"),
        (outcomes.unknown, "unknown"),
        (outcomes.unknown_parties, "phones of unknown calls"),
        (outcomes.one_way, "one-way"),
        (outcomes.unanswered_recovered, "unanswered recovered"),
        (outcomes.unanswered_lost, "unanswered lost"),
        (outcomes.unrestored, "without application"),
        (outcomes.without_program, "without program"),
    ];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let words: Vec<_> = counts
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    (!words.is_empty()).then(|| words.join(", "))
}

pub fn milliseconds(count: i64) -> Duration {
    Duration::from_millis(count.max(0).unsigned_abs())
}

pub fn duration_in_words(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        1..120 => format!("{:.1} s", duration.as_secs_f64()),
        seconds => format!("{} min", seconds / 60),
    }
}

/// The sentences about unanswered calls, one-way audio and ARI applications, each after a blank.
pub fn call_outcomes(record: &FailoverRecord) -> String {
    let outcomes = record.call_outcomes.clone().unwrap_or_default();
    let mut sentences = vec![String::new()];
    if let seconds @ 1.. = outcomes.recovery_seconds {
        sentences.push(format!(
            "The last call was back no sooner than {seconds} s after the move."
        ));
    }
    if outcomes.unknown > 0 {
        let calls = counted(outcomes.unknown.into(), "call");
        sentences.push(format!(
            "What became of {calls} is unknown here: Asterisk ended again during the recovery."
        ));
    }
    if outcomes.unknown_parties > 0 {
        let (node, phones) = (
            &record.to,
            counted(outcomes.unknown_parties.into(), "called phone"),
        );
        sentences.push(format!(
            "{node} hung up on {phones} whose call was unknown to it."
        ));
    }
    if outcomes.direct_media > 0 {
        let calls = counted(outcomes.direct_media.into(), "call");
        sentences.push(format!(
            "The audio of {calls} went directly between the phones, and was left alone."
        ));
    }
    sentences.extend(outcomes.loss_reasons.iter().map(|it| reason_in_words(it)));
    if outcomes.in_fallback > 0 {
        let callers = counted(outcomes.in_fallback.into(), "caller");
        sentences.push(format!("{callers} went on in the fallback context."));
    }
    let others = outcomes.fallback_reasons.iter();
    let others = others.filter(|it| !outcomes.loss_reasons.contains(it));
    sentences.extend(others.map(|it| reason_in_words(it)));
    let (recovered, lost) = (outcomes.unanswered_recovered, outcomes.unanswered_lost);
    let all = counted((recovered + lost).into(), "unanswered call");
    sentences.extend(match (recovered, lost) {
        (0, 0) => None,
        (0, _) => Some(format!("{all} ended.")),
        (_, 0) => Some(format!("{all} went on.")),
        _ => Some(format!("Of {all}, {recovered} went on and {lost} ended.")),
    });
    sentences.extend(
        outcomes
            .unanswered_reasons
            .iter()
            .map(|it| reason_in_words(it)),
    );
    if outcomes.one_way > 0 {
        let models = match &*outcomes.one_way_models.join("; ") {
            "" => "of an unknown model".to_owned(),
            models => format!("({models})"),
        };
        let phones = counted(outcomes.one_way.into(), "phone");
        sentences.push(format!("{phones} {models} could not be heard afterwards."));
    }
    if outcomes.unrestored > 0 {
        let calls = counted(outcomes.unrestored.into(), "call");
        let requests = outcomes.unrestored_requests.join("; ");
        sentences.push(format!(
            "{calls} went on, but ARI programs lost control, media or a snoop: {requests}."
        ));
    }
    if outcomes.without_program > 0 {
        let phones = counted(outcomes.without_program.into(), "phone");
        sentences.push(format!(
            "The ARI program of {phones} did not connect again in time."
        ));
    }
    sentences.join(" ")
}

fn reason_in_words(reason: &str) -> String {
    let words = match reason {
        "NotDialled" => "The new Asterisk did not dial a party",
        "NoAnswer" => "A party did not answer the new Asterisk",
        "Refused" => "A party refused the new Asterisk's INVITE",
        "Unreachable" => "A party's connection was lost, and it could not be called again",
        "HungUp" => "A party hung up during the pause",
        "EndedAtOnce" => "The new Asterisk hung up as soon as a call was back",
        "LeaderLeft" => "A conference ended with its marked user",
        "OutsideEffect" => "A step with an outside effect may have begun, and was not run again",
        "NotResumable" => "A caller was in an application that cannot be started again",
        "StateUnknown" => "The former Asterisk had not told what a call was doing",
        "NoPartner" => "A party's partner could not be called",
        "NotReplayable" | "ReplayedBefore" | "Unconfirmed" => {
            "An unanswered call could not be started again"
        }
        "ReplayFailed" => "The new Asterisk did not accept an unanswered call",
        "NoDirectCaller" | "CallerUnreachable" | "CalleeUnreachable" => {
            "A phone that answered during the pause was hung up"
        }
        _ => "A call could not be recovered safely",
    };
    format!("{words} ({reason}).")
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A move from `a` to `b`, with the fields of `more` in YAML.
    pub fn record(more: &str) -> FailoverRecord {
        let mut record = serde_json::json!({
            "epoch": 6, "time": "2026-01-02T03:04:05Z", "from": "a", "to": "b", "cause": "AsteriskExited", "planned": false,
            "detectionMs": 1, "promotionMs": 2,
        });
        let more: serde_json::Map<_, _> = serde_yaml::from_str(&format!("{{{more}}}")).unwrap();
        record.as_object_mut().unwrap().extend(more);
        serde_json::from_value(record).unwrap()
    }

    #[test]
    fn a_slow_recovery_shows_among_the_calls() {
        let slow = record("callsRecovered: 2, callsLost: 1, callOutcomes: {recoverySeconds: 23}");
        assert_eq!(
            calls_in_words(&slow).unwrap(),
            "2 recovered in 23 s, 1 lost"
        );
    }

    #[test]
    fn calls_of_an_interrupted_recovery_are_called_unknown() {
        let interrupted = record("callsBefore: 3, callsRecovered: 1, callOutcomes: {unknown: 2}");
        assert_eq!(
            calls_in_words(&interrupted).unwrap(),
            "1 recovered, 2 unknown"
        );
        assert!(call_outcomes(&interrupted).starts_with(" What became of 2 calls is unknown"));
    }

    #[test]
    fn a_row_has_the_whole_pause_the_calls_and_the_cause_in_words() {
        let records = [
            "trafficMs: 1200, callsRecovered: 2, callsLost: 1, exit: {time: '2026-01-02T03:04:05Z', signal: SIGSEGV}",
            r#"epoch: 5, cause: Startup, from: null, to: "b\e[2J""#,
            "epoch: 7, cause: Startup, from: null",
        ]
        .map(record);
        let mut ledger = Ledger::default();
        for record in &records {
            ledger.record(record.clone());
        }
        let moves =
            records.map(|record| Move::new("office".into(), ends_outage(&ledger, &record), record));
        let text = table(&moves, false, false);
        let rows: Vec<String> = text
            .lines()
            .map(|row| row.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        assert_eq!(rows[0], "TIME AGE EPOCH FROM TO PAUSE CALLS WHY");
        assert!(
            rows[1].ends_with("6 a b 1.2 s 2 recovered, 1 lost Asterisk crashed (SIGSEGV)"),
            "{text}"
        );
        assert!(
            rows[2].ends_with("5 - b\\u{1b}[2J - - start: no node was active"),
            "{text}"
        );
        assert!(
            rows[3].ends_with("7 - b unknown unknown no node was active for a time"),
            "{text}"
        );
    }
}
