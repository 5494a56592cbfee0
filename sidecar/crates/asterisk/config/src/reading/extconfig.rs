//! Files and tables that extconfig.conf maps to a database. The sidecar cannot see their content.
//!
//! Follows `reload_module` and `find_engine` of main/config.c: only a file's first priority counts, and `global` covers every file without its own
//! line. Only asterisk.conf, logger.conf and extconfig.conf itself are always files.

use std::collections::BTreeMap;

use crate::error::ConfigError;
use crate::reading::parser;
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

pub(crate) const EXTCONFIG: &str = "extconfig.conf";

/// A line of extconfig.conf: `family => driver,database[,table[,priority]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mapping {
    pub(crate) family: String,
    pub(crate) driver: String,
    pub(crate) database: String,
    pub(crate) table: String,
    pub(crate) priority: i32,
}

impl Mapping {
    /// The database may be in quotes. `None` if Asterisk ignores the line.
    fn parse(family: &str, value: &str) -> Option<Self> {
        let (driver, rest) = value.split_once(',')?;
        let (database, rest) = match rest.split_once('"') {
            Some((_, quoted)) => {
                let (database, after) = quoted.split_once('"').unwrap_or((quoted, ""));
                (database, after.split_once(',').map(|(_, rest)| rest))
            }
            None => rest
                .split_once(',')
                .map_or((rest, None), |(database, rest)| (database, Some(rest))),
        };
        let mut rest = rest.into_iter().flat_map(|rest| rest.split(','));
        let table = rest.next().unwrap_or(family);
        let priority = rest.next().and_then(|text| text.trim().parse().ok());
        Some(Self {
            family: family.to_owned(),
            driver: driver.trim().to_owned(),
            database: database.to_owned(),
            table: table.to_owned(),
            priority: priority.filter(|number| *number != 0).unwrap_or(1),
        })
    }

    /// As a line of the file.
    pub(crate) fn line(&self) -> String {
        let Self {
            family,
            driver,
            database,
            table,
            priority,
        } = self;
        let quote = if database.contains(',') { "\"" } else { "" };
        let line = format!("{family} => {driver},{quote}{database}{quote},{table},{priority}");
        format!("{}\n", parser::escaped(&line))
    }
}

/// The content of extconfig.conf.
#[derive(Debug, Default)]
pub(crate) struct RealtimeMappings {
    /// In the file's order. The last line for a family and a priority wins.
    pub(crate) lines: Vec<Mapping>,
}

impl RealtimeMappings {
    /// Reads extconfig.conf.
    pub(crate) fn read(files: &Files) -> Result<Self, ConfigError> {
        let tree = Tree::load(files, EXTCONFIG, OnUnresolved::Ignore)?;
        let settings = tree.section("settings");
        let variables = settings.into_iter().flat_map(|section| &section.variables);
        let lines = variables.filter_map(|(name, value)| Mapping::parse(name, value));
        Ok(Self {
            lines: lines.collect(),
        })
    }

    /// The lines that Asterisk tries for a family, in that order. A gap in the priorities ends them.
    pub(crate) fn of(&self, family: &str) -> Vec<&Mapping> {
        let lines = self.lines.iter();
        let lines = lines.filter(|line| line.family.eq_ignore_ascii_case(family));
        let by_priority: BTreeMap<_, _> = lines.map(|line| (line.priority, line)).collect();
        (1..)
            .map_while(|priority| by_priority.get(&priority).copied())
            .collect()
    }

    /// The line's name and the database's driver, if this file is in one.
    pub(crate) fn mapping_for(&self, file: &str) -> Option<(&str, &str)> {
        let first = |family| self.of(family).first().copied();
        let found = first(file).or_else(|| first("global"))?;
        Some((&found.family, &found.driver))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn driver(settings: &str, file: &str) -> Option<String> {
        let text = format!("[settings]\n{settings}\n");
        let files = [("extconfig.conf".to_owned(), text.into_bytes())].into();
        let mappings = RealtimeMappings::read(&files).unwrap();
        mappings
            .mapping_for(file)
            .map(|(_, source)| source.to_owned())
    }

    #[test]
    fn lines_are_read_as_asterisk_reads_them() {
        let odbc = Some("odbc".to_owned());
        for line in [
            "a.conf => odbc,asterisk",
            "A.conf=odbc,\"db, with comma\",t,1",
            "global => odbc,x,y",
        ] {
            assert_eq!(driver(line, "a.conf"), odbc, "{line}");
        }
        for line in [
            "a.conf => odbc",
            "a.conf => odbc,x,t,2",
            "a.conf => odbc,\"x,y\",t,3",
            "b.conf => odbc,x",
        ] {
            assert_eq!(driver(line, "a.conf"), None, "{line}");
        }
        assert_eq!(
            driver("global => odbc,x\na.conf => curl,y", "a.conf"),
            Some("curl".into())
        );
    }

    #[test]
    fn a_written_line_is_read_back() {
        let mapping = Mapping::parse("a", "curl,\"http://x/a,b;c\",t,2").unwrap();
        let text = format!("[settings]\n{}", mapping.line());
        let files = [(EXTCONFIG.to_owned(), text.into_bytes())].into();
        assert_eq!(RealtimeMappings::read(&files).unwrap().lines, [mapping]);
    }
}
