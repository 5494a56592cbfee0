//! `network.route`: a kernel route to each routed address while this node serves, for a routing daemon to export.
//!
//! A route carries no packet, since the address is local. It is renewed every second and otherwise expires in the kernel, so it outlasts a restart of the
//! sidecar, but not a pod that was killed or frozen. An IPv6 route has a lifetime. An IPv4 route has none, but is deleted with its source address,
//! which has one.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use std::{fs, io, thread};

use nix::net::if_::if_nametoindex;
use pbx_core::Epoch;
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use rtnetlink::packet_route::route::{RouteProtocol, RouteType};
use rtnetlink::{Handle, RouteMessageBuilder};
use rustix::io::Errno;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::address;
use super::network::VipEvent;
use super::plan::{OWN_LINK, Vip, VipPlan};

/// Marks the routes as this program's; `rtnetlink.h` assigns it to no other.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(94);
/// The metric of epoch 0. It is below 2^24, because FRR reads the highest byte as an administrative distance.
const FIRST_METRIC: u32 = 16_000_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node without routes reads the kernel's setting.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// A route lasts this much longer than deadtime, within which a restarted sidecar must resume: several renewals may be late.
const SPARE_SECONDS: u32 = 4;
/// The kernel deletes an expired IPv6 route, and tells the daemons, only at this interval.
const GC_INTERVAL: &str = "/proc/sys/net/ipv6/route/gc_interval";
const MAX_GC_INTERVAL_SECONDS: u32 = 5;
/// Each unclean restart may leave one route more, for a few seconds.
const MAX_ROUTES_PER_ADDRESS: usize = 8;

/// The role that the routes follow.
pub struct RouteInputs {
    /// The epoch that this node serves under, from the core's thread.
    pub serving: watch::Receiver<Option<Epoch>>,
    /// A route outlasts it.
    pub deadtime: Duration,
}

/// The controller's handle to the routes.
pub(crate) struct Routes {
    table: RouteTable,
    task: AbortHandle,
}

impl Routes {
    /// Starts the thread, if the plan has routes. It leaves those of an earlier process alone, since this one may resume its role.
    ///
    /// The controller is busy after a promotion, and the answers to recovered calls need the route. The core's thread must not wait for the kernel's
    /// lock on routes.
    pub(crate) fn start(
        plan: &VipPlan,
        inputs: RouteInputs,
        events: mpsc::Sender<VipEvent>,
    ) -> io::Result<Option<Self>> {
        let addresses = plan.addresses.iter().filter(|address| address.has_route);
        let addresses: Vec<Vip> = addresses.cloned().collect();
        if addresses.is_empty() {
            return Ok(None);
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (connection, handle, _) = {
            let _context = runtime.enter();
            rtnetlink::new_connection()?
        };
        let deadtime_seconds = u32::try_from(inputs.deadtime.as_secs()).unwrap_or(u32::MAX);
        let table = RouteTable {
            handle,
            addresses,
            lifetime_seconds: deadtime_seconds.saturating_add(SPARE_SECONDS),
        };
        let task = runtime.spawn(maintain(table.clone(), inputs.serving, events));
        let task = task.abort_handle();
        thread::Builder::new().name("route".into()).spawn(move || {
            pbx_guard::schedule::raise_priority();
            // It ends with the last handle.
            if let Err(error) = runtime.block_on(connection) {
                tracing::error!(%error, "the kernel's routes cannot be changed any more");
            }
        })?;
        Ok(Some(Self { table, task }))
    }

    /// Deletes the routes for good: for a node that has left.
    pub(crate) async fn remove(&self) {
        self.task.abort();
        self.table.withdraw().await;
    }
}

/// Keeps the routes as `serving` says, and reports each change of their problem.
async fn maintain(
    table: RouteTable,
    mut serving: watch::Receiver<Option<Epoch>>,
    events: mpsc::Sender<VipEvent>,
) {
    let (mut previous, mut has_failed) = (None, false);
    let mut last_reported = VipEvent::RouteReady(None);
    loop {
        let metric = serving.borrow_and_update().map(metric_of);
        let mut failure = None;
        if let Some(metric) = metric {
            let replaced = previous.filter(|previous| *previous != metric);
            failure = table.renew(metric, replaced).await.err();
        } else if previous.is_some() {
            table.withdraw().await;
        }
        previous = metric;
        // One failure may be a link that is just being made again.
        let is_repeated = std::mem::replace(&mut has_failed, failure.is_some());
        let event = match failure.filter(|_| is_repeated) {
            Some(problem) => VipEvent::RouteFailed(problem),
            None => VipEvent::RouteReady(table.late_expiry()),
        };
        if event != last_reported && events.try_send(event.clone()).is_ok() {
            last_reported = event;
        }
        tokio::select! {
            () = sleep(metric.map_or(IDLE_INTERVAL, |_| RENEWAL_INTERVAL)) => {}
            changed = serving.changed() => if changed.is_err() { return },
        }
    }
}

/// Routers prefer the lower metric, so the newer active wins while the route of an older one is still known.
fn metric_of(epoch: Epoch) -> u32 {
    let epoch = u32::try_from(epoch.0).unwrap_or(u32::MAX);
    FIRST_METRIC.saturating_sub(epoch).max(1)
}

/// The source address of the route to `ip`. No host chooses one of these for itself (RFC 3927, 2.1).
fn source_of(ip: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::new(169, 254, 255, ip.octets()[3])
}

/// Whether `ip` may be the source address of a route.
pub(crate) fn is_source(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip == source_of(ip))
}

