//! The boot-time clock, the wall clock, and ways to wait: for tasks ([`coalescing_timer`], [`sliced_timeout`]), for the core ([`boot_timer`]), and for
//! readable descriptors ([`input_watch`]).

pub mod boot_timer;
pub mod coalescing_timer;
pub mod input_watch;
pub mod sliced_timeout;

use std::time::{Duration, UNIX_EPOCH};

use pbx_core::BootTime;
use rustix::time::{ClockId, clock_gettime};

/// Since the machine's boot, sleep included; no one can set it.
pub fn now() -> BootTime {
    let now = Duration::try_from(clock_gettime(ClockId::Boottime));
    BootTime(now.expect("the time since boot is not negative").as_nanos() as u64)
}

/// The wall clock, which may have been set back.
pub fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}
