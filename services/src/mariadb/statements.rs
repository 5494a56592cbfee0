//! Divides a dump into statements, and tells their kinds by the words with which they begin. It runs nothing.

use std::io::BufRead;
use std::sync::LazyLock;

use anyhow::{Result, bail, ensure};
use regex::bytes::Regex;

use super::lexer::{Rules, State};

/// The first line of a dump goes on with the format's number. Format 1, of 0.3.0 and 0.4.0, is the plain output of `mariadb-dump`.
const FORMAT: &str = "-- pbx-ha dump, format ";
pub const FIRST_LINE: &str = "-- pbx-ha dump, format 2";
/// Each runs the text that was assigned to its variable before.
pub const RUN_TABLE: &str = "EXECUTE IMMEDIATE @table";
pub const RUN_DEFINITION: &str = "EXECUTE IMMEDIATE @definition";

const NAME: &str = r#"(?:`(?:[^`]|``)*`|"(?:[^"]|"")*")"#;
const VERSION: &str = r"(?:/\*!\d+ )?";
/// `mariadb-dump` puts the clauses into comments with different versions.
const GAP: &str = r"(?: ?\*/\s/\*!\d+)? ";

fn regex(pattern: &str) -> Regex {
    Regex::new(&format!("(?si-u)^{pattern}")).expect("the pattern is valid")
}

static DATABASE: LazyLock<Regex> = LazyLock::new(|| {
    regex(&format!(
        r"(?:(USE)|{VERSION}DROP DATABASE IF EXISTS|CREATE DATABASE /\*!32312 IF NOT EXISTS\*/) ({NAME})"
    ))
});
static DEFINITION: LazyLock<Regex> = LazyLock::new(|| {
    regex(&format!(
        r"{VERSION}CREATE(?: OR REPLACE)?(?: ALGORITHM=\w+)?{GAP}DEFINER=({NAME})(?:@({NAME}))?(?: SQL SECURITY \w+)?{GAP}(VIEW|TRIGGER|EVENT|PROCEDURE|FUNCTION ({NAME})|AGGREGATE|PACKAGE)[^\w]"
    ))
});
static PREPARATION: LazyLock<Regex> = LazyLock::new(|| {
    regex(
        r"/\*!\d+ (?:CREATE VIEW |DROP (?:VIEW|EVENT|PROCEDURE|FUNCTION|PACKAGE|PACKAGE BODY) IF EXISTS )",
    )
});

fn unquoted(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name);
    let quote = &name[..1];
    name[1..name.len() - 1].replace(&quote.repeat(2), quote)
}

/// An account, or a role if it has no host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Definer {
    pub user: String,
    pub host: String,
}

/// The beginning of a definition, which MariaDB has written before the first word of its author.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    pub definer: Definer,
    pub is_view: bool,
    /// Its name, if it is a function.
    pub function: Option<String>,
    pub length: usize,
}

