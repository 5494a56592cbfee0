//! Counters and gauges of a sidecar, in OpenMetrics text. What changes with every beat is an atomic; nothing here is locked.

mod ami_hub;
#[cfg(test)]
mod sample_tests;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use pbx_core::Seat;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};

pub use ami_hub::AmiHubMetrics;

/// All metrics of a sidecar.
#[derive(Clone)]
pub struct Metrics {
    /// Datagrams sent.
    pub sent: Counter,
    /// Authentic datagrams received.
    pub received: Counter,
    /// Authentic datagrams that had come over another link before.
    pub copies: Counter,
    /// Datagrams dropped, by reason.
    pub dropped: Family<Reason, Counter>,
    /// 1 while this node serves.
    pub active: Gauge,
    /// The highest epoch seen.
    pub epoch: Gauge,
    /// Changes of roles by cause, as the ledger has them.
    pub moves: Family<Reason, Gauge>,
    /// Starts of Asterisk.
    pub asterisk_starts: Counter,
    /// Restarts of the active's Asterisk in place: each ends its calls.
    pub asterisk_restarts: Counter,
    /// 1 while this node is active and another could take over.
    pub redundant: Gauge,
    /// Calls to the API, by outcome.
    pub api_calls: Family<Reason, Counter>,
    /// Events of the floating addresses' fence.
    pub fence: Family<Reason, Counter>,
    /// Times that another machine claimed a floating address of this active node.
    pub address_conflicts: Counter,
    /// Actions that were asked for by HTTP, by what came of it.
    pub actions: Family<Reason, Counter>,
    /// Clients of the doors that were dropped, by reason.
    pub doors_dropped: Family<Reason, Counter>,
    /// Incoming peer streams that were refused, by reason.
    pub channel_refused: Family<Reason, Counter>,
    /// Messages that found their queue full.
    pub queue_full: Counter,
    /// Moves that were not made, by reason.
    pub suppressed: Family<Reason, Counter>,
    /// Calls of hooks, by outcome.
    pub hooks: Family<Reason, Counter>,
    /// Health, and what it comes from.
    pub health: HealthMetrics,
    pub ami_hub: AmiHubMetrics,
    /// Calls that a planned move waits for.
    pub calls_left: Gauge,
    /// Calls, and what phones have subscribed to.
    pub calls: CallMetrics,
    /// Registrations of phones that this node knows.
    pub phones: Gauge,
    /// How long a change has waited for a peer or for this node's Asterisk.
    pub phones_lag: Seconds,
    /// Keys of Asterisk's database that this node knows.
    pub astdb_keys: Gauge,
    /// How long a change has waited for a peer or for this node's Asterisk.
    pub astdb_lag: Seconds,
    pub voicemail: VoicemailMetrics,
    /// Recordings and other files.
    pub files: FilesMetrics,
    /// Digest of this node's ledger, sent with every beat.
    pub ledger_digest: Arc<AtomicU64>,
    /// When the core's loop made its last step, boot time in nanoseconds: `/healthz` looks at nothing else.
    pub last_step_at_ns: Arc<AtomicU64>,
    /// By seat and link; none of the own seat.
    links: Arc<[Vec<Option<LinkCell>>]>,
    registry: Arc<Registry>,
}

/// The gauges of all links, by label.
#[derive(Clone, Default)]
struct LinkFamilies {
    up: Family<LinkLabel, Gauge>,
    round_trip: Family<LinkLabel, Seconds>,
    jitter: Family<LinkLabel, Seconds>,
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
    made: OnceLock<LinkGauges>,
}

