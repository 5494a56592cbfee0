//! A continuous SIP probe: OPTIONS over UDP, and a [log](ProbeLog) of which node answered when. A [`ServiceProbe`] tells pods apart by their
//! addresses before NAT. A [`VipProbe`] tells hosts apart by their MAC addresses, since all answer from the floating address.
//!
//! It runs on one thread, so no handoff delays a timestamp. It makes no calls or registrations.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

use crate::clock::Moment;

pub(crate) use capture::udp_payload;
pub use log::{Answer, FLOWS, Flow, ProbeLog, Request, RequestOrigin};
pub use service::{ProbeSettings, ServiceProbe};
pub use vip::{VipProbe, VipProbeSettings};

mod capture;
mod log;
mod service;
pub(crate) mod sip;
mod vip;

/// The interval that the figures are measured with.
pub const INTERVAL: Duration = Duration::from_millis(2);
/// After the last request, answers are waited for this long.
const DRAIN: Duration = Duration::from_millis(300);

/// A running probe. `Node` identifies who answers, and `Counts` is what can be read before the end.
#[derive(Debug)]
pub struct Probe<Node, Counts> {
    shared: Arc<Shared<Counts>>,
    worker: JoinHandle<Result<ProbeLog<Node>>>,
}

#[derive(Debug, Default)]
struct Shared<Counts> {
    is_ended: AtomicBool,
    counts: Mutex<Counts>,
}

/// The sockets of a probe's thread.
trait Exchange {
    /// Sends the next request. A failed send (no route during a move) counts as a lost request.
    fn send(&mut self) -> Result<()>;
    fn receive_until(&mut self, due: Instant) -> Result<()>;
}

impl<Node: Send + 'static, Counts: Default + Send + 'static> Probe<Node, Counts> {
    fn spawn(
        work: impl FnOnce(&Shared<Counts>) -> Result<ProbeLog<Node>> + Send + 'static,
    ) -> Result<Self> {
        let shared = Arc::new(Shared::default());
        let for_worker = Arc::clone(&shared);
        let worker = thread::Builder::new()
            .name("sip-probe".into())
            .spawn(move || work(&for_worker))
            .context("start the probe's thread")?;
        Ok(Self { shared, worker })
    }

    /// Stops the probe and returns its log.
    pub fn finish(self) -> Result<ProbeLog<Node>> {
        self.shared.is_ended.store(true, Ordering::Relaxed);
        self.worker
            .join()
            .map_err(|_| anyhow!("the probe panicked"))?
    }
}

impl<Counts> Shared<Counts> {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        // Ignore poisoning: an increment cannot leave the counts inconsistent.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Probes until the end or the limit, and returns when it stopped sending.
    fn run(
        &self,
        exchange: &mut impl Exchange,
        interval: Duration,
        limit: Duration,
    ) -> Result<Moment> {
        let started_at = Instant::now();
        let mut due = started_at;
        while !self.is_ended.load(Ordering::Relaxed) && started_at.elapsed() < limit {
            exchange.send()?;
            // Skip missed requests when late: a catch-up burst would distort the measurement.
            due = (due + interval).max(Instant::now());
            exchange.receive_until(due)?;
        }
        let ended_at = Moment::now();
        exchange.receive_until(Instant::now() + DRAIN)?;
        Ok(ended_at)
    }
}
