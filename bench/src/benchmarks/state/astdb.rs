//! Keys of Asterisk's database.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use pbx_tests::bare_hosts::{BareHosts, TEN_THOUSAND_KEYS, wait_for_other};

use super::{WAIT_TIMEOUT, hosts};
use crate::benchmarks::measured::Values;

pub(super) fn fill(hosts: &BareHosts, active: usize) -> Result<()> {
    hosts.console(active, TEN_THOUSAND_KEYS)?;
    hosts.wait_metrics(
        &["pbxha_astdb_keys 10000", "pbxha_astdb_lag_seconds 0.0"],
        WAIT_TIMEOUT,
    )
}

pub(super) fn under_writes() -> Result<Values> {
    let (hosts, active) = hosts::start(0)?;
    fill(&hosts, active)?;
    let _writer = hosts.talk(active, "611")?;
    std::thread::sleep(Duration::from_secs(3));
    let mut lag: f64 = 0.0;
    for _ in 0..60 {
        lag = lag.max(age(&hosts, usize::from(active == 0), SystemTime::now())?);
        std::thread::sleep(Duration::from_millis(100));
    }
    hosts.kill_asterisk(active)?;
    let killed_at = SystemTime::now();
    let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT)?;
    Ok(vec![
        ("state.astdb.lag_s", lag),
        ("state.astdb.lost_s", age(&hosts, successor, killed_at)?),
    ])
}

/// The age at `at`, in seconds, of the newest write that a host's Asterisk has.
fn age(hosts: &BareHosts, index: usize, at: SystemTime) -> Result<f64> {
    let output = hosts.console(index, "database get T last")?;
    let written: f64 = output
        .trim()
        .trim_start_matches("Value: ")
        .parse()
        .context(output)?;
    Ok(at.duration_since(UNIX_EPOCH)?.as_secs_f64() - written)
}
