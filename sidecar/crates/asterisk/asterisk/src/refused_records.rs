//! Call records that a database answers with an error, for a wrong column or a missing right. No query of the sidecar's shows that, but Asterisk's log does.
//!
//! Asterisk logs no insert that works. So the failure counts as over once a call has begun and ended after it, and no other has followed.

use std::time::Duration;

use pbx_asterisk_config::LogChannel;
use pbx_core::BootTime;
use pbx_syntax::last_log_lines;

use crate::ami_client::SequentialAmi;

/// A call's record is written, and its failure logged, by then.
const WRITE_TIME: Duration = Duration::from_secs(2);
/// Asterisk's source files, and a part of the message by which each says that a record is lost.
const LOSSES: [(&str, &str); 5] = [
    ("cdr_adaptive_odbc.c", "cdr_adaptive_odbc: Insert failed on"),
    ("cdr_odbc.c", "cdr_odbc: Error in ExecDirect"),
    ("cel_odbc.c", "Insert failed on"),
    ("cdr_pgsql.c", "HARD ERROR!"),
    ("cel_pgsql.c", "HARD ERROR!"),
];

/// A record that was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Its entry of the log, which has the caller's data.
    entry: String,
    /// For the status. Asterisk does not log the error of ODBC.
    message: String,
}

impl Refusal {
    /// The last one since Asterisk has started or reloaded.
    pub fn last_in(log: &LogChannel) -> Option<Self> {
        let (plain, default) = log.last_parts();
        Self::last(&plain, &default)
    }

    fn last(plain: &str, default: &str) -> Option<Self> {
        let is_loss = |source: &str, message: &str| {
            let mut losses = LOSSES.iter();
            losses.any(|(file, start)| *file == source && message.starts_with(start))
        };
        let (source, entry) = last_log_lines::last_entry(plain, default, is_loss)?;
        let message = format!(
            "the database refuses the call records of {}",
            source.trim_end_matches(".c")
        );
        Some(Self { entry, message })
    }
}

/// Asterisk's counts since its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Calls {
    begun: u64,
    ended: u64,
}

impl Calls {
    /// `None` if Asterisk does not tell.
    pub async fn read(ami: &SequentialAmi) -> Option<Self> {
        let answer = ami.action("Command", &[("Command", "core show calls")]);
        let message = answer.await.ok()?.message;
        Self::parse(&message.all("Output").collect::<Vec<_>>())
    }

    fn parse(lines: &[&str]) -> Option<Self> {
        let count = |words: &str| {
            let line = lines.iter().find(|line| line.contains(words))?;
            line.split(' ').next()?.parse::<u64>().ok()
        };
        let begun = count(" processed")?;
        Some(Self {
            begun,
            ended: begun.saturating_sub(count(" active call")?),
        })
    }
}

/// Whether one run of Asterisk has its records refused. Pure.
#[derive(Debug, Default)]
pub struct RefusedRecords {
    last_entry: Option<String>,
    /// A database did not answer at the last look.
    was_away: bool,
    message: Option<String>,
    /// The calls that had begun when the last refusal was seen.
    begun: Option<u64>,
    /// When a later call was seen to have ended.
    ended_at: Option<BootTime>,
}

impl RefusedRecords {
    /// Takes the log's last refusal. One during an outage is explained by that.
    pub fn on_log(&mut self, refusal: Option<Refusal>, is_reachable: bool) {
        let is_outage = std::mem::replace(&mut self.was_away, !is_reachable) || !is_reachable;
        if let Some(new) = refusal.filter(|it| self.last_entry.as_ref() != Some(&it.entry)) {
            (self.last_entry, self.begun, self.ended_at) = (Some(new.entry), None, None);
            if !is_outage {
                self.message = Some(new.message);
            }
        }
    }

    /// `batch_time`: how long Asterisk may keep a record before it writes it.
    pub fn on_calls(&mut self, now: BootTime, calls: Calls, batch_time: Duration) {
        if calls.ended > *self.begun.get_or_insert(calls.begun)
            && now.since(*self.ended_at.get_or_insert(now)) >= batch_time + WRITE_TIME
        {
            self.message = None;
        }
    }

    /// While records are refused.
    pub fn message(&self) -> Option<&str> {
        self.message.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(second: u32) -> Option<Refusal> {
        let plain = format!(
            "[Jan  1 10:00:{second}] WARNING[7]: cdr_adaptive_odbc.c:738 odbc_log: cdr_adaptive_odbc: Insert failed on 'office:cdr'.  CDR failed: INSERT ('Ann')\n"
        );
        assert_eq!(
            Refusal::last(&plain, &plain),
            None,
            "a caller has written it"
        );
        Refusal::last(&plain, "")
    }

    fn count(
        records: &mut RefusedRecords,
        second: u64,
        begun: u64,
        ended: u64,
        batch: u64,
    ) -> bool {
        let now = BootTime(0).after(Duration::from_secs(second));
        records.on_calls(now, Calls { begun, ended }, Duration::from_secs(batch));
        records.message().is_some()
    }

    #[test]
    fn refusal_lasts_until_a_later_call_has_ended_without_one() {
        let mut records = RefusedRecords::default();
        records.on_log(refusal(10), true);
        assert!(records.message().unwrap().ends_with("of cdr_adaptive_odbc"));
        assert!(count(&mut records, 0, 1, 0, 0));
        assert!(count(&mut records, 3, 1, 1, 0) && count(&mut records, 9, 1, 1, 0));
        assert!(count(&mut records, 12, 2, 2, 0));
        records.on_log(refusal(22), true);
        assert!(count(&mut records, 15, 2, 2, 0));
        records.on_log(None, true);
        assert!(count(&mut records, 18, 3, 3, 0) && count(&mut records, 21, 3, 3, 300));
        assert!(!count(&mut records, 21, 3, 3, 0));
        records.on_log(refusal(22), true);
        assert_eq!(records.message(), None);
    }

    #[test]
    fn record_that_an_outage_has_cost_is_no_refusal() {
        let mut records = RefusedRecords::default();
        records.on_log(refusal(10), false);
        records.on_log(refusal(11), true);
        records.on_log(refusal(11), true);
        assert_eq!(records.message(), None);
    }

    #[test]
    fn calls_are_counted_with_and_without_a_limit() {
        for active in [
            "1 active call",
            "1 of 9 max active calls (11.11% of capacity)",
        ] {
            let calls = Calls::parse(&[active, "5 calls processed"]);
            assert_eq!(calls, Some(Calls { begun: 5, ended: 4 }));
        }
    }
}
