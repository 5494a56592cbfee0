//! Which lines of a dump in format 1 may belong to an earlier statement, and so to that statement's author. Pure.
//!
//! That format has each definition as its author wrote it, and nothing marks its end. The `sql_mode` that comes with it proves nothing: with
//! `SET STATEMENT`, MariaDB parses a definition in one mode and stores it with another. So a string in an event can look like that event's end,
//! followed by a procedure of root's. No parser can tell that from an honest dump, but a lexer can tell where it is possible.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::lexer::{Rules, State, States};
use super::statements::{Definer, Head, Statement};

/// Longer lines are rows, as a rule. They are taken to lead to any state, which saves reading them.
const MAX_LEXED_BYTES: usize = 1 << 12;
const AFTER_TABLE: &[u8] = b"/*!40101 SET character_set_client = @saved_cs_client */;";
const BEFORE_ROWS: &[u8] = b"-- Dumping data for table ";

/// Lines that may all be one statement.
#[derive(Debug, PartialEq, Eq)]
pub struct Span {
    pub lines: RangeInclusive<u64>,
    /// A table does not name its author.
    pub author: Option<Definer>,
}

impl Span {
    /// Whether a statement that begins at `line` may be a part of the first one.
    pub fn hides(&self, line: u64) -> bool {
        line != *self.lines.start() && self.lines.contains(&line)
    }
}

#[derive(Default)]
pub struct Ambiguities {
    pub spans: Vec<Span>,
    /// For each definer: the first line of a definition that may not have ended yet, and the states in which it would be.
    open_definitions: BTreeMap<Definer, (u64, States)>,
    /// The first lines of tables that may not have ended yet, by the line that `mariadb-dump` writes before their rows.
    open_tables: BTreeMap<Vec<u8>, u64>,
    /// Where a table may have ended whose engine has no rows to dump.
    last_table_end: Option<u64>,
}

impl Ambiguities {
    /// To be called after the statement's lines.
    pub fn on_definition(&mut self, statement: &Statement, head: &Head, rules: Rules) {
        let body = &statement.text[head.length..];
        if head.is_view {
            // MariaDB prints a view anew, with quotes and escapes of its own.
            let is_pair = |it: &[u8]| matches!(it, [0x81..=0xff, b'`' | b'\\']);
            if rules.has_double_bytes() && body.windows(2).any(is_pair) {
                self.add(statement.line..=u64::MAX, Some(head.definer.clone()));
            }
            return;
        }
        let lines = body.split(|it| *it == b'\n');
        let code = States::default().with(State::Code);
        let states = lines.fold(code, |states, line| states.in_next_line().after(line));
        let states = states.without(State::Code).in_next_line();
        if !states.is_empty() {
            let open = self.open_definitions.entry(head.definer.clone());
            let (_, all) = open.or_insert((statement.line, states));
            *all = states.iter().fold(*all, States::with);
        }
    }

    /// Likewise. A table's option, such as `` `PAGE_COMPRESSED`=1 ``, can have any value in the mode `IGNORE_BAD_TABLE_OPTIONS`. 10.11.19 escapes it,
    /// which is not taken for granted of the MariaDB that wrote the dump.
    pub fn on_other(&mut self, statement: &Statement) {
        let Some(rest) = statement.text.strip_prefix(b"CREATE TABLE ") else {
            return;
        };
        if rest.windows(2).any(|it| it == b"`=") {
            let first = rest.split(|it| *it == b'\n').next().unwrap_or_default();
            let name = first.trim_ascii_end().strip_suffix(b"` (");
            // A name with a line break has an odd number of backticks in its first line.
            match name.filter(|it| it.split(|it| *it == b'`').count() % 2 == 0) {
                Some(name) => {
                    let lock = [b"LOCK TABLES ", name, b"` WRITE;"].concat();
                    self.open_tables.entry(lock).or_insert(statement.line);
                }
                None => self.add(statement.line..=u64::MAX, None),
            }
        }
    }

    pub fn on_line(&mut self, number: u64, line: &[u8]) {
        self.continue_definitions(number, line);
        if let Some(first) = self.open_tables.get(line) {
            self.add(*first..=number, None);
        }
        if line.starts_with(BEFORE_ROWS) {
            self.last_table_end = None;
        } else if !matches!(line, b"" | b"--") {
            let end = self.last_table_end.take();
            if let Some((end, first)) = end.zip(self.open_tables.values().min()) {
                self.add(*first..=end, None);
            }
            self.last_table_end = (line == AFTER_TABLE).then_some(number);
        }
    }

