//! A crowd's effect on a host's heartbeat jitter, failover time and memory.

use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pbx_crds::names::HTTP_PORT;

use super::{ClientCounts, ClientLoad};
use crate::bare_hosts::{BareHosts, TOKEN};
use crate::clock::Moment;
use crate::http;
use crate::interfaces::WAIT_TIMEOUT;

/// The host that the crowd connects to. It takes part in every failover between the first two hosts.
pub const LOADED_HOST: usize = 0;
/// The host that measures the heartbeats of the crowded one.
const NEIGHBOUR: usize = 1;
const PROMOTION_LIMIT: Duration = Duration::from_secs(5);
/// How often job events are broadcast to subscribers while jitter is measured.
const JOB_EVERY: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time for a stalled client to fill its buffers.
const FILLED_AFTER: Duration = Duration::from_secs(3);
/// Time for the allocator to return freed memory.
const SETTLED_AFTER: Duration = Duration::from_secs(12);

/// Memory of the crowded sidecar, KiB.
#[derive(Clone, Copy, Debug, Default)]
pub struct Memory {
    /// Before any client connected.
    pub before: f64,
    /// For each subscriber that reads.
    pub of_websocket: f64,
    /// For each Heartbeat client that reads.
    pub of_heartbeat: f64,
    /// Peak for each stalled subscriber.
    pub of_stalled_websocket: f64,
    /// Peak for each stalled Heartbeat client.
    pub of_stalled_heartbeat: f64,
    /// After all clients disconnected.
    pub after: f64,
}

/// From the kill of the active's Asterisk until another core decides to serve; milliseconds.
pub fn failover_ms(hosts: &BareHosts) -> Result<f64> {
    let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
    let epoch_before = hosts.report(active)?.epoch;
    let killed_at = Moment::now();
    hosts.kill_asterisk(active)?;
    let others: Vec<usize> = (0..hosts.count()).filter(|one| *one != active).collect();
    let promoted_at = hosts.wait_promotion(&others, epoch_before, PROMOTION_LIMIT)?;
    Ok(promoted_at.ms_since(killed_at))
}

/// The mean round-trip jitter to the crowded host over `time`, in milliseconds, as its neighbour measures it. Job events are
/// broadcast to subscribers meanwhile.
pub fn jitter_ms(hosts: &BareHosts, time: Duration) -> Result<f64> {
    hosts.wait_healthy(WAIT_TIMEOUT)?;
    let (began, mut last_job) = (Instant::now(), Instant::now());
    let (mut sum, mut count) = (0.0, 0.0);
    while began.elapsed() < time {
        std::thread::sleep(POLL_INTERVAL);
        if last_job.elapsed() >= JOB_EVERY {
            last_job = Instant::now();
            generate_job_events(hosts)?;
        }
        sum += jitter_now_ms(hosts)?;
        count += 1.0;
    }
    Ok(sum / count)
}

/// Generates job events with a pause and a resume, which finish at once and cancel out.
fn generate_job_events(hosts: &BareHosts) -> Result<()> {
    let host = hosts.host(LOADED_HOST);
    let address = SocketAddrV4::new(host.address, HTTP_PORT);
    for action in ["pause", "resume"] {
        let path = format!("/v1/actions/{action}");
        let (status, output) = http::post(&host.path(), address, &path, Some(TOKEN), "")?;
        ensure!(status == 202, "{action} got {status}: {output}");
    }
    Ok(())
}

fn jitter_now_ms(hosts: &BareHosts) -> Result<f64> {
    let times = hosts.jitters(NEIGHBOUR)?;
    let of_crowded = times
        .into_iter()
        .find(|(name, _)| name.starts_with(&format!("pbx-{LOADED_HOST}")));
    Ok(of_crowded.context("no link to the crowded host")?.1)
}

/// Measures memory while adding each kind of client in turn, and again after disconnecting them all.
pub fn memory(hosts: &BareHosts, size: ClientCounts) -> Result<Memory> {
    hosts.wait_healthy(WAIT_TIMEOUT)?;
    // Let the allocator return the memory freed after startup.
    std::thread::sleep(SETTLED_AFTER);
    let before = resident(hosts)?;
    let (mut crowds, mut costs) = (Vec::new(), Vec::new());
    for kind in size.kinds() {
        let (crowd, each) = grown(hosts, kind)?;
        crowds.push(crowd);
        costs.push(each);
    }
    let [
        of_websocket,
        of_heartbeat,
        of_stalled_websocket,
        of_stalled_heartbeat,
    ] = costs[..]
    else {
        unreachable!("there are four kinds that stay");
    };
    drop(crowds);
    std::thread::sleep(SETTLED_AFTER);
    Ok(Memory {
        before,
        of_websocket,
        of_heartbeat,
        of_stalled_websocket,
        of_stalled_heartbeat,
        after: resident(hosts)?,
    })
}

/// Starts a crowd and returns it with the peak memory growth per client, in KiB.
fn grown(hosts: &BareHosts, size: ClientCounts) -> Result<(ClientLoad, f64)> {
    let sidecar = hosts.sidecar(LOADED_HOST)?;
    let before = sidecar.memory_kib("VmRSS")?;
    sidecar.reset_peak_rss()?;
    let crowd = ClientLoad::start(hosts, LOADED_HOST, size)?;
    std::thread::sleep(FILLED_AFTER);
    let peak = sidecar.memory_kib("VmHWM")?;
    #[allow(
        clippy::cast_precision_loss,
        reason = "a crowd is counted in thousands"
    )]
    let each = (peak - before) / size.all() as f64;
    Ok((crowd, each))
}

fn resident(hosts: &BareHosts) -> Result<f64> {
    hosts.sidecar(LOADED_HOST)?.memory_kib("VmRSS")
}
