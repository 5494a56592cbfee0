//! Checks that rustfmt and clippy lack: every file has a module comment, no markers of unfinished work remain, outcomes have names,
//! references exist, and the core's dependencies have no side effects.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use pbx_tests::test_cluster::repository;

use crate::citations;

const FOLDERS: [&str; 9] = [
    "bench", "crates", "crds", "ctl", "operator", "services", "sidecar", "tests", "xtask",
];
/// The core's allowed dependencies: none uses threads, files, sockets or a clock.
const CORE_DEPENDENCIES: [&str; 2] = ["serde", "thiserror"];
const UNFINISHED_MARKERS: [&str; 5] = ["todo!(", "unimplemented!(", "TODO", "FIXME", "XXX"];
/// With these, a reader cannot tell what `None` means.
const UNNAMED_OUTCOMES: [&str; 3] = ["-> Option<()>", "Output = Option<()>", ".then_some(())"];

/// Runs the checks; the error lists every violation.
pub(crate) fn check() -> Result<()> {
    let root = repository();
    let mut violations = Vec::new();
    let mut code = Vec::new();
    for file in rust_files(&root)? {
        let text = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
        let name = file.strip_prefix(&root).unwrap_or(&file).display();
        let found = violations_in(&text, is_this_file(&file));
        violations.extend(
            found
                .into_iter()
                .map(|violation| format!("{name}{violation}")),
        );
        code.push((name.to_string(), text));
    }
    violations.extend(citations::violations(&root, &code)?);
    let manifest = root.join("sidecar/crates/failover/core/Cargo.toml");
    let manifest =
        fs::read_to_string(&manifest).context("read sidecar/crates/failover/core/Cargo.toml")?;
    violations.extend(forbidden_core_dependencies(&manifest));
    if violations.is_empty() {
        return Ok(());
    }
    bail!("untidy:\n{}", violations.join("\n"))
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
fn violations_in(text: &str, may_name_left_overs: bool) -> Vec<String> {
    let mut violations = Vec::new();
    if !text.starts_with("//!") {
        violations.push(": does not open with //! that says what the file is".to_owned());
    }
    for (index, line) in text.lines().enumerate() {
        let left_over = UNFINISHED_MARKERS.iter().find(|word| line.contains(**word));
        if let Some(word) = left_over.filter(|_| !may_name_left_overs) {
            violations.push(format!(":{}: {word}", index + 1));
        }
        let unnamed = UNNAMED_OUTCOMES.iter().find(|text| line.contains(**text));
        if let Some(text) = unnamed.filter(|_| !may_name_left_overs) {
            violations.push(format!(
                ":{}: `{text}`: use an early return, a bool, or an enum that names the outcome",
                index + 1
            ));
        }
    }
    violations
}

fn forbidden_core_dependencies(manifest: &str) -> Vec<String> {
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
        .filter(|name| !CORE_DEPENDENCIES.contains(name))
        .map(|name| {
            format!("sidecar/crates/failover/core/Cargo.toml: pbx-core depends on {name}: it must stay pure")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_module_comment_and_leftover_marker_are_reported() {
        assert_eq!(violations_in("//! What it is.\nuse x;\n", false), [""; 0]);
        assert_eq!(violations_in("use x;\n", false).len(), 1);
        assert_eq!(violations_in("//! It.\n// TODO\n", false).len(), 1);
        assert_eq!(violations_in("//! It.\n// TODO\n", true), [""; 0]);
    }

    #[test]
    fn option_of_unit_as_control_flow_is_reported() {
        for line in ["fn save() -> Option<()> {", "is_known.then_some(())?;"] {
            assert_eq!(violations_in(&format!("//! It.\n{line}\n"), false).len(), 1);
        }
    }

    #[test]
    fn impure_core_dependency_is_reported() {
        let manifest = "[dependencies]\nserde.workspace = true\ntokio = \"1\"\n\n[dev-dependencies]\nproptest = \"1\"\n";
        assert_eq!(forbidden_core_dependencies(manifest).len(), 1);
    }
}
