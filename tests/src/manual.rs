//! Reads the commands that the manual prints, for the tests that run them.

use std::fs;

use anyhow::{Context, Result, ensure};

use crate::test_cluster::repository;

/// The manual's commands of one program, in the order of their pages' names.
pub fn commands_of(program: &str) -> Result<Vec<String>> {
    let mut pages = vec![repository().join("README.md")];
    for folder in ["docs", "docs/kubernetes", "docs/reference", "docs/servers"] {
        for entry in fs::read_dir(repository().join(folder)).context("list docs")? {
            pages.push(entry.context("list docs")?.path());
        }
    }
    pages.retain(|path| path.is_file());
    pages.sort_by(|left, right| left.file_name().cmp(&right.file_name()));
    let text: Result<String, _> = pages.iter().map(fs::read_to_string).collect();
    let mut commands = commands_in(&text.context("read the manual")?);
    let start = format!("{program} ");
    // A token is piped in, which keeps it out of the list of processes.
    let is_piped = |line: &str| line.starts_with("echo ") && line.contains(&format!(" {start}"));
    commands.retain(|line| line.starts_with(&start) || is_piped(line));
    ensure!(commands.len() >= 5, "too few commands: {commands:#?}");
    Ok(commands)
}

/// The lines of a page's indented code blocks, with continued lines joined.
pub fn commands_in(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", "");
    let lines = page.lines().filter_map(|line| line.strip_prefix("    "));
    lines.map(Into::into).collect()
}
