//! The controller's side of floating addresses: readiness depends on them, they are announced when this node serves, and conflicts are reported. Also the
//! messages about them between nodes.

use std::time::Duration;

use pbx_asterisk::supervisor::Phase;
use pbx_core::{ApiAnswer, ApiCall, BootTime, Command, Input};
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_support::clock::coalescing_timer::sleep;
use pbx_vip::claimants::{Claimants, format_mac};
use pbx_vip::conflict::Claim;
use pbx_vip::defence::ReannounceReason;
use pbx_vip::network::{VipEvent, VipNetwork};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;

use super::{Controller, now};
use crate::daemon::ToCore;

/// When a restored fence is announced. It is repeated because a datagram may be lost, and many neighbours ignore a second change within a second
/// (`locktime` in arp(7)).
const SEND_DELAYS: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_millis(1200),
    Duration::from_secs(4),
];

/// How often an active that phones cannot reach asks for a handover, while a standby is ready.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(1);

/// Notifies the peers that this node's fence was reloaded, or its addresses removed. While the fence was missing, the node may have answered for a floating address.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct FenceReloaded {
    fence_back: String,
}

/// The floating addresses, where there are any.
pub struct VipState {
    network: VipNetwork,
    events: mpsc::Receiver<VipEvent>,
    /// How often the fence was loaded.
    fence_loads: watch::Receiver<u32>,
    is_ready: bool,
    problem: Option<Problem>,
    /// Set while phones could not reach this node: when it may next ask for a handover.
    hand_over_at: Option<BootTime>,
    claimants: Claimants,
    /// The address conflict that `claimants` reports.
    conflict: Option<Problem>,
    route_failure: Option<Problem>,
    route_warning: Option<Problem>,
}

impl VipState {
    pub fn new(
        network: VipNetwork,
        events: mpsc::Receiver<VipEvent>,
        fence_loads: watch::Receiver<u32>,
    ) -> Self {
        Self {
            network,
            events,
            fence_loads,
            is_ready: false,
            problem: None,
            hand_over_at: None,
            claimants: Claimants::default(),
            conflict: None,
            route_failure: None,
            route_warning: None,
        }
    }

    /// A network problem, or else an address conflict.
    pub fn problem(&self) -> Option<&Problem> {
        let network = self.problem.as_ref().or(self.route_failure.as_ref());
        network.or(self.conflict.as_ref())
    }

    /// Why this standby has no fence. What its Asterisk lacks meanwhile follows from that.
    pub fn fence_problem(&self) -> Option<&Problem> {
        let problem = self.problem.as_ref();
        problem.filter(|_| self.network.is_unfenced_standby())
    }

    /// A problem that does not affect the service.
    pub fn warning(&self) -> Option<&Problem> {
        self.route_warning.as_ref()
    }

    /// When another holder is forgotten, or a handover is asked for again.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        let handover = self.hand_over_at.filter(|at| *at > now());
        handover
            .into_iter()
            .chain(self.claimants.next_deadline())
            .min()
    }
}

/// The next event; stays pending without floating addresses.
pub(super) async fn next_event(vip: &mut Option<VipState>) -> VipEvent {
    let Some(vip) = vip else {
        return std::future::pending().await;
    };
    tokio::select! {
        Some(event) = vip.events.recv() => event,
        Ok(()) = vip.fence_loads.changed() => VipEvent::FenceReloaded,
        else => std::future::pending().await,
    }
}

impl Controller {
    /// Whether this node's floating addresses are set up, or it has none.
    pub(super) fn is_network_ready(&self) -> bool {
        self.vip.as_ref().is_none_or(|vip| vip.is_ready)
    }

    /// Whether this node is active, and the network's last word was [`VipEvent::Unfenced`].
    pub(super) fn serves_unfenced(&self) -> bool {
        let is_unfenced = |vip: &VipState| vip.problem.is_some() && vip.hand_over_at.is_none();
        self.active_epoch.is_some() && self.vip.as_ref().is_some_and(is_unfenced)
    }

    pub(super) fn on_vip_event(&mut self, event: VipEvent) {
        let Some(vip) = &mut self.vip else { return };
        match event {
            VipEvent::Ready => {
                vip.is_ready = true;
                (vip.problem, vip.hand_over_at) = (None, None);
                // If this node is still active after a moment of not being ready, the neighbours must learn again that the addresses are here.
                self.send(ToCore::Reannounce(ReannounceReason::StaleNeighbours));
                // Asterisk may bind the addresses, so it starts only once they are set up.
                self.allow_asterisk_start();
            }
            VipEvent::NotReady(problem) => {
                vip.is_ready = false;
                vip.problem = Some(problem);
                self.hand_over_unreachable();
            }
            // The role stays: a move would cut calls that work, and what took this fence often takes the successor's next.
            VipEvent::Unfenced(problem) => {
                vip.is_ready = false;
                (vip.problem, vip.hand_over_at) = (Some(problem), None);
            }
            VipEvent::RouteReady(warning) => {
                (vip.route_failure, vip.route_warning) = (None, warning);
            }
            VipEvent::RouteFailed(problem) => {
                tracing::error!(message = problem.message, "the active has no route");
                vip.route_failure = Some(problem);
                if let Some(epoch) = self.active_epoch {
                    self.send_input(&Input::Command(Command::TrafficFailed { epoch }));
                }
            }
            VipEvent::Conflict(claim) => self.on_address_conflict(claim),
            VipEvent::AddressAdded => {
                self.send(ToCore::Reannounce(ReannounceReason::StaleNeighbours));
            }
            VipEvent::FenceReloaded | VipEvent::AddressRemoved => self.broadcast_fence_reloaded(),
        }
    }

