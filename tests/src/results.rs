//! Where measured figures go: a JSON file, a table in a document, and the exit code.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::measure::Figure;
use crate::test_cluster::repository;

/// Writes `figures` to the file, if one is asked for.
pub fn write_json<T: Serialize + ?Sized>(path: Option<&Path>, figures: &T) -> Result<()> {
    let Some(path) = path else { return Ok(()) };
    let json = serde_json::to_string_pretty(figures).context("write the figures as JSON")?;
    fs::write(path, json + "\n").with_context(|| format!("write {}", path.display()))
}

/// Replaces what stands between two markers of a document of the repository.
pub fn write_table(document: &str, markers: (&str, &str), table: &str) -> Result<()> {
    let path = repository().join(document);
    let text = fs::read_to_string(&path).with_context(|| format!("read {document}"))?;
    let fresh = replace_between(&text, markers, table)?;
    fs::write(&path, fresh).with_context(|| format!("write {document}"))
}

/// Fails when a goal is missed, and says which.
pub fn ensure_met(figures: &[Figure]) -> Result<()> {
    let missed = figures.iter().filter(|figure| !figure.met);
    let missed: Vec<&str> = missed.map(|figure| figure.name.as_str()).collect();
    ensure!(missed.is_empty(), "goals missed: {}", missed.join(", "));
    Ok(())
}

/// Prints an error as its chain of causes: a backtrace tells a user nothing.
pub fn exit_code(result: Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        eprintln!("Error: {error:#}");
        ExitCode::FAILURE
    })
}

fn replace_between(text: &str, (begin, end): (&str, &str), table: &str) -> Result<String> {
    let (before, rest) = text
        .split_once(begin)
        .with_context(|| format!("the document has no line {begin}"))?;
    let (_, after) = rest
        .split_once(end)
        .with_context(|| format!("the document has no line {end}"))?;
    Ok(format!("{before}{begin}\n{table}{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKERS: (&str, &str) = ("<!-- begin -->", "<!-- end -->");

    #[test]
    fn table_replaces_the_old_one_only() {
        let (begin, end) = MARKERS;
        let text = format!("a\n{begin}\nold\n{end}\nb\n");
        let fresh = replace_between(&text, MARKERS, "new\n").unwrap();
        assert_eq!(fresh, format!("a\n{begin}\nnew\n{end}\nb\n"));
        assert!(replace_between("no markers", MARKERS, "new").is_err());
    }
}
