//! Keeps the fence's rules intact. Runs on its own thread, because loading rules waits for the nftables lock, which takes seconds on a host
//! with large rule sets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use pbx_support::metrics::count_reason;

use super::kernel::{self, FenceError, Kernel};
use super::notices::{self, Awakening, Orders, Reason};
use super::{FenceEvent, StartError};
use crate::metrics::FenceMetrics;

/// Requests checks of the rules without blocking.
#[derive(Clone, Debug)]
pub struct KeeperHandle {
    orders: Orders,
    sound_at: Arc<AtomicU32>,
}

impl KeeperHandle {
    /// Asks the keeper to check the rules, reload them if needed, and report the result.
    pub fn look(&self) {
        self.orders.look();
    }

    /// The nftables generation at which the rules were last found intact; 0 if they are not.
    pub fn sound_at(&self) -> u32 {
        self.sound_at.load(Ordering::Acquire)
    }
}

/// The rules to maintain, and callbacks for their state.
pub struct Keeper {
    /// As text for `nft`.
    pub rules: String,
    /// The rules that block ARP on other links; a kernel may not support them.
    pub other_links: String,
    /// The name of their tables.
    pub table: String,
    /// Counts what went wrong.
    pub metrics: FenceMetrics,
    /// Called from the thread after each look; must not block.
    pub tell: Box<dyn Fn(FenceEvent) + Send>,
    /// Called from the thread after the rules were loaded; must not block.
    pub tell_loaded: Box<dyn Fn() + Send>,
}

impl Keeper {
    /// Starts the thread, which loads the rules at once.
    pub fn start(self) -> Result<KeeperHandle, StartError> {
        let (orders, awakening) = notices::open()?;
        let sound_at = Arc::<AtomicU32>::default();
        let handle = KeeperHandle {
            orders,
            sound_at: sound_at.clone(),
        };
        std::thread::Builder::new()
            .name("fence".into())
            .spawn(move || {
                pbx_guard::schedule::run_ahead();
                self.run(awakening, &sound_at);
            })?;
        Ok(handle)
    }

    fn run(self, mut awakening: Awakening, sound_at: &AtomicU32) {
        let mut loaded = None;
        let mut reason = Reason::Ordered;
        loop {
            let (event, is_news) = match self.look(&mut loaded) {
                Ok(look) => {
                    sound_at.store(look.number, Ordering::Release);
                    (FenceEvent::Sound, look.was_loaded)
                }
                Err(error) => {
                    sound_at.store(0, Ordering::Release);
                    loaded = None;
                    count_reason(&self.metrics.events, "Broken");
                    (FenceEvent::broken(&error), true)
                }
            };
            // Other tools change their own rules constantly, so do not report every check.
            if is_news || reason == Reason::Ordered {
                (self.tell)(event);
            }
            if is_news {
                awakening.forget_changes();
            }
            match awakening.wait() {
                Some(next) => reason = next,
                None => return,
            }
        }
    }

    /// Checks the rules, and reloads them if they are missing or changed.
    fn look(&self, loaded: &mut Option<Loaded>) -> Result<Look, FenceError> {
        let why = match loaded {
            None => None,
            Some(loaded) => match loaded.sound_at() {
                Ok(Some(number)) => {
                    return Ok(Look {
                        number,
                        was_loaded: false,
                    });
                }
                Ok(None) => Some("somebody changed its rules".to_owned()),
                Err(error) => Some(error.to_string()),
            },
        };
        self.load_other_links()?;
        kernel::load(&self.rules)?;
        let (fresh, number) = Loaded::read(&self.table)?;
        *loaded = Some(fresh);
        (self.tell_loaded)();
        if let Some(why) = why {
            tracing::warn!(
                why,
                "the fence was changed by somebody else and is mended: keep other tools off its tables"
            );
            count_reason(&self.metrics.events, "Mended");
        }
        Ok(Look {
            number,
            was_loaded: true,
        })
    }

    /// These rules are optional: without them, ARP on other links depends on the kernel's settings.
    fn load_other_links(&self) -> Result<(), FenceError> {
        match kernel::load(&self.other_links) {
            // The kernel's error for an unsupported table family.
            Err(FenceError::Load { said }) if said.contains("not supported") => {
                tracing::warn!(
                    said,
                    "this kernel fences no ARP on other links than the floating address's own (CONFIG_NF_TABLES_ARP): \
                     on a host with several, sysctl -w net.ipv4.conf.all.arp_ignore=1"
                );
                Ok(())
            }
            loaded => loaded,
        }
    }
}

/// The result of a check.
struct Look {
    /// The nftables generation at which the rules were intact.
    number: u32,
    /// The rules had to be loaded.
    was_loaded: bool,
}

/// A fingerprint of the loaded rules, for later comparison.
struct Loaded {
    kernel: Kernel,
    fingerprint: Vec<u8>,
}

impl Loaded {
    fn read(table: &str) -> Result<(Self, u32), FenceError> {
        let mut kernel = Kernel::open(table)?;
        let (number, fingerprint) = kernel.snapshot()?;
        let loaded = Self {
            kernel,
            fingerprint,
        };
        Ok((loaded, number))
    }

    fn sound_at(&mut self) -> Result<Option<u32>, FenceError> {
        let (number, fingerprint) = self.kernel.snapshot()?;
        Ok((fingerprint == self.fingerprint).then_some(number))
    }
}
