//! Gives one server the rows of `cdr` and `cel` that only another has.
//!
//! Rows are compared by 64 bits of their MD5, without auto-increment columns. That takes 12 bytes of memory for each row of the receiver, and no disk.

use anyhow::{Context, Result, ensure};
use md5::{Digest as _, Md5};

use super::client::Session;
use super::connection::{Connection, SYSTEM_DATABASES, hex, quoted};
use crate::system::{say, warn};

const LOCK: &str = "'pbx-ha-records'";
const BATCH_BYTES: usize = 1 << 18;

/// The tables of call records, each with its database.
pub fn tables(server: &mut Connection) -> Result<Vec<(String, String)>> {
    server.rows(&format!(
        "SELECT table_schema, table_name FROM information_schema.tables
            WHERE table_name IN ('cdr', 'cel') AND table_type <> 'VIEW' AND table_schema NOT IN ({SYSTEM_DATABASES})"
    ))
}

/// Neither session may be root's, since both open tables of other accounts.
///
/// The receiver's lock is held from the comparison to the commit, so neither another server nor the rest of a killed run doubles a record.
pub fn hand_over(own: &mut Connection, receiver: &mut Session) -> Result<()> {
    // This server's own session outlives a power cut.
    let stale = receiver.rows(&format!(
        "SELECT id FROM information_schema.processlist
            WHERE id = IS_USED_LOCK({LOCK}) AND host LIKE CONCAT(SUBSTRING_INDEX(USER(), '@', -1), ':%')"
    ))?;
    for id in stale.iter().filter_map(|it| it.parse::<u64>().ok()) {
        receiver.run(&format!("KILL {id}"))?;
    }
    let session = "SET time_zone = '+00:00', sql_mode = '', wait_timeout = 7200, net_write_timeout = 600, max_statement_time = 0";
    own.run(session).and_then(|()| receiver.run(session))?;
    ensure!(
        receiver.rows(&format!("SELECT GET_LOCK({LOCK}, 10)"))? == ["1"],
        "call records cannot be handed over now, since another server is handing over its own"
    );
    for (database, table) in tables(own)? {
        receiver.run("START TRANSACTION")?;
        let count = hand_over_table(own, receiver, &database, &table);
        let count = count.and_then(|count| receiver.run("COMMIT").map(|()| count));
        let count = count.with_context(|| {
            format!("the call records of {database}.{table} cannot be handed over")
        })?;
        if count > 0 {
            say(&format!("{count} rows of {database}.{table} were added"));
        }
    }
    receiver.run(&format!("DO RELEASE_LOCK({LOCK})"))
}

fn hand_over_table(
    own: &mut Connection,
    receiver: &mut Session,
    database: &str,
    table: &str,
) -> Result<u64> {
    let is_table = format!(
        "table_name IN ('cdr', 'cel') AND HEX(table_schema) = '{}' AND HEX(table_name) = '{}'",
        hex(database),
        hex(table)
    );
    let table = format!("{}.{}", quoted(database), quoted(table));
    let type_query = format!("SELECT table_type FROM information_schema.tables WHERE {is_table}");
    let mut types = receiver.rows(&type_query)?;
    if types.iter().any(|it| it != "VIEW") {
        // From here to the commit it stays what it is.
        receiver.run(&format!("SELECT 1 FROM {table} LIMIT 0"))?;
        types = receiver.rows(&type_query)?;
    }
    // A view could lead the rows into a table that its author may only read.
    if types.iter().any(|it| it == "VIEW") {
        warn(&format!(
            "{table} is a view on the active, so no call records are added to it"
        ));
        return Ok(0);
    }
    let from = format!(
        "FROM information_schema.columns WHERE {is_table} AND extra NOT LIKE '%auto_increment%' AND is_generated = 'NEVER' ORDER BY ordinal_position"
    );
    let shared = receiver.rows(&format!("SELECT HEX(column_name) {from}"))?;
    let mut columns: Vec<(String, String)> =
        own.rows(&format!("SELECT column_name, data_type {from}"))?;
    columns.retain(|(name, _)| shared.contains(&hex(name)));
    // The receiver has no such table. The rows are in the dump.
    if columns.is_empty() {
        return Ok(0);
    }
    let names: Vec<_> = columns.iter().map(|(name, _)| quoted(name)).collect();
    let values: Vec<_> = columns
        .iter()
        .map(|(name, kind)| as_literal(name, kind))
        .collect();
    let row = format!("CONVERT(CONCAT_WS(',', {}) USING ascii)", values.join(", "));

    let mut hashes = Vec::new();
    receiver.each_row(
        &format!("SELECT LEFT(MD5({row}), 16) FROM {table}"),
        |hash| {
            hashes.push(
                u64::from_str_radix(hash, 16).context("a row is longer than max_allowed_packet")?,
            );
            Ok(())
        },
    )?;
    let mut known = KnownRows::new(hashes);

    // In the table's own order, which the new numbers then keep.
    let insert = format!("INSERT IGNORE INTO {table} ({}) VALUES ", names.join(", "));
    let (mut batch, mut count) = (String::new(), 0);
    own.each_row(&format!("SELECT {row} FROM {table}"), |values: String| {
        if !known.take(&values) {
            count += 1;
            batch.extend([
                if batch.is_empty() { &insert } else { "," },
                "(",
                &values,
                ")",
            ]);
        }
        if batch.len() > BATCH_BYTES {
            receiver.run(&std::mem::take(&mut batch))?;
        }
        Ok(())
    })?;
    if !batch.is_empty() {
        receiver.run(&batch)?;
    }
    Ok(count)
}

/// SQL that gives a column's value as a literal without a quote or a line break in it. Text is marked as such, for columns of any character set.
fn as_literal(column: &str, data_type: &str) -> String {
    let column = quoted(column);
    let literal = match data_type {
        "bit" => format!("{column} + 0"),
        _ if data_type.contains("binary") || data_type.contains("blob") => {
            format!("CONCAT('X''', HEX({column}), '''')")
        }
        _ => format!("CONCAT('_utf8mb4 X''', HEX(CONVERT({column} USING utf8mb4)), '''')"),
    };
    format!("IFNULL({literal}, 'NULL')")
}

/// The receiver's rows. Two calls can have equal rows, so each counts once.
struct KnownRows {
    sorted: Vec<u64>,
    /// At the first of equal hashes: how many of them are taken.
    taken: Vec<u32>,
}

impl KnownRows {
    fn new(mut sorted: Vec<u64>) -> Self {
        sorted.sort_unstable();
        let taken = vec![0; sorted.len()];
        Self { sorted, taken }
    }

    /// Whether the receiver has this row once more than it was taken before.
    fn take(&mut self, row: &str) -> bool {
        let hash = hash_of(row);
        let first = self.sorted.partition_point(|it| *it < hash);
        let Some(taken) = self.taken.get_mut(first) else {
            return false;
        };
        let is_known =
            self.sorted[first] == hash && self.sorted.get(first + *taken as usize) == Some(&hash);
        *taken += u32::from(is_known);
        is_known
    }
}

fn hash_of(row: &str) -> u64 {
    let digest = Md5::digest(row);
    digest[..8]
        .iter()
        .fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_rows_are_counted() {
        // `SELECT LEFT(MD5('a'), 16)`
        assert_eq!(hash_of("a"), 0x0cc1_75b9_c0f1_b6a8);
        let mut known = KnownRows::new(["b", "a", "b"].map(hash_of).into());
        let taken = ["b", "c", "a", "b", "b", "a", "d"].map(|row| known.take(row));
        assert_eq!(taken, [true, false, true, true, false, false, false]);
    }
}
