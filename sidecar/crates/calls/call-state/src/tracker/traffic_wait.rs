//! Postpones recovery and teardown until the address that phones use has arrived at this node, and recognises the first packet that proves it.
//!
//! Before that, a request would leave from another public address, or its response would go to the old node. The legs stay as a standby has them, so a
//! further move loses none.

use std::net::IpAddr;

use pbx_core::BootTime;

use super::Tracker;

/// The first two bits of RTP and RTCP (RFC 3550, 5.1 and 6.4.1). No SIP message begins with them.
const RTP_VERSION: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct TrafficWait {
    is_waiting: bool,
    /// A PBX was lost meanwhile; true if this node was promoted.
    pub(super) postponed: Option<bool>,
}

impl TrafficWait {
    /// Notes the loss of a PBX for later, unless the traffic is here.
    pub(super) fn postpone(&mut self, is_promotion: bool) -> bool {
        if self.is_waiting {
            self.postponed = Some(is_promotion || self.postponed == Some(true));
        }
        self.is_waiting
    }
}

impl Tracker {
    /// While this is set, the legs of a dead PBX are neither recovered nor ended.
    pub fn set_waiting_for_traffic(&mut self, now: BootTime, is_waiting: bool) {
        self.traffic_wait.is_waiting = is_waiting;
        if let Some(is_promotion) = self.traffic_wait.postponed.take_if(|_| !is_waiting) {
            self.on_pbx_lost(now, is_promotion);
        }
    }

    /// Whether a datagram to the PBX's address shows that the phones' traffic comes here. `payload` may be cut short.
    ///
    /// A node may have a public address of its own, to which scanners send, and responses to its requests come. A balancer may probe by SIP. So a
    /// response never counts, and while calls wait only media and their own peers do.
    pub fn proves_traffic(&self, from: IpAddr, payload: &[u8]) -> bool {
        if self.addresses.local_ips.contains(&from) || payload.starts_with(b"SIP/2.0 ") {
            return false;
        }
        let mut waiting = self
            .store
            .iter()
            .filter(|leg| leg.is_postponed && leg.is_answered())
            .peekable();
        payload.first().is_some_and(|byte| byte >> 6 == RTP_VERSION)
            || waiting.peek().is_none()
            || waiting.any(|leg| leg.next_hop.ip() == from)
    }
}
