//! The fence: nothing passes to or from a floating address unless the kernel's own timeouts say that authority lasts.
//!
//! Reading order: `ruleset.rs` (the rules), `timeout_steps.rs` (for how long they may be opened), `renewal.rs` (requests to the rules), `nftables.rs` and
//! `netlink.rs` (loading and reading them), `monitor.rs` and `wakeup.rs` (checks and reloads), this file (what the core's thread does with all of it).
//! Nothing here waits: the rules are controlled by datagrams and read without a lock, and only the monitor, on its own thread, changes any.
//!
//! The core decides which node is active and until when; this module only receives deadlines.

mod monitor;
mod netlink;
mod nftables;
mod renewal;
mod ruleset;
mod timeout_steps;
mod wakeup;

use std::io;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_support::clock::now;
use pbx_support::metrics::count_reason;
use rustix::time::{ClockId, clock_getres};
use thiserror::Error;

use self::monitor::{FenceMonitor, MonitorHandle};
pub use self::nftables::FenceError;
use self::nftables::NftablesReader;
use self::renewal::{RenewalSocket, Request, Secrets};
use self::timeout_steps::TimeoutSteps;
use super::plan::VipPlan;
use crate::metrics::FenceMetrics;

/// How often the rules are checked if the thread is awake anyway. The monitor is notified of changes at once (`wakeup.rs`); this check
/// finds rules that are loaded but ineffective, and changes that the kernel does not report.
const CHECK_INTERVAL: Duration = Duration::from_millis(600);
/// The longest interval between checks; a sleeping thread is woken for it.
const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(950);
/// Ineffective rules are reported only after this long. Usually they are repaired within milliseconds, or work again once a firewall reload ends.
const TRANSIENT_FAILURE_TIME: Duration = Duration::from_millis(500);
/// Both phases are retried if the thread was delayed between them, or the fresh window was about to end.
const MAX_ATTEMPTS: u32 = 4;

/// The state of the fence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceEvent {
    /// The rules are there as they should be, and can be opened.
    Healthy,
    /// The rules are missing or cannot be opened.
    Broken {
        /// What is wrong.
        reason: Reason,
        /// A sentence.
        message: String,
        /// Rules are left that cannot be opened, so even an active would answer nobody.
        is_shut: bool,
    },
}

impl FenceEvent {
    fn broken(error: &FenceError) -> Self {
        let mut message = error.to_string();
        if let Some(source) = std::error::Error::source(error) {
            message = format!("{message}: {source}");
        }
        Self::Broken {
            reason: error.reason(),
            message,
            is_shut: true,
        }
    }
}

