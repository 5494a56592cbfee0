//! The state machine between the programs of the listed applications and one Asterisk process.
//!
//! Reading order: `applications` (who gets the events, and what waits) with `absence` (calls without their program), `events` and `requests` (what
//! the hub learns from them), `missing_events` (of some bridges), `snoops`, `activities` (playbacks and recordings) with `recordings` (their files), `restoration` (a takeover) with `losses`
//! (what it has not brought back), `tasks` (the hub's own requests), `translation` (old and new IDs).
//!
//! The hub's own requests only repeat what Asterisk has accepted from a user, and has answered.

mod absence;
mod activities;
mod applications;
mod events;
mod losses;
mod missing_events;
mod recordings;
mod requests;
mod restoration;
mod snoops;
mod tasks;
#[cfg(test)]
mod tests;
mod translation;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub use self::applications::Client;
use self::applications::Registration;
use self::losses::Losses;
use self::recordings::Joining;
pub use self::recordings::RecordingParts;
pub use self::requests::Ticket;
use self::restoration::Phase;
use self::tasks::Task;
use crate::record::{Activity, BRIDGE, MAX_RECORD_BYTES, MAX_RECORDS, Record, Relay, Resource};
use crate::request::Request;

/// Records by their URIs.
pub type Records = Vec<(Arc<str>, Arc<Record>)>;

/// The present moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// For what another node has to understand.
    pub unix: Duration,
    /// For deadlines.
    pub monotonic: Duration,
}

impl Now {
    fn unix_ms(self) -> u64 {
        u64::try_from(self.unix.as_millis()).unwrap_or(u64::MAX)
    }
}

/// What the owner has chosen, and where the sidecar's dialplan is.
pub struct Settings {
    /// `calls.applications`.
    pub applications: Vec<String>,
    /// How long a program is waited for after a takeover.
    pub reconnect_timeout: Duration,
    /// Whether a variable must not leave this node.
    pub is_excluded: Box<dyn Fn(&str) -> bool + Send>,
    /// The context in which a recovered phone runs Stasis.
    pub context: &'static str,
    /// The priority there that leads to the owner's fallback context.
    pub fallback_priority: u32,
    /// The priority there that ends Stasis as `FAILED`, and goes to [`crate::AFTER_REFUSAL`].
    pub refusal_priority: u32,
}

/// What the hub's owner has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Replicate a record, or its end.
    Save(Arc<str>, Option<Arc<Record>>),
    /// Open a websocket to Asterisk for this application, then call [`Hub::on_opened`] or [`Hub::on_closed`].
    Connect(String),
    /// Close it, and call [`Hub::on_closed`] once Asterisk has done so too.
    Disconnect(String),
    /// Send an event to this client.
    Deliver(u64, String),
    /// Send a request as the sidecar's user, then call [`Hub::on_response`] with this number.
    Send(u64, Request),
    /// Relay RTP in this way from now on. Call [`Hub::on_relay_failed`] if the port cannot be opened.
    Relay(Relay),
    /// Close that port.
    CloseRelay(SocketAddr),
    /// Report that an event was dropped, since too many waited.
    EventDropped,
    /// Report that the program of this application has not come back for so many phones.
    ProgramAbsent(String, u32),
    /// Report that a recovered call lacks its media, its snoop or its control, for this reason.
    Unrestored(&'static str),
    /// Make one file of these, then call [`Hub::on_joined`].
    JoinRecording(RecordingParts),
}

/// The hub of one Asterisk process.
pub struct Hub {
    settings: Settings,
    asterisk_id: Option<String>,
    applications: BTreeMap<String, Registration>,
    /// By URI.
    resources: BTreeMap<String, Resource>,
    /// The URI of each playback's and recording's resource, by Asterisk's URI for it.
    targets: BTreeMap<String, String>,
    /// The URI of each channel that has a [`Resource::real_id`], by that ID.
    real_ids: BTreeMap<String, String>,
    /// The URIs of the phones that the tracker of calls recovers, by the IDs that it has.
    dialled: BTreeMap<Box<str>, String>,
    /// The URIs of each snooped channel and of its snoop channel.
    snoops: BTreeSet<(String, String)>,
    /// The recordings whose parts are being joined, by name.
    joining: BTreeMap<String, Joining>,
    /// Such recordings whose channels or bridges have ended first. Their own events may follow.
    orphans: VecDeque<Activity>,
    losses: Losses,
    polls: missing_events::Polls,
    /// The resources that are not restored yet.
    phases: BTreeMap<String, Phase>,
    /// Events that the program has had from an earlier Asterisk, by their type and the URI of their subject.
    repeated: BTreeSet<(String, String)>,
    /// The last events by type and URI. One may overtake the response that names its subject.
    recent: VecDeque<(String, String)>,
    event_count: usize,
    /// The requests for playbacks and recordings that have no response yet.
    beginning: Vec<Request>,
    /// The `external_host` for which each relay stands.
    relayed_hosts: BTreeMap<SocketAddr, String>,
    tasks: BTreeMap<u64, Task>,
    task_count: u64,
    /// Lists of channels and bridges wait no longer for a restoration.
    lists_at: Option<Duration>,
    effects: Vec<Effect>,
}

