//! The fence: nothing passes to or from a floating address unless the kernel's own timeouts say that authority lasts.
//!
//! Reading order: [`ruleset`] (the rules), [`ladder`] (for how long they may be opened), [`renewal`] (requests to the rules), [`keeper`]
//! (checks and reloads), this file (what the core's thread does with all of it). Nothing here waits: the rules are controlled by datagrams
//! and read without a lock, and only the keeper, on its own thread, changes any.
//!
//! The core decides which node is active and until when; this module only receives deadlines.

mod keeper;
mod kernel;
mod ladder;
mod notices;
mod renewal;
mod ruleset;
mod wire;

use std::io;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_support::clock::now;
use pbx_support::metrics::count_reason;
use rustix::time::{ClockId, clock_getres};
use thiserror::Error;

use self::keeper::{Keeper, KeeperHandle};
pub use self::kernel::FenceError;
use self::kernel::Kernel;
use self::ladder::Ladder;
use self::renewal::{Renewal, Request, Secrets};
use super::plan::Plan;
use crate::metrics::FenceMetrics;

/// How often the rules are checked if the thread is awake anyway. The keeper is notified of changes at once (`notices.rs`); this check
/// finds rules that are loaded but ineffective, and changes that the kernel does not report.
const LOOK_EVERY: Duration = Duration::from_millis(600);
/// The longest interval between checks; a sleeping thread is woken for it.
const LOOK_LATEST: Duration = Duration::from_millis(950);
/// Ineffective rules are reported only after this long. Usually they are repaired within milliseconds, or work again once a firewall reload ends.
const PASSING: Duration = Duration::from_millis(500);
/// Both phases are retried if the thread was delayed between them, or the fresh window was about to end.
const TRIES: u32 = 4;

/// The state of the fence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceEvent {
    /// The rules are there as they should be, and can be opened.
    Sound,
    /// The rules are missing or cannot be opened.
    Broken {
        /// Stable, `CamelCase`.
        reason: &'static str,
        /// A sentence.
        message: String,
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
        }
    }
}

