//! Files that extconfig.conf maps to a database. The sidecar cannot see their content.
//!
//! Follows `reload_module` and `find_engine` of main/config.c: only a file's first priority counts, and `global` covers every file without its own
//! line. Only asterisk.conf, logger.conf and extconfig.conf itself are always files.

use super::error::ConfigError;
use super::sources::Files;
use super::tree::{OnUnresolved, Tree};

/// The content of extconfig.conf.
#[derive(Debug, Default)]
pub(super) struct RealtimeMappings {
    /// Mapped name and database driver; the last line for a name wins.
    lines: Vec<(String, String)>,
}

impl RealtimeMappings {
    /// Reads extconfig.conf.
    pub(super) fn read(files: &Files) -> Result<Self, ConfigError> {
        let tree = Tree::load(files, "extconfig.conf", OnUnresolved::Ignore)?;
        let settings = tree.section("settings");
        let variables = settings.into_iter().flat_map(|section| &section.variables);
        let lines =
            variables.filter_map(|(name, value)| Some((name.to_string(), parse_driver(value)?)));
        Ok(Self {
            lines: lines.collect(),
        })
    }

    /// The line's name and the database, if this file is in one.
    pub(super) fn mapping_for(&self, file: &str) -> Option<(&str, &str)> {
        let of = |wanted: &str| {
            let mut lines = self.lines.iter().rev();
            lines.find(|(name, _)| name.eq_ignore_ascii_case(wanted))
        };
        let found = of(file).or_else(|| of("global"));
        found.map(|(name, source)| (name.as_str(), source.as_str()))
    }
}

/// `driver,database[,table[,priority]]`, the database perhaps in quotes; `None` if Asterisk ignores the line.
fn parse_driver(value: &str) -> Option<String> {
    let (driver, rest) = value.split_once(',')?;
    let rest = match rest.split_once('"') {
        Some((_, quoted)) => quoted.split_once('"').map_or("", |(_, after)| after),
        None => rest,
    };
    let priority = rest.split(',').nth(2).map_or("", str::trim);
    let is_first = matches!(priority.parse::<i32>(), Err(_) | Ok(0 | 1));
    is_first.then(|| driver.trim().to_owned())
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
}
