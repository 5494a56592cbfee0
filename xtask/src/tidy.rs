//! Checks that rustfmt and clippy lack: every file has a module comment, no markers of unfinished work remain, references exist,
//! and the core's dependencies have no side effects.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use pbx_tests::office::repository;

use crate::citations;

const FOLDERS: [&str; 6] = ["bench", "crds", "operator", "sidecar", "tests", "xtask"];
/// The core's allowed dependencies: none uses threads, files, sockets or a clock.
const PURE: [&str; 2] = ["serde", "thiserror"];
const LEFT_OVERS: [&str; 5] = ["todo!(", "unimplemented!(", "TODO", "FIXME", "XXX"];

/// Runs the checks; the error lists every violation.
pub(crate) fn check() -> Result<()> {
    let root = repository();
    let mut offences = Vec::new();
    let mut code = Vec::new();
    for file in rust_files(&root)? {
        let text = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
        let name = file.strip_prefix(&root).unwrap_or(&file).display();
        let found = offences_in(&text, is_this_file(&file));
        offences.extend(found.into_iter().map(|offence| format!("{name}{offence}")));
        code.push((name.to_string(), text));
    }
    offences.extend(citations::offences(&root, &code)?);
    let manifest = root.join("sidecar/crates/core/Cargo.toml");
    let manifest = fs::read_to_string(&manifest).context("read sidecar/crates/core/Cargo.toml")?;
    offences.extend(impurities_in(&manifest));
    if offences.is_empty() {
        return Ok(());
    }
    bail!("untidy:\n{}", offences.join("\n"))
}

fn rust_files(root: &Path) -> Result<Vec<PathBuf>> {
    let mut folders: Vec<PathBuf> = FOLDERS.iter().map(|name| root.join(name)).collect();
    folders.retain(|folder| folder.is_dir());
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        let entries =
            fs::read_dir(&folder).with_context(|| format!("list {}", folder.display()))?;
        for entry in entries {
            let path = entry
                .with_context(|| format!("list {}", folder.display()))?
                .path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

/// This file is exempt from the marker check, since it lists the markers.
fn is_this_file(file: &Path) -> bool {
    file.ends_with("xtask/src/tidy.rs")
}

/// The violations in one file, each beginning with `:line: ` or `: `.
fn offences_in(text: &str, may_name_left_overs: bool) -> Vec<String> {
    let mut offences = Vec::new();
    if !text.starts_with("//!") {
        offences.push(": does not open with //! that says what the file is".to_owned());
    }
    for (index, line) in text.lines().enumerate() {
        let left_over = LEFT_OVERS.iter().find(|word| line.contains(**word));
        if let Some(word) = left_over.filter(|_| !may_name_left_overs) {
            offences.push(format!(":{}: {word}", index + 1));
        }
    }
    offences
}

fn impurities_in(manifest: &str) -> Vec<String> {
    let dependencies = manifest
        .lines()
        .skip_while(|line| *line != "[dependencies]")
        .skip(1)
        .take_while(|line| !line.starts_with('['));
    let names = dependencies.filter_map(|line| {
        let name = line.split(['.', '=', ' ']).next()?;
        (!name.is_empty() && !name.starts_with('#')).then_some(name)
    });
    names
        .filter(|name| !PURE.contains(name))
        .map(|name| {
            format!("sidecar/crates/core/Cargo.toml: pbx-core depends on {name}: it must stay pure")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_is_broken_by_one_line() {
        assert!(offences_in("//! What it is.\nuse x;\n", false).is_empty());
        assert_eq!(offences_in("use x;\n", false).len(), 1);
        assert_eq!(offences_in("//! It.\n// TODO\n", false).len(), 1);
        assert!(offences_in("//! It.\n// TODO\n", true).is_empty());
    }

    #[test]
    fn core_may_not_act() {
        let manifest = "[dependencies]\nserde.workspace = true\ntokio = \"1\"\n\n[dev-dependencies]\nproptest = \"1\"\n";
        assert_eq!(impurities_in(manifest).len(), 1);
    }
}
