//! Builds the SQL reads and writes for `database query`, which runs them on Asterisk's own connection. Pure.
//!
//! An idle poll costs a single number. SQLite counts the rows that were ever changed on a connection, and a key that is written
//! gets a new row above all others (`INSERT OR REPLACE`). So when the count has grown by n, all that is new is among the n highest rows;
//! and when the highest row has grown by n as well, nothing was deleted. Names and values go as hexadecimal digits: any byte comes
//! through, and nothing in them can end a line or a command.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use pbx_syntax::raw_text;

use super::families::NEVER_READ;

/// Holds the database's [`Marker`](super::marker::Marker).
pub const MARKER_KEY: &str = "/pbx-ha/astdb";
/// A long value is put together here, and copied to its key when it is complete.
const STAGING_KEY: &str = "/pbx-ha/part";
/// The same for the value that a write expects to replace.
const EXPECTED_KEY: &str = "/pbx-ha/expected";
/// Counts the commands of a [`batch`] that were not rolled back.
const COUNTER_KEY: &str = "/pbx-ha/tally";
/// Longer keys are not replicated: Asterisk's own limit was the same.
pub const MAX_KEY_BYTES: usize = 256;
/// Longer values are not replicated. All dynamic members of a queue are one value, with up to 100 bytes each.
pub const MAX_VALUE_BYTES: usize = 128 << 10;
/// Rows of one answer.
const PAGE_ROWS: i64 = 500;
/// Row IDs per output line.
const ROW_IDS_PER_LINE: i64 = 2048;
/// Limit on the value of one AMI header.
const MAX_COMMAND_BYTES: usize = 980;
/// A statement of this length fits into a command beside the one that updates [`COUNTER_KEY`].
const MAX_STATEMENT_BYTES: usize = 800;

/// How far the database has been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPosition {
    /// A full read has reached this row. Holds the counts from its first page.
    FullScan(i64, Option<Counts>),
    /// An incremental read has reached this row. Holds the counts from its first page.
    Incremental(i64, Counts),
    /// Fully read, as of these counts.
    Complete(Counts),
}

