//! Carries encrypted heartbeats in the annotations of a Lease, one annotation for each sender and receiver. `heartbeat/detour.rs` in `pbx-peer` decides when.
//!
//! The witness is another Lease, because its readers take every write for a renewal (R9).

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, Patch, PatchParams};
use kube::{Client, ResourceExt};
use pbx_core::{MAX_NODES, Seat};
use pbx_crds::error_chain::chain;
use pbx_crds::names;
use serde_json::json;
use tokio::sync::mpsc;

use super::{call_with_timeout, watch_object};

/// The most datagrams that wait for a write.
pub const QUEUE: usize = 32;
/// After a failed watch.
const RETRY: Duration = Duration::from_secs(2);

/// One node's end of the detour.
#[derive(Clone)]
pub struct DetourLease {
    api: Api<Lease>,
    name: String,
    own: Seat,
}

impl DetourLease {
    /// The detour of `cluster`, for the node in the seat `own`.
    pub fn new(client: Client, namespace: &str, cluster: &str, own: Seat) -> Self {
        Self {
            api: Api::namespaced(client, namespace),
            name: names::detour(cluster),
            own,
        }
    }

    /// Writes all waiting datagrams at once, one write at a time. A write that fails or exceeds `deadline` loses them, as a network may.
    pub async fn write(self, mut queue: mpsc::Receiver<(Seat, Vec<u8>)>, deadline: Duration) {
        let (mut pending, params) = (Vec::new(), PatchParams::default());
        let mut has_failed = false;
        while queue.recv_many(&mut pending, QUEUE).await > 0 {
            let mut lists = BTreeMap::<_, Vec<_>>::new();
            for (to, datagram) in pending.drain(..) {
                lists
                    .entry(annotation(self.own, to))
                    .or_default()
                    .push(ByteString(datagram));
            }
            let texts = lists
                .into_iter()
                .map(|(key, list)| (key, json!(list).to_string()));
            let patch = Patch::Merge(
                json!({"metadata": {"annotations": texts.collect::<BTreeMap<_, _>>()}}),
            );
            let call = self.api.patch(&self.name, &params, &patch);
            let written =
                call_with_timeout("write heartbeats into Lease", &self.name, deadline, call).await;
            if let Err(error) = &written
                && !has_failed
            {
                tracing::warn!(error = %chain(error), "too few nodes answer, and the detour through the API server fails too: check this node's network");
            }
            has_failed = written.is_err();
        }
    }

    /// Sends an `event` for each datagram that is written for this node from now on.
    pub async fn read<E>(self, sender: mpsc::Sender<E>, event: fn(Vec<u8>) -> E) {
        let mut leases = pin!(watch_object(self.api, &self.name));
        let mut previous: Option<Lease> = None;
        while let Some(lease) = leases.next().await {
            let Ok(lease) = lease else {
                tokio::time::sleep(RETRY).await;
                continue;
            };
            for datagram in previous
                .iter()
                .flat_map(|previous| new_datagrams(previous, &lease, self.own))
            {
                // A full queue loses the datagram.
                let _ = sender.try_send(event(datagram.0));
            }
            previous = Some(lease);
        }
    }
}

fn new_datagrams(before: &Lease, now: &Lease, own: Seat) -> Vec<ByteString> {
    let keys = (0..MAX_NODES as u8).map(|from| annotation(Seat(from), own));
    let changed = keys.filter(|key| before.annotations().get(key) != now.annotations().get(key));
    let lists =
        changed.filter_map(|key| serde_json::from_str::<Vec<_>>(now.annotations().get(&key)?).ok());
    lists
        .flat_map(|list| list.into_iter().take(QUEUE))
        .collect()
}

fn annotation(from: Seat, to: Seat) -> String {
    format!("{}/from-{}-to-{}", names::GROUP, from.0, to.0)
}

#[cfg(test)]
#[path = "detour_sample_tests.rs"]
mod sample_tests;
