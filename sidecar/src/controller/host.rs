//! Floating addresses in the services: readiness depends on them, they are announced when this node serves, and conflicts are reported. Also the
//! messages about them between nodes.

use std::time::Duration;

use pbx_core::{ApiAnswer, ApiCall, BootTime, Command, Input};
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_support::clock::alarm::sleep;
use pbx_vip::claimants::{Claimants, hardware_text};
use pbx_vip::conflict::Claim;
use pbx_vip::defence::Doubt;
use pbx_vip::network::{HostEvent, HostNetwork};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;

use super::{Services, now};
use crate::daemon::ToCore;

/// When a restored fence is announced. It is repeated because a datagram may be lost, and many neighbours ignore a second change within a second
/// (`locktime` in arp(7)).
const TELL_AFTER: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_millis(1200),
    Duration::from_secs(4),
];

/// Tells the peers that this node's fence was reloaded. While the fence was missing, the node may have answered for a floating address.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct FenceBack {
    fence_back: String,
}

/// The floating addresses, where there are any.
pub struct Host {
    network: HostNetwork,
    events: mpsc::Receiver<HostEvent>,
    /// How often the fence was loaded.
    loads: watch::Receiver<u32>,
    is_ready: bool,
    problem: Option<Problem>,
    claimants: Claimants,
    /// The address conflict that `claimants` reports.
    conflict: Option<Problem>,
}

impl Host {
    pub fn new(
        network: HostNetwork,
        events: mpsc::Receiver<HostEvent>,
        loads: watch::Receiver<u32>,
    ) -> Self {
        Self {
            network,
            events,
            loads,
            is_ready: false,
            problem: None,
            claimants: Claimants::default(),
            conflict: None,
        }
    }

    /// A network problem, or else an address conflict.
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_ref().or(self.conflict.as_ref())
    }

    /// When another holder is forgotten.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.claimants.next_deadline()
    }
}

/// The next event; stays pending without floating addresses.
pub(super) async fn next_event(host: &mut Option<Host>) -> HostEvent {
    let Some(host) = host else {
        return std::future::pending().await;
    };
    tokio::select! {
        Some(event) = host.events.recv() => event,
        Ok(()) = host.loads.changed() => HostEvent::FenceBack,
        else => std::future::pending().await,
    }
}

impl Services {
    /// Whether this node's floating addresses are set up, or it has none.
    pub(super) fn is_network_ready(&self) -> bool {
        self.host.as_ref().is_none_or(|host| host.is_ready)
    }

    pub(super) fn on_host(&mut self, event: HostEvent) {
        let Some(host) = &mut self.host else { return };
        match event {
            HostEvent::Ready => {
                host.is_ready = true;
                host.problem = None;
                // If this node is still active after a moment of not being ready, the neighbours must learn again that the addresses are here.
                self.send(ToCore::Doubt(Doubt::Misled));
                // Asterisk may bind the addresses, so it starts only once they are set up.
                self.allow_asterisk();
            }
            HostEvent::NotReady(problem) => {
                host.is_ready = false;
                host.problem = Some(problem);
                if let Some(epoch) = self.active_epoch {
                    self.ask(&Input::Command(Command::TrafficFailed { epoch }));
                }
            }
            HostEvent::Claimed(claim) => self.on_claimed(claim),
            HostEvent::AddressBack => self.send(ToCore::Doubt(Doubt::Misled)),
            HostEvent::FenceBack => self.tell_fence_back(),
        }
    }

    /// Handles a peer's `FenceBack` message; returns false if `json` is something else.
    pub(super) fn on_fence_told(&self, json: &[u8]) -> bool {
        let told = serde_json::from_slice::<FenceBack>(json);
        if told.is_ok() {
            self.send(ToCore::Doubt(Doubt::Misled));
        }
        told.is_ok()
    }

    /// Reads the witness Lease when the nodes' votes alone do not show whether this node is still active.
    pub(super) fn ask_witness(&self) {
        let Some(objects) = &self.objects else { return };
        let (lease, to_core) = (objects.lease.clone(), self.channels.to_core.clone());
        spawn_local(async move {
            let asked_at = now();
            if let (ApiAnswer::Lease(read), _) = lease.call(&ApiCall::Read).await {
                let _ = to_core.try_send(ToCore::Witness(asked_at, read.content.holder));
            }
        });
    }

    /// Forgets machines that have not claimed an address for a while.
    pub(super) fn tend_host(&mut self) {
        if let Some(host) = &mut self.host {
            host.claimants.tend(now());
            host.conflict = host.claimants.problem();
        }
    }

    pub(super) fn announce_addresses(&mut self) {
        if let Some(host) = &mut self.host {
            host.network.announce();
        }
    }

    pub(super) fn silence_addresses(&mut self) {
        if let Some(host) = &mut self.host {
            host.network.stop_announcing();
            host.claimants = Claimants::default();
        }
    }

    /// Removes the floating addresses and the fence after the node has left.
    pub(super) async fn take_addresses_away(&self) {
        let Some(host) = &self.host else { return };
        if let Err(error) = host.network.remove().await {
            tracing::warn!(
                error = %chain(&error),
                "floating addresses stay on this host, behind the fence"
            );
            return;
        }
        let removed = self
            .checked
            .plan
            .as_ref()
            .map_or(Ok(()), pbx_vip::fence::remove);
        if let Err(error) = removed {
            tracing::warn!(
                error = %chain(&error),
                "the tables of the fence stay in nftables"
            );
        }
    }

    /// A claim seen by the active comes from outside the cluster, because the fence silences the other nodes.
    fn on_claimed(&mut self, claim: Claim) {
        let (Some(_), Some(host)) = (self.active_epoch, &mut self.host) else {
            return;
        };
        self.metrics.address_conflicts.inc();
        if host.claimants.on_claim(now(), claim) {
            let hardware = hardware_text(claim.hardware);
            tracing::error!(ip = %claim.ip, hardware, "another machine has a floating address of this cluster: take it away there");
        }
        self.send(ToCore::Doubt(Doubt::Claimed(claim.ip)));
    }

    /// Makes the active, whether this node or a peer, announce the addresses to the neighbours again.
    fn tell_fence_back(&self) {
        let told = FenceBack {
            fence_back: self.checked.node.clone(),
        };
        let json = serde_json::to_vec(&told).expect("a text is JSON");
        let (seats, to_core) = (self.other_seats(), self.channels.to_core.clone());
        spawn_local(async move {
            let begun_at = now();
            for after in TELL_AFTER {
                sleep(begun_at.after(after).since(now())).await;
                // A full queue is tolerated, because the message is repeated.
                let _ = to_core.try_send(ToCore::Doubt(Doubt::Misled));
                for seat in &seats {
                    let _ = to_core.try_send(ToCore::SendLedger(*seat, vec![json.clone()]));
                }
            }
        });
    }
}

#[cfg(test)]
#[path = "host_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use pbx_crds::ledger::Ledger;

    use super::*;

    /// Older sidecars parse every unknown message as a part of a ledger.
    #[test]
    fn an_older_sidecar_takes_the_word_of_a_fence_for_an_empty_part() {
        let told = FenceBack {
            fence_back: "pbx-a".into(),
        };
        let json = serde_json::to_vec(&told).unwrap();
        let part: Ledger = serde_json::from_slice(&json).unwrap();
        assert!(!Ledger::default().merge(&part));
        let ledger = serde_json::to_vec(&Ledger::default()).unwrap();
        assert!(serde_json::from_slice::<FenceBack>(&ledger).is_err());
    }
}