impl LinkCell {
    fn gauges(&self) -> &LinkGauges {
        self.made.get_or_init(|| {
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

/// How a link is.
#[derive(Clone)]
pub struct LinkGauges {
    /// Its name in the status.
    pub name: String,
    /// 1 while it carries heartbeats.
    pub up: Gauge,
    /// Smoothed, in seconds.
    pub round_trip: Seconds,
    /// Mean distance from it, in seconds.
    pub jitter: Seconds,
}

impl LinkGauges {
    /// A round trip was measured.
    pub fn is_measured(&self) -> bool {
        self.round_trip.get() > 0.0
    }
}

/// A gauge of seconds.
pub type Seconds = Gauge<f64, AtomicU64>;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct LinkLabel {
    pub peer: String,
    /// The link's name; `default` of one without.
    pub link: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SensorLabel {
    pub sensor: String,
}

/// A label with a stable reason.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Reason {
    pub reason: &'static str,
}

/// Of calls, and of what phones have subscribed to.
#[derive(Clone, Debug)]
pub struct CallMetrics {
    /// Legs of answered calls that this node knows.
    pub legs: Gauge,
    /// Legs over UDP that are not answered yet.
    pub ringing: Gauge,
    /// The phones' subscriptions that this node knows.
    pub subscriptions: Gauge,
    /// Answered calls that this node knows.
    pub calls: Gauge,
    /// Calls that ended with their Asterisk.
    pub lost: Counter,
    /// Calls whose Asterisk died, and that went on through this node's.
    pub recovered: Counter,
    /// Legs of such calls, by how they ended.
    pub ended_legs: Family<Reason, Counter>,
    /// Lost calls whose recovery would have done harm.
    pub unrecoverable: Family<Reason, Counter>,
    /// Messages at the relay, and legs from other nodes, that could not be used.
    pub refused: Family<Reason, Counter>,
}

impl CallMetrics {
    fn new(all: &mut Registry) -> Self {
        Self {
            legs: registered(
                all,
                "call_legs",
                "Legs of answered calls that this node knows",
            ),
            subscriptions: registered(
                all,
                "subscriptions",
                "Subscriptions of phones to lamps, mailboxes and the like that this node knows",
            ),
            ringing: registered(
                all,
                "ringing_legs",
                "Unanswered legs over UDP that this node knows",
            ),
            calls: registered(all, "calls", "Answered calls that this node knows"),
            lost: registered(all, "calls_lost", "Calls that ended with their Asterisk"),
            recovered: registered(
                all,
                "calls_recovered",
                "Calls whose Asterisk died, and that went on through this node's",
            ),
            ended_legs: registered(
                all,
                "calls_ended_legs",
                "Legs of such calls: whether the phone has answered that it knows",
            ),
            unrecoverable: registered(
                all,
                "calls_unrecoverable",
                "Lost calls that were ended because they could not be recovered safely",
            ),
            refused: registered(
                all,
                "calls_refused",
                "Messages at the relay, legs from other nodes, and events of Asterisk that could not be used",
            ),
        }
    }
}

#[derive(Clone, Debug)]
pub struct VoicemailMetrics {
    /// Messages on this node's disk.
    pub messages: Gauge,
    /// For how long a listening peer has lacked something.
    pub lag: Seconds,
}

impl VoicemailMetrics {
    fn new(all: &mut Registry) -> Self {
        Self {
            messages: registered(
                all,
                "voicemail_messages",
                "Messages of voicemail on this node's disk",
            ),
            lag: registered(
                all,
                "voicemail_lag_seconds",
                "For how long a peer has lacked a change of a mailbox",
            ),
        }
    }

    pub fn set_messages(&self, count: usize) {
        self.messages.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

/// Of recordings and other files.
#[derive(Clone, Debug)]
pub struct FilesMetrics {
    /// Files on this node's disk.
    pub count: Gauge,
    /// For how long a peer has lacked something.
    pub lag: Seconds,
    /// Bytes of contents that were sent to peers.
    pub sent: Counter,
}

impl FilesMetrics {
    fn new(all: &mut Registry) -> Self {
        Self {
            count: registered(
                all,
                "files",
                "Recordings and other copied files on this node's disk",
            ),
            lag: registered(
                all,
                "files_lag_seconds",
                "For how long a peer has lacked a change of a copied file",
            ),
            sent: registered(
                all,
                "files_sent_bytes",
                "Bytes of copied files that were sent to peers, as they were sent",
            ),
        }
    }

    pub fn set_count(&self, count: usize) {
        self.count.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

impl Metrics {
    /// All at zero; `peers` are all nodes that may ever come, by seat (none for the own), `links` the names of the links.
    pub fn new(peers: &[Option<&str>], links: &[Option<&str>]) -> Self {
        let mut registry = Registry::with_prefix("pbxha");
        let ami_hub = AmiHubMetrics::default();
        registry.register_collector(Box::new(ami_hub.clone()));
        let all = &mut registry;
        Self {
            ami_hub,
            sent: registered(all, "heartbeat_sent", "Heartbeat datagrams sent"),
            received: registered(all, "heartbeat_received", "Authentic datagrams received"),
            copies: registered(all, "heartbeat_copies", "Those that came by another link"),
            dropped: registered(all, "heartbeat_dropped", "Datagrams dropped, by reason"),
            active: registered(all, "active", "1 while this node serves"),
            epoch: registered(all, "epoch", "Highest epoch seen"),
            moves: registered(
                all,
                "role_changes",
                "Changes of the active that this node knows, by cause",
            ),
            asterisk_starts: registered(all, "asterisk_starts", "Starts of Asterisk"),
            asterisk_restarts: registered(all, "asterisk_restarts", "Restarts that end calls"),
            redundant: registered(
                all,
                "redundant",
                "1 while active and another could take over",
            ),
            api_calls: registered(all, "api_calls", "Calls to the Kubernetes API, by outcome"),
            fence: registered(
                all,
                "fence",
                "Refreshes of the fence around the floating addresses, and what went wrong with it",
            ),
            address_conflicts: registered(
                all,
                "address_conflicts",
                "Times that another machine claimed a floating address of this active node",
            ),
            actions: registered(
                all,
                "actions",
                "Actions asked for by HTTP, by what came of it",
            ),
            doors_dropped: registered(
                all,
                "doors_dropped",
                "Clients of the doors that were dropped, by reason",
            ),
            channel_refused: registered(
                all,
                "channel_refused",
                "TCP connections to the heartbeat port that came to nothing, by reason",
            ),
            queue_full: registered(
                all,
                "queue_full",
                "Messages between the threads that found the queue full",
            ),
            suppressed: registered(
                all,
                "moves_suppressed",
                "Moves that were not made, by reason",
            ),
            hooks: registered(all, "hooks", "What became of telling hooks"),
            health: HealthMetrics::new(all),
            calls_left: registered(all, "calls_left", "Calls that a planned move waits for"),
            calls: CallMetrics::new(all),
            phones: registered(
                all,
                "phones",
                "Registrations of phones that this node knows",
            ),
            phones_lag: registered(
                all,
                "phones_lag_seconds",
                "For how long a registration has waited for a peer, or for this node's Asterisk",
            ),
            astdb_keys: registered(
                all,
                "astdb_keys",
                "Keys of Asterisk's database that this node knows",
            ),
            astdb_lag: registered(
                all,
                "astdb_lag_seconds",
                "For how long a key has waited for a peer, or for this node's Asterisk",
            ),
            voicemail: VoicemailMetrics::new(all),
            files: FilesMetrics::new(all),
            ledger_digest: Arc::default(),
            last_step_at_ns: Arc::default(),
            links: register_links(all, peers, links),
            registry: Arc::new(registry),
        }
    }

    /// The gauges of a link to a peer that is there; made when they are first asked for.
    pub fn link(&self, seat: Seat, link: usize) -> Option<&LinkGauges> {
        self.cell(seat, link).map(LinkCell::gauges)
    }

    /// The same of one that may never have been there.
    pub fn known_link(&self, seat: Seat, link: usize) -> Option<&LinkGauges> {
        self.cell(seat, link)?.made.get()
    }

    /// The gauges of all links.
    pub fn all_links(&self) -> impl Iterator<Item = &LinkGauges> {
        let cells = self.links.iter().flatten().flatten();
        cells.filter_map(|cell| cell.made.get())
    }

    fn cell(&self, seat: Seat, link: usize) -> Option<&LinkCell> {
        self.links.get(usize::from(seat.0))?.get(link)?.as_ref()
    }

    /// The text of `/metrics`.
    pub fn text(&self) -> String {
        let mut text = String::new();
        encode(&mut text, &self.registry).expect("writing to a String does not fail");
        text
    }

    /// Shows what a sensor read.
    pub fn note_sensor(
        &self,
        name: &str,
        is_failing: bool,
        is_unreadable: bool,
        value: Option<f64>,
    ) {
        let label = SensorLabel {
            sensor: name.to_owned(),
        };
        let failing = self.health.sensor_failing.get_or_create(&label);
        failing.set(i64::from(is_failing));
        let unreadable = self.health.sensor_unreadable.get_or_create(&label);
        unreadable.set(i64::from(is_unreadable));
        if let Some(value) = value {
            self.health.sensor_values.get_or_create(&label).set(value);
        }
    }

    /// Counts one of `family` under `reason`.
    pub fn count(family: &Family<Reason, Counter>, reason: &'static str) {
        family.get_or_create(&Reason { reason }).inc();
    }
}

/// Health, and what it comes from.
#[derive(Clone)]
pub struct HealthMetrics {
    /// The sum of the sensors' points.
    pub score: Gauge,
    /// 0 Good, 1 Warning, 2 Critical, 3 Failure.
    pub level: Gauge,
    /// 1 while a sensor fails.
    pub sensor_failing: Family<SensorLabel, Gauge>,
    /// 1 while a sensor cannot parse the answer that it gets.
    pub sensor_unreadable: Family<SensorLabel, Gauge>,
    /// The sensors' numeric readings.
    pub sensor_values: Family<SensorLabel, Seconds>,
}

impl HealthMetrics {
    fn new(all: &mut Registry) -> Self {
        Self {
            score: registered(
                all,
                "health_score",
                "Sum of the sensors' points; higher is worse",
            ),
            level: registered(
                all,
                "health_level",
                "Level of this node's health: 0 Good, 1 Warning, 2 Critical, 3 Failure",
            ),
            sensor_failing: registered(all, "sensor_failing", "1 of a sensor that is not well"),
            sensor_unreadable: registered(
                all,
                "sensor_unreadable",
                "1 of a sensor that sees nothing: Asterisk answers it in a form that is not known",
            ),
            sensor_values: registered(all, "sensor_value", "What a sensor read, in its own unit"),
        }
    }
}

/// Creates and registers a metric.
fn registered<M: Metric + Clone + Default>(
    registry: &mut Registry,
    name: &str,
    help: &'static str,
) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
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
                made: OnceLock::new(),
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
