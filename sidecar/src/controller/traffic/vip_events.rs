//! The controller's side of floating addresses: readiness depends on them, they are announced when this node serves, and conflicts are reported. Also the
//! messages about them between nodes.

use std::net::IpAddr;
use std::time::Duration;

use pbx_asterisk::supervisor::{Phase, Supervisor};
use pbx_core::{BootTime, Command, Epoch};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_support::clock::coalescing_timer::sleep;
use pbx_vip::claimants::{Claimants, format_mac};
use pbx_vip::conflict::Claim;
use pbx_vip::defence::ReannounceReason;
use pbx_vip::gate::RequestedDeadline;
use pbx_vip::network::{VipEvent, VipNetwork};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;

use super::link_down::{self, LinkDown};
use super::new_addresses::NewAddresses;
use crate::controller::context::Context;
use crate::controller::now;
use crate::controller::peer_message::PeerMessage;
use crate::daemon::ToCore;
use crate::floating_addresses::Start;

/// When a restored fence is announced. It is repeated because a datagram may be lost, and many neighbours ignore a second change within a second
/// (`locktime` in arp(7)).
const SEND_DELAYS: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_millis(1200),
    Duration::from_secs(4),
];

/// How often an active that phones cannot reach asks for a handover, while a standby is ready.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(1);
/// A network manager that restarts removes the machine's address for a moment. Calls outlast that better than a move.
const READDRESSING_TIME: Duration = Duration::from_millis(500);

/// The floating addresses, where there are any.
pub struct VipState {
    network: VipNetwork,
    events: mpsc::Receiver<VipEvent>,
    /// How often the fence was loaded.
    fence_loads: watch::Receiver<u32>,
    deadline: RequestedDeadline,
    is_ready: bool,
    problem: Option<Problem>,
    /// Set while phones could not reach this node: when it may next ask for a handover.
    hand_over_at: Option<BootTime>,
    /// While the link is down.
    link_down: Option<LinkDown>,
    /// Until then a port that drops is taken for a part of its switch's reboot.
    link_settles_at: BootTime,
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
        deadline: RequestedDeadline,
    ) -> Self {
        Self {
            network,
            events,
            fence_loads,
            deadline,
            is_ready: false,
            problem: None,
            hand_over_at: None,
            link_down: None,
            link_settles_at: BootTime::default(),
            claimants: Claimants::default(),
            conflict: None,
            route_failure: None,
            route_warning: None,
        }
    }
}

/// What the controller has to do after an event.
pub(crate) enum VipStep {
    /// Asterisk may bind the addresses, so it starts only once they are set up.
    AllowStart,
    HandOver(Epoch),
}

/// Does nothing without floating addresses.
pub(crate) struct Vips {
    state: Option<VipState>,
    new_addresses: Option<NewAddresses>,
}

impl Vips {
    pub(crate) fn new(state: Option<VipState>, start: Option<Start>) -> Self {
        Self {
            state,
            new_addresses: start.map(NewAddresses::new),
        }
    }

    /// A network problem, or else an address conflict.
    pub(crate) fn problem(&self) -> Option<&Problem> {
        let vip = self.state.as_ref()?;
        let network = vip.problem.as_ref().or(vip.route_failure.as_ref());
        let in_use = self.new_addresses.as_ref().and_then(NewAddresses::problem);
        network.or(vip.conflict.as_ref()).or(in_use)
    }

    pub(crate) fn awaits_free_address(&self) -> bool {
        let new = self.new_addresses.as_ref();
        new.is_some_and(NewAddresses::awaits_free_address)
    }

    pub(crate) fn oldest_address(&self) -> Option<IpAddr> {
        self.new_addresses.as_ref()?.oldest()
    }

    /// The active has told its addresses.
    pub(crate) fn on_served(&mut self, context: &Context, served: &[IpAddr]) {
        if let Some(new) = self.new_addresses.as_mut().filter(|_| !context.is_active()) {
            new.on_served(served);
        }
    }

    pub(super) fn tick_new_addresses(&mut self, context: &Context, is_calm: bool) {
        let Some((vip, new)) = self.state.as_ref().zip(self.new_addresses.as_mut()) else {
            return;
        };
        new.tick(context, &vip.network, vip.is_ready, is_calm);
        let awaits = self.awaits_free_address();
        context.channels.data.backups.send_if_modified(|it| {
            std::mem::replace(&mut it.awaits_free_address, awaits) != awaits
        });
    }

