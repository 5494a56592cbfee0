//! One line of a log: parsed from what Kubernetes or journalctl gives, and shown to people. Pure.

use std::fmt::Write as _;

use console::{strip_ansi_codes, style};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::terminal;

const ASTERISK_LEVELS: [&str; 7] = [
    "ERROR", "WARNING", "NOTICE", "VERBOSE", "DEBUG", "DTMF", "SECURITY",
];
/// Begins the message of the guard's lines, which are among Asterisk's and the sidecar's.
pub const GUARD: &str = "guard: ";

/// A line of a log.
#[derive(Clone, Debug, Serialize)]
pub struct Line {
    /// When kubelet or journald received it.
    pub time: Timestamp,
    pub node: String,
    /// `sidecar`, `asterisk` or `operator`.
    pub source: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub level: Option<String>,
    pub message: String,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub fields: Map<String, Value>,
}

impl Line {
    /// From a line of a container with its time, or of `journalctl --output=json`; none if it is a message of the tool itself.
    pub fn parse(node: &str, source: &'static str, printed: &str) -> Option<Self> {
        let (time, text) = of_journal(printed).or_else(|| of_container(printed))?;
        let text = strip_ansi_codes(&text);
        let text = text.trim_end();
        // Callers' text reaches Asterisk's log, and must not pass for the sidecar's.
        let structured = (source != "asterisk").then(|| of_json(text)).flatten();
        let (level, message, fields) = structured.unwrap_or_else(|| {
            let (level, message) = of_guard(text).or_else(|| of_asterisk(text)).unzip();
            (
                level.map(str::to_owned),
                message.unwrap_or_else(|| text.to_owned()),
                Map::new(),
            )
        });
        Some(Self {
            time,
            node: node.to_owned(),
            source,
            level,
            message,
            fields,
        })
    }

    /// On one line, whatever its text holds.
    pub fn text(&self, zone: &TimeZone, has_colours: bool) -> String {
        let mut said = self.message.clone();
        for (name, value) in &self.fields {
            let _ = match value.as_str().filter(|text| !text.contains(' ')) {
                Some(word) => write!(said, " {name}={word}"),
                None => write!(said, " {name}={value}"),
            };
        }
        let name = self.level.as_deref().unwrap_or_default();
        let level = style(format!("{:7}", terminal::plain(name)));
        let level = match name {
            "ERROR" if has_colours => level.red(),
            "WARN" | "WARNING" if has_colours => level.yellow(),
            _ => level,
        };
        let time = self.time.to_zoned(zone.clone());
        let said = terminal::plain(&said).replace('\n', "\\n");
        format!(
            "{} {} {:8} {level} {said}",
            time.strftime("%Y-%m-%d %H:%M:%S.%3f"),
            self.node,
            self.source
        )
    }
}

fn of_container(printed: &str) -> Option<(Timestamp, String)> {
    let (time, text) = printed.split_once(' ')?;
    Some((time.parse().ok()?, text.to_owned()))
}

fn of_journal(printed: &str) -> Option<(Timestamp, String)> {
    let entry: Value = serde_json::from_str(printed).ok()?;
    let time =
        Timestamp::from_microsecond(entry["__REALTIME_TIMESTAMP"].as_str()?.parse().ok()?).ok()?;
    // A message with control characters, or that is no UTF-8, comes as an array of bytes.
    let text = match &entry["MESSAGE"] {
        Value::String(text) => text.clone(),
        bytes => String::from_utf8_lossy(&serde_json::from_value::<Vec<u8>>(bytes.clone()).ok()?)
            .into_owned(),
    };
    Some((time, text))
}

fn of_json(text: &str) -> Option<(Option<String>, String, Map<String, Value>)> {
    let mut fields: Map<String, Value> = serde_json::from_str(text).ok()?;
    let [level, message, ..] = ["level", "message", "timestamp", "target"]
        .map(|name| Some(fields.remove(name)?.as_str()?.to_owned()));
    Some((level, message?, fields))
}

/// `level=INFO target=pbx_guard message="text" name=value`
fn of_guard(text: &str) -> Option<(&str, String)> {
    let (level, rest) = text
        .strip_prefix("level=")?
        .split_once(" target=pbx_guard message=\"")?;
    Some((level, format!("{GUARD}{}", rest.replacen('"', "", 1))))
}

/// `[date] LEVEL[thread][call]: file:line function: text`
fn of_asterisk(text: &str) -> Option<(&str, String)> {
    let (level, rest) = text
        .strip_prefix('[')?
        .split_once("] ")?
        .1
        .split_once('[')?;
    let message = rest.split_once(']')?.1.trim_start_matches([':', ' ']);
    ASTERISK_LEVELS
        .contains(&level)
        .then(|| (level, message.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(source: &'static str, printed: &str) -> String {
        let text = Line::parse("a", source, printed)
            .unwrap()
            .text(&TimeZone::UTC, false);
        text.strip_prefix("2026-01-02 03:04:05.678 a ")
            .unwrap()
            .to_owned()
    }

    #[test]
    fn lines_of_sidecar_guard_and_asterisk_become_readable() {
        for (source, text, expected) in [
            (
                "sidecar",
                r#"{"timestamp":"x","level":"WARN","message":"hook failed","hook":"pager","error":"a\nb c","target":"t"}"#,
                r#"sidecar  WARN    hook failed error="a\nb c" hook=pager"#,
            ),
            (
                "asterisk",
                r#"level=INFO target=pbx_guard message="started" pid=7"#,
                "asterisk INFO    guard: started pid=7",
            ),
            (
                "asterisk",
                "[Jan  2 03:04:05] \x1b[1;31mWARNING\x1b[0m[7]: db.c:1 f: no\x07",
                "asterisk WARNING db.c:1 f: no\\u{7}",
            ),
            (
                "asterisk",
                r#"{"level":"ERROR","message":"forged"}"#,
                r#"asterisk         {"level":"ERROR","message":"forged"}"#,
            ),
        ] {
            assert_eq!(
                shown(source, &format!("2026-01-02T03:04:05.678901234Z {text}")),
                expected
            );
        }
    }

    #[test]
    fn the_journals_bytes_stay_on_one_line() {
        let entry = r#"{"__REALTIME_TIMESTAMP":"1767323045678901","MESSAGE":[90,111,235,10,120]}"#;
        assert_eq!(shown("asterisk", entry), "asterisk         Zo\u{fffd}\\nx");
        assert!(Line::parse("a", "sidecar", "ssh: connect to host: Connection refused").is_none());
    }
}
