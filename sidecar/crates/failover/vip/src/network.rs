//! The floating addresses of this node: kept on their links behind the fence, announced at a promotion, watched for another holder.
//!
//! One task maintains the addresses and sends events to the controller, which owns all state. Without a fence only a node that
//! already serves has them.

use pbx_crds::Reason;
use pbx_support::watch::Latest as _;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use pbx_core::Epoch;
use pbx_crds::report::Problem;
use pbx_support::clock::coalescing_timer::{sleep, sleep_coalesced};
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::proto::NetlinkUnsolicitedStream;
use rtnetlink::{Handle, MulticastGroup};
use rustix::thread::{CapabilitySet, capabilities};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, spawn_local};

use super::address::{self, AddressError, Link};
use super::announce::{Announcer, Announcers, REPEAT_DELAYS};
use super::conflict::{Claim, ConflictWatch};
use super::fence::FenceEvent;
use super::plan::{LOOPBACK, Vip, VipPlan};
use super::route::{self, RouteInputs, Routes};
use super::{neighbours, probe, sysctl};

/// Fallback poll interval, in case a kernel notification of a removed link or address is missed.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The poll interval when kernel notifications are unavailable.
const POLL_INTERVAL_WITHOUT_NETLINK: Duration = Duration::from_secs(2);
/// Debounce time: changes usually come in bursts.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// Another tool may change an address at the same moment. One lost race is no reason for a failover.
const ADD_ATTEMPTS: usize = 4;
/// How many claims may wait; a storm of them says no more than the first.
const EVENT_QUEUE: usize = 16;

/// The network's events, for the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VipEvent {
    /// Fence and addresses are in place: this node could serve.
    Ready,
    /// Fence or addresses are not in place: this node must not serve.
    NotReady(Problem),
    /// The fence is missing, and nothing blocks the traffic. An active goes on serving; no other node may begin to.
    Unfenced(Problem),
    /// Another machine claims a floating address.
    Conflict(Claim),
    /// What [`VipNetwork::probe`] has found.
    Probed(Probed),
    /// An address was put on its link.
    AddressAdded,
    /// An address was taken off its link, since no fence covered it.
    AddressRemoved,
    /// The rules of the fence were loaded.
    FenceReloaded,
    /// The routes are as the role demands, perhaps with a warning.
    RouteReady(Option<Problem>),
    /// This node serves, and lacks a route.
    RouteFailed(Problem),
}

/// The machine that answers at an address, or why nobody could be asked.
pub type Probed = Result<Option<Claim>, Problem>;

/// The controller's handle to the floating addresses.
pub struct VipNetwork {
    plan: VipPlan,
    handle: Handle,
    announcers: Announcers,
    repeats: Option<AbortHandle>,
    reconciler: AbortHandle,
    routes: Option<Routes>,
    inputs: Inputs,
    events: mpsc::Sender<VipEvent>,
}

/// What the core's thread tells.
#[derive(Clone)]
struct Inputs {
    fence: watch::Receiver<Option<FenceEvent>>,
    serving: watch::Receiver<Option<Epoch>>,
}