/// Counters for detecting changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of rows changed since Asterisk started.
    pub changes: i64,
    /// The highest row.
    pub max_row_id: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AstDbRow {
    pub row_id: i64,
    /// `/family/key`.
    pub key: String,
    /// `None` if the value is too long.
    pub value: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryResult {
    /// The counters at the time of the query.
    pub counts: Counts,
    /// The value of the [`MARKER_KEY`]; empty if there is none.
    pub marker: String,
    /// Rows of a page, or those that are new.
    pub rows: Vec<AstDbRow>,
    /// The IDs of all rows but those that are never read, if [some were deleted](ReadPosition::has_deletions).
    pub row_ids: Vec<i64>,
}

impl ReadPosition {
    /// The start of a full read.
    pub const START: Self = Self::FullScan(0, None);

    /// The command that reads on from here.
    pub fn command(self) -> String {
        let counts = format!(
            "SELECT total_changes()||' '||ifnull(max(rowid),0)||' '||ifnull((SELECT value FROM astdb WHERE key='{MARKER_KEY}'),'') AS c FROM astdb"
        );
        let row = format!(
            "SELECT n||' '||hex(key)||' '||CASE WHEN length(hex(value))>{} THEN '-' ELSE hex(value) END AS r FROM",
            2 * MAX_VALUE_BYTES
        );
        let wanted = NEVER_READ.map(|family| {
            // `0` follows `/` in ASCII.
            let end = family.trim_end_matches('/');
            format!("NOT(key>'{family}' AND key<'{end}0')")
        });
        let wanted = wanted.join(" AND ");
        match self {
            Self::FullScan(after, _) | Self::Incremental(after, _) => query(&format!(
                "{counts};{row}(SELECT rowid AS n,key,value FROM astdb WHERE rowid>({after}) AND {wanted} ORDER BY rowid LIMIT {PAGE_ROWS});"
            )),
            Self::Complete(Counts {
                changes,
                max_row_id,
            }) => {
                let new = format!("(total_changes()-({changes}))");
                query(&format!(
                    "{counts};{row}(SELECT rowid AS n,key,value FROM astdb ORDER BY rowid DESC LIMIT min({PAGE_ROWS},abs{new})) WHERE {wanted};\
                     SELECT group_concat(rowid,' ') AS l FROM astdb WHERE {new}<>(SELECT max(rowid) FROM astdb)-({max_row_id}) AND {wanted} GROUP BY rowid/{ROW_IDS_PER_LINE};"
                ))
            }
        }
    }

    /// Whether rows were deleted since: each new one would have raised both counts.
    pub fn has_deletions(self, answer: &QueryResult) -> bool {
        match self {
            Self::FullScan(..) | Self::Incremental(..) => false,
            Self::Complete(before) => {
                let now = answer.counts;
                now.changes - before.changes != now.max_row_id - before.max_row_id
            }
        }
    }

    /// The position after `answer`. If the changes exceed one answer, new rows are read in pages; if rows were also deleted, all rows are.
    pub fn after(self, answer: &QueryResult) -> Self {
        match self {
            Self::FullScan(_, since) => {
                let since = since.unwrap_or(answer.counts);
                let last = answer.last_of_page();
                last.map_or(Self::Complete(since), |last| {
                    Self::FullScan(last, Some(since))
                })
            }
            Self::Incremental(_, since) => {
                let last = answer.last_of_page();
                last.map_or(Self::Complete(since), |last| Self::Incremental(last, since))
            }
            Self::Complete(before) => {
                if (0..=PAGE_ROWS).contains(&(answer.counts.changes - before.changes)) {
                    Self::Complete(answer.counts)
                } else if !self.has_deletions(answer) {
                    Self::Incremental(before.max_row_id, answer.counts)
                } else {
                    Self::START
                }
            }
        }
    }
}

impl QueryResult {
    /// The page's last row ID; `None` on the final page.
    fn last_of_page(&self) -> Option<i64> {
        let is_full = i64::try_from(self.rows.len()).is_ok_and(|rows| rows >= PAGE_ROWS);
        let last = self.rows.last().filter(|_| is_full)?;
        Some(last.row_id)
    }
}

/// Parses Asterisk's output; `None` if the query failed.
pub fn answer(lines: &[String]) -> Option<QueryResult> {
    let mut answer = QueryResult::default();
    let mut has_counts = false;
    for line in lines {
        let Some((column, text)) = line.split_once(':') else {
            continue;
        };
        let mut words = text.split_ascii_whitespace();
        match column.trim() {
            "c" => {
                answer.counts.changes = words.next()?.parse().ok()?;
                answer.counts.max_row_id = words.next()?.parse().ok()?;
                answer.marker = words.collect::<Vec<_>>().join(" ");
                has_counts = true;
            }
            "r" => answer.rows.push(AstDbRow {
                row_id: words.next()?.parse().ok()?,
                key: decode_hex(words.next()?)?,
                value: match words.next() {
                    None => Some(String::new()),
                    Some("-") => None,
                    Some(hex) => Some(decode_hex(hex)?),
                },
            }),
            "l" => {
                answer
                    .row_ids
                    .extend(words.filter_map(|number| number.parse::<i64>().ok()));
            }
            _ => {}
        }
    }
    (has_counts && is_complete(lines)).then_some(answer)
}

/// The command that reads the value of one key, however long.
pub fn value_command(key: &str) -> String {
    let key = text(key);
    query(&format!(
        "SELECT hex(value) AS v FROM astdb WHERE key={key};"
    ))
}

/// The value in the output of a [`value_command`]; `None` if the key does not exist.
pub fn value_in(lines: &[String]) -> Option<String> {
    let mut columns = lines.iter().filter_map(|line| line.split_once(':'));
    let (_, hex) = columns.find(|(column, _)| column.trim() == "v")?;
    decode_hex(hex.trim())
}

/// A write to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write<'a> {
    pub key: &'a str,
    /// `None` deletes the key.
    pub value: Option<&'a str>,
    pub expected: Expected<'a>,
}

/// What a key must have for a write to be made. Asterisk may have written it since it was read, and acknowledged that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected<'a> {
    Any,
    Absent,
    Value(&'a str),
}

/// The writes that a command of a [`batch`] has not made, since their keys had other values: their places in the batch.
pub fn skipped(lines: &[String]) -> impl Iterator<Item = usize> {
    let columns = lines.iter().filter_map(|line| line.split_once(':'));
    columns
        .filter(|(column, _)| column.trim() == "s")
        .filter_map(|(_, number)| number.trim().parse().ok())
}

