//! Runs the server's own programs for root.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// After a plain `su` the sbin folders are not in PATH.
pub const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs a program; the error has its messages.
pub fn output_of(words: &[&str]) -> Result<String> {
    output_in(Path::new("/"), words)
}

/// Like [`output_of`], with `folder` as the current one.
pub fn output_in(folder: &Path, words: &[&str]) -> Result<String> {
    let line = words.join(" ");
    let output = Command::new(words[0])
        .args(&words[1..])
        .current_dir(folder)
        .env("PATH", PATH)
        .output()
        .with_context(|| format!("cannot run {line}"))?;
    let messages = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{line}: {}", messages.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The number of a group, if there is one of that name.
pub fn group_id(name: &str) -> Option<u32> {
    let entry = output_of(&["getent", "group", name]).ok()?;
    entry.split(':').nth(2)?.parse().ok()
}
