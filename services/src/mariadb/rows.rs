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
            "SELECT column_name, is_generated, data_type, IFNULL(character_set_name, '') FROM information_schema.columns WHERE table_schema = {} AND table_name = {} ORDER BY ordinal_position",
            literal(self.database),
            literal(self.table)
        ))?;
        let stored = columns.iter().filter(|[_, it, _, _]| it == "NEVER");
        let (names, contents): (Vec<_>, Vec<_>) = stored
            .map(|[name, _, data_type, charset]| (quoted(name), Content::of(data_type, charset)))
            .unzip();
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
            let row = row(nulls, values, &contents);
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

/// What a column makes of a literal.
#[derive(Clone, Copy)]
enum Content {
    /// It converts from the literal's character set.
    Text,
    /// It takes a quoted literal for zeros, with only a warning.
    Vector,
    /// It takes the bytes of either form as they are.
    Other,
}

impl Content {
    fn of(data_type: &str, charset: &str) -> Self {
        match (data_type, charset) {
            ("vector", _) => Self::Vector,
            (_, "" | "binary") => Self::Other,
            _ => Self::Text,
        }
    }
}

/// `nulls` has a digit for each value. Text is MariaDB's utf8mb4 here, which unlike UTF-8 may have the surrogates of a `ucs2` column.
fn row(nulls: &[u8], values: &[Vec<u8>], contents: &[Content]) -> Vec<u8> {
    let columns = nulls.iter().zip(values).zip(contents);
    let literals = columns.map(|((is_null, value), content)| match content {
        _ if *is_null == b'1' => b"NULL".to_vec(),
        Content::Text | Content::Other if str::from_utf8(value).is_ok() => escaped(value),
        Content::Text => format!("_utf8mb4 0x{}", hex(value)).into_bytes(),
        Content::Vector | Content::Other => format!("0x{}", hex(value)).into_bytes(),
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
        assert_eq!(row(b"10000.", &values, &[Content::Other; 5]), wanted);
    }

    #[test]
    fn a_vector_is_never_quoted_and_text_keeps_its_character_set() {
        let values = [&b"\0\0\0@"[..], b"\xed\xa0\xbd"].map(Vec::from);
        let contents = [Content::of("vector", ""), Content::of("varchar", "ucs2")];
        let wanted = b"(0x00000040,_utf8mb4 0xEDA0BD)";
        assert_eq!(row(b"00.", &values, &contents), wanted);
    }
}
