//! Runs a program as Asterisk's user, who could have put a link in its way.

use std::ffi::OsStr;
use std::process::Stdio;

use anyhow::Result;

/// The error has the program's messages.
#[cfg(target_os = "linux")]
pub fn run(program: &str, arguments: &[&OsStr], input: Stdio) -> Result<()> {
    use anyhow::{Context as _, ensure};

    let mut command = pbx_support::command::other_user::command("asterisk", program);
    let ended = command.args(arguments).stdin(input).output();
    let ended = ended.with_context(|| format!("cannot run {program}"))?;
    let messages = String::from_utf8_lossy(&ended.stderr);
    ensure!(
        ended.status.success(),
        "{program} has failed: {}",
        messages.trim()
    );
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub fn run(_: &str, _: &[&OsStr], _: Stdio) -> Result<()> {
    anyhow::bail!("run this on one of the servers")
}
