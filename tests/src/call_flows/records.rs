//! What the Asterisks of an office have written during a flow, divided by call: call records, outside effects and recordings. And `queue_log`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context, Result};
use jiff::Timestamp;

use super::step::{PHONES, Phone};
use super::tones::{self, Period};

const CALL_RECORDS: &str = "var/log/asterisk/cdr-csv/Master.csv";
const QUEUE_LOG: &str = "var/log/asterisk/queue_log";
const EFFECTS: &str = "var/log/asterisk/effects";
const RECORDINGS: &str = "var/spool/asterisk/monitor";
const WAV_HEADER_BYTES: usize = 44;

/// The records of all hosts.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// By the dialplan's variable `CALL`.
    pub(super) calls: BTreeMap<Option<usize>, CallRecords>,
    /// The call of a channel that has none, since it has dialled the parking lot's own extension.
    unnumbered: Option<usize>,
    /// For each call ID in `queue_log`, its events with queue and agent.
    pub(super) queue_calls: BTreeMap<String, Vec<String>>,
}

/// What one call has left.
#[derive(Clone, Debug, Default)]
pub(super) struct CallRecords {
    /// Those whose channel was answered.
    pub(super) cdrs: Vec<Cdr>,
    pub(super) effects: Vec<Effect>,
    /// For each file, the number of frames that each phone's voice fills after the kill.
    pub(super) recordings: BTreeMap<String, BTreeMap<Phone, usize>>,
}

/// A call detail record.
#[derive(Clone, Debug, Default)]
pub(super) struct Cdr {
    pub(super) account: String,
    pub(super) src: String,
    pub(super) dst: String,
    pub(super) channel: String,
    pub(super) dstchannel: String,
    pub(super) lastapp: String,
    /// Unix times, from the answer to the end.
    pub(super) seconds: Range<i64>,
    /// Its disposition is `ANSWERED`.
    pub(super) is_answered: bool,
    /// The successor has written it for the time on the dead Asterisk.
    pub(super) is_of_takeover: bool,
}

/// A request, a payment, a run of a hangup handler or of `h`, or the use of a name that has stopped working.
#[derive(Clone, Debug, Default)]
pub(super) struct Effect {
    pub(super) name: String,
    pub(super) is_of_local_channel: bool,
    /// Those that the call's first channel has set.
    pub(super) variables: String,
}

impl Records {
    /// Empties the logs, as logrotate's `copytruncate` does.
    pub(super) fn clear_logs(roots: &[PathBuf]) -> Result<()> {
        let logs = roots
            .iter()
            .flat_map(|root| [CALL_RECORDS, QUEUE_LOG, EFFECTS].map(|log| root.join(log)));
        let emptied = logs
            .filter(|log| log.exists())
            .try_for_each(|log| fs::write(log, ""));
        emptied.context("empty a log")
    }

    /// Reads the logs of the hosts in this order, and the recordings, of calls that began at `since` or later.
    pub(super) fn read(
        roots: &[PathBuf],
        since: Timestamp,
        unnumbered: Option<usize>,
    ) -> Result<Self> {
        let mut records = Self {
            unnumbered,
            ..Self::default()
        };
        for root in roots {
            // Asterisk creates a log with its first line.
            let text = |log| fs::read_to_string(root.join(log)).unwrap_or_default();
            for cdr in text(CALL_RECORDS).lines().filter_map(Cdr::parse) {
                // The sidecar may have written one of the last flow after the logs were emptied.
                let since = since.as_second();
                if cdr.seconds.start >= since || cdr.seconds.end > since {
                    records.call(&cdr.account).cdrs.push(cdr);
                }
            }
            for line in text(EFFECTS).lines() {
                let mut fields = line.split('|');
                let [call, name, channel_type, variables] =
                    [(); 4].map(|()| fields.next().unwrap_or_default());
                records.call(call).effects.push(Effect {
                    name: name.into(),
                    is_of_local_channel: channel_type == "Local",
                    variables: variables.into(),
                });
            }
            text(QUEUE_LOG)
                .lines()
                .for_each(|line| records.add_queue_event(line));
            for (name, path) in recordings_in(root, since) {
                let voices = voices_in(&fs::read(path).context("read a recording")?);
                // Each host has a copy, which may be shorter.
                let longest = records.call(&name).recordings.entry(name).or_default();
                for (phone, frames) in voices {
                    let known = longest.entry(phone).or_default();
                    *known = frames.max(*known);
                }
            }
        }
        Ok(records)
    }

