//! Voicemail and recordings.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::Result;
use pbx_tests::bare_hosts::{BareHosts, TEN_THOUSAND_KEYS};
use pbx_tests::cluster::wait_until;
use pbx_tests::failover::cost::processor_time;
use pbx_tests::measure::median;
use pbx_tests::packages::{self, PackageSet};
use pbx_tests::progress::output_of;
use pbx_tests::spool::{differing, leave_messages, noise, record, spool};

use super::WAIT_TIMEOUT;
use super::hosts::start;
use crate::benchmarks::measured::{Values, count};
use crate::soak::Load;

pub(super) const RSYNC: PackageSet = PackageSet {
    purpose: "rsync, to compare with",
    packages: &["rsync"],
};

pub(super) fn changed() -> Result<Values> {
    packages::ensure(&[RSYNC])?;
    let (hosts, _) = start(0)?;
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

pub(super) fn durable() -> Result<Values> {
    let (hosts, active) = start(0)?;
    let idle = longest_flush(&hosts, active, 0..10)?;
    let load = Load::begin();
    let busy = longest_flush(&hosts, active, 10..20);
    load.end();
    Ok(vec![
        ("state.durable.idle_s", idle),
        ("state.durable.busy_s", busy?),
    ])
}

/// A standby's lag is 0, with the new counts, only once its files and its index are flushed.
fn longest_flush(hosts: &BareHosts, active: usize, numbers: Range<usize>) -> Result<f64> {
    let (source, mut longest) = (spool(hosts, active), 0.0_f64);
    for number in numbers {
        // The rate limit allows 2 MiB in this time.
        std::thread::sleep(Duration::from_millis(600));
        let before = hosts.metric(active, "pbxha_files")?;
        record(&source, number..number + 1)?;
        leave_messages(&source, number..number + 1)?;
        let written_at = Instant::now();
        let lines = [
            &format!("pbxha_files {}", before + 1.0),
            &format!("pbxha_voicemail_messages {}", number + 1),
            "pbxha_files_lag_seconds 0.0",
            "pbxha_voicemail_lag_seconds 0.0",
        ];
        hosts.wait_metrics(&lines, WAIT_TIMEOUT)?;
        longest = longest.max(written_at.elapsed().as_secs_f64());
    }
    Ok(longest)
}

pub(super) fn many() -> Result<Values> {
    // The images' own files count towards the limit.
    const FILES: usize = 199_900;
    const FULL_SCAN_INTERVAL: Duration = Duration::from_mins(5);
    let (hosts, _) = start(0)?;
    for index in 0..hosts.count() {
        hosts.crash(index)?;
        fs::remove_dir_all(hosts.astdb(index).with_file_name("pbx-ha-index"))?;
        for number in 0..FILES {
            let folder = spool(&hosts, index).join(format!("monitor/2026/{:03}", number / 1000));
            if number % 1000 == 0 {
                fs::create_dir_all(&folder)?;
            }
            let name = format!("external-100-4930123456-20261201-{number:06}-1796112000.1234.wav");
            File::create(folder.join(name))?.set_modified(UNIX_EPOCH + FULL_SCAN_INTERVAL)?;
        }
    }
    rustix::fs::sync();
    let booted_at = Instant::now();
    (0..hosts.count()).try_for_each(|index| hosts.boot(index))?;
    let active = hosts.wait_healthy(WAIT_TIMEOUT * 3)?;
    let took = booted_at.elapsed();
    hosts.wait_metrics(&["pbxha_files_lag_seconds 0.0"], WAIT_TIMEOUT)?;
    let sidecar = hosts.sidecar(active)?;
    let before = processor_time(&sidecar);
    std::thread::sleep(FULL_SCAN_INTERVAL);
    let share = processor_time(&sidecar)
        .saturating_sub(before)
        .div_duration_f64(FULL_SCAN_INTERVAL);
    let peaks = (0..hosts.count()).map(|index| hosts.sidecar(index)?.memory_kib("VmHWM"));
    let peak = peaks
        .collect::<Result<Vec<_>>>()?
        .into_iter()
        .fold(0.0, f64::max);
    Ok(vec![
        ("state.many_files.ready_s", took.as_secs_f64()),
        ("state.many_files.mib", peak / 1024.0),
        ("state.many_files.cpu", 100.0 * share),
    ])
}

pub(super) fn after_absence() -> Result<Values> {
    let (hosts, active) = start(0)?;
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
pub(super) fn link_bytes(hosts: &BareHosts, index: usize) -> Result<f64> {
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
