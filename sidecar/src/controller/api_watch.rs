//! Background reads of the API: where the traffic points, whether the API server answers, the addresses of silent peers, the live settings, and once
//! the history in the status. Read-only (I4): two watches, and one small GET every five seconds.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kube::Api;
use pbx_core::{ApiAnswer, ApiCall, Holder, Role, Seat};
use pbx_crds::PbxCluster;
use pbx_crds::error_chain::chain;
use pbx_support::clock::alarm::rest;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;

use super::{Done, Objects};
use crate::config::Checked;
use crate::daemon::{CoreView, ToCore};
use crate::kubernetes::slice::{self, Traffic};
use crate::kubernetes::{KubeError, follow, pods, resource};

/// Probes the API server, so that its reachability is known before a failover. A broken watch reveals a stopped server at once; a silent partition is
/// noticed within this interval plus the deadline.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The active multiplies the interval by this factor.
const ACTIVE_PACE: u32 = 4;
const PROBE_DEADLINE: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(250);
/// Retry interval while the resource cannot be read: the sidecar's Role may not exist yet.
const RESOURCE_RETRY: Duration = Duration::from_secs(2);
/// Initial lookup interval for a silent peer's pod, which may just be starting. `LOOKUP_LATER` applies afterwards.
const LOOKUP_FIRST: Duration = Duration::from_millis(300);
/// While all peers are heard: the longest wait between checks if the core reports no change.
const LOOKUP_CALM: Duration = Duration::from_secs(10);
const LOOKUP_LATER: Duration = Duration::from_secs(5);
const LOOKUPS_FIRST: u32 = 60;

/// Starts the tasks; they end with the process.
pub fn spawn(
    objects: Objects,
    checked: Arc<Checked>,
    view: watch::Receiver<CoreView>,
    to_core: mpsc::Sender<ToCore>,
    done: mpsc::Sender<Done>,
) {
    if let Some(traffic) = objects.traffic.clone() {
        spawn_local(watch_traffic(traffic, done.clone()));
    }
    spawn_local(probe(objects.clone(), view.clone(), done.clone()));
    if let Some(namespace) = checked.resource_namespace() {
        let (namespace, cluster) = (namespace.to_owned(), checked.file.cluster.clone());
        spawn_local(watch_resource(objects.clone(), namespace, cluster, done));
    }
    spawn_local(look_for_peers(objects, checked, view, to_core));
}

/// Follows the slice. The end of a watch is the first sign of an API server that went away.
async fn watch_traffic(traffic: Traffic, done: mpsc::Sender<Done>) {
    let mut slices = pin!(follow(traffic.api(), traffic.name()));
    while let Some(slice) = slices.next().await {
        let is_reachable = slice.as_ref().map_or_else(KubeError::is_answered, |_| true);
        let _ = done.send(Done::ApiReachable(is_reachable)).await;
        match slice {
            Ok(slice) => drop(done.send(Done::TrafficSeen(slice::view(&slice))).await),
            // Avoid a busy loop while the server refuses the watch.
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}

async fn probe(objects: Objects, view: watch::Receiver<CoreView>, done: mpsc::Sender<Done>) {
    loop {
        let reading = objects.lease.call(&ApiCall::Read);
        let (answer, is_reachable) = tokio::time::timeout(PROBE_DEADLINE, reading)
            .await
            .unwrap_or((ApiAnswer::Failed, false));
        if is_news(&answer, &view.borrow()) {
            let _ = done.send(Done::SeatsDiffer).await;
        }
        let _ = done.send(Done::ApiReachable(is_reachable)).await;
        // The active probes less often: reachability matters for choosing a standby.
        let is_active = view.borrow().role == Role::Active;
        let pace = if is_active { ACTIVE_PACE } else { 1 };
        rest(if is_reachable {
            PROBE_INTERVAL * pace
        } else {
            RETRY
        })
        .await;
    }
}

/// Whether the core should read the Lease. The operator may change the seats or recreate a lost Lease while the core has no other reason to read it.
fn is_news(answer: &ApiAnswer, view: &CoreView) -> bool {
    match (answer, view.seats) {
        (ApiAnswer::Lease(lease), Some(seats)) => {
            lease.content.holder == Holder::Created || lease.content.seats != seats
        }
        _ => false,
    }
}

/// Watches the resource: sends the user's settings whenever they change, and the status's history once.
async fn watch_resource(
    objects: Objects,
    namespace: String,
    cluster: String,
    done: mpsc::Sender<Done>,
) {
    let api = Api::<PbxCluster>::namespaced(objects.client, &namespace);
    let mut known = None;
    let mut resources = pin!(follow(api, &cluster));
    while let Some(found) = resources.next().await {
        let found = match found {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(
                    error = %chain(&error),
                    "the resource cannot be read yet"
                );
                tokio::time::sleep(RESOURCE_RETRY).await;
                continue;
            }
        };
        if known.is_none() {
            let _ = done.send(Done::History(resource::ledger(&found))).await;
        }
        // Ignore changes that affect only the status.
        let wanted = resource::wanted(&found);
        if known.as_ref() != Some(&wanted) {
            known = Some(wanted.clone());
            let _ = done.send(Done::Wanted(Box::new(wanted))).await;
        }
    }
}

async fn look_for_peers(
    objects: Objects,
    checked: Arc<Checked>,
    mut view: watch::Receiver<CoreView>,
    to_core: mpsc::Sender<ToCore>,
) {
    let mut lookups = 0;
    loop {
        let silent = silent_peers(&checked, &view.borrow_and_update());
        lookups = if silent.is_empty() { 0 } else { lookups + 1 };
        for seat in silent {
            look_for(&objects, &checked, seat, &to_core).await;
        }
        match lookups {
            0 => tokio::select! {
                changed = view.changed() => if changed.is_err() { return },
                () = rest(LOOKUP_CALM) => {}
            },
            1..LOOKUPS_FIRST => rest(LOOKUP_FIRST).await,
            _ => rest(LOOKUP_LATER).await,
        }
    }
}

fn silent_peers(checked: &Checked, view: &CoreView) -> Vec<Seat> {
    let count = view
        .seats
        .map_or(checked.settings.nodes, |seats| seats.count);
    let has_address = |seat: usize| {
        let node = checked.file.nodes.get(seat);
        node.is_some_and(|node| node.address.is_some())
    };
    (0..count)
        .map(Seat)
        .filter(|seat| {
            let at = usize::from(seat.0);
            // A peer that is heard only by the detour may have a new address.
            let is_heard = view.is_peer_up[at] && view.links[at].iter().any(|link| link.is_up);
            *seat != checked.settings.seat && !is_heard && !has_address(at)
        })
        .collect()
}

async fn look_for(
    objects: &Objects,
    checked: &Checked,
    seat: Seat,
    to_core: &mpsc::Sender<ToCore>,
) {
    let Some(kubernetes) = &checked.file.kubernetes else {
        return;
    };
    let port = checked.file.heartbeat.peer_port();
    let found = pods::heartbeat_address(
        &objects.client,
        &kubernetes.namespace,
        &checked.name_of(seat),
        port,
        PROBE_DEADLINE,
    )
    .await;
    if let Ok(Some(address)) = found {
        let _ = to_core.send(ToCore::PeerAddress(seat, address)).await;
    }
}
