//! A call's RTP audio: sends a frame every 20 ms and measures gaps in the received stream.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::clock::Moment;
use crate::netns::run_in;

const FRAME_INTERVAL: Duration = Duration::from_millis(20);
/// Samples per frame of µ-law at 8 kHz.
const FRAME_SAMPLES: u32 = 160;
/// Longer than any frame.
const BUFFER_BYTES: usize = 2048;

/// One side of a conversation. It ends when it is dropped.
#[derive(Debug)]
pub struct RtpEndpoint {
    own: SocketAddr,
    shared: Arc<Shared>,
    worker: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    is_over: AtomicBool,
    reception: Mutex<Reception>,
}

#[derive(Debug, Default)]
struct Reception {
    /// Where the other side listens.
    to: Option<SocketAddr>,
    last_at: Option<Instant>,
    longest: Duration,
}

impl RtpEndpoint {
    /// Starts an RTP endpoint on a free port of `address` in `namespace`.
    pub fn start(namespace: &Path, address: Ipv4Addr) -> Result<Self> {
        let socket = run_in(namespace, || UdpSocket::bind((address, 0)))?;
        let socket = socket.context("open a port for sound")?;
        let own = socket.local_addr().context("read the port for sound")?;
        let shared = Arc::new(Shared::default());
        let seen = Arc::clone(&shared);
        let worker = thread::Builder::new().name("sound".into());
        let worker = worker.spawn(move || talk(&socket, &seen));
        Ok(Self {
            own,
            shared,
            worker: Some(worker.context("start the sound")?),
        })
    }

    /// The local RTP port.
    pub fn port(&self) -> u16 {
        self.own.port()
    }

    /// Directs audio to the address in the SDP of `message`, if it has one.
    pub fn follow(&self, message: &str) {
        let line = |start| message.lines().find_map(|line| line.strip_prefix(start));
        let ip = line("c=IN IP4 ").and_then(|ip| ip.parse().ok());
        let port = line("m=audio ").and_then(|rest: &str| rest.split(' ').next()?.parse().ok());
        if let (Some(ip), Some(port)) = (ip, port) {
            self.reception().to = Some(SocketAddr::new(ip, port));
        }
    }

    /// The longest gap in received audio since this method was last called; `None` if no audio ever arrived.
    pub fn take_audio_gap(&self) -> Option<Duration> {
        let mut reception = self.reception();
        let present = reception.last_at?.elapsed();
        Some(std::mem::take(&mut reception.longest).max(present))
    }

    fn reception(&self) -> std::sync::MutexGuard<'_, Reception> {
        lock(&self.shared)
    }
}

impl Drop for RtpEndpoint {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        if let Some(worker) = self.worker.take() {
            // A panic of its thread has been printed.
            worker.join().ok();
        }
    }
}

/// Ignores poisoning: the recorded data stays consistent even if a holder panicked.
fn lock(shared: &Shared) -> std::sync::MutexGuard<'_, Reception> {
    shared
        .reception
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

fn talk(socket: &UdpSocket, shared: &Shared) {
    let mut next_at = Instant::now();
    // Vary the starting value so that recordings differ, as real messages do.
    let mut number = Moment::now().0 as u16;
    let mut buffer = [0; BUFFER_BYTES];
    while !shared.is_over.load(Ordering::Relaxed) {
        let wait = next_at.saturating_duration_since(Instant::now());
        if wait.is_zero() {
            next_at += FRAME_INTERVAL;
            if let Some(to) = lock(shared).to {
                // The peer may be temporarily unreachable.
                socket.send_to(&frame(number), to).ok();
                number = number.wrapping_add(1);
            }
        } else if socket.set_read_timeout(Some(wait)).is_ok() && socket.recv(&mut buffer).is_ok() {
            let mut reception = lock(shared);
            let now = Instant::now();
            let pause = reception
                .last_at
                .replace(now)
                .map_or(Duration::ZERO, |at| now - at);
            reception.longest = reception.longest.max(pause);
        }
    }
}

fn frame(number: u16) -> Vec<u8> {
    let mut frame = vec![0x80, 0];
    frame.extend(number.to_be_bytes());
    frame.extend((u32::from(number) * FRAME_SAMPLES).to_be_bytes());
    frame.extend(*b"talk");
    let [sample, _] = number.to_le_bytes();
    frame.resize(frame.len() + FRAME_SAMPLES as usize, sample);
    frame
}