/// This cluster's routes in the kernel's main table: only there does a route end with its source address. The table is never read, as it may hold
/// all routes of the internet.
#[derive(Clone)]
struct RouteTable {
    handle: Handle,
    addresses: Vec<Vip>,
    lifetime_seconds: u32,
}

impl RouteTable {
    /// Adds or renews each route, and only then deletes the one with the metric `replaced`, so that there always is one.
    async fn renew(&self, metric: u32, replaced: Option<u32>) -> Result<(), Problem> {
        let mut result = Ok(());
        for address in &self.addresses {
            let added = self.add(address, metric).await;
            result = result.and(added.map_err(|error| Problem {
                reason: Reason::RouteNotAdded,
                message: format!(
                    "cannot add the route to {}, so routers do not learn it: {error}",
                    address.ip
                ),
            }));
            if replaced.is_some() {
                self.delete(address.ip, replaced).await;
            }
        }
        result
    }

    async fn add(&self, address: &Vip, metric: u32) -> io::Result<()> {
        let route = route_to(address.ip).priority(metric);
        let route = match address.ip {
            IpAddr::V4(ip) => {
                let (source, link) = (source_of(ip).into(), if_nametoindex(OWN_LINK)?);
                address::add_expiring(&self.handle, link, source, self.lifetime_seconds)
                    .await
                    .map_err(io::Error::other)?;
                route.kind(RouteType::BlackHole).pref_source(source)
            }
            // A blackhole, like a route to the loopback device, would lose its lifetime.
            IpAddr::V6(_) => route
                .output_interface(if_nametoindex(address.interface.as_str())?)
                .expires(self.lifetime_seconds),
        };
        let request = self.handle.route().replace(route.build());
        request.execute().await.map_err(io::Error::other)
    }

    /// Deletes the routes of every metric.
    async fn withdraw(&self) {
        for address in &self.addresses {
            for _ in 0..MAX_ROUTES_PER_ADDRESS {
                if !self.delete(address.ip, None).await {
                    break;
                }
            }
        }
    }

    /// Deletes one route, of any metric unless one is given. Returns whether there was one.
    async fn delete(&self, ip: IpAddr, metric: Option<u32>) -> bool {
        // For the kernel, no type and the metric 0 match all.
        let route = route_to(ip).kind(RouteType::Unspec);
        let route = route.priority(metric.unwrap_or(0)).build();
        let Err(error) = self.handle.route().del(route).execute().await else {
            return true;
        };
        let is_missing = matches!(&error, rtnetlink::Error::NetlinkError(answer)
            if answer.code == -Errno::SRCH.raw_os_error());
        if !is_missing {
            tracing::warn!(%ip, %error, "cannot delete a route: it expires in a few seconds");
        }
        false
    }

    /// The warning of a kernel that would keep an expired route for long.
    fn late_expiry(&self) -> Option<Problem> {
        let address = self.addresses.iter().find(|address| address.ip.is_ipv6())?;
        let seconds: u32 = fs::read_to_string(GC_INTERVAL).ok()?.trim().parse().ok()?;
        (seconds > MAX_GC_INTERVAL_SECONDS).then(|| Problem {
            reason: Reason::RouteExpiresLate,
            message: format!(
                "if this sidecar is killed, its route to {} stays up to {seconds} s longer than it should: sysctl -w net.ipv6.route.gc_interval=1",
                address.ip
            ),
        })
    }
}

fn route_to(ip: IpAddr) -> RouteMessageBuilder<IpAddr> {
    let length = if ip.is_ipv4() { 32 } else { 128 };
    let route = RouteMessageBuilder::<IpAddr>::new().destination_prefix(ip, length);
    route.protocol(PROTOCOL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_falls_as_the_epoch_rises_and_never_wraps() {
        let metrics =
            [1, 2, u64::from(FIRST_METRIC), u64::MAX].map(|epoch| metric_of(Epoch(epoch)));
        assert_eq!(metrics, [15_999_999, 15_999_998, 1, 1]);
    }
}
