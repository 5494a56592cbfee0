//! A version of `asterisk.managedDir` that is applied without a trial, and has a file with a syntax error. Blocks.
//!
//! Refusing it would hold up all that a GUI has written beside that file, while the GUI reports success. Loading it would leave the next Asterisk that
//! starts without its dialplan or its phones. So that one file gets the content of the last version in which it had no such error.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use pbx_support::fs;

use crate::checks::invalid_files::MODULE_CONFIG_FILES;
use crate::error::ConfigError;
use crate::overlays::path_rewrite::rewrite_paths;
use crate::reading::sources::{self, Files, Sources};
use crate::reading::tree::{OnUnresolved, Outline};

/// The versions beside `version`, the newest first. Their folders are named `NUMBER-ID`.
fn kept_versions(version: &Path) -> Vec<PathBuf> {
    let entries = version
        .parent()
        .into_iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    let number = |path: &Path| {
        path.file_name()?
            .to_str()?
            .split_once('-')?
            .0
            .parse::<u64>()
            .ok()
    };
    let mut versions: Vec<_> = entries
        .map(|it| it.path())
        .filter(|it| number(it).is_some())
        .collect();
    versions.sort_by_key(|it| Reverse(number(it)));
    versions
}

/// The file with the first syntax error in `root` and its includes, and that error.
fn first_error(files: &Files, root: &str) -> Option<(String, String)> {
    match Outline::load(files, root, OnUnresolved::Ignore) {
        Err(ConfigError::Syntax {
            file,
            line,
            problem,
        }) => Some((file.clone(), format!("{file}:{line}: {problem}"))),
        _ => None,
    }
}

/// Replaces such files among those of `version`, and returns a message for each. A file that never was right stays, and the version is refused.
pub(crate) fn replace_invalid(sources: &mut Sources, version: &Path) -> Vec<String> {
    let mut messages = Vec::new();
    for root in MODULE_CONFIG_FILES
        .into_iter()
        .chain(["pjsip.conf", "sip.conf"])
    {
        let mut replaced = Vec::new();
        while let Some((name, error)) =
            first_error(&sources.files, root).filter(|(name, _)| !replaced.contains(name))
        {
            let earlier = kept_versions(version).into_iter().find_map(|folder| {
                let mut earlier = sources::read(&folder, &[]).ok()?;
                rewrite_paths(&mut earlier, version);
                let is_right = Outline::load(&earlier.files, root, OnUnresolved::Ignore).is_ok();
                earlier.files.remove(&name).filter(|_| is_right)
            });
            let Some(earlier) = earlier else { break };
            messages.push(format!(
                "{error}. Correct that: until then Asterisk has this file as it was before"
            ));
            sources.files.insert(name.clone(), earlier);
            replaced.push(name);
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_file_with_the_error_goes_back_and_only_as_far_as_needed() {
        let folder = tempfile::tempdir().unwrap();
        for (version, custom) in [
            ("8-a", "[old]\n"),
            ("9-b", "[good]\n"),
            ("10-c", "[open\n"),
            ("11-d", "\n[open\n"),
        ] {
            let version = folder.path().join(version);
            fs::create_dir(&version).unwrap();
            fs::write(
                version.join("extensions.conf"),
                format!("; {}\n#include custom.conf\n", version.display()),
            )
            .unwrap();
            fs::write(version.join("custom.conf"), custom).unwrap();
        }
        let newest = folder.path().join("11-d");
        let mut sources = sources::read(&newest, &[]).unwrap();
        let messages = replace_invalid(&mut sources, &newest);
        assert!(
            matches!(&messages[..], [only] if only.starts_with("custom.conf:2: ")),
            "{messages:?}"
        );
        assert_eq!(sources.files["custom.conf"], b"[good]\n");
        assert!(String::from_utf8_lossy(&sources.files["extensions.conf"]).contains("11-d"));
    }
}
