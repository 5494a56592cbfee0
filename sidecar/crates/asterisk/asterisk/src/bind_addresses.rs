//! Delays Asterisk's start until its bind addresses exist, because it binds its transports only once. A network restart removes the addresses for a
//! few seconds.

use std::net::IpAddr;
use std::time::Duration;

use pbx_asterisk_config::{Transport, can_bind};
use pbx_core::BootTime;

/// An address that is still missing after this time is a configuration error or a broken link; Asterisk then starts with the others.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Polling interval.
pub const ADDRESS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The local addresses that Asterisk binds.
#[derive(Clone, Debug, Default)]
pub struct BindAddresses {
    needed: Vec<IpAddr>,
    missing_since: Option<BootTime>,
}

impl BindAddresses {
    /// The addresses that `transports` bind to.
    pub fn of(transports: &[Transport]) -> Self {
        Self {
            needed: transports
                .iter()
                .filter_map(|transport| transport.address)
                .collect(),
            missing_since: None,
        }
    }

    /// Whether Asterisk may start: all addresses exist, or the wait has timed out.
    pub fn allow_start(&mut self, now: BootTime) -> bool {
        if self.needed.iter().all(can_bind) {
            self.missing_since = None;
            return true;
        }
        let since = *self.missing_since.get_or_insert_with(|| {
            tracing::warn!(needed = ?self.needed, patience = ?WAIT_TIMEOUT, "a bind address of Asterisk is missing: delaying its start");
            now
        });
        now.since(since) >= WAIT_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needing(address: &str) -> BindAddresses {
        BindAddresses::of(&[Transport {
            name: "udp".into(),
            address: address.parse().ok(),
            ..Transport::default()
        }])
    }

    #[test]
    fn missing_address_delays_start_until_timeout() {
        let now = BootTime(1_000);
        assert!(needing("127.0.0.1").allow_start(now));
        assert!(needing("none").allow_start(now));
        // Reserved for documentation, so no machine has it.
        let mut missing = needing("192.0.2.1");
        assert!(!missing.allow_start(now));
        assert!(!missing.allow_start(now.after(WAIT_TIMEOUT / 2)));
        assert!(missing.allow_start(now.after(WAIT_TIMEOUT)));
    }
}
