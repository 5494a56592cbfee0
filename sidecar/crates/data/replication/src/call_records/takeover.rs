//! Gives the record of a takeover its call's times. Pure.
//!
//! A new active writes one for the part of each call that the former Asterisk has carried. Asterisk lets nobody set a record's times, so that one
//! lasts no second, and has the seconds in `lastdata` (`pbx-calls`, `record_writer.rs`).

use std::borrow::Cow;
use std::sync::LazyLock;

use jiff::SignedDuration;
use jiff::civil::DateTime;
use regex::bytes::Regex;

const TIME_FORMAT: &str = "%Y-%m-%d %H:%M:%S";

/// A line of `cdr_csv` from `dcontext` to `billsec`. A caller's text cannot pose as that, since its quotes are doubled.
static RECORD: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?-u)","pbxha-records",.*,"Answer","0 billsec=(\d{1,9})",("[^"]*","[^"]*","([^"]+)",\d+,\d+),"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// A line of Master.csv, with `start`, `answer`, `duration` and `billsec` set if it is a takeover's.
pub fn with_times(line: &[u8]) -> Cow<'_, [u8]> {
    let corrected = || {
        let found = RECORD.captures(line)?;
        let text = |group: usize| str::from_utf8(&found[group]).ok();
        let (seconds, end, times) = (text(1)?.parse().ok()?, text(3)?, found.get(2)?.range());
        let start = DateTime::strptime(TIME_FORMAT, end).ok()?;
        let start = start.checked_sub(SignedDuration::from_secs(seconds)).ok()?;
        let start = start.strftime(TIME_FORMAT);
        let new = format!(r#""{start}","{start}","{end}",{seconds},{seconds}"#);
        Some([&line[..times.start], new.as_bytes(), &line[times.end..]].concat())
    };
    corrected().map_or(line.into(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_takeovers_record_gets_other_times() {
        let record = |name: &str, context: &str, times: &str| {
            format!(
                r#""","100","200","{context}","""{name}"" <100>","Local/200@x-01;2","","Answer","0 billsec=73",{times},"ANSWERED","DOCUMENTATION""#
            )
        };
        let written = r#""2027-01-05 00:00:10","2027-01-05 00:00:10","2027-01-05 00:00:10",0,0"#;
        let whole = r#""2027-01-04 23:58:57","2027-01-04 23:58:57","2027-01-05 00:00:10",73,73"#;
        let takeover = record("", "pbxha-records", written);
        assert_eq!(
            with_times(takeover.as_bytes()),
            record("", "pbxha-records", whole).as_bytes()
        );
        let posing = record(r#""",""pbxha-records"","""#, "office", written);
        assert_eq!(with_times(posing.as_bytes()), posing.as_bytes());
    }
}
