//! The log files in which Asterisk would note a failed login, and where fail2ban therefore looks. The reference is main/logger.c. Pure.

use std::path::{Component, Path, PathBuf};

use crate::reading::parser;
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

/// `astlogdir` of every Asterisk that the sidecar runs.
pub const LOG_FOLDER: &str = "/var/log/asterisk";
const LEVELS: [&str; 3] = ["notice", "security", "*"];

/// Their paths below [`LOG_FOLDER`]. Asterisk's user chooses the names, so a file elsewhere is left out.
pub(crate) fn names(files: &Files, host: &str) -> Vec<PathBuf> {
    let tree = Tree::load(files, "logger.conf", OnUnresolved::Ignore).unwrap_or_default();
    let general = tree.section("general");
    let has_host = general.and_then(|it| it.values("appendhostname").last());
    let suffix = has_host
        .filter(|it| parser::is_true(it))
        .map_or_else(String::new, |_| format!(".{host}"));
    let channels = tree.section("logfiles").into_iter();
    let channels = channels.flat_map(|it| &it.variables);
    let mut found: Vec<_> = channels
        .filter(|(name, levels)| is_file(name) && takes_logins(levels))
        .filter_map(|(name, _)| {
            let path = Path::new(LOG_FOLDER).join(format!("{name}{suffix}"));
            let inner = path.strip_prefix(LOG_FOLDER).ok()?;
            let is_plain = |part| matches!(part, Component::Normal(_));
            inner.components().all(is_plain).then(|| inner.to_owned())
        })
        .collect();
    found.sort();
    found.dedup();
    found
}

fn is_file(channel: &str) -> bool {
    let name = channel.to_ascii_lowercase();
    name != "console" && !name.starts_with("syslog")
}

/// A line of text would break the reader of a file in JSON.
fn takes_logins(levels: &str) -> bool {
    let levels = levels.to_ascii_lowercase();
    let (format, levels) = levels.split_once(']').unwrap_or(("", &levels));
    format != "[json" && levels.split(',').any(|it| LEVELS.contains(&it.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_files_of_the_log_folder_that_take_notices_are_named() {
        let channels = "[logfiles]
console => notice
syslog.local0 => notice
errors => warning,error
events => [json]notice
/etc/cron.d/x => notice
../x => notice
messages => warning, NOTICE
/var/log/asterisk/full => [plain]*
security.log => security
";
        let of = |text: String| names(&[("logger.conf".into(), text.into())].into(), "a");
        let expected = ["full", "messages", "security.log"].map(PathBuf::from);
        assert_eq!(of(channels.into()), expected);
        let with_host = of(format!("[general]\nappendhostname = yes\n{channels}"));
        assert_eq!(with_host[0], Path::new("full.a"));
    }
}