impl VipNetwork {
    /// Starts the task. `fence` carries the fence's state; `announcers` are opened as the links come up.
    pub fn start(
        plan: VipPlan,
        fence: watch::Receiver<Option<FenceEvent>>,
        announcers: Announcers,
        route_inputs: RouteInputs,
    ) -> std::io::Result<(Self, mpsc::Receiver<VipEvent>)> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        spawn_local(connection);
        neighbours::follow_carriers(handle.clone())?;
        let (events, inbox) = mpsc::channel(EVENT_QUEUE);
        let serving = route_inputs.serving.clone();
        let inputs = Inputs { fence, serving };
        let routes = Routes::start(&plan, route_inputs, events.clone())?;
        let reconciler = AddressReconciler {
            plan: plan.clone(),
            handle: handle.clone(),
            announcers: announcers.clone(),
            links: BTreeMap::new(),
            watches: Vec::new(),
            events: events.clone(),
            changes: Some(subscribe_to_changes()?),
        };
        let reconciler = spawn_local(reconciler.run(inputs.clone())).abort_handle();
        let network = Self {
            plan,
            handle,
            announcers,
            repeats: None,
            reconciler,
            routes,
            inputs,
            events,
        };
        Ok((network, inbox))
    }

    /// Whether this node does not serve, and has no fence to keep it from answering.
    pub fn is_unfenced_standby(&self) -> bool {
        let Inputs { fence, serving } = &self.inputs;
        // In this order: a restarted sidecar tells its role before the state of its fence.
        let is_broken = matches!(fence.latest(), Some(FenceEvent::Broken { .. }));
        is_broken && serving.latest().is_none()
    }

    /// Announces the addresses at once, and repeats that a few times at growing intervals.
    pub fn announce(&mut self) {
        self.announcers.announce();
        let announcers = self.announcers.clone();
        let repeats = spawn_local(async move {
            for gap in REPEAT_DELAYS {
                tokio::time::sleep(gap).await;
                announcers.announce();
            }
        });
        self.stop_announcing();
        self.repeats = Some(repeats.abort_handle());
    }

    /// After `delay`, asks whether a machine that has none of the addresses `own` answers at one of `vips`.
    pub fn probe(&self, delay: Duration, vips: Vec<Vip>, own: Vec<IpAddr>) {
        let (handle, events) = (self.handle.clone(), self.events.clone());
        spawn_local(async move {
            tokio::time::sleep(delay).await;
            let holders = futures::future::try_join_all(vips.iter().map(async |vip| {
                let link = link_for(&handle, vip).await?;
                let holder = probe::other_holder(vip, &link, &own).await;
                Ok(holder.unwrap_or_else(|error| {
                    tracing::warn!(%error, ip = %vip.ip, "cannot ask whether a floating address is free");
                    None
                }))
            }));
            let holder = holders.await.map(|all| all.into_iter().flatten().next());
            let _ = events.send(VipEvent::Probed(holder)).await;
        });
    }

    /// Cancels the repeats: the node no longer serves.
    pub fn stop_announcing(&mut self) {
        if let Some(repeats) = self.repeats.take() {
            repeats.abort();
        }
    }

    /// Takes the addresses off their links: for a node that has left.
    pub async fn remove(&self) -> Result<(), AddressError> {
        // It would add them again.
        self.reconciler.abort();
        remove_addresses(&self.handle, &self.plan).await?;
        if let Some(routes) = &self.routes {
            routes.remove().await;
            address::remove_own_link(&self.handle).await?;
        }
        Ok(())
    }
}

/// The task that maintains the addresses.
struct AddressReconciler {
    plan: VipPlan,
    handle: Handle,
    announcers: Announcers,
    /// As they were when announcers and watches were opened.
    links: BTreeMap<String, Link>,
    watches: Vec<AbortHandle>,
    events: mpsc::Sender<VipEvent>,
    /// The kernel's link and address notifications; none after the subscription has ended.
    changes: Option<Changes>,
}

type Changes = NetlinkUnsolicitedStream<RouteNetlinkMessage>;

impl AddressReconciler {
    async fn run(mut self, mut inputs: Inputs) {
        let mut last_reported = None;
        loop {
            let fence = inputs.fence.borrow_and_update().clone();
            let is_serving = inputs.serving.borrow_and_update().is_some();
            let is_broken = matches!(fence, Some(FenceEvent::Broken { .. }));
            if let Some(fence) = fence {
                let event = self.reconcile(fence, is_serving).await;
                let event = event.unwrap_or_else(VipEvent::NotReady);
                if last_reported.as_ref() != Some(&event) {
                    log(&event);
                    last_reported = Some(event.clone());
                    if self.events.send(event).await.is_err() {
                        return;
                    }
                }
            }
            tokio::select! {
                () = sleep_coalesced(if self.changes.is_some() { POLL_INTERVAL } else { POLL_INTERVAL_WITHOUT_NETLINK }) => {}
                () = next_change(&mut self.changes) => {}
                changed = inputs.fence.changed() => if changed.is_err() { return },
                Ok(()) = inputs.serving.changed(), if is_broken => {}
            }
        }
    }