/// The fence cannot be started.
#[derive(Debug, Error)]
#[error("cannot start the fence: it needs a thread, a netlink socket and random bytes")]
pub struct StartError(#[from] io::Error);

/// The fence's callbacks; none may block.
pub struct FenceCallbacks {
    /// Called on the monitor's thread. The loop that owns the [`Fence`] must pass the event to [`Fence::on_rules`].
    pub on_checked: Box<dyn Fn(FenceEvent) + Send>,
    /// Called when the fence's state changes, which decides whether this host can serve.
    pub on_state_change: Box<dyn Fn(FenceEvent) + Send>,
    /// Called on the monitor's thread after the rules were loaded. Until then traffic may have passed unfenced, which peers must learn.
    pub on_loaded: Box<dyn Fn() + Send>,
}

/// The fence, owned by the core's loop.
pub struct Fence {
    timeout_steps: TimeoutSteps,
    secrets: Secrets,
    /// None until the loopback device is there.
    renewal: Option<RenewalSocket>,
    nftables: NftablesReader,
    monitor: MonitorHandle,
    /// Since when the rules have ignored requests.
    refused_since: Option<BootTime>,
    /// The monitor's last report.
    rules: Option<FenceEvent>,
    checked_at: BootTime,
    last_reported: Option<FenceEvent>,
    on_state_change: Box<dyn Fn(FenceEvent) + Send>,
    metrics: FenceMetrics,
}

/// Takes the rules away: for a node that has left, and whose addresses are gone.
pub fn remove(plan: &VipPlan) -> Result<(), FenceError> {
    monitor::stop();
    let remove_by = |verb| {
        // Fails harmlessly on a kernel without ARP tables.
        let _ = nftables::run(&ruleset::removal(plan, verb, "arp"));
        let rest = ["inet", "netdev"].map(|family| ruleset::removal(plan, verb, family));
        nftables::run(&rest.concat())
    };
    // An nft that crashes on others' sets can still empty a table, for which it reads none.
    remove_by("delete").or_else(|_| remove_by("flush"))
}

/// Whether this host would take the rules for this deadtime. Changes nothing.
pub fn try_rules(plan: &VipPlan, deadtime: Duration) -> Result<(), FenceError> {
    let secrets = Secrets::random().map_err(FenceError::Start)?;
    nftables::check(&ruleset::rules(
        plan,
        TimeoutSteps::new(deadtime, tick()),
        secrets,
    ))
}

impl Fence {
    /// Loads the rules, shut unless an earlier sidecar left them open. `max_timeouts`: how far ahead a deadline may be now, and
    /// at most.
    pub fn start(
        plan: &VipPlan,
        max_timeouts: (Duration, Duration),
        metrics: FenceMetrics,
        callbacks: FenceCallbacks,
    ) -> Result<Self, StartError> {
        let secrets = Secrets::random()?;
        let timeout_steps = TimeoutSteps::new(max_timeouts.0, tick()).with_later(max_timeouts.1);
        let monitor = FenceMonitor {
            rules: ruleset::rules(plan, timeout_steps, secrets),
            arp_rules: ruleset::arp_rules(plan),
            table: plan.table.clone(),
            metrics: metrics.clone(),
            on_checked: callbacks.on_checked,
            on_loaded: callbacks.on_loaded,
        };
        Ok(Self {
            timeout_steps,
            secrets,
            renewal: None,
            nftables: NftablesReader::open(&plan.table).map_err(io::Error::other)?,
            monitor: monitor.start()?,
            refused_since: None,
            rules: None,
            checked_at: now(),
            last_reported: None,
            on_state_change: callbacks.on_state_change,
            metrics,
        })
    }

    /// Opens the fence until `deadline`; false if that failed or the deadline is too near. A first opening requires verified rules: if they
    /// may have changed, the monitor checks them first and reports through [`Fence::on_rules`].
    pub fn open(&mut self, deadline: BootTime, is_first_open: bool) -> bool {
        if is_first_open && !self.is_unchanged() {
            self.monitor.request_check();
            return false;
        }
        let opened = self.renew(deadline);
        if let Ok(true) = opened {
            count_reason(&self.metrics.events, "Refreshed");
            return true;
        }
        self.check();
        false
    }

    /// Lets nothing pass. Should that fail, the kernel does it at the deadline.
    pub fn close(&mut self) {
        let _ = self.send_request(Request::Close);
    }

    /// Whether the state that was last reported is [`FenceEvent::Broken`].
    pub fn is_broken(&self) -> bool {
        matches!(self.last_reported, Some(FenceEvent::Broken { .. }))
    }

    /// Handles the monitor's report.
    pub fn on_rules(&mut self, rules: FenceEvent) {
        self.rules = Some(rules);
        self.check();
    }

    /// To be called whenever the thread is awake: checks the rules periodically.
    pub fn check_if_due(&mut self) {
        if now() >= self.checked_at.after(CHECK_INTERVAL) {
            self.check();
        }
    }

    /// When [`Fence::check_if_due`] is due.
    pub fn next_deadline(&self) -> BootTime {
        self.checked_at.after(MAX_CHECK_INTERVAL)
    }

    /// Both phases; false when the deadline is near, or the rules did not apply the request.
    fn renew(&mut self, deadline: BootTime) -> io::Result<bool> {
        for _ in 0..MAX_ATTEMPTS {
            if !self.send_request(Request::Freshen)? {
                return Ok(false);
            }
            let Some(step) = self.timeout_steps.choose(now(), deadline) else {
                return Ok(false);
            };
            if self.send_request(Request::Open(step))? {
                return Ok(true);
            }
            count_reason(&self.metrics.events, "Late");
        }
        Ok(false)
    }

    fn send_request(&mut self, request: Request) -> io::Result<bool> {
        let renewal = match &self.renewal {
            Some(renewal) => renewal,
            None => self.renewal.insert(RenewalSocket::open(self.secrets)?),
        };
        renewal.send(request)
    }

    /// Checks that the rules are unchanged and effective, asks the monitor to repair them if needed, and reports a changed state.
    fn check(&mut self) {
        let now = now();
        self.checked_at = now;
        if !self.is_unchanged() {
            self.monitor.request_check();
        }
        let applied = self.send_request(Request::Freshen);
        let since = self.refused_since.unwrap_or(now);
        self.refused_since = (!matches!(applied, Ok(true))).then_some(since);
        let mut state = match (&self.rules, applied) {
            (Some(FenceEvent::Healthy), Ok(true)) => FenceEvent::Healthy,
            // No report from the monitor yet, or the failure may be transient.
            (None, _) => return,
            (Some(FenceEvent::Healthy), _) if now.since(since) < TRANSIENT_FAILURE_TIME => return,
            (Some(FenceEvent::Healthy), Ok(false)) => {
                FenceEvent::broken(&FenceError::RulesIneffective)
            }
            (Some(FenceEvent::Healthy), Err(error)) => {
                FenceEvent::broken(&FenceError::Renew(error))
            }
            (Some(broken), _) => broken.clone(),
        };
        if let FenceEvent::Broken { is_shut, .. } = &mut state {
            // The monitor may have just loaded the rules again, and its report be on the way.
            *is_shut = self.refused_since.is_some()
                && !self.nftables.is_empty()
                && !matches!(self.send_request(Request::Freshen), Ok(true));
        }
        if self.last_reported.as_ref() != Some(&state) {
            self.last_reported = Some(state.clone());
            (self.on_state_change)(state);
        }
    }

    /// Whether no rule in this network namespace has changed since the monitor last verified the fence.
    fn is_unchanged(&mut self) -> bool {
        let verified_generation = self.monitor.verified_generation();
        verified_generation != 0
            && self
                .nftables
                .generation()
                .is_ok_and(|number| number == verified_generation)
    }
}

/// The kernel tick, the resolution of nftables timeouts.
fn tick() -> Duration {
    let resolution = clock_getres(ClockId::MonotonicCoarse);
    Duration::from_nanos(resolution.tv_nsec.unsigned_abs())
}

#[cfg(test)]
mod tests;
