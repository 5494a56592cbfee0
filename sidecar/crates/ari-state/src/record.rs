//! What the hub replicates, each record under the URI by which ARI names it: `channel:ID`, `bridge:ID`, `application:NAME`. All IDs and names are
//! those that the program knows. No record has a password.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::mute::Mute;
use crate::request::Request;

/// Limit on a record in JSON.
pub const MAX_RECORD_BYTES: usize = 16 << 10;
/// Limit on the records of a hub.
pub const MAX_RECORDS: usize = 20_000;
/// Begins the URI of a channel.
pub const CHANNEL: &str = "channel:";
pub(crate) const BRIDGE: &str = "bridge:";
pub(crate) const APPLICATION: &str = "application:";
pub(crate) const PLAYBACK: &str = "playback:";
pub(crate) const RECORDING: &str = "recording:";
pub(crate) const ASTERISK: &str = "asterisk";

/// One unit of replication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub enum Record {
    /// Asterisk itself.
    Asterisk {
        /// The `asterisk_id` that programs have seen first.
        id: String,
    },
    /// An application whose program is connected, or is waited for.
    Application(Application),
    /// A channel or a bridge.
    Resource(Box<Resource>),
    /// A record of a later release.
    #[serde(other)]
    Unknown,
}

/// Which events an application gets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Application {
    pub(crate) has_all_events: bool,
    /// Other than single channels and bridges.
    pub(crate) event_sources: BTreeSet<String>,
    /// The hub filters, since it needs all events itself.
    pub(crate) allowed_events: Vec<String>,
    pub(crate) disallowed_events: Vec<String>,
}

impl Application {
    pub(crate) fn allows(&self, kind: &str) -> bool {
        let has = |list: &[String]| list.iter().any(|it| it == kind);
        !has(&self.disallowed_events)
            && (self.allowed_events.is_empty() || has(&self.allowed_events))
    }
}

/// A channel or a bridge.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Resource {
    /// ARI's object.
    pub(crate) snapshot: Value,
    /// Makes it again. A phone has one only while it rings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) creation: Option<Request>,
    /// Requests whose effect lasts, by what they set.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) settings: BTreeMap<String, Request>,
    /// In the order in which Asterisk has queued them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) activities: Vec<Activity>,
    /// Why it cannot be restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) obstacle: Option<String>,
    /// A channel's, or the one that has last seen a bridge.
    pub(crate) application: String,
    pub(crate) is_in_stasis: bool,
    /// The program gets the channel's events outside Stasis too.
    pub(crate) is_subscribed: bool,
    /// The program has made it straight in its application, so it has no dialplan.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_originated: bool,
    /// Asterisk has it under another ID, or at least another time of creation.
    pub(crate) is_recovered: bool,
    /// Asterisk's name for a recovered channel.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) real_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bridge: Option<String>,
    /// The channel's last `addChannel`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) entry: Option<Request>,
    #[serde(skip_serializing_if = "Mute::is_none")]
    pub(crate) mute: Mute,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) relay: Option<Relay>,
    /// Its `StasisEnd` is its last event: `ChannelDestroyed` has overtaken that, or will not come.
    #[serde(skip)]
    pub(crate) is_destroyed: bool,
    /// Its `StasisStart` waits for the program. It is not replicated until then.
    #[serde(skip)]
    pub(crate) is_unannounced: bool,
}

/// The port at a floating address through which a channel's RTP passes, so that its bot sees no change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relay {
    /// That port.
    pub local: SocketAddr,
    /// The bot's.
    pub bot: SocketAddr,
    /// Asterisk's, once it has named it.
    pub asterisk: Option<SocketAddr>,
}

/// A playback, a recording, or what a channel hears until further notice.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Activity {
    /// `playback:ID`, `recording:NAME`, or the last segment of the request, such as `moh`.
    pub(crate) uri: String,
    /// A playback's has the media that are left.
    pub(crate) request: Request,
    pub(crate) snapshot: Value,
    /// The program has had the event of its start.
    pub(crate) has_started: bool,
    /// The Unix time since which it runs, and how far it had got by then.
    pub(crate) running_since_ms: Option<u64>,
    pub(crate) position_ms: u64,
    pub(crate) is_paused: bool,
    pub(crate) is_muted: bool,
    /// Only the event of its end is missing.
    pub(crate) is_stopped: bool,
    /// How often a recording was continued in another file, and the length of the earlier ones.
    pub(crate) recoveries: u32,
    pub(crate) earlier_ms: u64,
}

impl Activity {
    /// Takes the position at this Unix time, from which it no longer runs.
    pub(crate) fn halt(&mut self, at_ms: u64) {
        let since = self.running_since_ms.take().unwrap_or(at_ms);
        self.position_ms = self.position_ms.saturating_add(at_ms.saturating_sub(since));
    }