    /// Puts the addresses on their links or takes them off, and tells whether this node could serve.
    async fn reconcile(
        &mut self,
        fence: FenceEvent,
        is_serving: bool,
    ) -> Result<VipEvent, Problem> {
        let FenceEvent::Broken {
            reason,
            message,
            is_shut,
        } = fence
        else {
            return self.configure().await.map(|()| VipEvent::Ready);
        };
        if !is_serving {
            let withdrawn = self.withdraw().await;
            check_capabilities()?;
            let outcome = withdrawn.map_or_else(
                |error| format!("this standby may answer phones: {error}"),
                |()| "until the fence works, this node only votes".to_owned(),
            );
            return Err(Problem::new(reason, format!("{message}; {outcome}")));
        }
        self.configure().await?;
        if is_shut {
            return Err(Problem::new(reason, message));
        }
        let message = format!("{message}; this node goes on serving without a fence");
        Ok(VipEvent::Unfenced(Problem::new(reason, message)))
    }

    /// Takes all floating addresses off this host.
    async fn withdraw(&self) -> Result<(), AddressError> {
        if remove_addresses(&self.handle, &self.plan).await? {
            tracing::warn!("removed the floating addresses, since this standby has no fence");
            let _ = self.events.send(VipEvent::AddressRemoved).await;
        }
        address::remove_stale(&self.handle, &[]).await
    }

    /// Ensures that the addresses are configured and can be announced.
    async fn configure(&mut self) -> Result<(), Problem> {
        check_capabilities()?;
        for address in &self.plan.addresses {
            if let Err(error) = address::fit_prefix(&self.handle, address).await {
                tracing::warn!(%error, "cannot change the prefix of a floating address");
            }
        }
        let ensured = self.ensure_addresses().await;
        // Afterwards, so that an address that changes its link is never missing.
        let removed = address::remove_stale(&self.handle, &self.plan.addresses).await;
        let settings = sysctl::check(&self.plan, Path::new("/proc/sys/net"));
        if let Some(wrong) = settings.into_iter().next() {
            return Err(Problem::new(Reason::KernelSetting, wrong));
        }
        ensured.and(removed.map_err(|error| address_problem(&error)))
    }

    async fn ensure_addresses(&mut self) -> Result<(), Problem> {
        let mut links = BTreeMap::new();
        for address in &self.plan.addresses {
            let link = self.ensure_address(address).await?;
            if !address.is_routed {
                links.insert(address.interface.clone(), link);
            }
        }
        if links != self.links {
            self.reopen(&links)?;
            self.links = links;
        }
        Ok(())
    }

    /// Ensures that the address is on its link. Returns the link.
    async fn ensure_address(&self, address: &Vip) -> Result<Link, Problem> {
        let interface = &address.interface;
        let link = link_for(&self.handle, address).await?;
        if address.is_routed {
            let device = self.prepare_device(address).await;
            let device = device.map_err(|error| address_problem(&error))?;
            return self.add_if_missing(address, device).await;
        }
        if !link.is_on_link(address.ip, &self.plan.addresses) {
            return Err(Problem::new(
                Reason::AddressNotOnLink,
                format!(
                    "{}/{} is in no network that this host has an own address of on {interface}: correct network.vip, give {interface} its address, or set routed to true if routers bring the address here",
                    address.ip, address.prefix
                ),
            ));
        }
        self.add_if_missing(address, link).await
    }

    /// The link that has a routed address.
    async fn prepare_device(&self, address: &Vip) -> Result<Link, AddressError> {
        let loopback = address::read_link(&self.handle, LOOPBACK).await?;
        if !address.has_route {
            return Ok(loopback);
        }
        let mut own = address::ensure_own_link(&self.handle).await?;
        // It stays from a time without `network.route`. A socket that is bound to it must find it on one of the two.
        if loopback.has_usable(address) {
            address::add(&self.handle, own.index, address).await?;
            address::remove(&self.handle, loopback.index, address.ip).await?;
            own = address::ensure_own_link(&self.handle).await?;
        }
        Ok(own)
    }

