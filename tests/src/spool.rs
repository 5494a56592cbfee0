//! Recordings and voicemail of 1 MiB each, written straight into a bare host's spool. They are random, so compression gains nothing.

use std::fs::{self, File};
use std::io::Read as _;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::bare_hosts::BareHosts;

/// A host's `/var/spool/asterisk`.
pub fn spool(hosts: &BareHosts, index: usize) -> PathBuf {
    hosts.voicemail(index).with_file_name("")
}

/// Writes the recordings with these numbers; returns their paths below the spool.
pub fn record(spool: &Path, numbers: Range<usize>) -> Result<Vec<String>> {
    let names = numbers.map(|number| format!("monitor/day-{}/{number}.wav", number / 100));
    names.map(|name| write_sound(spool, name)).collect()
}

/// Writes the messages with these numbers, spread over fifty mailboxes; returns the paths of their audio files below the spool.
pub fn leave_messages(spool: &Path, numbers: Range<usize>) -> Result<Vec<String>> {
    let leave = |number: usize| {
        let name = format!(
            "voicemail/default/{}/INBOX/msg{:04}",
            number % 50,
            number / 50
        );
        let sound = write_sound(spool, format!("{name}.wav"))?;
        fs::write(
            spool.join(name + ".txt"),
            format!("[message]\nmsg_id={number}\n"),
        )?;
        Ok(sound)
    };
    numbers.map(leave).collect()
}

/// How many of these files differ between two spools, or are missing in one.
pub fn differing(one: &Path, other: &Path, names: &[String]) -> usize {
    let differs = |name: &&String| fs::read(one.join(name)).ok() != fs::read(other.join(name)).ok();
    names.iter().filter(differs).count()
}

/// Random bytes.
pub fn noise(length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn write_sound(spool: &Path, name: String) -> Result<String> {
    let path = spool.join(&name);
    fs::create_dir_all(path.parent().unwrap_or(spool))?;
    fs::write(&path, noise(1 << 20)?).with_context(|| format!("write {name}"))?;
    Ok(name)
}
