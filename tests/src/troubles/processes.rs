//! Processes that are killed, frozen, out of memory or short of processor time.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use pbx_testkit::process::rustix_pid;
use rustix::process::{Signal, kill_process};

use super::Trait::{
    DeniesMemory, EndsAsterisk, EndsSidecar, HangsAsterisk, Instant, LosesRecord, OnActive, OnAll,
    OnKubernetes, OnPlain, OutlastsLimit, Planned, StopsCopies, StopsLeash, StopsNode,
    StopsRecords, StopsVote,
};
use super::deadlock::BlockedThreads;
use super::freeze::stop;
use super::throttle::Throttle;
use super::{Trouble, by_dropping, on_all};
use crate::cluster::{Process, wait_until};
use crate::progress::output_of;
use crate::site::Program::{self, All, Asterisk, Guard, Sidecar};
use crate::site::{Heal, Site, console, on_kubernetes};

/// A starved process runs for one part of the time in this many.
const PARTS: u32 = 10;
/// The same for all processes of a starved machine, whose stops are long enough to make beats late.
const MACHINE_PARTS: u32 = 60;

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("kill-asterisk", &[OnPlain, Instant, EndsAsterisk], |site, node| kill(site, node, Asterisk)),
    Trouble::new("kill-sidecar", &[Instant, EndsSidecar], |site, node| kill(site, node, Sidecar)),
    Trouble::new("restart-sidecar-container", &[OnKubernetes, Instant, StopsNode, StopsVote, EndsSidecar], restart_sidecar_container),
    Trouble::new("restart-asterisk-container", &[OnKubernetes, Instant, Planned, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], restart_asterisk_container),
    Trouble::new("restart-containers", &[OnKubernetes, Instant, Planned, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], restart_containers),
    Trouble::new("kill-guard", &[Instant, StopsNode, EndsAsterisk], |site, node| kill(site, node, Guard)),
    Trouble::new("kill-all", &[OnPlain, Instant, StopsNode, StopsVote, EndsAsterisk], |site, node| kill(site, node, All)),
    Trouble::new("freeze-asterisk", &[OnPlain, HangsAsterisk], |site, node| freeze(site, node, Asterisk)),
    Trouble::new("freeze-sidecar", &[StopsNode, StopsVote, StopsCopies], |site, node| freeze(site, node, Sidecar)),
    Trouble::new("freeze-guard", &[StopsNode, StopsLeash], |site, node| freeze(site, node, Guard)),
    Trouble::new("freeze-all", &[OnPlain, StopsNode, StopsVote, StopsCopies, StopsLeash], |site, node| freeze(site, node, All)),
    Trouble::new("all-stalled", &[OnPlain, OnActive, OnAll, StopsNode, StopsVote, StopsCopies, StopsLeash], |site, node| on_all(site, node, |site, node| freeze(site, node, All))),
    Trouble::new("all-sidecars-stalled", &[OnActive, OnAll, StopsNode, StopsVote, StopsCopies], |site, node| on_all(site, node, |site, node| freeze(site, node, Sidecar))),
    Trouble::new("no-memory-asterisk", &[OnPlain, EndsAsterisk], |site, node| deny_memory(site, node, Asterisk)),
    Trouble::new("no-memory-sidecar", &[EndsSidecar, DeniesMemory], |site, node| deny_memory(site, node, Sidecar)),
    Trouble::new("no-memory-guard", &[StopsNode, EndsAsterisk, DeniesMemory], |site, node| deny_memory(site, node, Guard)),
    Trouble::new("starve-asterisk", &[OnPlain, HangsAsterisk], |site, node| starve(site, node, Asterisk)),
    Trouble::new("late-events", &[OnPlain, OnActive], hold_events),
    Trouble::new("deadlock", &[OnPlain, OutlastsLimit, HangsAsterisk, StopsRecords], hold_cdr_engine),
    Trouble::new("starve-sidecar", &[], |site, node| starve(site, node, Sidecar)),
    Trouble::new("starve-guard", &[StopsLeash], |site, node| starve(site, node, Guard)),
    Trouble::new("starve-machine", &[OnPlain, StopsNode, StopsVote, StopsCopies, StopsLeash, HangsAsterisk], |site, node| starve(site, node, All)),
];