    /// Why this standby has no fence. What its Asterisk lacks meanwhile follows from that.
    pub(crate) fn fence_problem(&self) -> Option<&Problem> {
        let vip = self.state.as_ref()?;
        let problem = vip.problem.as_ref();
        problem.filter(|_| vip.network.is_unfenced_standby())
    }

    /// Whether the route that announces the addresses is missing.
    pub(super) fn has_no_route(&self) -> bool {
        self.state
            .as_ref()
            .is_some_and(|vip| vip.route_failure.is_some())
    }

    /// A problem that does not affect the service.
    pub(crate) fn warning(&self) -> Option<&Problem> {
        self.state.as_ref()?.route_warning.as_ref()
    }

    /// When another holder is forgotten, or a handover is asked for again.
    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        let vip = self.state.as_ref()?;
        let link_down = vip.link_down.as_ref().and_then(LinkDown::due_at);
        (vip.hand_over_at.into_iter().chain(link_down))
            .filter(|at| *at > now())
            .chain(vip.claimants.next_deadline())
            .chain(
                self.new_addresses
                    .as_ref()
                    .and_then(NewAddresses::next_deadline),
            )
            .min()
    }

    /// The next event; stays pending without floating addresses.
    pub(crate) async fn next_event(&mut self) -> VipEvent {
        let Some(vip) = &mut self.state else {
            return std::future::pending().await;
        };
        tokio::select! {
            Some(event) = vip.events.recv() => event,
            Ok(()) = vip.fence_loads.changed() => VipEvent::FenceReloaded,
            else => std::future::pending().await,
        }
    }

    /// Whether this node's floating addresses are set up, or it has none.
    pub(crate) fn is_ready(&self) -> bool {
        self.state.as_ref().is_none_or(|vip| vip.is_ready)
    }

    /// Whether this node is active, and the network's last word was [`VipEvent::Unfenced`].
    pub(crate) fn serves_unfenced(&self, context: &Context) -> bool {
        let is_unfenced = |vip: &VipState| vip.problem.is_some() && vip.hand_over_at.is_none();
        context.is_active() && self.state.as_ref().is_some_and(is_unfenced)
    }

    pub(crate) fn on_event(&mut self, context: &Context, event: VipEvent) -> Option<VipStep> {
        let (vip, timing) = (self.state.as_mut()?, &context.view().timing);
        match event {
            VipEvent::Ready => {
                vip.is_ready = true;
                if let Some(at) = vip.link_down.as_ref().and_then(|it| it.settles_at(now())) {
                    vip.link_settles_at = at;
                }
                (vip.problem, vip.hand_over_at, vip.link_down) = (None, None, None);
                // If this node is still active after a moment of not being ready, the neighbours must learn again that the addresses are here.
                context.send(ToCore::Reannounce(ReannounceReason::StaleNeighbours));
                return Some(VipStep::AllowStart);
            }
            VipEvent::NotReady(problem)
                if problem.reason == Reason::AddressNotOnLink && context.is_active() =>
            {
                (vip.is_ready, vip.problem) = (false, Some(problem));
                let grace_period = link_down::grace_period(timing).max(READDRESSING_TIME);
                vip.hand_over_at.get_or_insert(now().after(grace_period));
            }
            VipEvent::NotReady(problem) if problem.reason == Reason::LinkDown => {
                (vip.is_ready, vip.problem) = (false, Some(problem));
                vip.hand_over_at.get_or_insert(now());
                if vip.link_down.is_none() {
                    vip.link_down = Some(LinkDown::new(now(), timing, vip.link_settles_at));
                    context.send(ToCore::LinkDown);
                }
            }
            VipEvent::NotReady(problem) => {
                vip.is_ready = false;
                vip.problem = Some(problem);
                return self.on_unreachable(context).map(VipStep::HandOver);
            }
            // The role stays: a move would cut calls that work, and what took this fence often takes the successor's next.
            VipEvent::Unfenced(problem) => {
                vip.is_ready = false;
                (vip.problem, vip.hand_over_at, vip.link_down) = (Some(problem), None, None);
            }
            VipEvent::RouteReady(warning) => {
                (vip.route_failure, vip.route_warning) = (None, warning);
            }
            VipEvent::RouteFailed(problem) => {
                tracing::error!(message = problem.message, "the active has no route");
                vip.route_failure = Some(problem);
                if let Some(epoch) = context.active_epoch {
                    context.command(Command::TrafficFailed { epoch });
                }
            }
            VipEvent::Conflict(claim) => self.on_address_conflict(context, claim),
            VipEvent::Probed(probed) => {
                self.new_addresses.as_mut()?.on_probed(probed, vip.is_ready);
            }
            VipEvent::AddressAdded => {
                context.send(ToCore::Reannounce(ReannounceReason::StaleNeighbours));
            }
            VipEvent::FenceReloaded | VipEvent::AddressRemoved => broadcast_fence_reloaded(context),
        }
        None
    }

    /// Phones cannot reach this node. Returns the epoch to hand over, if it is active.
    pub(crate) fn on_unreachable(&mut self, context: &Context) -> Option<Epoch> {
        let pause = context.active_epoch.map(|_| HANDOVER_INTERVAL);
        self.state.as_mut()?.hand_over_at = Some(now().after(pause.unwrap_or_default()));
        context.active_epoch
    }

    /// A standby without a fence starts no Asterisk. With fenced ports, which no removed address closes, it also stops the one that runs.
    pub(crate) fn tick_unfenced_standby(&self, context: &Context, supervisor: &mut Supervisor) {
        let Some((vip, plan)) = self.state.as_ref().zip(context.config.vip_plan.as_ref()) else {
            return;
        };
        let is_unfenced = vip.network.is_unfenced_standby();
        supervisor.set_unfenced(is_unfenced);
        let is_running = matches!(supervisor.phase(), Phase::Starting | Phase::Booted);
        if is_unfenced && is_running && !plan.ports.is_empty() {
            context.send(ToCore::StopStandby);
        }
    }

    pub(crate) fn announce(&mut self) {
        if let Some(vip) = &mut self.state {
            vip.network.announce();
        }
    }

    pub(super) fn stop_announcing(&mut self) {
        if let Some(vip) = &mut self.state {
            vip.network.stop_announcing();
            vip.claimants = Claimants::default();
        }
    }

    /// Removes the floating addresses and the fence after the node has left.
    pub(crate) async fn remove(&self, context: &Context) {
        let Some(vip) = &self.state else { return };
        if let Err(error) = vip.network.remove().await {
            tracing::warn!(
                error = %chain(&error),
                "cannot remove the floating addresses: they stay fenced on this host"
            );
            return;
        }
        let removed = context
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

    /// While this node may serve, the fence silences the others. Once it is suspended, or has stood still beyond its deadline, the claim is its successor's.
    fn on_address_conflict(&mut self, context: &Context, claim: Claim) {
        let may_serve = |vip: &&mut VipState| context.is_active() && vip.deadline.is_after(now());
        let Some(vip) = self.state.as_mut().filter(may_serve) else {
            return;
        };
        context.metrics.address_conflicts.inc();
        if vip.claimants.on_claim(now(), claim) {
            let hardware = format_mac(claim.mac);
            tracing::error!(ip = %claim.ip, hardware, "another machine has a floating address of this cluster: take it away there");
        }
        context.send(ToCore::Reannounce(ReannounceReason::Conflict(claim.ip)));
    }

    /// Forgets machines that have not claimed an address for a while. Returns whether a handover is due again.
    pub(crate) fn tick(&mut self, context: &Context) -> bool {
        let Some(vip) = &mut self.state else {
            return false;
        };
        vip.claimants.expire(now());
        vip.conflict = vip.claimants.problem();
        let may_help = vip.link_down.as_mut().is_none_or(|link_down| {
            let has_successor = context.has_ready_peer(|seat, view| view.is_peer_heard_anew[seat]);
            link_down.is_handover_due(now(), has_successor)
        });
        may_help && vip.hand_over_at.is_some_and(|at| at <= now())
    }

    /// Another node's fence was missing, so that it may have answered for a floating address.
    pub(crate) fn on_peer_fence_reloaded(&mut self, context: &Context) {
        if let Some(vip) = &mut self.state {
            vip.claimants.on_fence_reloaded(now());
            context.send(ToCore::Reannounce(ReannounceReason::StaleNeighbours));
        }
    }
}

/// Makes the active, whether this node or a peer, announce the addresses to the neighbours again.
fn broadcast_fence_reloaded(context: &Context) {
    let fence_back = context.config.node.clone();
    let json = PeerMessage::FenceReloaded { fence_back }.encode();
    let (seats, to_core) = (context.other_seats(), context.channels.to_core.clone());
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
