//! Voicemail and recordings.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use pbx_tests::bare_hosts::{BareHosts, TEN_THOUSAND_KEYS};
use pbx_tests::cluster::wait_until;
use pbx_tests::measure::median;
use pbx_tests::packages::{self, PackageSet};
use pbx_tests::progress::output_of;
use pbx_tests::spool::{differing, leave_messages, noise, record, spool};

use super::WAIT_TIMEOUT;
use super::hosts::start;
use crate::benchmarks::measured::{Values, count};

const RSYNC: PackageSet = PackageSet {
    purpose: "rsync, to compare with",
    packages: &["rsync"],
};

pub(super) fn changed() -> Result<Values> {
    packages::ensure(&[RSYNC])?;
    let (mut hosts, _) = start(0)?;
    // The hosts boot with the same gibibyte: replicating it at the limited rate would take minutes.
    let beside = hosts.folder(0).with_file_name("rsync").join("");
    let mut all = [record(&beside, 0..512)?, leave_messages(&beside, 0..512)?].concat();
    for index in 0..hosts.count() {
        hosts.crash(index)?;
        rsync(&beside, &spool(&hosts, index), "--whole-file")?;
    }
    rustix::fs::sync();
    (0..hosts.count()).try_for_each(|index| hosts.boot(index))?;
    let active = hosts.wait_healthy(WAIT_TIMEOUT * 3)?;
    let standbys: Vec<usize> = (0..hosts.count())
        .filter(|index| *index != active)
        .collect();
    let (source, before) = (spool(&hosts, active), link_bytes(&hosts, standbys[0])?);

    let new = [
        record(&source, 512..515)?,
        leave_messages(&source, 512..517)?,
    ]
    .concat();
    for name in &all[..20] {
        File::options()
            .write(true)
            .open(source.join(name))?
            .write_all_at(&noise(115 << 10)?, 300_000)?;
    }
    let changed_at = Instant::now();
    let modified = |spool: &Path, name| {
        fs::metadata(spool.join(name))
            .and_then(|file| file.modified())
            .ok()
    };
    wait_until("the change on both standbys", WAIT_TIMEOUT, || {
        let has_all = |index: &usize| {
            new.iter()
                .chain(&all[..20])
                .all(|name| modified(&spool(&hosts, *index), name) == modified(&source, name))
        };
        Ok(standbys.iter().all(has_all))
    })?;
    let (lag, sent) = (
        changed_at.elapsed(),
        link_bytes(&hosts, standbys[0])? - before,
    );
    all.extend(new);
    let wrong = standbys
        .iter()
        .map(|index| differing(&source, &spool(&hosts, *index), &all));
    Ok(vec![
        ("state.files.lag_s", lag.as_secs_f64()),
        (
            "state.files.bytes",
            sent / rsync(&source, &beside, "--compress")?,
        ),
        ("state.files.differing", count(wrong.sum())),
    ])
}

pub(super) fn after_absence() -> Result<Values> {
    let (mut hosts, active) = start(0)?;
    let (standby, source) = (usize::from(active == 0), spool(&hosts, active));
    hosts.crash(standby)?;
    let before: Vec<f64> = (0..50)
        .map(|_| call_seconds(&hosts, active))
        .collect::<Result<_>>()?;
    let files = [record(&source, 0..100)?, leave_messages(&source, 0..20)?].concat();
    hosts.console(active, TEN_THOUSAND_KEYS)?;
    hosts.boot(standby)?;
    let (booted_at, mut meanwhile) = (Instant::now(), Vec::new());
    wait_until("the host to be ready", WAIT_TIMEOUT, || {
        meanwhile.push(call_seconds(&hosts, active)?);
        Ok(hosts.report(standby).is_ok_and(|report| report.ready))
    })?;
    let took = booted_at.elapsed();
    let missing = differing(&source, &spool(&hosts, standby), &files);
    let keys = hosts
        .console(standby, "database show N")?
        .matches("/N/")
        .count();
    Ok(vec![
        ("state.return.missing", count(missing + 10_000 - keys)),
        ("state.return.ready_s", took.as_secs_f64()),
        (
            "state.return.answer",
            median(&meanwhile)? / median(&before)?,
        ),
    ])
}

fn call_seconds(hosts: &BareHosts, active: usize) -> Result<f64> {
    std::thread::sleep(Duration::from_millis(100));
    let began = Instant::now();
    hosts.dial(active, "600")?;
    Ok(began.elapsed().as_secs_f64())
}

/// Bytes on a host's link in both directions, heartbeats and headers included.
fn link_bytes(hosts: &BareHosts, index: usize) -> Result<f64> {
    let link = &hosts.host(index).outer_link;
    let read = |way: &str| {
        anyhow::Ok(
            fs::read_to_string(format!("/sys/class/net/{link}/statistics/{way}_bytes"))?
                .trim()
                .parse::<f64>()?,
        )
    };
    Ok(read("rx")? + read("tx")?)
}

/// Returns the bytes that rsync sent and received.
fn rsync(from: &Path, to: &Path, option: &str) -> Result<f64> {
    let mut rsync = Command::new("rsync");
    rsync.args([
        "--archive",
        "--no-whole-file",
        "--stats",
        "--no-human-readable",
        option,
    ]);
    let output = output_of(rsync.arg(from).arg(to))?;
    let totals = output
        .lines()
        .filter(|line| line.starts_with("Total bytes "));
    Ok(totals
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum())
}
