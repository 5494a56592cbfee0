//! Has the kernel ask for its neighbours again as soon as a link's carrier is back.
//!
//! Linux forgets a link's neighbours with its carrier (`arp_evict_nocarrier`). The next heartbeat makes it ask for one, into the dead link, and it repeats
//! that request only after a second (`retrans_time_ms`). So a carrier that was away for 0.1 s would cost the role. Once such an entry is deleted, the next packet
//! makes a new request.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::LinkFlags;
use rtnetlink::packet_route::neighbour::NeighbourState;
use rtnetlink::{Handle, MulticastGroup};
use tokio::task::{AbortHandle, spawn_local};

use crate::dump;

/// A port may forward only some time after its carrier, so the entries are deleted again after each of these pauses.
const PAUSES_MS: [u64; 7] = [25, 25, 50, 100, 100, 200, 500];

/// Starts the task that follows all links: heartbeats may take another one than the floating addresses.
pub(crate) fn follow_carriers(handle: Handle) -> std::io::Result<()> {
    let (connection, _, mut messages) =
        rtnetlink::new_multicast_connection(&[MulticastGroup::Link])?;
    spawn_local(connection);
    spawn_local(async move {
        // By index, each link that has lost its carrier, with its task once the carrier is back.
        let mut links: BTreeMap<u32, Option<AbortHandle>> = BTreeMap::new();
        while let Some(Ok((message, _))) = messages.next().await {
            match message.payload {
                NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewLink(link)) => {
                    let index = link.header.index;
                    if !link.header.flags.contains(LinkFlags::LowerUp) {
                        links
                            .insert(index, None)
                            .flatten()
                            .inspect(AbortHandle::abort);
                    } else if let Some(task @ None) = links.get_mut(&index) {
                        *task = Some(spawn_local(ask_again(handle.clone(), index)).abort_handle());
                    }
                }
                NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelLink(link)) => {
                    links.remove(&link.header.index);
                }
                _ => {}
            }
        }
    });
    Ok(())
}

async fn ask_again(handle: Handle, link: u32) {
    for pause_ms in PAUSES_MS {
        if let Err(error) = delete_incomplete(&handle, link).await {
            return tracing::warn!(%error, link, "cannot list the neighbours of a link whose carrier is back");
        }
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}

async fn delete_incomplete(handle: &Handle, link: u32) -> Result<(), rtnetlink::Error> {
    for entry in dump::whole(|| handle.neighbour().dump().execute()).await? {
        if entry.header.ifindex == link && entry.header.state == NeighbourState::Incomplete {
            // It may have gone meanwhile.
            let _ = handle.neighbour().del(entry).execute().await;
        }
    }
    Ok(())
}
