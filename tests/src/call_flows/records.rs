//! What the Asterisks of an office have written during a flow: call records, `queue_log`, the dialplan's log of hangups, and recordings.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;

use super::step::Phone;
use super::tones::{self, Period};

const CALL_RECORDS: &str = "var/log/asterisk/cdr-csv/Master.csv";
const QUEUE_LOG: &str = "var/log/asterisk/queue_log";
const HANGUPS: &str = "var/log/asterisk/hangups";
const RECORDINGS: &str = "var/spool/asterisk/monitor";
const WAV_HEADER_BYTES: usize = 44;
/// A tone counts in a recording if it fills this many frames: more than a transfer lets through, fewer than a step lasts.
const RECORDED_FRAMES: usize = 5;

/// The records of all hosts.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// Those of answered calls to a number. Chance decides whether Asterisk writes one without `dst` at a pickup.
    pub(super) calls: Vec<CallRecord>,
    /// For each call ID in `queue_log`, its events with queue and agent.
    pub(super) queue_calls: BTreeMap<String, Vec<String>>,
    /// A line for each run of a hangup handler or of `h`.
    pub(super) hangups: Vec<String>,
    /// For each file, the phones that are heard in it after the kill.
    pub(super) recordings: BTreeMap<String, BTreeSet<Phone>>,
}

#[derive(Debug)]
pub(super) struct CallRecord {
    pub(super) parties: Parties,
    pub(super) dcontext: String,
    pub(super) channel: String,
    pub(super) dstchannel: String,
    pub(super) lastapp: String,
    pub(super) answer: Option<Timestamp>,
    pub(super) end: Timestamp,
    pub(super) userfield: String,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Parties {
    pub(super) src: String,
    pub(super) dst: String,
    pub(super) account: String,
}

impl Records {
    /// Empties the logs, as logrotate's `copytruncate` does.
    pub(super) fn clear_logs(roots: &[PathBuf]) -> Result<()> {
        let logs = roots
            .iter()
            .flat_map(|root| [CALL_RECORDS, QUEUE_LOG, HANGUPS].map(|log| root.join(log)));
        let emptied = logs
            .filter(|log| log.exists())
            .try_for_each(|log| fs::write(log, ""));
        emptied.context("empty a log")
    }

    /// Reads the logs of the hosts in this order, and the recordings of calls that began at `since` or later.
    pub(super) fn read(roots: &[PathBuf], since: Timestamp) -> Result<Self> {
        let mut records = Self::default();
        for root in roots {
            // Asterisk creates a log with its first line.
            let text = |log| fs::read_to_string(root.join(log)).unwrap_or_default();
            records
                .calls
                .extend(text(CALL_RECORDS).lines().filter_map(answered_call));
            records
                .hangups
                .extend(text(HANGUPS).lines().map(str::to_owned));
            for line in text(QUEUE_LOG).lines() {
                let fields: Vec<_> = line.split('|').collect();
                if let [_, call, queue, agent, event, ..] = fields[..]
                    && call != "NONE"
                {
                    let caller = fields
                        .get(6)
                        .filter(|_| event == "ENTERQUEUE")
                        .unwrap_or(&agent);
                    let events = records.queue_calls.entry(call.into()).or_default();
                    events.push(format!("{event} {queue} {caller}"));
                }
            }
            for (name, path) in recordings_in(root, since) {
                let bytes = fs::read(path).context("read a recording")?;
                let (pairs, _) = bytes
                    .get(WAV_HEADER_BYTES..)
                    .unwrap_or_default()
                    .as_chunks();
                let samples: Vec<_> = pairs.iter().copied().map(i16::from_le_bytes).collect();

                let voices = tones::voices(&samples, Period::AfterKill, RECORDED_FRAMES);
                records.recordings.entry(name).or_default().extend(voices);
            }
        }
        Ok(records)
    }
}

/// A recording's name ends in its channel's unique ID, which begins with the Unix time: `exten-112-101_1766650000.12.wav`.
fn recordings_in(root: &Path, since: Timestamp) -> impl Iterator<Item = (String, PathBuf)> {
    let files = fs::read_dir(root.join(RECORDINGS)).into_iter().flatten();
    files.flatten().filter_map(move |file| {
        let name = file.file_name().into_string().ok()?;
        let began: i64 = name.split_once('_')?.1.split('.').next()?.parse().ok()?;
        (began >= since.as_second()).then(|| (name, file.path()))
    })
}

/// Reads a line of `cdr_csv`.
pub(super) fn answered_call(line: &str) -> Option<CallRecord> {
    let mut is_quoted = false;
    let fields = line.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });
    let fields: Vec<_> = fields.map(|field| field.trim_matches('"')).collect();
    let [
        account,
        src,
        dst,
        dcontext,
        _,
        channel,
        dstchannel,
        lastapp,
        ..,
        answer,
        end,
        _,
        _,
        "ANSWERED",
        _,
        _,
        userfield,
    ] = fields[..]
    else {
        return None;
    };
    if dst.is_empty() {
        return None;
    }
    Some(CallRecord {
        parties: Parties {
            src: src.into(),
            dst: dst.into(),
            account: account.into(),
        },
        dcontext: dcontext.into(),
        channel: channel.into(),
        dstchannel: dstchannel.into(),
        lastapp: lastapp.into(),
        answer: format!("{answer}Z").parse().ok(),
        end: format!("{end}Z").parse().ok()?,
        userfield: userfield.into(),
    })
}
