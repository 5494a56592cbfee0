//! Writes a table's rows as the statements of a dump.
//!
//! `mariadb-dump` cannot do that. Without definitions it leaves the character set to the server's settings, which can turn letters into question marks.
//! With them, its output does not mark where an account's text ends.

use std::io::Write;

use anyhow::{Context, Result};
use memchr::{memchr_iter, memchr3};

use super::client::{OTHER_FORM, Session, unescaped};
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
        let (mut length, mut row) = (0, Vec::new());
        server.each_printed_row(&query, |printed| {
            row.clear();
            push_row(&mut row, printed, &contents)?;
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

/// `printed` begins with a digit for each value, which is 1 for NULL. Text is MariaDB's utf8mb4 here, which unlike UTF-8 may have the surrogates of a
/// `ucs2` column.
fn push_row(row: &mut Vec<u8>, printed: &[u8], contents: &[Content]) -> Result<()> {
    let is_plain_row = is_plain(printed);
    let mut ends = memchr_iter(b'\t', printed).chain([printed.len()]);
    let mut end = ends.next().context(OTHER_FORM)?;
    let nulls = printed[..end].get(..contents.len()).context(OTHER_FORM)?;
    row.push(b'(');
    for (at, content) in contents.iter().enumerate() {
        let begin = end + 1;
        end = ends.next().context(OTHER_FORM)?;
        if at > 0 {
            row.push(b',');
        }
        match content {
            _ if nulls[at] == b'1' => row.extend_from_slice(b"NULL"),
            Content::Text | Content::Other if is_plain_row || is_plain(&printed[begin..end]) => {
                row.push(b'\'');
                row.extend_from_slice(&printed[begin..end]);
                row.push(b'\'');
            }
            _ => row.extend_from_slice(&value_literal(&unescaped(&printed[begin..end]), *content)),
        }
    }
    row.push(b')');
    Ok(())
}

/// Whether it is UTF-8 and needs no escape, so that it can be copied as it is.
fn is_plain(printed: &[u8]) -> bool {
    memchr3(b'\\', b'\'', b'\r', printed).is_none() && str::from_utf8(printed).is_ok()
}

fn value_literal(value: &[u8], content: Content) -> Vec<u8> {
    match content {
        Content::Text | Content::Other if str::from_utf8(value).is_ok() => escaped(value),
        Content::Text => format!("_utf8mb4 0x{}", hex(value)).into_bytes(),
        Content::Vector | Content::Other => format!("0x{}", hex(value)).into_bytes(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(printed: &[u8], contents: &[Content]) -> Result<Vec<u8>> {
        let mut row = Vec::new();
        push_row(&mut row, printed, contents).map(|()| row)
    }

    #[test]
    fn a_row_is_one_line_of_literals() {
        let printed = b"10000.\tNULL\tNULL\t\t'\\\\\r\\n\\0\t\xff'";
        let wanted = br"(NULL,'NULL','','\'\\\r\n\0',0xFF27)";
        assert_eq!(row(printed, &[Content::Other; 5]).unwrap(), wanted);
    }

    #[test]
    fn each_byte_that_needs_care_gets_it_in_an_otherwise_plain_row() {
        for (printed, wanted) in [
            (&b"00.\ta\t\xc3\xbc"[..], "('a','\u{fc}')"),
            (b"00.\ta\t'", r"('a','\'')"),
            (b"00.\ta\t\\\\", r"('a','\\')"),
            (b"00.\ta\t\r", r"('a','\r')"),
            (b"00.\ta\t\xc3", "('a',0xC3)"),
        ] {
            let found = row(printed, &[Content::Other; 2]).unwrap();
            assert_eq!(found, wanted.as_bytes(), "{wanted}");
        }
        assert!(row(b"00.\ta", &[Content::Other; 2]).is_err());
    }

    #[test]
    fn a_vector_is_never_quoted_and_text_keeps_its_character_set() {
        let printed = b"00.\t\\0\\0\\0@\t\xed\xa0\xbd";
        let contents = [Content::of("vector", ""), Content::of("varchar", "ucs2")];
        let wanted = b"(0x00000040,_utf8mb4 0xEDA0BD)";
        assert_eq!(row(printed, &contents).unwrap(), wanted);
        assert_eq!(row(b"0.\tAAAA", &contents[..1]).unwrap(), b"(0x41414141)");
    }
}
