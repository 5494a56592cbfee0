//! What Asterisk made of a snapshot when it last started or reloaded: the errors that it logged (`load_errors.rs`), and the applications that it
//! lacks (`applications.rs`). Reads the snapshot and the log, so it blocks.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::checks::load_errors::{self, LoadError};
use crate::store::snapshot::{ACTIVE, Snapshot};
use crate::{UnresolvedHost, checks::applications, checks::database_failures, reading::sources};

/// The faults of a snapshot that Asterisk has loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// The errors in the user's files; `None` if Asterisk has not written to the sidecar's log.
    pub errors: Option<Vec<LoadError>>,
    /// Messages for the status that never refuse a configuration.
    warnings: Vec<String>,
    /// These depend on the moment, and not on the files.
    pub unresolved_hosts: Vec<UnresolvedHost>,
    /// A module could not reach its database.
    pub lacks_database: bool,
}

impl LoadReport {
    /// `applications`: those that Asterisk has, in lower case, if it has told. `has_opened_log`: whether it has just opened its logs, which writes
    /// a line, as at a start. Otherwise an empty log means that it has found no error.
    pub fn read(
        snapshot: &Snapshot,
        user_dirs: &[PathBuf],
        applications: Option<&BTreeSet<String>>,
        has_opened_log: bool,
    ) -> Self {
        // Both copies have the same line numbers.
        let Ok(files) = sources::read_dir(&snapshot.path.join(ACTIVE)) else {
            return Self::default();
        };
        let missing = applications.map(|provided| applications::missing(&files, provided));
        let mut warnings = missing.unwrap_or_default();
        let channel = snapshot.log_channel();
        let log = channel.since_load();
        let is_silent = has_opened_log && log.is_empty();
        if is_silent && channel.is_in(&files) {
            warnings.push(
                "Asterisk does not write to the log channel that pbx-ha adds to logger.conf, so errors in your files go unnoticed: \
                 put the section [logfiles] into logger.conf itself"
                    .into(),
            );
        }
        // Nobody can mend the image's samples, and some have errors.
        let is_default = |name: &String| {
            files.contains_key(name) && !user_dirs.iter().any(|dir| dir.join(name).exists())
        };
        let mut errors = load_errors::find(&log, &files, &snapshot.config_dir);
        errors.retain(|error| !error.file.as_ref().is_some_and(is_default));
        Self {
            errors: (!is_silent).then_some(errors),
            warnings,
            lacks_database: database_failures::failures_in(&log, &snapshot.databases)
                .next()
                .is_some(),
            unresolved_hosts: UnresolvedHost::all_in(
                log.lines().filter_map(load_errors::source_and_message),
            ),
        }
    }

    /// After a reload from `old` to `new`, adds the errors that `earlier` has in unchanged files: most modules do not read those again.
    pub fn keep_unchanged(&mut self, earlier: &Self, old: &Snapshot, new: &Snapshot) {
        let Some(errors) = &mut self.errors else {
            return;
        };
        let is_unchanged = |name: &String| {
            let path = Path::new(ACTIVE).join(name);
            old.checksums.of_file(&path) == new.checksums.of_file(&path)
        };
        let logged: BTreeSet<LoadError> = errors.iter().cloned().collect();
        let kept = earlier.errors.iter().flatten().filter(|error| {
            error.file.as_ref().is_some_and(is_unchanged) && !logged.contains(error)
        });
        errors.extend(kept.cloned());
    }

    /// The errors that `before` lacks; none if either is not known.
    pub fn new_errors(&self, before: &Self) -> Vec<String> {
        let both = before.errors.as_ref().zip(self.errors.as_ref());
        let errors = both.map(|(before, now)| load_errors::new_errors(before, now));
        errors.iter().flatten().map(ToString::to_string).collect()
    }

    /// Errors and warnings, for the status.
    pub fn messages(&self) -> Vec<String> {
        let errors = self.errors.iter().flatten().map(ToString::to_string);
        errors.chain(self.warnings.iter().cloned()).collect()
    }
}
