//! How Asterisk writes call records, and what that means for calls and reloads. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::reading::parser::is_true;
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

const CDR_CONF: &str = "cdr.conf";
const DEFAULT_BATCH_SECONDS: u32 = 300;
/// The backends that write to a server, and have a file of their own.
const SERVER_BACKENDS: [&str; 6] = [
    "cdr_adaptive_odbc.conf",
    "cdr_beanstalkd.conf",
    "cdr_mysql.conf",
    "cdr_odbc.conf",
    "cdr_pgsql.conf",
    "cdr_tds.conf",
];

/// What the CDR engine waits for when it writes a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CdrWait {
    /// No other machine.
    #[default]
    Local,
    /// A server, until that has taken the record.
    ForServer,
}

pub(crate) fn wait(files: &Files) -> CdrWait {
    let cdr = load(files, CDR_CONF);
    let has_server = cdr.section("radius").is_some() || has_options(files, &SERVER_BACKENDS);
    let has_own_thread = is_batched(&cdr) && !option(&cdr, "scheduleronly").is_some_and(is_true);
    if has_server && !has_own_thread {
        CdrWait::ForServer
    } else {
        CdrWait::Local
    }
}

fn has_options(files: &Files, names: &[&str]) -> bool {
    let mut trees = names.iter().map(|name| load(files, name));
    trees.any(|tree| tree.sections.iter().any(|it| !it.variables.is_empty()))
}

/// Whether a database or a file of the owner's own layout gets the records.
pub(crate) fn has_backend_beside_csv(files: &Files) -> bool {
    has_options(files, &SERVER_BACKENDS)
        || has_options(files, &["cdr_custom.conf", "cdr_sqlite3_custom.conf"])
}

/// How long Asterisk may collect records before it writes them.
pub(crate) fn batch_time(files: &Files) -> Option<Duration> {
    let cdr = load(files, CDR_CONF);
    let seconds = option(&cdr, "time").and_then(|it| it.parse::<u32>().ok());
    let seconds = seconds.unwrap_or(DEFAULT_BATCH_SECONDS);
    is_batched(&cdr).then(|| Duration::from_secs(seconds.into()))
}

/// Whether a reload would switch batches off. Asterisk then cancels their thread while that holds `cdr_pending_lock` (`finalize_batch_mode` in
/// main/cdr.c), and deadlocks when a later reload switches them on.
pub(crate) fn ends_batches(old: &Files, new: &Files) -> bool {
    batch_time(old).is_some() && batch_time(new).is_none()
}

/// cdr.conf, and the files that it includes into `[general]`.
pub(crate) fn general_files(files: &Files) -> BTreeSet<String> {
    let cdr = load(files, CDR_CONF);
    let is_general = |at: usize| cdr.sections[at].name.eq_ignore_ascii_case("general");
    let lines = cdr.locations.iter();
    let lines = lines.filter(|it| it.section.is_some_and(is_general));
    lines.map(|it| it.file.to_string()).collect()
}

fn load(files: &Files, file: &str) -> Tree {
    Tree::load(files, file, OnUnresolved::Ignore).unwrap_or_default()
}

fn option<'a>(cdr: &'a Tree, name: &'a str) -> Option<&'a str> {
    cdr.section("general")?.values(name).last()
}

fn is_batched(cdr: &Tree) -> bool {
    option(cdr, "batch").is_some_and(is_true) && option(cdr, "enable").is_none_or(is_true)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ODBC: (&str, &str) = ("cdr_adaptive_odbc.conf", "[a]\nconnection = office\n");

    fn waits(list: &[(&str, &str)]) -> bool {
        let files = list
            .iter()
            .map(|(name, text)| ((*name).into(), text.as_bytes().into()));
        wait(&files.collect()) == CdrWait::ForServer
    }

    #[test]
    fn the_engine_waits_for_a_server_unless_a_thread_writes_batches() {
        let with = |general| waits(&[ODBC, (CDR_CONF, general)]);
        assert!(with("[general]\n"));
        assert!(!with("[general]\nbatch = yes\n"));
        assert!(with("[general]\nbatch = yes\nscheduleronly = yes\n"));
        assert!(!waits(&[(
            "cdr_pgsql.conf",
            "[global]\n;hostname=localhost\n"
        )]));
    }
}