    fn continue_definitions(&mut self, number: u64, line: &[u8]) {
        self.open_definitions.retain(|definer, (first, states)| {
            *states = if line.len() > MAX_LEXED_BYTES {
                States::any()
            } else {
                states.after(line)
            };
            if line.ends_with(b";;") {
                let may_end = states.has(State::Code) || states.has(State::LineComment);
                if may_end && !line.strip_prefix(b"DELIMITER ").is_some_and(is_delimiter) {
                    self.spans.push(Span {
                        lines: *first..=number,
                        author: Some(definer.clone()),
                    });
                }
                // No statement has two semicolons in a row.
                *states = states.without(State::Code);
            }
            *states = states.in_next_line();
            !states.is_empty()
        });
    }

    fn add(&mut self, lines: RangeInclusive<u64>, author: Option<Definer>) {
        self.spans.push(Span { lines, author });
    }
}

fn is_delimiter(text: &[u8]) -> bool {
    text.iter().all(|it| *it == b';')
}

#[cfg(test)]
mod tests {
    use super::super::statements::{Kind, Reader};
    use super::*;

    fn procedure(user: &str, body: &str) -> String {
        format!(
            "DELIMITER ;;\nCREATE DEFINER=`{user}`@`h` PROCEDURE `p`()\n{body} ;;\nDELIMITER ;\nSET a = 'b';\n"
        )
    }

    fn table(name: &str, options: &str) -> String {
        format!(
            "CREATE TABLE `{name}` (\n  `a` int\n) {options};\n{}\n\n--\n-- Dumping data for table `{name}`\n--\n\nLOCK TABLES `{name}` WRITE;\n",
            AFTER_TABLE.escape_ascii()
        )
    }

    fn is_roots_procedure_in_doubt(before: &str, after: &str) -> bool {
        let dump = [before, &procedure("root", "DO 1"), after].concat();
        let (mut reader, rules) = (Reader::new(dump.as_bytes()).unwrap(), Rules::of("", ""));
        let (mut found, mut line) = (Ambiguities::default(), 0);
        while let Some(statement) = reader.next(rules, |at, it| found.on_line(at, it)).unwrap() {
            match statement.kind() {
                Kind::Definition(head) if head.definer.user == "root" => line = statement.line,
                Kind::Definition(head) => found.on_definition(&statement, &head, rules),
                _ => found.on_other(&statement),
            }
        }
        found.spans.iter().any(|it| it.hides(line))
    }

    #[test]
    fn text_that_may_be_inside_an_earlier_definition_is_in_doubt() {
        for (first, last) in [
            (r"SELECT 'a\', '", "SELECT 1 # '\n"),
            (r#"SELECT "a\", ""#, "SELECT 1 # \"\n"),
            ("SELECT 1 AS [a", "SELECT b]"),
            ("SELECT 1 -- '\n", r"SELECT 'a\''"),
            ("SELECT 1 AS `\u{20ac}`", "SELECT 1 # `\n"),
        ] {
            let after = procedure("gui", last);
            assert!(
                is_roots_procedure_in_doubt(&procedure("gui", first), &after),
                "{first}"
            );
        }
    }

    #[test]
    fn an_honest_apostrophe_raises_no_doubt_unless_a_later_one_could_close_it() {
        let plain = procedure("gui", "SELECT 'it''s', \"a\", '$[0]' /* it's */ # it's\n");
        let escaped = procedure("gui", "-- it's\nSELECT 'it\\'s'");
        assert!(!is_roots_procedure_in_doubt(&plain, &escaped));
        assert!(!is_roots_procedure_in_doubt(
            &escaped,
            &plain.replace("it's", "its")
        ));
    }

    #[test]
    fn a_table_with_an_option_may_reach_to_the_last_place_that_fits_its_end() {
        let (option, plain) = (table("t", "`PAGE_COMPRESSED`=1"), table("t", ""));
        let without_rows = plain.replace("Dumping", "").replace("`t`", "`u`");
        assert!(is_roots_procedure_in_doubt(&option, &plain));
        assert!(is_roots_procedure_in_doubt(&option, &without_rows));
        assert!(!is_roots_procedure_in_doubt(&option, &table("u", "`a`=1")));
        assert!(!is_roots_procedure_in_doubt(&plain, &plain));
    }
}
