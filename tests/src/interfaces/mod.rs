//! Benchmarks of the client interfaces: three bare hosts with all of them enabled, and clients that timestamp with the boot clock.
//!
//! Reading order: this file (the hosts), [`raw`] (client messages), [`event_client`], [`switchover_latency`] (time until each interface reports a role change),
//! [`node_death`] (time until Heartbeat clients learn of a crash, under pbx-ha and the real heartbeat), [`client_load`] (many clients at
//! once), [`round_trips`] (request latency), [`client_coverage`] (which unmodified clients work).

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pbx_crds::cluster::FailoverSpec;

use crate::bare_hosts::{BareHosts, BareSettings};
use crate::failover::heartbeat::Timing;

pub mod client_coverage;
pub mod client_load;
pub mod event_client;
pub mod node_death;
pub mod raw;
pub mod round_trips;
pub mod switchover_latency;

/// Keepalive, warntime and deadtime for both pbx-ha and the real heartbeat.
pub const TIMING: Timing = Timing {
    keepalive: "50ms",
    warntime: "150ms",
    deadtime: "300ms",
};
/// A timeout long enough for real Asterisks on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const HOSTS: u8 = 3;

/// Starts the hosts and waits for an active and ready standbys. `name` (at most 8 bytes) must be unique to the caller.
pub fn start(name: &str) -> Result<BareHosts> {
    let Timing {
        keepalive,
        warntime,
        deadtime,
    } = TIMING;
    let timing = format!("{{keepalive: {keepalive}, warntime: {warntime}, deadtime: {deadtime}}}");
    let failover: FailoverSpec = serde_yaml::from_str(&timing).context("read the timing")?;
    let hosts = BareHosts::start_with(BareSettings {
        failover,
        ..BareSettings::plain(name, HOSTS)
    })?;
    hosts.wait_healthy(WAIT_TIMEOUT)?;
    Ok(hosts)
}

/// The socket that a host's Heartbeat clients connect to.
fn heartbeat_socket(hosts: &BareHosts, index: usize) -> PathBuf {
    hosts.heartbeat_folder(index).join("register")
}

/// Connects to a Unix socket, with `timeout` as the read timeout.
fn connect_unix(path: &Path, timeout: Duration) -> Result<UnixStream> {
    let stream =
        UnixStream::connect(path).with_context(|| format!("connect to {}", path.display()))?;
    stream.set_read_timeout(Some(timeout)).context("set up")?;
    Ok(stream)
}

/// Reads one response, assuming that nothing follows `end` until the next request.
fn read_to(reader: &mut impl Read, end: &[u8]) -> Result<Vec<u8>> {
    let mut answer = Vec::new();
    let mut piece = [0; 8192];
    while !answer.ends_with(end) {
        let bytes = reader.read(&mut piece).context("read an answer")?;
        ensure!(bytes > 0, "the door closed");
        answer.extend_from_slice(&piece[..bytes]);
    }
    Ok(answer)
}