    async fn read_link(&self, interface: &str) -> Result<Link, Problem> {
        let link = address::read_link(&self.handle, interface).await;
        link.map_err(|error| address_problem(&error))
    }

    /// Returns `link` as it is with the address.
    async fn add_if_missing(&self, address: &Vip, mut link: Link) -> Result<Link, Problem> {
        let interface = address.device();
        if link.has_usable(address) {
            return Ok(link);
        }
        for _ in 0..ADD_ATTEMPTS {
            if let Some(why) = link.unusable(address.ip) {
                tracing::warn!(ip = %address.ip, interface, %why, "a floating address is dadfailed or tentative: adding it again");
                // Only removing the address clears its duplicate detection state.
                address::remove(&self.handle, link.index, address.ip)
                    .await
                    .map_err(|error| address_problem(&error))?;
            }
            address::add(&self.handle, link.index, address)
                .await
                .map_err(|error| address_problem(&error))?;
            link = self.read_link(interface).await?;
            if link.has_usable(address) {
                break;
            }
        }
        if let Some(why) = link.unusable(address.ip) {
            let message = format!("{} on {interface} is {why}", address.ip);
            return Err(Problem::new(Reason::AddressNotAdded, message));
        }
        tracing::info!(ip = %address.ip, interface, "added a floating address behind the fence");
        // If the queue is full, the events already in it suffice.
        let _ = self.events.try_send(VipEvent::AddressAdded);
        Ok(link)
    }

    fn reopen(&mut self, links: &BTreeMap<String, Link>) -> Result<(), Problem> {
        let open = |address: &Vip| Announcer::open(address, &links[&address.interface]);
        let announcers: Result<Vec<_>, _> = self.plan.claimed().map(open).collect();
        let announcers =
            announcers.map_err(|error| Problem::new(Reason::CannotAnnounce, error.to_string()))?;
        self.announcers.replace(announcers);
        for watch in self.watches.drain(..) {
            watch.abort();
        }
        for (interface, link) in links {
            match ConflictWatch::open(link) {
                Ok(watch) => {
                    let vips = self.plan.claimed().map(|address| address.ip).collect();
                    let task =
                        spawn_local(watch_conflicts(watch, vips, link.mac, self.events.clone()));
                    self.watches.push(task.abort_handle());
                }
                Err(error) => {
                    tracing::warn!(%error, interface, "cannot watch for address conflicts");
                }
            }
        }
        Ok(())
    }
}

/// The link by which the traffic of `address` comes, if it is up.
async fn link_for(handle: &Handle, address: &Vip) -> Result<Link, Problem> {
    let Vip { ip, interface, .. } = address;
    let link = address::read_link(handle, interface).await;
    let link = link.map_err(|error| address_problem(&error))?;
    if !link.is_up {
        let message = format!("{interface} is down or has no carrier: {ip} cannot be served");
        return Err(Problem::new(Reason::LinkDown, message));
    }
    Ok(link)
}

/// Takes the addresses off their links, and returns whether there was any.
async fn remove_addresses(handle: &Handle, plan: &VipPlan) -> Result<bool, AddressError> {
    let mut was_any = false;
    for address in &plan.addresses {
        let link = match address::read_link(handle, address.device()).await {
            Err(AddressError::NoLink { .. }) => continue,
            link => link?,
        };
        was_any |= link.addresses.iter().any(|(ip, _)| *ip == address.ip);
        address::remove(handle, link.index, address.ip).await?;
    }
    Ok(was_any)
}

/// Forwards other machines' claims to the floating addresses.
async fn watch_conflicts(
    watch: ConflictWatch,
    vips: BTreeSet<IpAddr>,
    own: Option<[u8; 6]>,
    events: mpsc::Sender<VipEvent>,
) {
    while let Ok(claim) = watch.next().await {
        let is_foreign = Some(claim.mac) != own && !is_own_link(claim.mac);
        if vips.contains(&claim.ip) && is_foreign {
            // If the queue is full, the claims already in it suffice.
            let _ = events.try_send(VipEvent::Conflict(claim));
        }
    }
}

