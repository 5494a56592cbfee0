//! What the hub replicates, each record under the URI by which ARI names it: `channel:ID`, `bridge:ID`, `application:NAME`. All IDs and names are
//! those that the program knows. No record has a password.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::CHANNEL_ID_SUFFIX;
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
    /// The address of the program that has its calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<IpAddr>,
    /// Those of further copies, which are connected and have had `ApplicationReplaced`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) replaced: BTreeSet<IpAddr>,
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
    /// Asterisk's ID for a channel that was recovered outside Stasis, where the sidecar does not choose it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) real_id: Option<String>,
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
    /// The present Asterisk sends no events of this bridge.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_no_events: bool,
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
    /// The Unix time at which a recording began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) started_at_ms: Option<u64>,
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
        Some(part_name(name, self.recoveries))
    }

    pub(crate) fn has_events(&self) -> bool {
        self.uri.contains(':')
    }
}

/// The name under which a recording goes on after so many recoveries.
pub(crate) fn part_name(name: &str, recoveries: u32) -> String {
    match recoveries {
        0 => name.to_owned(),
        count => format!("{name}.part{}", count.saturating_add(1)),
    }
}

impl Resource {
    pub(crate) fn text(&self, member: &str) -> &str {
        text(&self.snapshot, member)
    }

    pub(crate) fn is_phone(&self) -> bool {
        self.text("name").starts_with("PJSIP/")
    }

    fn technology(&self) -> &str {
        self.text("name").split('/').next().unwrap_or_default()
    }

    /// Whether it leads to a bot, and not to a person.
    pub(crate) fn is_media(&self) -> bool {
        self.is_media_over_tcp() || self.technology() == "UnicastRTP"
    }

    pub(crate) fn is_media_over_tcp(&self) -> bool {
        ["AudioSocket", "WebSocket"].contains(&self.technology())
    }

    /// Whether it is a channel in the dialplan, which the program has subscribed to or snoops on.
    pub(crate) fn is_outside_stasis(&self) -> bool {
        !self.is_in_stasis && self.creation.is_none() && self.snapshot.get("bridge_type").is_none()
    }

    /// The ID under which the present Asterisk has the channel.
    pub(crate) fn present_id(&self) -> String {
        match &self.real_id {
            Some(id) => id.clone(),
            None if self.is_recovered => format!("{}{CHANNEL_ID_SUFFIX}", self.text("id")),
            None => self.text("id").into(),
        }
    }

    /// That without the suffix: the tracker of calls knows the channel by it.
    pub(crate) fn tracked_id(&self) -> &str {
        match &self.real_id {
            Some(id) => id.strip_suffix(CHANNEL_ID_SUFFIX).unwrap_or(id),
            None => self.text("id"),
        }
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

/// What a takeover does with a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// The phone is put back into this application.
    Restored(&'a str),
    /// The phone is recovered in the dialplan, and the program keeps it under its old ID.
    Followed {
        /// A snoop channel is made again for it.
        is_snooped: bool,
        /// Its dialplan has passed an application. If the call starts again, the program gets it anew.
        has_left_stasis: bool,
    },
    /// The program loses it, because of this request or kind of channel.
    Unrestored(String),
    /// It is no phone, so the program loses its snoop on it.
    UnrestoredSnoop(String),
}

/// For each phone that a program knows, and each other channel that one snoops on, by the ID that the tracker of calls has.
pub fn verdicts<'a>(
    records: impl Iterator<Item = (&'a str, &'a Record)>,
) -> BTreeMap<&'a str, Verdict<'a>> {
    let resources = records.filter_map(|(uri, record)| match record {
        Record::Resource(resource) => Some((uri, &**resource)),
        _ => None,
    });
    let resources: BTreeMap<_, _> = resources.collect();
    let mut obstacles = obstacles(&resources);
    let snooped: BTreeSet<_> = resources.values().filter_map(|it| it.snooped()).collect();
    let verdicts = resources.iter().filter_map(|(uri, it)| {
        let is_snooped = it.is_outside_stasis() && snooped.contains(*uri);
        let is_restored = it.is_in_stasis && it.is_phone();
        let verdict = match obstacles.remove(*uri) {
            Some(obstacle) if is_snooped && !it.is_phone() => Verdict::UnrestoredSnoop(obstacle),
            Some(obstacle) if is_restored || is_snooped => Verdict::Unrestored(obstacle),
            None if is_restored => Verdict::Restored(&it.application),
            None if it.is_outside_stasis() && it.is_phone() => Verdict::Followed {
                is_snooped,
                has_left_stasis: it.snapshot["dialplan"]["app_name"] == "Stasis",
            },
            _ => return None,
        };
        Some((it.tracked_id(), verdict))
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
            obstacle.get_or_insert(format!("a channel of the type {}", resource.technology()));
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
            let target = resources.get(&*snooped).filter(|it| it.is_outside_stasis());
            if let Some(target) = target.filter(|it| !it.is_phone()) {
                let technology = target.technology();
                obstacle.get_or_insert(format!("a snoop on a channel of the type {technology}"));
            }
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
