//! Ping throughput and latency.

use std::io::{Read, Write};
use std::sync::Barrier;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

use super::client::{Client, MessageCounter, action_text};
use super::{AmiEndpoint, AmiHubFixture};

/// Pings in flight per client.
const DEPTH: usize = 64;

/// Headers of a ping.
pub type Headers = &'static [(&'static str, &'static str)];
/// An extra header that makes the hub forward a ping like any other action: only plain pings are coalesced.
pub const FORCE_FORWARD: Headers = &[("Note", "for itself")];

/// Total pings per second of `clients` concurrent, pipelining clients.
pub fn rate(
    stand: &AmiHubFixture,
    endpoint: AmiEndpoint,
    headers: Headers,
    clients: usize,
    time: Duration,
) -> Result<f64> {
    stand.run(|| {
        // Connect sequentially: Asterisk's listen backlog is five, so concurrent connections can be dropped silently.
        let clients: Result<Vec<Client>> =
            (0..clients).map(|_| Client::connect(endpoint)).collect();
        let clients = clients?;
        let start = Barrier::new(clients.len());
        let one = |client: &Client| -> Result<(usize, Duration)> {
            start.wait();
            flood(client, headers, time)
        };
        std::thread::scope(|scope| {
            let one = &one;
            let workers = clients
                .iter()
                .map(|client| scope.spawn(move || one(client)));
            let workers: Vec<_> = workers.collect();
            let mut sum = 0.0;
            for worker in workers {
                let (count, took) = worker.join().map_err(|_| anyhow!("a client panicked"))??;
                sum += number(count) / took.as_secs_f64();
            }
            Ok(sum)
        })
    })?
}

/// Round-trip times in microseconds when `clients` concurrent clients each send `count` sequential pings.
pub fn times_of_many_us(
    stand: &AmiHubFixture,
    endpoint: AmiEndpoint,
    headers: Headers,
    clients: usize,
    count: usize,
) -> Result<Vec<f64>> {
    stand.run(|| {
        let clients: Result<Vec<Client>> =
            (0..clients).map(|_| Client::connect(endpoint)).collect();
        let clients = clients?;
        let start = Barrier::new(clients.len());
        let one = |client: &Client| {
            start.wait();
            sequential(client, headers, count)
        };
        std::thread::scope(|scope| {
            let one = &one;
            let workers = clients
                .iter()
                .map(|client| scope.spawn(move || one(client)));
            let workers: Vec<_> = workers.collect();
            let mut times = Vec::new();
            for worker in workers {
                times.extend(worker.join().map_err(|_| anyhow!("a client panicked"))??);
            }
            Ok(times)
        })
    })?
}

/// Sends `DEPTH / 2` more pings whenever that many are answered, so that the pipeline never empties.
fn flood(client: &Client, headers: Headers, time: Duration) -> Result<(usize, Duration)> {
    let burst = action_text("Ping", headers).repeat(DEPTH / 2).into_bytes();
    let mut stream = client.stream();
    let mut answers = MessageCounter::default();
    let mut bytes = vec![0; 64 << 10];
    let started_at = Instant::now();
    let mut sent = 0;
    while started_at.elapsed() < time {
        while sent < answers.messages + DEPTH {
            stream.write_all(&burst).context("write pings")?;
            sent += DEPTH / 2;
        }
        let count = stream.read(&mut bytes).context("read answers")?;
        anyhow::ensure!(count > 0, "the manager closed the connection");
        answers.push(&bytes[..count]);
    }
    Ok((answers.messages, started_at.elapsed()))
}

/// Round-trip times of `count` sequential pings, in microseconds.
pub fn times_us(stand: &AmiHubFixture, endpoint: AmiEndpoint, count: usize) -> Result<Vec<f64>> {
    stand.run(|| sequential(&Client::connect(endpoint)?, &[], count))?
}

fn sequential(client: &Client, headers: Headers, count: usize) -> Result<Vec<f64>> {
    let mut stream = client.stream();
    let ping = action_text("Ping", headers).into_bytes();
    let mut bytes = [0; 4096];
    let mut times = Vec::with_capacity(count);
    for _ in 0..count {
        let started_at = Instant::now();
        stream.write_all(&ping).context("write a ping")?;
        let mut answer = MessageCounter::default();
        while answer.messages == 0 {
            let count = stream.read(&mut bytes).context("read an answer")?;
            anyhow::ensure!(count > 0, "the manager closed the connection");
            answer.push(&bytes[..count]);
        }
        times.push(started_at.elapsed().as_secs_f64() * 1e6);
    }
    Ok(times)
}

#[allow(
    clippy::cast_precision_loss,
    reason = "fewer than 2^52 pings are counted"
)]
fn number(count: usize) -> f64 {
    count as f64
}