impl Head {
    pub fn of(text: &[u8]) -> Option<Self> {
        let found = DEFINITION.captures(text)?;
        let name = |at| found.get(at).map(|it| unquoted(it.as_bytes()));
        Some(Self {
            definer: Definer {
                user: name(1)?,
                host: name(2).unwrap_or_default(),
            },
            is_view: found[3].eq_ignore_ascii_case(b"VIEW"),
            function: name(4),
            length: found.get(3)?.start(),
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Kind {
    Rows,
    Use(String),
    DropOrCreateDatabase(String),
    /// Of a view, routine, trigger or event.
    Definition(Head),
    /// `mariadb-dump` drops an object before its definition, and makes a stand-in for each view. An empty server needs neither.
    Preparation,
    RunTable,
    RunDefinition,
    Other,
}

pub struct Statement {
    /// Without its delimiter.
    pub text: Vec<u8>,
    pub line: u64,
    /// Whether pbx-ha has written it, and not `mariadb-dump`.
    pub is_own: bool,
}

impl Statement {
    pub fn kind(&self) -> Kind {
        let text = &self.text[..];
        if text.starts_with(b"INSERT INTO `") || text.starts_with(b"REPLACE INTO `") {
            Kind::Rows
        } else if text == b"USE mysql" {
            // Before the accounts of a fresh copy, in format 1.
            Kind::Use("mysql".into())
        } else if let Some(found) = DATABASE.captures(text) {
            match found.get(1) {
                Some(_) => Kind::Use(unquoted(&found[2])),
                None => Kind::DropOrCreateDatabase(unquoted(&found[2])),
            }
        } else if let Some(head) = Head::of(text) {
            Kind::Definition(head)
        } else if PREPARATION.is_match(text) {
            Kind::Preparation
        } else if self.is_own && text == RUN_TABLE.as_bytes() {
            Kind::RunTable
        } else if self.is_own && text == RUN_DEFINITION.as_bytes() {
            Kind::RunDefinition
        } else {
            Kind::Other
        }
    }
}

pub struct Reader<R> {
    input: R,
    is_own: bool,
    delimiter: Vec<u8>,
    line: u64,
    delimiter_line: Option<u64>,
}

impl<R: BufRead> Reader<R> {
    pub fn new(mut input: R) -> Result<Self> {
        if input.fill_buf()?.starts_with("\u{feff}".as_bytes()) {
            input.consume(3);
        }
        let first = input.fill_buf()?.split(|it| *it == b'\n').next();
        let first = String::from_utf8_lossy(first.unwrap_or_default());
        let is_own = first.starts_with(FORMAT);
        ensure!(
            !is_own || first.trim_end() == FIRST_LINE,
            "a later pbx-ha has written it: upgrade first"
        );
        Ok(Self {
            input,
            is_own,
            delimiter: b";".into(),
            line: 0,
            delimiter_line: None,
        })
    }

    pub fn is_format_1(&self) -> bool {
        !self.is_own
    }

    /// A statement ends with a line. `on_line` gets each line with its number, also those between statements.
    pub fn next(
        &mut self,
        rules: Rules,
        mut on_line: impl FnMut(u64, &[u8]),
    ) -> Result<Option<Statement>> {
        let (mut text, mut state, mut first) = (Vec::new(), State::Code, self.line + 1);
        loop {
            let begin = text.len();
            if self.input.read_until(b'\n', &mut text)? == 0 {
                ensure!(
                    text.is_empty(),
                    "the statement at line {first} has no end: take a dump that is whole"
                );
                return Ok(None);
            }
            self.line += 1;
            let line = text[begin..].trim_ascii_end();
            on_line(self.line, line);
            if begin == 0 && self.take_between_statements(line)? {
                first = self.line + 1;
                text.clear();
                continue;
            }
            state = rules.after(state, line);
            if state == State::Code && line.ends_with(&self.delimiter) {
                text.truncate(begin + line.len() - self.delimiter.len());
                // MariaDB keeps the space before a delimiter in some definitions.
                text.truncate(text.trim_ascii_end().len());
                return Ok(Some(Statement {
                    text,
                    line: first,
                    is_own: self.is_own,
                }));
            }
            state = state.in_next_line();
        }
    }

    /// False if the line begins a statement.
    fn take_between_statements(&mut self, line: &[u8]) -> Result<bool> {
        if let Some(delimiter) = line.strip_prefix(b"DELIMITER ") {
            // The first of two would be the end of a routine whose last word is DELIMITER.
            let is_second = self.delimiter_line.replace(self.line) == Some(self.line - 1);
            if is_second || !self.is_format_1() || delimiter.iter().any(|it| *it != b';') {
                bail!(
                    "line {} is not as backup writes it: take another dump",
                    self.line
                );
            }
            self.delimiter = delimiter.into();
            return Ok(true);
        }
        let comments: [&[u8]; 3] = [b"--", br"/*M!999999\-", br"/*!999999\-"];
        Ok(line.is_empty() || comments.iter().any(|it| line.starts_with(it)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(dump: &str) -> Result<Vec<Statement>> {
        let mut reader = Reader::new(dump.as_bytes())?;
        let next = || reader.next(Rules::of("", ""), |_, _| ()).transpose();
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_name_does_not_end_a_statement() {
        let dump = format!(
            "{FIRST_LINE}\nUSE `a``b`;\n-- 1F\nINSERT INTO `c\\`` ;\n-- 1F\n` VALUES ('\\';'),\n(2);\n{RUN_DEFINITION};\n"
        );
        for dump in [format!("\u{feff}{}", dump.replace('\n', "\r\n")), dump] {
            let statements = read(&dump).unwrap();
            let found: Vec<_> = statements.iter().map(|it| (it.line, it.kind())).collect();
            let wanted = [
                (2, Kind::Use("a`b".into())),
                (4, Kind::Rows),
                (8, Kind::RunDefinition),
            ];
            assert_eq!(found, wanted);
        }
    }

    #[test]
    fn the_accounts_of_a_copy_that_release_0_4_has_fetched_are_in_their_database() {
        let statements = read("USE mysql;\n-- 0-1-5\n").unwrap();
        assert_eq!(statements[0].kind(), Kind::Use("mysql".into()));
    }

    #[test]
    fn a_dump_that_is_cut_off_or_of_a_later_format_is_refused() {
        for (dump, wanted) in [
            ("DO 1;\nINSERT INTO `a` VALUES (';\n", "line 2 has no end"),
            ("-- pbx-ha dump, format 3\n", "upgrade first"),
            ("DELIMITER ;;\nDELIMITER ;\n", "line 2 is not as backup"),
        ] {
            let error = read(dump).map(drop).unwrap_err().to_string();
            assert!(error.contains(wanted), "{error}");
        }
    }

    #[test]
    fn the_definer_is_found_in_each_form_of_a_definition() {
        for (text, host, is_view) in [
            ("CREATE DEFINER=`a``b`@`h` PROCEDURE `p`()", "h", false),
            (r#"CREATE OR REPLACE DEFINER="a`b" PACKAGE "p""#, "", false),
            (
                "/*!50003 CREATE*/ /*!50017 DEFINER=`a``b`@`h`*/ /*!50003 trigger t",
                "h",
                false,
            ),
            (
                "/*!50001 CREATE ALGORITHM=MERGE */\n/*!50013 DEFINER=`a``b`@`h` SQL SECURITY INVOKER */\n/*!50001 VIEW `v`",
                "h",
                true,
            ),
        ] {
            let head = Head::of(text.as_bytes()).unwrap();
            let found = (&*head.definer.user, &*head.definer.host, head.is_view);
            assert_eq!(found, ("a`b", host, is_view), "{text}");
        }
        assert_eq!(Head::of(b"CREATE DEFINER=`a`/**/@`b` EVENT e"), None);
    }
}
