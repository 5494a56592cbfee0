//! Request latency: `getstatus` over HAAst's socket, and the `cl_status` command under both pbx-ha and the real heartbeat.

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{connect_unix, heartbeat_socket, raw, read_to};
use crate::bare_hosts::BareHosts;
use crate::failover::heartbeat::Heartbeat;
use crate::linux_ha::with_socket;
use crate::progress::output_of;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Runs the command in the remaining arguments `$1` times and prints the mean duration in microseconds.
const TIMED: &str = r#"count=$1; shift; begin=$EPOCHREALTIME
for ((i = 0; i < count; i++)); do "$@" >/dev/null || exit 1; done
end=$EPOCHREALTIME; echo $(( (${end/./} - ${begin/./}) / count ))"#;

/// The median latency of `count` `getstatus` requests over one connection, in microseconds, including client overhead.
pub fn getstatus_us(hosts: &BareHosts, index: usize, count: usize) -> Result<f64> {
    let mut stream = connect_unix(&hosts.haast_socket(index), REQUEST_TIMEOUT)?;
    read_to(&mut stream, b"ready>")?;
    median_us(&mut stream, b"command:getstatus\n\n", b"ready>", count)
}

/// Like `getstatus_us`, for `nodestatus` over Heartbeat's socket.
pub fn nodestatus_us(hosts: &BareHosts, index: usize, count: usize) -> Result<f64> {
    let mut stream = connect_unix(&heartbeat_socket(hosts, index), REQUEST_TIMEOUT)?;
    stream.write_all(&raw::signon()).context("sign on")?;
    read_to(&mut stream, raw::END_OF_MESSAGE)?;
    let question = raw::request("nodestatus", "node=pbx-0\n");
    median_us(&mut stream, &question, raw::END_OF_MESSAGE, count)
}

/// The mean duration of `cl_status nodestatus` on a host, including process startup, in microseconds.
pub fn cl_status_us(hosts: &BareHosts, index: usize, count: usize) -> Result<f64> {
    let mut command = hosts.host(index).command("unshare");
    let count = count.to_string();
    let words = [
        "bash",
        "-c",
        TIMED,
        "bash",
        &count,
        "cl_status",
        "nodestatus",
        "pbx-0",
    ];
    with_socket(&mut command, &hosts.heartbeat_folder(index), &words);
    number(&mut command)
}

/// Like `cl_status_us`, under the real heartbeat.
pub fn cl_status_of_peer_us(nodes: &Heartbeat, count: usize) -> Result<f64> {
    let mut command = nodes.inside(0)?;
    command.args(["bash", "-c", TIMED, "bash", &count.to_string()]);
    number(command.args(["cl_status", "nodestatus", "node0"]))
}

fn number(command: &mut Command) -> Result<f64> {
    let output = output_of(command)?;
    output
        .trim()
        .parse()
        .with_context(|| format!("read a number of microseconds from {output:?}"))
}

fn median_us(stream: &mut UnixStream, question: &[u8], end: &[u8], count: usize) -> Result<f64> {
    let mut times = Vec::with_capacity(count);
    for _ in 0..count {
        let began = Instant::now();
        stream.write_all(question).context("ask")?;
        read_to(stream, end)?;
        times.push(began.elapsed().as_secs_f64() * 1e6);
    }
    crate::measure::median(&times)
}