/// The commands for these writes, in order, and their commit. The batch has succeeded if each command [`is_complete`], and may be repeated otherwise.
///
/// Asterisk keeps a transaction open and commits it once a second. On a nearly full disk it rolls the writes back instead, without reporting it to their
/// writer (`db_sync_thread` in main/db.c). So each command raises the [`COUNTER_KEY`], which starts at `first`, and the last command checks the sum.
/// `first` must exceed the sum of every earlier batch.
pub fn batch(all: &[Write], first: u64) -> Vec<String> {
    let mut statements = Vec::new();
    for (number, write) in all.iter().enumerate() {
        push_statements(number, write, &mut statements);
    }
    let mut commands = Vec::new();
    let mut command = format!("REPLACE INTO astdb VALUES('{COUNTER_KEY}','{first}');");
    let mut sum = first;
    for statement in statements {
        if command.len() + statement.len() > MAX_COMMAND_BYTES - QUERY.len() {
            commands.push(query(&command));
            command = format!("UPDATE astdb SET value=value+1 WHERE key='{COUNTER_KEY}';");
            sum += 1;
        }
        command.push_str(&statement);
    }
    commands.push(query(&command));
    // The savepoint opens a transaction if a failure left none.
    commands.push(format!(
        "database query \"DELETE FROM astdb WHERE key='{COUNTER_KEY}' AND value='{sum}';SAVEPOINT s;COMMIT;BEGIN;SELECT 1 AS k WHERE changes()=1\""
    ));
    commands
}

/// Whether a command ran to its end. After an error, such as a corrupt page, Asterisk prints the rows so far and reports success.
pub fn is_complete(lines: &[String]) -> bool {
    let is_end = |line: &String| {
        line.split(':')
            .next()
            .is_some_and(|name| name.trim() == "k")
    };
    lines.iter().any(is_end)
}

const QUERY: &str = "database query \"SELECT 1 AS k\"";

/// The last statement prints the line that [`is_complete`] looks for.
fn query(statements: &str) -> String {
    format!("database query \"{statements}SELECT 1 AS k\"")
}

fn push_statements(number: usize, write: &Write, statements: &mut Vec<String>) {
    let before = match write.expected {
        Expected::Value(before) => before,
        Expected::Any | Expected::Absent => "",
    };
    let value = write.value.unwrap_or_default();
    let inline = |value| format!("(SELECT {} v)", text(value));
    let short = statement(number, write, &inline(value), &text(before));
    if short.len() <= MAX_STATEMENT_BYTES {
        return statements.push(short);
    }
    let [value, before] = [(STAGING_KEY, value), (EXPECTED_KEY, before)].map(|(key, value)| {
        statements.push(format!("REPLACE INTO astdb VALUES('{key}','');"));
        for bytes in raw_text::encode(value).chunks(MAX_COMMAND_BYTES / 4) {
            statements.push(format!(
                "UPDATE astdb SET value=value||{} WHERE key='{key}';",
                hex_literal(bytes)
            ));
        }
        format!("(SELECT value v FROM astdb WHERE key='{key}')")
    });
    statements.push(statement(number, write, &value, &before));
    statements.push(format!(
        "DELETE FROM astdb WHERE key IN('{STAGING_KEY}','{EXPECTED_KEY}');"
    ));
}

/// Compares and writes in one step. `value` is a table with the column `v`, and `before` an expression.
fn statement(number: usize, write: &Write, value: &str, before: &str) -> String {
    let key = text(write.key);
    let is_unchanged = format!("key={key} AND hex(value)=hex({before})");
    let conditional = match (write.expected, write.value) {
        (Expected::Any, None) => return format!("DELETE FROM astdb WHERE key={key};"),
        (Expected::Any, Some(_)) => {
            return format!("REPLACE INTO astdb SELECT {key},v FROM{value};");
        }
        (Expected::Absent, None) => return String::new(),
        (Expected::Absent, Some(_)) => {
            format!("INSERT OR IGNORE INTO astdb SELECT {key},v FROM{value}")
        }
        (Expected::Value(_), None) => format!("DELETE FROM astdb WHERE {is_unchanged}"),
        (Expected::Value(_), Some(_)) => {
            format!("REPLACE INTO astdb SELECT key,v FROM astdb,{value}WHERE {is_unchanged}")
        }
    };
    format!("{conditional};SELECT {number} s WHERE changes()=0;")
}

