//! The metrics of the heartbeats and of each link.

use std::sync::{Arc, OnceLock};

use pbx_core::Seat;
use pbx_support::metrics::{Reason, SecondsGauge, register};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of the heartbeats. Cheap to clone.
#[derive(Clone)]
pub struct HeartbeatMetrics {
    /// Datagrams sent.
    pub sent: Counter,
    /// Authentic datagrams received.
    pub received: Counter,
    /// Authentic datagrams that had come over another link before.
    pub duplicates: Counter,
    /// Datagrams dropped, by reason.
    pub dropped: Family<Reason, Counter>,
    /// By seat and link; none for this node's seat.
    links: Arc<[Vec<Option<LinkCell>>]>,
}

impl HeartbeatMetrics {
    /// Registers the metrics. `peers` are all nodes that may ever come, by seat (none for the own), `links` the names of the links.
    pub fn new(
        metrics_registry: &mut Registry,
        peers: &[Option<&str>],
        links: &[Option<&str>],
    ) -> Self {
        Self {
            sent: register(
                metrics_registry,
                "heartbeat_sent",
                "Heartbeat datagrams sent",
            ),
            received: register(
                metrics_registry,
                "heartbeat_received",
                "Authentic datagrams received",
            ),
            duplicates: register(
                metrics_registry,
                "heartbeat_copies",
                "Heartbeats that had already come over another link, or with another key",
            ),
            dropped: register(
                metrics_registry,
                "heartbeat_dropped",
                "Heartbeats dropped: Malformed, Replayed, SecondMachine, WrongKey, BadPayload, NotSent",
            ),
            links: register_links(metrics_registry, peers, links),
        }
    }

    /// The gauges of a link to an existing peer; created on first use.
    pub fn link(&self, seat: Seat, link: usize) -> Option<&LinkGauges> {
        self.cell(seat, link).map(LinkCell::gauges)
    }

    /// The gauges of a link, if they have been created.
    pub fn existing_link(&self, seat: Seat, link: usize) -> Option<&LinkGauges> {
        self.cell(seat, link)?.gauges.get()
    }

    /// The gauges of all links.
    pub fn all_links(&self) -> impl Iterator<Item = &LinkGauges> {
        let cells = self.links.iter().flatten().flatten();
        cells.filter_map(|cell| cell.gauges.get())
    }

    fn cell(&self, seat: Seat, link: usize) -> Option<&LinkCell> {
        self.links.get(usize::from(seat.0))?.get(link)?.as_ref()
    }
}

/// The gauges of all links, by label.
#[derive(Clone, Default)]
struct LinkFamilies {
    up: Family<LinkLabel, Gauge>,
    round_trip: Family<LinkLabel, SecondsGauge>,
    jitter: Family<LinkLabel, SecondsGauge>,
}

/// How a link to `peer` is called in status, metrics and messages.
pub fn link_name(peer: &str, link: Option<&str>) -> String {
    link.map_or_else(|| peer.to_owned(), |link| format!("{peer}/{link}"))
}

/// A link that may be used: the number of nodes can grow, and a node that does not exist has no gauges.
struct LinkCell {
    peer: String,
    link: Option<String>,
    families: LinkFamilies,
    gauges: OnceLock<LinkGauges>,
}

impl LinkCell {
    fn gauges(&self) -> &LinkGauges {
        self.gauges.get_or_init(|| {
            let label = LinkLabel {
                peer: self.peer.clone(),
                link: self.link.as_deref().unwrap_or("default").to_owned(),
            };
            let families = &self.families;
            LinkGauges {
                name: link_name(&self.peer, self.link.as_deref()),
                up: families.up.get_or_create(&label).clone(),
                round_trip: families.round_trip.get_or_create(&label).clone(),
                jitter: families.jitter.get_or_create(&label).clone(),
            }
        })
    }
}

/// The gauges of one link.
#[derive(Clone)]
pub struct LinkGauges {
    /// Its name in the status.
    pub name: String,
    /// 1 while it carries heartbeats.
    pub up: Gauge,
    /// Smoothed, in seconds.
    pub round_trip: SecondsGauge,
    /// Mean distance from it, in seconds.
    pub jitter: SecondsGauge,
}

impl LinkGauges {
    /// A round trip was measured.
    pub fn is_measured(&self) -> bool {
        self.round_trip.get() > 0.0
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LinkLabel {
    peer: String,
    /// The link's name; `default` if it has none.
    link: String,
}

fn register_links(
    registry: &mut Registry,
    peers: &[Option<&str>],
    links: &[Option<&str>],
) -> Arc<[Vec<Option<LinkCell>>]> {
    let families = LinkFamilies::default();
    let of_peer = |peer: Option<&str>| {
        let of_link = |link: Option<&str>| {
            peer.map(|peer| LinkCell {
                peer: peer.to_owned(),
                link: link.map(str::to_owned),
                families: families.clone(),
                gauges: OnceLock::new(),
            })
        };
        links.iter().copied().map(of_link).collect()
    };
    registry.register(
        "link_up",
        "1 while a link carries heartbeats",
        families.up.clone(),
    );
    registry.register(
        "link_round_trip_seconds",
        "Smoothed round-trip time of a link",
        families.round_trip.clone(),
    );
    registry.register(
        "link_jitter_seconds",
        "Mean distance of the round-trip times of a link from their mean",
        families.jitter.clone(),
    );
    peers.iter().copied().map(of_peer).collect()
}
