//! Writes a table's rows as the statements of a dump.
//!
//! `mariadb-dump` cannot do that. Without definitions it leaves the character set to the server's settings, which can turn letters into question marks.
//! With them, its output does not mark where an account's text ends.

use std::io::Write;

use anyhow::{Context, Result};

use super::client::{OTHER_FORM, Session};
use super::connection::{escaped, hex, literal, quoted};

const STATEMENT_BYTES: usize = 1 << 20;

pub struct Rows<'a> {
    pub database: &'a str,
    pub table: &'a str,
    /// `INSERT` or `REPLACE`.
    pub verb: &'a str,
    pub condition: &'a str,
}

impl Rows<'_> {
    /// The session gives its results in binary before and afterwards.
    pub fn write(&self, server: &mut Session, out: &mut impl Write) -> Result<()> {
        let columns = server.texts(&format!(
            "SELECT column_name, is_generated FROM information_schema.columns WHERE table_schema = {} AND table_name = {} ORDER BY ordinal_position",
            literal(self.database),
            literal(self.table)
        ))?;
        let stored = columns.iter().filter(|[_, it]| it == "NEVER");
        let names: Vec<_> = stored.map(|[name, _]| quoted(name)).collect();
        let (database, table) = (quoted(self.database), quoted(self.table));
        let head = format!("{} INTO {table} ({}) VALUES\n", self.verb, names.join(","));
        // No function gets a value, since its result would be NULL above `max_allowed_packet`.
        let tests = names.iter().map(|it| format!("ISNULL({it})"));
        let tests: Vec<_> = tests.chain(["'.'".into()]).collect();
        let selected = [vec![format!("CONCAT({})", tests.join(","))], names].concat();
        let query = format!(
            "SELECT SQL_NO_CACHE {} FROM {database}.{table} WHERE {}",
            selected.join(","),
            self.condition
        );
        server.run("SET character_set_results = utf8mb4")?;
        let mut length = 0;
        server.each_row_of_values(&query, |values| {
            let (nulls, values) = values.split_first().context(OTHER_FORM)?;
            let row = row(nulls, values);
            if length > 0 && length + row.len() > STATEMENT_BYTES {
                out.write_all(b";\n")?;
                length = 0;
            }
            out.write_all(if length == 0 { head.as_bytes() } else { b",\n" })?;
            length += row.len();
            Ok(out.write_all(&row)?)
        })?;
        if length > 0 {
            out.write_all(b";\n")?;
        }
        server.run("SET character_set_results = binary")
    }
}

/// `nulls` has a digit for each value. Text is always UTF-8 here, and a binary column takes the bytes of either form as they are.
fn row(nulls: &[u8], values: &[Vec<u8>]) -> Vec<u8> {
    let literals = nulls.iter().zip(values).map(|(is_null, value)| {
        if *is_null == b'1' {
            b"NULL".to_vec()
        } else if str::from_utf8(value).is_ok() {
            escaped(value)
        } else {
            format!("0x{}", hex(value)).into_bytes()
        }
    });
    [b"(", &literals.collect::<Vec<_>>().join(&b',')[..], b")"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_one_line_of_literals() {
        let values = [&b"NULL"[..], b"NULL", b"", b"'\\\r\n\0", b"\xff'"].map(Vec::from);
        let wanted = br"(NULL,'NULL','','\'\\\r\n\0',0xFF27)";
        assert_eq!(row(b"10000.", &values), wanted);
    }
}
