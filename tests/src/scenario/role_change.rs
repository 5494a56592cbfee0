//! Observes a role change through a SIP probe, an API watcher and the sidecar logs.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::clock::Moment;
use crate::probe::{Flow, ProbeLog, ServiceProbe};
use crate::sidecar_log::{CoreNotice, notices_since};
use crate::test_cluster::{NAME, NAMESPACE, TestCluster};
use crate::watcher::{Change, ObservedChange, View};

/// Answers to await per flow after a move: roughly the second during which a stale path may still lead to the old node.
const ANSWERS_AFTER: usize = 250;
const ANSWERS_TIMEOUT: Duration = Duration::from_secs(20);
/// kube-proxy syncs at most once a second. After this pause it has processed earlier changes, so its next sync is not throttled.
const KUBE_PROXY_IDLE: Duration = Duration::from_millis(1500);
const MOVE_TIMEOUT: Duration = Duration::from_mins(1);

/// The timings of a move, in milliseconds from the cause.
#[derive(Clone, Debug, Serialize)]
pub struct RoleChange {
    /// The previous active node.
    pub from: String,
    /// The new active node.
    pub to: String,
    /// The epoch of the promotion. The status may show a later one: an active that a voter refuses raises its epoch and keeps the role (R10).
    pub epoch: i64,
    /// Until the new node has authority, with the kernel's deadline armed.
    pub promoted_ms: f64,
    /// Until a watching client sees the updated EndpointSlice.
    pub endpoints_ms: f64,
    /// Until the new node first answers a client with a new port.
    pub answer_ms: f64,
    /// Until the new node first answers a client that keeps its port.
    pub answer_kept_ms: f64,
    /// Until a watching client sees the new status.
    pub status_ms: f64,
    /// The longest time without an answer to a client, the worse of both kinds.
    pub gap_ms: f64,
    /// Whether the longest gap affected the client that keeps its port.
    pub gap_is_of_kept_port: bool,
    /// When the longest gap began, in milliseconds from the cause.
    pub gap_since_ms: f64,
    /// Requests without an answer, of both kinds.
    pub lost: usize,
    /// Answers that show two nodes serving at once.
    pub dual: usize,
}

/// The error of [`observe`] when the role has moved more than once, as a starved machine makes it.
#[derive(Debug)]
pub struct MovedAgain(pub u64);

impl std::fmt::Display for MovedAgain {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "one move was caused and {} were counted", self.0)
    }
}

/// How a move is made.
pub struct Steps<'a> {
    /// Triggers the move and returns the time of the trigger.
    pub cause: &'a dyn Fn(&TestCluster) -> Result<Moment>,
    /// Repairs what the cause broke, once the role has moved; for most there is nothing to do.
    pub repair: &'a dyn Fn(&TestCluster) -> Result<()>,
}

/// Runs one move, from healthy system to healthy system, under a continuous SIP probe. Fails if two nodes served at once, the role
/// moved more than once, or the counts are wrong.
pub fn observe(office: &TestCluster, steps: &Steps) -> Result<RoleChange> {
    let before = office.wait_healthy()?;
    let from_address = office.serving_address()?;
    let probe = office.probe(office.service()?)?;
    std::thread::sleep(KUBE_PROXY_IDLE);
    let done = run_steps(office, steps, &before, &probe);
    // Stop the probe even after a failure.
    let log = probe.finish()?;
    let (started_at, after) = done?;
    let counted = moves(&after) - moves(&before);
    ensure!(counted <= 1, MovedAgain(counted));
    let seen = office.watcher.seen_since(started_at);
    let notices = notices_since(&office.cluster, NAMESPACE, NAME, started_at)?;
    let found = assemble(
        &before,
        &after,
        started_at,
        from_address,
        &log,
        &seen,
        &notices,
    )?;
    check(&before, &after, &found)?;
    Ok(found)
}