/// The fence cannot be kept.
#[derive(Debug, Error)]
#[error("cannot start the fence: it needs a thread, a netlink socket and random bytes")]
pub struct StartError(#[from] io::Error);

/// The fence's callbacks; none may block.
pub struct Listeners {
    /// Called on the keeper's thread. The loop that owns the [`Fence`] must pass the event to [`Fence::on_rules`].
    pub keeper: Box<dyn Fn(FenceEvent) + Send>,
    /// Called when the fence's state changes, which decides whether this host can serve.
    pub state: Box<dyn Fn(FenceEvent) + Send>,
    /// Called on the keeper's thread after the rules were loaded. Until then traffic may have passed unfenced, which peers must learn.
    pub loaded: Box<dyn Fn() + Send>,
}

/// The fence as the core's loop has it.
pub struct Fence {
    ladder: Ladder,
    secrets: Secrets,
    /// None until the loopback device is there.
    renewal: Option<Renewal>,
    kernel: Kernel,
    keeper: KeeperHandle,
    /// Since when the rules have ignored requests.
    refused_since: Option<BootTime>,
    /// The keeper's last report.
    rules: Option<FenceEvent>,
    looked_at: BootTime,
    said: Option<FenceEvent>,
    state: Box<dyn Fn(FenceEvent) + Send>,
    metrics: FenceMetrics,
}

/// Takes the rules away: for a node that has left, and whose addresses are gone.
pub fn remove(plan: &Plan) -> Result<(), FenceError> {
    // Fails harmlessly on a kernel without ARP tables.
    let _ = kernel::load(&ruleset::removal(plan, "arp"));
    let rest = ["inet", "netdev"].map(|family| ruleset::removal(plan, family));
    kernel::load(&rest.concat())
}

impl Fence {
    /// Loads the rules, shut unless an earlier sidecar left them open. `longest` is how far ahead a deadline may be.
    pub fn start(
        plan: &Plan,
        longest: Duration,
        metrics: FenceMetrics,
        listeners: Listeners,
    ) -> Result<Self, StartError> {
        let secrets = Secrets::random()?;
        let ladder = Ladder::new(longest, tick());
        let keeper = Keeper {
            rules: ruleset::rules(plan, ladder, secrets),
            other_links: ruleset::other_links(plan),
            table: plan.table.clone(),
            metrics: metrics.clone(),
            tell: listeners.keeper,
            tell_loaded: listeners.loaded,
        };
        Ok(Self {
            ladder,
            secrets,
            renewal: None,
            kernel: Kernel::open(&plan.table).map_err(io::Error::other)?,
            keeper: keeper.start()?,
            refused_since: None,
            rules: None,
            looked_at: now(),
            said: None,
            state: listeners.state,
            metrics,
        })
    }

    /// Opens the fence until `deadline`; false if that failed or the deadline is too near. A first opening requires verified rules: if they
    /// may have changed, the keeper checks them first and reports through [`Fence::on_rules`].
    pub fn open(&mut self, deadline: BootTime, is_beginning: bool) -> bool {
        if is_beginning && !self.is_unchanged() {
            self.keeper.look();
            return false;
        }
        let opened = self.renew(deadline);
        if let Ok(true) = opened {
            count_reason(&self.metrics.events, "Refreshed");
            return true;
        }
        self.look();
        false
    }

    /// Lets nothing pass. Should that fail, the kernel does it at the deadline.
    pub fn shut(&mut self) {
        let _ = self.ask(Request::Shut);
    }

    /// Handles the keeper's report.
    pub fn on_rules(&mut self, rules: FenceEvent) {
        self.rules = Some(rules);
        self.look();
    }

    /// To be called whenever the thread is awake: looks after the rules now and then.
    pub fn tend(&mut self) {
        if now() >= self.looked_at.after(LOOK_EVERY) {
            self.look();
        }
    }

    /// When [`Fence::tend`] is due.
    pub fn next_deadline(&self) -> BootTime {
        self.looked_at.after(LOOK_LATEST)
    }

    /// Both phases; false when the deadline is near, or the rules did not obey.
    fn renew(&mut self, deadline: BootTime) -> io::Result<bool> {
        for _ in 0..TRIES {
            if !self.ask(Request::Freshen)? {
                return Ok(false);
            }
            let Some(rung) = self.ladder.choose(now(), deadline) else {
                return Ok(false);
            };
            if self.ask(Request::Open(rung))? {
                return Ok(true);
            }
            count_reason(&self.metrics.events, "Late");
        }
        Ok(false)
    }

    fn ask(&mut self, request: Request) -> io::Result<bool> {
        let renewal = match &self.renewal {
            Some(renewal) => renewal,
            None => self.renewal.insert(Renewal::open(self.secrets)?),
        };
        renewal.ask(request)
    }

    /// Checks that the rules are unchanged and effective, asks the keeper to repair them if needed, and reports a changed state.
    fn look(&mut self) {
        let now = now();
        self.looked_at = now;
        if !self.is_unchanged() {
            self.keeper.look();
        }
        let obeyed = self.ask(Request::Freshen);
        let since = self.refused_since.unwrap_or(now);
        self.refused_since = (!matches!(obeyed, Ok(true))).then_some(since);
        let state = match (&self.rules, obeyed) {
            (Some(FenceEvent::Sound), Ok(true)) => FenceEvent::Sound,
            // No report from the keeper yet, or the failure may be transient.
            (None, _) => return,
            (Some(FenceEvent::Sound), _) if now.since(since) < PASSING => return,
            (Some(FenceEvent::Sound), Ok(false)) => FenceEvent::broken(&FenceError::Deaf),
            (Some(FenceEvent::Sound), Err(error)) => FenceEvent::broken(&FenceError::Renew(error)),
            (Some(broken), _) => broken.clone(),
        };
        if self.said.as_ref() != Some(&state) {
            self.said = Some(state.clone());
            (self.state)(state);
        }
    }

    /// Whether no rule in this network namespace has changed since the keeper last verified the fence.
    fn is_unchanged(&mut self) -> bool {
        let sound_at = self.keeper.sound_at();
        sound_at != 0
            && self
                .kernel
                .generation()
                .is_ok_and(|number| number == sound_at)
    }
}

/// The kernel tick, the resolution of nftables timeouts.
fn tick() -> Duration {
    let resolution = clock_getres(ClockId::MonotonicCoarse);
    Duration::from_nanos(resolution.tv_nsec.unsigned_abs())
}

#[cfg(test)]
mod tests;