fn text(text: &str) -> String {
    hex_literal(&raw_text::encode(text))
}

fn hex_literal(bytes: &[u8]) -> String {
    format!("CAST(x'{}' AS TEXT)", HEXLOWER.encode_display(bytes))
}

fn decode_hex(hex: &str) -> Option<String> {
    let bytes = HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok()?;
    Some(raw_text::decode(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// As Asterisk prints the columns of a row.
    fn lines(text: &str) -> Vec<String> {
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn output_with_arbitrary_bytes_is_parsed() {
        let printed = "c    : 12 7 3                                   \n\n\
                       r    : 6 2F43462F313030 42FC726F0A              \n\n\
                       r    : 7 2F444E442F31                           \n\n\
                       r    : 5 2F61 -                                 \n\n\
                       l    : 5 6 7                                    \n\n";
        assert_eq!(answer(&lines(printed)), None, "the end is missing");
        let answer = answer(&lines(&format!("{printed}k    : 1\n"))).unwrap();
        let counts = Counts {
            changes: 12,
            max_row_id: 7,
        };
        assert_eq!((answer.counts, &*answer.marker), (counts, "3"));
        assert_eq!(answer.row_ids, [5, 6, 7]);
        let [forward, disturb, long] = &answer.rows[..] else {
            panic!("{answer:?}");
        };
        assert_eq!((forward.row_id, &*forward.key), (6, "/CF/100"));
        let value = forward.value.as_deref().unwrap();
        assert_eq!(*raw_text::encode(value), *b"B\xfcro\n");
        assert_eq!(disturb.value.as_deref(), Some(""));
        assert_eq!(long.value, None);
    }

    #[test]
    fn failed_query_has_no_result() {
        assert_eq!(answer(&lines("")), None);
        assert_eq!(answer(&lines("c    : ?")), None);
        assert!(!is_complete(&lines("")) && is_complete(&lines("k    : 1   ")));
    }

    #[test]
    fn diverging_counters_reveal_deletions() {
        let at = |changes, max_row_id| Counts {
            changes,
            max_row_id,
        };
        let result_with = |changes, max_row_id| QueryResult {
            counts: at(changes, max_row_id),
            ..QueryResult::default()
        };
        let before = ReadPosition::Complete(at(10, 5));
        assert!(!before.has_deletions(&result_with(12, 7)));
        assert!(before.has_deletions(&result_with(12, 6)));
        assert_eq!(
            before.after(&result_with(12, 6)),
            ReadPosition::Complete(at(12, 6))
        );
        let many = result_with(2000, 1995);
        assert_eq!(
            before.after(&many),
            ReadPosition::Incremental(5, many.counts)
        );
        assert_eq!(before.after(&result_with(2000, 1994)), ReadPosition::START);
        // Another connection than before.
        assert_eq!(before.after(&result_with(1, 5)), ReadPosition::START);
    }

    #[test]
    fn read_commands_fit_into_an_ami_line() {
        let most = Counts {
            changes: i64::MIN,
            max_row_id: i64::MIN,
        };
        for position in [
            ReadPosition::FullScan(i64::MAX, None),
            ReadPosition::Complete(most),
        ] {
            let command = position.command();
            assert!(command.len() <= MAX_COMMAND_BYTES, "{}", command.len());
        }
    }

    proptest! {
        #[test]
        fn write_commands_fit_into_ami_lines_and_are_escaped(
            key in "/([^\0]{0,60}|[a-z]{255})", value in proptest::option::of("[^\0]{0,1500}"), before in "[^\0]{0,300}"
        ) {
            let writes = [Expected::Any, Expected::Absent, Expected::Value(&before)]
                .map(|expected| Write { key: &key, value: value.as_deref(), expected });
            for command in batch(&writes, u64::MAX / 2) {
                prop_assert!(command.len() <= MAX_COMMAND_BYTES, "{}", command.len());
                prop_assert!(command.is_ascii() && !command.contains(['\n', '\r', '\\']));
                prop_assert_eq!(command.matches('"').count(), 2);
            }
        }
    }
}