fn run_steps(
    office: &TestCluster,
    steps: &Steps,
    before: &View,
    probe: &ServiceProbe,
) -> Result<(Moment, View)> {
    let started_at = (steps.cause)(office)?;
    let old = before.status.active.as_deref();
    let has_moved = |view: &View| {
        let active = view.status.active.as_deref();
        active.is_some() && active != old && view.status.epoch > before.status.epoch
    };
    office
        .watcher
        .wait_until("a new active in the status", MOVE_TIMEOUT, has_moved)?;
    (steps.repair)(office)?;
    // Keep probing: the old node must not answer when it returns as a standby.
    let after = office.wait_healthy()?;
    let address = office.serving_address()?;
    probe.wait_answered_by(address, ANSWERS_AFTER, ANSWERS_TIMEOUT)?;
    Ok((started_at, after))
}

fn assemble(
    before: &View,
    after: &View,
    started_at: Moment,
    from_address: Ipv4Addr,
    log: &ProbeLog,
    seen: &[ObservedChange],
    notices: &[CoreNotice],
) -> Result<RoleChange> {
    let from = before
        .status
        .active
        .clone()
        .context("nobody served before")?;
    let to = after.status.active.clone().context("nobody serves now")?;
    let to_address = after
        .traffic
        .address
        .clone()
        .context("the EndpointSlice names nobody")?;
    let address: Ipv4Addr = to_address.parse().context("read the EndpointSlice")?;
    let promotion = notices
        .iter()
        .find(|notice| notice.kind == "Promoted" && notice.pod == to);
    let promoted_at = promotion.map(|notice| notice.at);
    let endpoints_at = first(
        seen,
        |change| matches!(change, Change::Traffic(traffic) if traffic.address.as_deref() == Some(&to_address)),
    );
    let status_at = first(
        seen,
        |change| matches!(change, Change::Status(status) if status.active.as_deref() == Some(&to)),
    );
    let ms = |what: &str, at: Option<Moment>| {
        at.map(|at| at.ms_since(started_at))
            .with_context(|| format!("{to} took over from {from}, but nobody saw {what}"))
    };
    let gap = log.worst_gap();
    let answer = |flow| log.first_answer_by(address, flow, started_at);
    Ok(RoleChange {
        promoted_ms: ms("its promotion in the sidecar's log", promoted_at)?,
        endpoints_ms: ms("its EndpointSlice", endpoints_at)?,
        answer_ms: ms("its answer to a client with a new port", answer(Flow::New))?,
        answer_kept_ms: ms(
            "its answer to a client that keeps its port",
            answer(Flow::Kept),
        )?,
        status_ms: ms("its status", status_at)?,
        gap_ms: gap.ms,
        gap_is_of_kept_port: gap.flow == Flow::Kept,
        gap_since_ms: gap.since.ms_since(started_at),
        lost: log.lost(),
        dual: log.dual(from_address, address),
        epoch: promotion
            .and_then(|notice| notice.epoch)
            .context("the promotion in the sidecar's log names no epoch")?,
        from,
        to,
    })
}

fn first(seen: &[ObservedChange], is_wanted: impl Fn(&Change) -> bool) -> Option<Moment> {
    seen.iter()
        .find(|seen| is_wanted(&seen.change))
        .map(|seen| seen.at)
}

fn moves(view: &View) -> u64 {
    view.status.counts.failovers + view.status.counts.switchovers
}

fn check(before: &View, after: &View, found: &RoleChange) -> Result<()> {
    ensure!(
        found.dual == 0,
        "two nodes served at once: {} answers of {} after {}",
        found.dual,
        found.from,
        found.to
    );
    let counted = moves(after) - moves(before);
    ensure!(
        counted == 1,
        "the role moved once and {counted} moves were counted"
    );
    let newest = after.status.failover_history.first();
    let newest = newest.context("the history is empty after a move")?;
    ensure!(
        newest.epoch == found.epoch
            && newest.to == found.to
            && newest.from.as_ref() == Some(&found.from),
        "the history says {newest:?}, and {} took over from {} under epoch {}",
        found.to,
        found.from,
        found.epoch
    );
    Ok(())
}