    /// Asterisk's name for a recording: `talk` goes on in `talk.part2`.
    pub(crate) fn real_name(&self) -> Option<String> {
        let name = self.uri.strip_prefix(RECORDING)?;
        Some(match self.recoveries {
            0 => name.to_owned(),
            count => format!("{name}.part{}", count.saturating_add(1)),
        })
    }

    pub(crate) fn has_events(&self) -> bool {
        self.uri.contains(':')
    }
}

impl Resource {
    pub(crate) fn text(&self, member: &str) -> &str {
        text(&self.snapshot, member)
    }

    pub(crate) fn is_phone(&self) -> bool {
        self.text("name").starts_with("PJSIP/")
    }

    pub(crate) fn is_mixing(&self) -> bool {
        self.text("bridge_type") == "mixing"
    }

    /// The URIs of a bridge's channels.
    pub(crate) fn members(&self) -> impl Iterator<Item = String> {
        let ids = self.snapshot["channels"].as_array().into_iter().flatten();
        ids.filter_map(|id| Some(format!("{CHANNEL}{}", id.as_str()?)))
    }

    /// The URI of the channel that a snoop channel listens to.
    pub(crate) fn snooped(&self) -> Option<String> {
        match self.creation.as_ref()?.segments()[..] {
            [_, id, "snoop", ..] => Some(format!("{CHANNEL}{id}")),
            _ => None,
        }
    }
}

/// A member that is text; empty for any other.
pub(crate) fn text<'a>(object: &'a Value, member: &str) -> &'a str {
    object[member].as_str().unwrap_or_default()
}

/// Whether the phone with this ID is in a mixing bridge with one other phone, and nobody else.
pub fn has_partner<'a>(id: &str, record_of: impl Fn(&str) -> Option<&'a Record>) -> bool {
    let resource = |uri: &str| match record_of(uri)? {
        Record::Resource(resource) => Some(&**resource),
        _ => None,
    };
    let bridge = resource(&format!("{CHANNEL}{id}")).and_then(|it| it.bridge.as_ref());
    let bridge = bridge.and_then(|id| resource(&format!("{BRIDGE}{id}")));
    let members = bridge
        .filter(|it| it.is_mixing())
        .into_iter()
        .flat_map(Resource::members);
    members
        .map(|uri| resource(&uri).is_some_and(Resource::is_phone))
        .eq([true; 2])
}

/// For each phone in Stasis, by its ID: the application into which it is restored, or else the request or the kind of channel that prevents it.
pub fn verdicts<'a>(
    records: impl Iterator<Item = (&'a str, &'a Record)>,
) -> BTreeMap<&'a str, Result<&'a str, String>> {
    let resources = records.filter_map(|(uri, record)| match record {
        Record::Resource(resource) => Some((uri, &**resource)),
        _ => None,
    });
    let resources: BTreeMap<_, _> = resources.collect();
    let mut obstacles = obstacles(&resources);
    let phones = resources
        .iter()
        .filter(|(_, it)| it.is_in_stasis && it.is_phone());
    let verdicts = phones.filter_map(|(uri, it)| {
        let verdict = obstacles.remove(*uri).map_or(Ok(&*it.application), Err);
        Some((uri.strip_prefix(CHANNEL)?, verdict))
    });
    verdicts.collect()
}

/// What keeps each resource from being restored. That passes on to all who hear each other.
pub(crate) fn obstacles(resources: &BTreeMap<&str, &Resource>) -> BTreeMap<String, String> {
    let (mut found, mut passes_to) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
    let mut link = |from: &str, to: &str| passes_to.entry(from.into()).or_default().push(to.into());
    for (&uri, resource) in resources {
        let mut obstacle = resource.obstacle.clone();
        if resource.is_in_stasis && !resource.is_phone() && resource.creation.is_none() {
            let technology = resource.text("name").split('/').next().unwrap_or_default();
            obstacle.get_or_insert(format!("a channel of the type {technology}"));
        }
        for member in resource.members() {
            link(uri, &member);
            if resource.is_mixing() && resources.contains_key(&*member) {
                link(&member, uri);
            } else if resource.is_mixing() {
                obstacle.get_or_insert("a bridge with a channel of an unlisted application".into());
            }
        }
        if let Some(snooped) = resource.snooped() {
            link(uri, &snooped);
            link(&snooped, uri);
        }
        found.extend(obstacle.map(|it| (uri.to_owned(), it)));
    }
    let mut obstacles = BTreeMap::from_iter(found.clone());
    while let Some((uri, obstacle)) = found.pop() {
        for other in passes_to.remove(&uri).unwrap_or_default() {
            obstacles.entry(other.clone()).or_insert(obstacle.clone());
            found.push((other, obstacle.clone()));
        }
    }
    obstacles
}