/// All are stopped first, so that none acts on the death of another.
#[rustfmt::skip]
pub(super) const VARIANTS: &[Trouble] = &[
    Trouble::new("kill-all-at-once", &[OnPlain, Instant, StopsNode, StopsVote, EndsAsterisk], |site, node| send(site, node, All, &[Signal::STOP, Signal::KILL])),
];

fn kill(site: &dyn Site, node: usize, program: Program) -> Result<Heal<'_>> {
    send(site, node, program, &[Signal::KILL])
}

/// As kubelet does after a failed liveness probe: SIGTERM to the container's first process.
fn restart_sidecar_container(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let path = format!("/proc/{}/status", Sidecar.one(site, node)?.pid);
    let status = fs::read_to_string(&path)?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
    let parent = parent
        .context("the sidecar has no parent")?
        .trim()
        .parse()?;
    kill_process(rustix_pid(parent)?, Signal::TERM)?;
    // It first waits for its guard's notice that the pod ends.
    wait_until("the sidecar's end", Duration::from_secs(10), || {
        Ok(!fs::exists(&path)?)
    })?;
    Ok(by_dropping(()))
}

/// As `crictl stop` does, or `kill 1` in the container.
fn restart_asterisk_container(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let pod = on_kubernetes(site)?.pod_at(node)?;
    kill_process(
        rustix_pid(pod.container("asterisk")?.init_pid)?,
        Signal::TERM,
    )?;
    Ok(by_dropping(()))
}

/// As after some updates of the container runtime.
fn restart_containers(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    on_kubernetes(site)?
        .pod_at(node)?
        .kill_sandbox()
        .map(by_dropping)
}

fn send<'a>(
    site: &'a dyn Site,
    node: usize,
    program: Program,
    signals: &[Signal],
) -> Result<Heal<'a>> {
    let processes = program.on(site, node)?;
    for signal in signals {
        for process in &processes {
            // It may have ended with the one before.
            process.signal(*signal).ok();
        }
    }
    Ok(by_dropping(()))
}

fn freeze(site: &dyn Site, node: usize, program: Program) -> Result<Heal<'_>> {
    stop(&program.on(site, node)?).map(by_dropping)
}

fn starve(site: &dyn Site, node: usize, program: Program) -> Result<Heal<'_>> {
    let parts = if matches!(program, All) {
        MACHINE_PARTS
    } else {
        PARTS
    };
    let processes = program.on(site, node)?.into_iter();
    let throttles = processes.map(|process| Throttle::begin(process, parts));
    Ok(by_dropping(throttles.collect::<Vec<_>>()))
}

fn hold_events(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let process = Asterisk.one(site, node)?.pid.cast_signed();
    BlockedThreads::of_events(process, |command| console(site, node, command)).map(by_dropping)
}

fn hold_cdr_engine(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let process = Asterisk.one(site, node)?.pid.cast_signed();
    BlockedThreads::of_cdr_engine(process, |command| console(site, node, command)).map(by_dropping)
}

/// The kernel refuses further memory. What its OOM killer does is among the kills.
fn deny_memory(site: &dyn Site, node: usize, program: Program) -> Result<Heal<'_>> {
    for process in program.on(site, node)? {
        limit_data(&process, "4096")?;
    }
    // Children inherit the limit. A node without processes has none that is limited.
    Ok(Box::new(move || {
        All.on(site, node)
            .iter()
            .flatten()
            .try_for_each(|process| limit_data(process, "unlimited"))
    }))
}

/// As the process's own user, since root would need `CAP_SYS_RESOURCE`.
fn limit_data(process: &Process, bytes: &str) -> Result<()> {
    let owner = fs::metadata(format!("/proc/{}", process.pid))?;
    let mut prlimit = Command::new("prlimit");
    prlimit.uid(owner.uid()).gid(owner.gid());
    output_of(prlimit.args([format!("--pid={}", process.pid), format!("--data={bytes}:")]))
        .map(drop)
}
