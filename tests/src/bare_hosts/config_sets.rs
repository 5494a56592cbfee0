//! Boots a host with realistic Asterisk configuration sets (`tests/assets/sets`).

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use pbx_crds::report::Report;

use crate::asterisk_chroot;
use crate::bare_hosts::BareHosts;
use crate::certificate;
use crate::cluster::wait_until;
use crate::test_cluster::repository;

/// Long enough for Asterisk to load all modules on a busy machine.
const BOOT_TIMEOUT: Duration = Duration::from_secs(40);
/// A host is ready before it has read what Asterisk logged, and may then start again for a trial. An outcome counts once it has lasted this long.
const SETTLE_TIME: Duration = Duration::from_secs(4);

/// A set's files by their paths.
pub type Files = BTreeMap<String, Vec<u8>>;

/// Merges the folders of `tests/assets/sets` named in `set`; later ones override earlier ones. Special names: `samples` is
/// Asterisk's stock configuration, `with-keys` adds a certificate and key, and `on-windows` and `in-utf-16` re-encode files as an
/// editor would.
pub fn files_of(set: &str) -> Result<Files> {
    let mut files = Files::new();
    for word in set.split_whitespace() {
        match word {
            "samples" => {
                let folder = asterisk_chroot::rootfs()?.join("etc/asterisk");
                collect(&folder, "", &mut files)?;
            }
            "with-transport" => {
                let pjsip = files.entry("pjsip.conf".into()).or_default();
                pjsip.extend(b"\n[udp]\ntype=transport\nbind=0.0.0.0\n");
            }
            "with-keys" => add_keys(&mut files)?,
            "on-windows" => files.values_mut().for_each(save_on_windows),
            "in-utf-16" => {
                let dialplan = files.get_mut("extensions.conf");
                save_in_utf_16(dialplan.context("a set with a dialplan")?);
            }
            folder => {
                let folder = repository().join("tests/assets/sets").join(folder);
                collect(&folder, "", &mut files)?;
            }
        }
    }
    Ok(files)
}

fn add_keys(files: &mut Files) -> Result<()> {
    let folder = tempfile::tempdir().context("make a folder")?;
    let made = certificate::self_signed(folder.path(), [127, 0, 0, 1].into())?;
    for (name, path) in [
        ("keys/office.crt", made.certificate),
        ("keys/office.key", made.key),
    ] {
        files.insert(name.into(), fs::read(path).context("read a key")?);
    }
    Ok(())
}

fn save_on_windows(text: &mut Vec<u8>) {
    let lines = String::from_utf8_lossy(text).replace('\n', "\r\n");
    *text = format!("\u{feff}{lines}").into_bytes();
}

/// UTF-16LE with a byte order mark, which editors call "Unicode".
fn save_in_utf_16(text: &mut Vec<u8>) {
    let marked = format!("\u{feff}{}", String::from_utf8_lossy(text));
    *text = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
}

/// Boots a standby with only `files` and waits for `outcome`: `runs` (all files are in use), `runs but: WORDS` (the status names a
/// part that has no effect), `runs incomplete: WORDS` (it names what Asterisk lacks), `runs without its database` or `refused: WORDS` (the status says what to change).
pub fn boot_with(hosts: &BareHosts, index: usize, files: &Files, outcome: &str) -> Result<()> {
    hosts.crash(index)?;
    hosts.replace_files(index, files)?;
    hosts.boot(index)?;
    let (verdict, words) = outcome.split_once(": ").unwrap_or((outcome, ""));
    let reason = match verdict {
        "runs" | "runs without its database" => None,
        "runs but" => Some("ConfigIgnored"),
        "runs incomplete" => Some("AsteriskIncomplete"),
        // The host uses a peer's files until its own are fixed.
        "refused" => Some("ConfigRejected"),
        _ => bail!("no outcome: {outcome}"),
    };
    let (mut last, mut since) = (None, None);
    let waited = wait_until("the host to be ready", BOOT_TIMEOUT, || {
        last = hosts.report(index).ok();
        let ready = last.as_ref().filter(|report| {
            report.ready || verdict.ends_with("database") && report.detail == "AwaitingDatabase"
        });
        let is_expected = ready.is_some_and(|report| problem_reason(report) == reason);
        since = is_expected.then(|| since.unwrap_or_else(Instant::now));
        Ok(since.is_some_and(|since| since.elapsed() >= SETTLE_TIME))
    });
    waited.with_context(|| format!("wanted {outcome}, and it says {last:?}"))?;
    let problem = last.and_then(|report| report.problem);
    let message = problem.map_or_default(|problem| problem.message);
    ensure!(message.contains(words), "{message}");
    Ok(())
}

fn problem_reason(report: &Report) -> Option<&str> {
    let reason = report.problem.as_ref()?.reason.as_str();
    (reason.starts_with("Config") || reason == "AsteriskIncomplete").then_some(reason)
}

fn collect(folder: &Path, prefix: &str, files: &mut Files) -> Result<()> {
    let entries = fs::read_dir(folder).with_context(|| format!("list {}", folder.display()))?;
    for entry in entries {
        let entry = entry.with_context(|| format!("list {}", folder.display()))?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let path = entry.path();
        if path.is_dir() {
            collect(&path, &format!("{name}/"), files)?;
        } else {
            let bytes = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
            files.insert(name, bytes);
        }
    }
    Ok(())
}
