//! Asterisk maintenance on bare hosts: hangs, and switchovers and reloads during calls. The tests assert these measurements and
//! the benchmark reports them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pbx_crds::Cause;
use pbx_crds::switchover::SwitchoverState;
use rustix::process::Signal;

use crate::bare_hosts::{
    BareHosts, PBX, begin_calls, end_calls, last_cause, wait_files, wait_for_other, wait_state,
    write_dialplan,
};
use crate::call::{Call, refused_status};
use crate::clock::Moment;
use crate::cluster::wait_until;
use crate::office::call_load::{CallLoad, CallLoadOutcome, Parties};
use crate::troubles::deadlock::BlockedThreads;

const HEALTHY_TIMEOUT: Duration = Duration::from_secs(40);
const DRAIN_HOLD: Duration = Duration::from_secs(12);

/// How an Asterisk hangs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hang {
    /// The whole process is stopped.
    Stopped,
    /// The task processor threads are stopped: AMI still answers, SIP does not.
    Blocked,
}

/// Hangs the active Asterisk; returns the time until another node is active, and the reported cause.
pub fn hang(hosts: &BareHosts, hang: Hang) -> Result<(Duration, Cause)> {
    let active = hosts.wait_healthy(HEALTHY_TIMEOUT)?;
    let (asterisk, epoch) = (hosts.asterisk(active)?, hosts.report(active)?.epoch);
    let began = Instant::now();
    let blocked = match hang {
        Hang::Stopped => {
            asterisk.signal(Signal::STOP)?;
            None
        }
        Hang::Blocked => {
            let host = hosts.host(active);
            let target = hosts.sip(active);
            Some(BlockedThreads::of(
                asterisk.pid.cast_signed(),
                &host.path(),
                target,
            )?)
        }
    };
    let began = blocked.as_ref().map_or(began, BlockedThreads::since);
    let successor = wait_for_other(hosts, active, Duration::from_secs(10))?;
    // By the successor's log, since a poll comes late beside an Asterisk that starts.
    let promoted_at = hosts.wait_promotion(&[successor], epoch, Duration::from_secs(10))?;
    let since_promotion = Duration::from_secs_f64(Moment::now().ms_since(promoted_at) / 1000.0);
    let took = began.elapsed().saturating_sub(since_promotion);
    let report = hosts.report(successor)?;
    let cause = last_cause(&report).context("the heir tells no cause")?;
    wait_until(
        "the hung Asterisk to be gone",
        Duration::from_secs(5),
        || Ok(hosts.asterisk(active).map(|now| now.pid).ok() != Some(asterisk.pid)),
    )?;
    Ok((took, cause))
}

/// The outcome of a drain.
#[derive(Clone, Copy, Debug)]
pub struct Drained {
    /// Calls that were dropped before the test hung up.
    pub cut: usize,
    /// The status that a new call to the old node got.
    pub refusal: u16,
    /// From the request to the new active.
    pub moved_after: Duration,
}

/// Switches over with a drain under `calls` calls, then hangs them up normally.
pub fn drain(hosts: &BareHosts, calls: usize) -> Result<Drained> {
    let active = hosts.wait_healthy(HEALTHY_TIMEOUT)?;
    let held = begin_calls(hosts, active, calls)?;
    let began = Instant::now();
    hosts.request_switchover(active, "any Drain")?;
    let successor = wait_for_other(hosts, active, Duration::from_secs(10))?;
    let moved_after = began.elapsed();
    wait_state(hosts, active, SwitchoverState::Draining)?;
    let new = begin_calls(hosts, successor, 1).context("a new call to the new active")?;
    let caller = hosts.host(hosts.count());
    let target = hosts.sip(active);
    let refusal = refused_status(&caller.path(), caller.address, target, "100")?;
    // Outlast every role timeout, so that only the drain can be keeping the calls up.
    std::thread::sleep(Duration::from_secs(3));
    let cut = end_calls(held);
    ensure!(end_calls(new) == 0, "the new active lost its call");
    let done = wait_state(hosts, active, SwitchoverState::Done)?;
    ensure!(done.calls_left == Some(0), "{done:?}");
    Ok(Drained {
        cut,
        refusal,
        moved_after,
    })
}

/// Moves the role and its floating address away under `calls` calls, by a drain, while new calls to the address go on; returns the
/// time until the new active, too.
pub fn drain_with_vip(hosts: &BareHosts, calls: u32) -> Result<(CallLoadOutcome, Duration)> {
    let active = hosts.wait_healthy(HEALTHY_TIMEOUT)?;
    let caller = hosts.host(hosts.count());
    let parties = Parties {
        namespace: caller.path(),
        client: caller.address,
        target: PBX,
    };
    let load = CallLoad::begin(&parties, calls, DRAIN_HOLD)?;
    let began = Instant::now();
    hosts.request_switchover(active, "any Drain")?;
    wait_for_other(hosts, active, Duration::from_secs(10))?;
    let took = began.elapsed();
    wait_state(hosts, active, SwitchoverState::Draining)?;
    // Outlast every role timeout, so that only the drain can be keeping the calls up.
    std::thread::sleep(Duration::from_secs(3));
    ensure!(load.are_all_held()?, "calls ended long before their time");
    let carried = load.finish()?;
    wait_state(hosts, active, SwitchoverState::Done)?;
    Ok((carried, took))
}

/// Changes the dialplan on all hosts under `calls` calls, to one that ends with `mark`. Returns the calls lost, and the time until the active loaded it.
pub fn reload(hosts: &BareHosts, calls: usize, mark: &str) -> Result<(usize, Duration)> {
    let active = hosts.wait_healthy(HEALTHY_TIMEOUT)?;
    let before = hosts.report(active)?;
    let held = begin_calls(hosts, active, calls)?;
    let began = Instant::now();
    write_dialplan(hosts, mark)?;
    wait_files(hosts, active, &before)?;
    let took = began.elapsed();
    let caller = hosts.host(hosts.count());
    let target = hosts.sip(active);
    wait_until("the new extension", Duration::from_secs(5), || {
        Ok(Call::begin(&caller.path(), caller.address, target, "300").is_ok())
    })?;
    let lost = end_calls(held);
    let after = hosts.report(active)?;
    ensure!(after.epoch == before.epoch, "the role moved: {after:?}");
    Ok((lost, took))
}
