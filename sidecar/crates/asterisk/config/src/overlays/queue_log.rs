//! Where Asterisk writes `queue_log`: `init_logger_chain` and `ast_queue_log` of main/logger.c.

use std::path::{Path, PathBuf};

use pbx_support::fs;

use crate::error::ConfigError;
use crate::reading::extconfig::{EXTCONFIG, RealtimeMappings};
use crate::reading::sources::{self, Files};
use crate::reading::tree::{OnUnresolved, Tree};
use crate::{overlays::overrides, reading::parser};

const LOGGER: &str = "logger.conf";
/// The realtime family, and the default name of the file.
pub(crate) const QUEUE_LOG: &str = "queue_log";

/// What logger.conf and extconfig.conf say of `queue_log`, and cdr.conf of its times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueLogSettings {
    /// The file, relative to Asterisk's log folder.
    pub file_name: String,
    /// Events go to that file.
    pub has_file: bool,
    /// Events go to a database.
    pub is_realtime: bool,
    /// Master.csv has UTC, and not the local time.
    pub has_cdr_in_utc: bool,
}

impl QueueLogSettings {
    /// Reads one copy of a snapshot.
    pub fn read(dir: &Path) -> Result<Self, ConfigError> {
        let read = |name: &str| Some((name.to_owned(), fs::read(dir.join(name)).ok()?));
        let files: Files = [LOGGER, EXTCONFIG, "cdr.conf"]
            .into_iter()
            .filter_map(read)
            .collect();
        // All files may take 16 MiB, and are needed only for includes.
        let mut lines = files
            .values()
            .flat_map(|text| text.split(|byte| *byte == b'\n'));
        if lines.any(|line| line.trim_ascii_start().starts_with(b"#")) {
            return Self::of(&sources::read_dir(dir)?);
        }
        Self::of(&files)
    }

    fn of(files: &Files) -> Result<Self, ConfigError> {
        let logger = Tree::load(files, LOGGER, OnUnresolved::Ignore).unwrap_or_default();
        let value = |name: &str| logger.section("general")?.values(name).last();
        let is_realtime = is_realtime(files)?;
        let cdr = Tree::load(files, "cdr.conf", OnUnresolved::Ignore).unwrap_or_default();
        let in_utc = cdr
            .section("csv")
            .and_then(|it| it.values("usegmtime").last());
        Ok(Self {
            has_cdr_in_utc: in_utc.is_some_and(parser::is_true),
            file_name: value("queue_log_name").unwrap_or(QUEUE_LOG).to_owned(),
            has_file: value(QUEUE_LOG).is_none_or(parser::is_true)
                && (!is_realtime || value("queue_log_to_file").is_some_and(parser::is_true)),
            is_realtime,
        })
    }
}

fn is_realtime(files: &Files) -> Result<bool, ConfigError> {
    let mappings = RealtimeMappings::read(files)?;
    Ok(mappings.mapping_for(QUEUE_LOG).is_some())
}

/// The file that exists while `queue_log` is paused. It is outside of the snapshots, beside the link `config_dir`.
pub fn pause_file(config_dir: &Path) -> PathBuf {
    config_dir.with_file_name("queue-log-pause.conf")
}

/// Lets the [`pause_file`] override a realtime `queue_log`: Asterisk uses the last mapping of a family, and has no command that changes one.
pub(crate) fn overlay(files: &mut Files, config_dir: &Path) -> Result<(), ConfigError> {
    if is_realtime(files)? {
        let tree = Tree::load(files, EXTCONFIG, OnUnresolved::Ignore)?;
        let file = pause_file(config_dir);
        let addition = format!("[settings](+)\n#tryinclude \"{}\"\n", file.display());
        overrides::append(files, EXTCONFIG, &tree, &addition);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_through_includes() {
        let dir = tempfile::tempdir().unwrap();
        let settings_with = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).unwrap();
            let found = QueueLogSettings::read(dir.path()).unwrap();
            (found.file_name, found.has_file, found.is_realtime)
        };
        let more = "queue_log_name = agents.log\nqueue_log_to_file = yes\n";
        assert_eq!(
            settings_with("more.conf", more),
            (QUEUE_LOG.into(), true, false)
        );
        assert_eq!(
            settings_with(EXTCONFIG, "[settings]\nqueue_log => odbc,asterisk\n"),
            (QUEUE_LOG.into(), false, true)
        );
        assert_eq!(
            settings_with(LOGGER, "[general]\r\n #include more.conf\r\n"),
            ("agents.log".into(), true, true)
        );
    }
}
