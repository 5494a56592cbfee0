//! Keeps the fence's rules intact. Runs on its own thread, because loading rules waits for the nftables lock, which takes seconds on a host
//! with large rule sets.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use pbx_support::metrics::count_reason;

use super::nftables::{self, FenceError, NftablesReader};
use super::wakeup::{self, CheckRequests, WakeReason, Wakeups};
use super::{FenceEvent, StartError};
use crate::metrics::FenceMetrics;

/// A failed load is repeated at once, and then after pauses that double between these two. A change of any rule ends the pause.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(250);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Whether the process is leaving. A monitor holds the lock during each check.
static IS_STOPPED: RwLock<bool> = RwLock::new(false);

/// Waits for a check that is under way, and allows no further one: it would restore the rules that are about to be removed.
pub fn stop() {
    *IS_STOPPED.write().expect("nothing panics with this lock") = true;
}

/// Requests checks of the rules without blocking.
#[derive(Clone, Debug)]
pub struct MonitorHandle {
    requests: CheckRequests,
    verified_generation: Arc<AtomicU32>,
}

impl MonitorHandle {
    /// Asks the monitor to check the rules, reload them if needed, and report the result.
    pub fn request_check(&self) {
        self.requests.request_check();
    }

    /// The nftables generation at which the rules were last found intact; 0 if they are not.
    pub fn verified_generation(&self) -> u32 {
        self.verified_generation.load(Ordering::Acquire)
    }
}

/// The rules to maintain, and callbacks for their state.
pub struct FenceMonitor {
    /// As text for `nft`.
    pub rules: String,
    /// The rules that block ARP on other links; a kernel may not support them.
    pub arp_rules: String,
    /// The name of their tables.
    pub table: String,
    /// Counts what went wrong.
    pub metrics: FenceMetrics,
    /// Called from the thread after each check; must not block.
    pub on_checked: Box<dyn Fn(FenceEvent) + Send>,
    /// Called from the thread after the rules were loaded; must not block.
    pub on_loaded: Box<dyn Fn() + Send>,
}

impl FenceMonitor {
    /// Starts the thread, which loads the rules at once.
    pub fn start(self) -> Result<MonitorHandle, StartError> {
        let (requests, wakeups) = wakeup::open()?;
        let verified_generation = Arc::<AtomicU32>::default();
        let handle = MonitorHandle {
            requests,
            verified_generation: verified_generation.clone(),
        };
        std::thread::Builder::new()
            .name("fence".into())
            .spawn(move || {
                pbx_guard::schedule::raise_priority();
                self.run(wakeups, &verified_generation);
            })?;
        Ok(handle)
    }

    fn run(self, mut wakeups: Wakeups, verified_generation: &AtomicU32) {
        let mut loaded = None;
        let mut reason = WakeReason::Requested;
        let mut retry_pause = Duration::ZERO;
        loop {
            let checked = match IS_STOPPED.read() {
                Ok(is_stopped) if !*is_stopped => self.check(&mut loaded),
                _ => return,
            };
            let mut retry_at = Instant::now();
            let (event, has_changed) = match checked {
                Ok(result) => {
                    verified_generation.store(result.generation, Ordering::Release);
                    retry_pause = Duration::ZERO;
                    (FenceEvent::Healthy, result.was_loaded)
                }
                Err(error) => {
                    verified_generation.store(0, Ordering::Release);
                    loaded = None;
                    retry_at += retry_pause;
                    retry_pause = (retry_pause * 2).clamp(MIN_RETRY_PAUSE, MAX_RETRY_PAUSE);
                    count_reason(&self.metrics.events, "Broken");
                    (FenceEvent::broken(&error), true)
                }
            };
            // Other tools change their own rules constantly, so do not report every check.
            if has_changed || reason == WakeReason::Requested {
                (self.on_checked)(event);
            }
            if has_changed {
                wakeups.discard_changes();
            }
            reason = loop {
                match wakeups.wait() {
                    // The fence answers each failure with a request, and asks again within a second.
                    Some(WakeReason::Requested) if Instant::now() < retry_at => {}
                    Some(next) => break next,
                    None => return,
                }
            };
        }
    }

    /// Checks the rules, and reloads them if they are missing or changed.
    fn check(&self, loaded: &mut Option<LoadedRules>) -> Result<CheckResult, FenceError> {
        let why = match loaded {
            None => None,
            Some(loaded) => match loaded.verified_generation() {
                Ok(Some(generation)) => {
                    return Ok(CheckResult {
                        generation,
                        was_loaded: false,
                    });
                }
                Ok(None) => Some("somebody changed its rules".to_owned()),
                Err(error) => Some(error.to_string()),
            },
        };
        self.load_arp_rules()?;
        nftables::load(&self.rules, "inet", &self.table)?;
        let (fresh, generation) = LoadedRules::read(&self.table)?;
        *loaded = Some(fresh);
        (self.on_loaded)();
        if let Some(why) = why {
            tracing::warn!(
                why,
                "the fence was changed externally and has been repaired: keep other tools off its tables"
            );
            count_reason(&self.metrics.events, "Mended");
        }
        Ok(CheckResult {
            generation,
            was_loaded: true,
        })
    }

    /// These rules are optional: without them, ARP on other links depends on the kernel's settings.
    fn load_arp_rules(&self) -> Result<(), FenceError> {
        match nftables::load(&self.arp_rules, "arp", &self.table) {
            // The kernel's error for an unsupported table family.
            Err(FenceError::Load { stderr: output }) if output.contains("not supported") => {
                tracing::warn!(
                    said = output,
                    "this kernel fences no ARP on other links than the floating address's own (CONFIG_NF_TABLES_ARP): \
                     on a host with several, or with a routed address, sysctl -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2"
                );
                Ok(())
            }
            loaded => loaded,
        }
    }
}

/// The result of a check.
struct CheckResult {
    /// The nftables generation at which the rules were intact.
    generation: u32,
    /// The rules had to be loaded.
    was_loaded: bool,
}

/// A fingerprint of the loaded rules, for later comparison.
struct LoadedRules {
    kernel: NftablesReader,
    fingerprint: Vec<u8>,
}

impl LoadedRules {
    fn read(table: &str) -> Result<(Self, u32), FenceError> {
        let mut kernel = NftablesReader::open(table)?;
        let (generation, fingerprint) = kernel.snapshot()?;
        let loaded = Self {
            kernel,
            fingerprint,
        };
        Ok((loaded, generation))
    }

    fn verified_generation(&mut self) -> Result<Option<u32>, FenceError> {
        let (generation, fingerprint) = self.kernel.snapshot()?;
        Ok((fingerprint == self.fingerprint).then_some(generation))
    }
}