    /// `name` begins with the call's number.
    fn call(&mut self, name: &str) -> &mut CallRecords {
        let number = name.split('-').next().and_then(|it| it.parse().ok());
        self.calls.entry(number.or(self.unnumbered)).or_default()
    }

    fn add_queue_event(&mut self, line: &str) {
        let fields: Vec<_> = line.split('|').collect();
        if let [_, call, queue, agent, event, ..] = fields[..]
            && call != "NONE"
        {
            let caller = fields.get(6).filter(|_| event == "ENTERQUEUE");
            let events = self.queue_calls.entry(call.into()).or_default();
            events.push(format!("{event} {queue} {}", caller.unwrap_or(&agent)));
        }
    }
}

impl fmt::Display for Records {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, call) in &self.calls {
            let effects: Vec<_> = call.effects.iter().map(|it| &it.name).collect();
            writeln!(out, "  call {number:?}: {effects:?} {:?}", call.recordings)?;
            for cdr in &call.cdrs {
                writeln!(out, "    {cdr:?}")?;
            }
        }
        Ok(())
    }
}

impl Cdr {
    /// Reads a line of `cdr_csv`.
    fn parse(line: &str) -> Option<Self> {
        let mut is_quoted = false;
        let fields = line.split(|letter| {
            is_quoted ^= letter == '"';
            letter == ',' && !is_quoted
        });
        let fields: Vec<_> = fields.map(|field| field.trim_matches('"')).collect();
        let [account, src, dst, dcontext, _, channel, dstchannel, lastapp] =
            *fields.first_chunk()?;
        let [answer, end, _, _, disposition, _, _, userfield] = *fields.last_chunk()?;
        let is_of_takeover = dcontext == "pbxha-records";
        let seconds = if is_of_takeover {
            let value = |name: &str| -> Option<i64> {
                let mut words = userfield.split(' ');
                words.find_map(|it| it.strip_prefix(name))?.parse().ok()
            };
            let answer = value("answer=")?;
            answer..answer + value("billsec=")?
        } else {
            let second = |time| Some(format!("{time}Z").parse::<Timestamp>().ok()?.as_second());
            second(answer)?..second(end)?
        };
        Some(Self {
            account: account.into(),
            src: src.into(),
            dst: dst.into(),
            channel: channel.into(),
            dstchannel: dstchannel.into(),
            lastapp: lastapp.into(),
            seconds,
            is_answered: disposition == "ANSWERED",
            is_of_takeover,
        })
    }
}

/// A recording's name ends in its channel's unique ID, which begins with the Unix time: `0-exten-112-PJSIP_1766650000.12.wav`.
fn recordings_in(root: &Path, since: Timestamp) -> impl Iterator<Item = (String, PathBuf)> {
    let files = fs::read_dir(root.join(RECORDINGS)).into_iter().flatten();
    files.flatten().filter_map(move |file| {
        let name = file.file_name().into_string().ok()?;
        let began: i64 = name.split_once('_')?.1.split('.').next()?.parse().ok()?;
        (began >= since.as_second()).then(|| (name, file.path()))
    })
}

fn voices_in(wave: &[u8]) -> [(Phone, usize); PHONES.len()] {
    let (pairs, _) = wave.get(WAV_HEADER_BYTES..).unwrap_or_default().as_chunks();
    let samples: Vec<_> = pairs.iter().copied().map(i16::from_le_bytes).collect();
    PHONES.map(|it| (it, tones::voice_frames(&samples, it, Period::AfterKill)))
}