impl Hub {
    /// A hub that knows nothing.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            asterisk_id: None,
            applications: BTreeMap::new(),
            resources: BTreeMap::new(),
            targets: BTreeMap::new(),
            real_ids: BTreeMap::new(),
            dialled: BTreeMap::new(),
            snoops: BTreeSet::new(),
            joining: BTreeMap::new(),
            orphans: VecDeque::new(),
            losses: Losses::default(),
            polls: missing_events::Polls::default(),
            phases: BTreeMap::new(),
            repeated: BTreeSet::new(),
            recent: VecDeque::new(),
            event_count: 0,
            beginning: Vec::new(),
            relayed_hosts: BTreeMap::new(),
            tasks: BTreeMap::new(),
            task_count: 0,
            lists_at: None,
            effects: Vec::new(),
        }
    }

    /// Does what is due, and returns all effects since the last call. Call it after every input, and at [`Self::next_deadline`].
    pub fn advance(&mut self, now: Now) -> Vec<Effect> {
        self.lists_at.take_if(|at| *at <= now.monotonic);
        self.refuse_waiting_calls(now);
        self.advance_applications(now);
        self.advance_restoration(now);
        self.poll_activities(now);
        self.report_unclaimed(now);
        std::mem::take(&mut self.effects)
    }

    /// By the monotonic clock.
    pub fn next_deadline(&self, now: Now) -> Option<Duration> {
        let of_applications = self.applications.values().flat_map(Registration::deadlines);
        let of_phases = self.phases.values().filter_map(Phase::deadline);
        let all = of_applications
            .chain(of_phases)
            .chain(self.lists_at)
            .chain(self.losses.deadline())
            .chain(self.polls.due_at);
        all.filter(|at| *at > now.monotonic).min()
    }

    /// Whether `calls.applications` has it.
    pub fn is_listed(&self, application: &str) -> bool {
        self.settings
            .applications
            .iter()
            .any(|it| it == application)
    }

    /// The resource with this URI, which is added if there is room.
    fn resource(&mut self, uri: &str) -> Option<&mut Resource> {
        let has_room = self.resources.len() < MAX_RECORDS || self.resources.contains_key(uri);
        has_room.then(|| self.resources.entry(uri.into()).or_default())
    }

    /// Changes a resource that is known, and saves it.
    fn update(&mut self, uri: &str, change: impl FnOnce(&mut Resource)) {
        if let Some(resource) = self.resources.get_mut(uri) {
            change(resource);
            self.save(uri);
        }
    }

    fn save(&mut self, uri: &str) {
        let Some(resource) = self.resources.get(uri).filter(|it| !it.is_unannounced) else {
            return;
        };
        let mut copy = resource.clone();
        if serde_json::to_vec(&copy).is_ok_and(|it| it.len() > MAX_RECORD_BYTES) {
            (copy.creation, copy.settings, copy.activities, copy.entry) = Default::default();
            copy.obstacle = Some("too many playbacks or variables".into());
        }
        let record = Arc::new(Record::Resource(Box::new(copy)));
        self.effects.push(Effect::Save(uri.into(), Some(record)));
    }

    /// While the event of its end waits, its record stays: after another failover the next hub sends that event.
    fn remove(&mut self, uri: &str) {
        self.clear_activities(uri);
        let Some(resource) = self.resources.remove(uri) else {
            return;
        };
        self.phases.remove(uri);
        self.losses.forget(uri);
        self.forget_real_id(uri, resource.real_id.as_deref());
        self.forget_snoop(uri, &resource);
        self.tasks.retain(|_, task| task.uri != uri);
        for kind in ["ChannelEnteredBridge", "BridgeCreated"] {
            self.repeated.remove(&(kind.into(), uri.into()));
        }
        if let Some(relay) = &resource.relay {
            self.close_relay(relay.local);
        }
        match self.applications.get_mut(&resource.application) {
            Some(registration) if registration.is_awaited() => registration.ended.push(uri.into()),
            _ => self.effects.push(Effect::Save(uri.into(), None)),
        }
    }

    fn close_relay(&mut self, local: SocketAddr) {
        self.relayed_hosts.remove(&local);
        self.effects.push(Effect::CloseRelay(local));
    }

    /// The URIs of the channels in the same mixing bridge, this one included.
    fn bridged_with(&self, uri: &str) -> Vec<String> {
        let bridge = self.resources.get(uri).and_then(|it| it.bridge.as_ref());
        let bridge = bridge.and_then(|id| self.resources.get(&format!("{BRIDGE}{id}")));
        let members = bridge.filter(|it| it.is_mixing()).into_iter();
        let others = members.flat_map(Resource::members);
        let others = others.filter(|it| it != uri && self.resources.contains_key(it));
        others.chain([uri.to_owned()]).collect()
    }

    fn channels_of<'a>(
        &'a self,
        application: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a Resource)> {
        self.resources.iter().filter(move |(uri, it)| {
            uri.starts_with(crate::record::CHANNEL) && it.application == application
        })
    }
}

/// What follows the scheme of a URI.
fn id_of(uri: &str) -> &str {
    uri.split_once(':').map_or(uri, |(_, id)| id)
}