    /// Phones cannot reach this node: if it is active, it asks for a handover.
    fn hand_over_unreachable(&mut self) {
        let Some(vip) = &mut self.vip else { return };
        vip.hand_over_at = Some(now());
        if let Some(epoch) = self.active_epoch {
            vip.hand_over_at = Some(now().after(HANDOVER_INTERVAL));
            self.send_condition();
            self.send_input(&Input::Command(Command::TrafficFailed { epoch }));
        }
    }

    /// A standby without a fence starts no Asterisk. With fenced ports, which no removed address closes, it also stops the one that runs.
    pub(super) fn tick_unfenced_standby(&mut self) {
        let Some((vip, plan)) = self.vip.as_ref().zip(self.config.vip_plan.as_ref()) else {
            return;
        };
        let is_unfenced = vip.network.is_unfenced_standby();
        self.supervisor.set_unfenced(is_unfenced);
        let is_running = matches!(self.supervisor.phase(), Phase::Starting | Phase::Booted);
        if is_unfenced && is_running && !plan.ports.is_empty() {
            self.send(ToCore::StopStandby);
        }
    }

    /// Handles a peer's `FenceReloaded` message; returns false if `json` is something else.
    pub(super) fn on_fence_message(&self, json: &[u8]) -> bool {
        let message = serde_json::from_slice::<FenceReloaded>(json);
        if message.is_ok() {
            self.send(ToCore::Reannounce(ReannounceReason::StaleNeighbours));
        }
        message.is_ok()
    }

    /// Reads the witness Lease when the nodes' votes alone do not show whether this node is still active.
    pub(super) fn read_witness(&self) {
        let Some(objects) = &self.objects else { return };
        let (lease, to_core) = (objects.lease.clone(), self.channels.to_core.clone());
        spawn_local(async move {
            let requested_at = now();
            if let (ApiAnswer::Lease(read), _) = lease.call(&ApiCall::Read).await {
                let _ = to_core.try_send(ToCore::Witness(requested_at, read.content.holder));
            }
        });
    }

    /// Forgets machines that have not claimed an address for a while, and repeats a handover that was refused.
    pub(super) fn tick_vips(&mut self) {
        let Some(vip) = &mut self.vip else { return };
        vip.claimants.expire(now());
        vip.conflict = vip.claimants.problem();
        let is_due = vip.hand_over_at.is_some_and(|at| at <= now());
        if is_due && self.has_successor(None) && !self.is_held_back() && !self.fault_follows_role()
        {
            self.hand_over_unreachable();
        }
    }

    pub(super) fn announce_vips(&mut self) {
        if let Some(vip) = &mut self.vip {
            vip.network.announce();
        }
    }

    pub(super) fn stop_announcing_vips(&mut self) {
        if let Some(vip) = &mut self.vip {
            vip.network.stop_announcing();
            vip.claimants = Claimants::default();
        }
    }

    /// Removes the floating addresses and the fence after the node has left.
    pub(super) async fn remove_vips(&self) {
        let Some(vip) = &self.vip else { return };
        if let Err(error) = vip.network.remove().await {
            tracing::warn!(
                error = %chain(&error),
                "cannot remove the floating addresses: they stay fenced on this host"
            );
            return;
        }
        let removed = self
            .config
            .vip_plan
            .as_ref()
            .map_or(Ok(()), pbx_vip::fence::remove);
        if let Err(error) = removed {
            tracing::warn!(
                error = %chain(&error),
                "cannot remove the fence's nftables tables"
            );
        }
    }

    /// A claim seen by the active comes from outside the cluster, because the fence silences the other nodes.
    fn on_address_conflict(&mut self, claim: Claim) {
        let (Some(_), Some(vip)) = (self.active_epoch, &mut self.vip) else {
            return;
        };
        self.metrics.address_conflicts.inc();
        if vip.claimants.on_claim(now(), claim) {
            let hardware = format_mac(claim.mac);
            tracing::error!(ip = %claim.ip, hardware, "another machine has a floating address of this cluster: take it away there");
        }
        self.send(ToCore::Reannounce(ReannounceReason::Conflict(claim.ip)));
    }

    /// Makes the active, whether this node or a peer, announce the addresses to the neighbours again.
    fn broadcast_fence_reloaded(&self) {
        let message = FenceReloaded {
            fence_back: self.config.node.clone(),
        };
        let json = serde_json::to_vec(&message).expect("a text is JSON");
        let (seats, to_core) = (self.other_seats(), self.channels.to_core.clone());
        spawn_local(async move {
            let started_at = now();
            for after in SEND_DELAYS {
                sleep(started_at.after(after).since(now())).await;
                // A full queue is tolerated, because the message is repeated.
                let _ = to_core.try_send(ToCore::Reannounce(ReannounceReason::StaleNeighbours));
                for seat in &seats {
                    let _ = to_core.try_send(ToCore::SendLedger(*seat, vec![json.clone()]));
                }
            }
        });
    }
}

#[cfg(test)]
#[path = "vip_events_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use pbx_crds::ledger::Ledger;

    use super::*;

    /// Older sidecars parse every unknown message as a part of a ledger.
    #[test]
    fn older_sidecar_parses_fence_message_as_empty_ledger() {
        let message = FenceReloaded {
            fence_back: "pbx-a".into(),
        };
        let json = serde_json::to_vec(&message).unwrap();
        let part: Ledger = serde_json::from_slice(&json).unwrap();
        assert!(!Ledger::default().merge(&part));
        let ledger = serde_json::to_vec(&Ledger::default()).unwrap();
        assert!(serde_json::from_slice::<FenceReloaded>(&ledger).is_err());
    }
}