/// Two links of a host may be in one network, and receive each other's announcements.
pub(super) fn is_own_link(mac: [u8; 6]) -> bool {
    let Ok(mut links) = nix::ifaddrs::getifaddrs() else {
        return false;
    };
    links.any(|link| {
        let address = link.address.as_ref();
        address.and_then(|address| address.as_link_addr()?.addr()) == Some(mac)
    })
}

fn log(event: &VipEvent) {
    match event {
        VipEvent::Ready => tracing::info!("fence and floating addresses are ready"),
        VipEvent::NotReady(problem) => {
            tracing::error!(
                reason = %problem.reason,
                message = problem.message,
                "this host cannot serve"
            );
        }
        VipEvent::Unfenced(Problem { reason, message }) => {
            tracing::error!(%reason, why = message, "the active has no fence");
        }
        _ => {}
    }
}

fn address_problem(error: &AddressError) -> Problem {
    let reason = match error {
        AddressError::NoLink { .. } => Reason::LinkMissing,
        AddressError::Read { .. }
        | AddressError::OwnLink { .. }
        | AddressError::Add { .. }
        | AddressError::Remove { .. } => Reason::AddressNotAdded,
    };
    Problem::new(reason, error.to_string())
}

/// Uses a separate socket, so that an overflow of notifications loses no answer to a request.
fn subscribe_to_changes() -> std::io::Result<Changes> {
    let groups = [
        MulticastGroup::Link,
        MulticastGroup::Ipv4Ifaddr,
        MulticastGroup::Ipv6Ifaddr,
    ];
    let (connection, _, changes) = rtnetlink::new_multicast_connection(&groups)?;
    spawn_local(connection);
    Ok(changes)
}

/// Resolves when links or addresses have changed, after draining the burst of notifications.
async fn next_change(changes: &mut Option<Changes>) {
    let Some(notifications) = changes else {
        return std::future::pending().await;
    };
    let is_change = |item: &Result<(_, _), _>| {
        std::future::ready(!item.as_ref().is_ok_and(|(message, _)| is_renewal(message)))
    };
    if notifications
        .by_ref()
        .filter(is_change)
        .next()
        .await
        .is_none()
    {
        tracing::warn!("netlink notifications ended: polling the links instead");
        *changes = None;
        return;
    }
    sleep(DEBOUNCE).await;
    while let Some(Some(_)) = notifications.next().now_or_never() {}
}

/// The source address of a route is renewed every second, which changes nothing.
fn is_renewal(message: &NetlinkMessage<RouteNetlinkMessage>) -> bool {
    let NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(added)) = &message.payload
    else {
        return false;
    };
    address::parse_address(added).is_some_and(|(ip, _)| route::is_source(ip))
}

/// Fails if this process lacks a capability that it needs.
fn check_capabilities() -> Result<(), Problem> {
    let own = capabilities(None).ok();
    match own.and_then(|own| missing_capability_in(own.effective)) {
        Some(missing) => Err(Problem::new(
            Reason::NotAllowed,
            format!("{missing}, and restart it"),
        )),
        None => Ok(()),
    }
}

fn missing_capability_in(effective: CapabilitySet) -> Option<&'static str> {
    let lacks = |one| !effective.contains(one);
    match (
        lacks(CapabilitySet::NET_ADMIN),
        lacks(CapabilitySet::NET_RAW),
    ) {
        (true, _) => Some(
            "the sidecar has no CAP_NET_ADMIN, which fence and addresses need: give it AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW",
        ),
        (false, true) => Some(
            "the sidecar has no CAP_NET_RAW, which announcing needs: give it AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW",
        ),
        (false, false) => None,
    }
}

#[cfg(test)]
#[path = "network_tests.rs"]
mod tests;
