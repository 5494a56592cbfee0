//! The calls of this node's Asterisk: how many there are, how it is closed to new ones, how they are hung up, and whether somebody else has closed it.
//!
//! `core stop gracefully` answers new INVITE and OPTIONS with 503, still takes REGISTER (200; measured with 22.10.1), and ends
//! Asterisk about 1.5 s after its last call. Its own AMI session gets no answer before that; every other one gets "Asterisk is shutting down", which
//! confirms that it is closed (`ast_shutting_down` in main/manager.c). Nothing here reopens it; only its console can, by `core abort shutdown`.
//! `core stop when convenient` refuses nothing until the last call has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pbx_support::clock::coalescing_timer::sleep_coalesced;
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use super::ami_client::{Ami, AmiError, Events, Message, Subscription};
use super::{AMI_TIMEOUT, BuiltConfig, responses};

const CONFIRM_RETRY: Duration = Duration::from_millis(5);
/// No event announces a shutdown or its end. Asterisk logs each action that it refuses, and registers its trunks a second after a restart.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STOP_GRACEFULLY: [(&str, &str); 1] = [("Command", "core stop gracefully")];
/// A ringing caller gets 503 for it, at which a provider tries its next destination.
const CONGESTION: (&str, &str) = ("Cause", "42");
/// Another thread sends the BYE, after the channel has gone.
const HANGUP_TIME: Duration = Duration::from_millis(100);
const RECOVERED_DRIVERS: [&str; 2] = ["PJSIP", "Local"];
/// The channels that Asterisk or an ARI program adds to their calls.
#[rustfmt::skip]
const ADDED_DRIVERS: [&str; 8] = ["CBAnn", "CBRec", "Announcer", "Recorder", "Snoop", "UnicastRTP", "AudioSocket", "WebSocket"];
/// Nothing tells whether a person or a bot is behind these.
const MEDIA_DRIVERS: [&str; 4] = ["UnicastRTP", "AudioSocket", "WebSocket", "Local"];
/// A recovery starts them again from the beginning.
const RECORDING_APPLICATIONS: [&str; 3] = ["VoiceMail", "VoiceMailMain", "Record"];
const HANGUPS: Subscription = Subscription {
    events: &["Hangup"],
    classes: &["call"],
    excluded: None,
    capacity: 1024,
};

/// The channels of the calls that are left, by unique id, with the call that each belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallSet {
    channels: BTreeMap<String, String>,
    /// The bridge of each channel that was in one when the list was made.
    bridges: BTreeMap<String, String>,
    /// The channels that an ARI program has added to its calls.
    of_programs: BTreeSet<String>,
    /// The bridges that have only media channels and Local ones. One of those may be a person behind a gateway.
    media_bridges: BTreeSet<String>,
    /// The channels whose phones or programs now talk to another node. Nobody hangs these up.
    moved: BTreeSet<String>,
}

impl CallSet {
    /// Parses the entries of `CoreShowChannels`. If their format is unknown, each counts as a call, so that no call is cut. The channels sensor reads
    /// the same list and reports the unknown format.
    pub fn of(entries: &[Message]) -> Self {
        let channels = match responses::channels(entries) {
            Ok(channels) => channels
                .iter()
                .map(|one| (one.unique_id.to_owned(), one.linked_id.to_owned()))
                .collect(),
            Err(_) => (0..entries.len())
                .map(|number| (number.to_string(), number.to_string()))
                .collect(),
        };
        let bridges = entries.iter().filter_map(|entry| {
            let bridge = entry.get("BridgeId").filter(|bridge| !bridge.is_empty())?;
            Some((entry.get("Uniqueid")?.to_owned(), bridge.to_owned()))
        });
        Self {
            channels,
            bridges: bridges.collect(),
            of_programs: added_by_programs(entries),
            media_bridges: media_bridges(entries),
            moved: BTreeSet::new(),
        }
    }

    /// Stops counting the calls that move to another node, and the channels of ARI programs, which follow the role. `legs_of` has the number of phones in such a call, for the unique id of its first channel.
    /// Linked ids would not do: the members of a conference share one, and each moves or stays by itself.
    pub fn leave_out(&mut self, legs_of: impl Fn(&str) -> Option<usize>) {
        let conversations: BTreeSet<&String> = (self.bridges.iter())
            .filter(|(id, _)| legs_of(id).is_some_and(|legs| legs > 1))
            .map(|(_, bridge)| bridge)
            .collect();
        let is_moving = |id: &String, _: &mut String| {
            let bridge = self.bridges.get(id);
            legs_of(id).is_some() || bridge.is_some_and(|bridge| conversations.contains(bridge))
        };
        let moved = self.channels.extract_if(.., is_moving);
        self.moved.extend(moved.map(|(id, _)| id));
        self.leave_out_programs();
    }

    /// The channels of such a bridge are a call, until only one is left.
    fn leave_out_programs(&mut self) {
        let media_bridge = |id| {
            self.bridges
                .get(id)
                .filter(|it| self.media_bridges.contains(*it))
        };
        let has_partner = |id| {
            let mut others = self.channels.keys().filter(|it| *it != id);
            media_bridge(id).is_some_and(|bridge| others.any(|it| media_bridge(it) == Some(bridge)))
        };
        let left = self.of_programs.iter().filter(|id| !has_partner(id));
        for id in left.cloned().collect::<Vec<_>>() {
            self.of_programs.remove(&id);
            self.moved.extend(self.channels.remove(&id).map(|_| id));
        }
    }

    /// Whether only channels of calls that have moved keep Asterisk from ending.
    pub fn has_only_moved(&self) -> bool {
        self.channels.is_empty() && !self.moved.is_empty()
    }

    /// A channel ended.
    pub fn on_hangup(&mut self, unique_id: &str) {
        self.channels.remove(unique_id);
        self.moved.remove(unique_id);
        self.leave_out_programs();
    }

    /// Calls, not channels: both legs of one have the same linked id.
    pub fn count(&self) -> u32 {
        let calls: BTreeSet<&String> = self.channels.values().collect();
        u32::try_from(calls.len()).unwrap_or(u32::MAX)
    }
}

/// The calls that a recovery would disturb, as far as their channels show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FragileCalls {
    /// All calls, also those that are not fragile.
    pub of_all: u32,
    /// No channel is up.
    pub unanswered: u32,
    /// A message is being recorded, or a mailbox is open, whose deletions Asterisk saves only at the end.
    pub in_voicemail: u32,
    /// A party has another channel driver than PJSIP, or there is no party.
    pub not_over_pjsip: u32,
    /// An ARI program controls a channel, which may be of any driver.
    pub has_application: bool,
}

fn driver(entry: &Message) -> &str {
    let name = entry.get("Channel").unwrap_or_default();
    name.split('/').next().unwrap_or_default()
}

fn is_in_stasis(entry: &Message) -> bool {
    entry.get("Application") == Some("Stasis")
}

/// The unique ids of the channels in Stasis that are no phone's, with both halves of a Local channel. A phone behind that has a channel of its own.
fn added_by_programs(entries: &[Message]) -> BTreeSet<String> {
    fn without_half(entry: &Message) -> &str {
        let name = entry.get("Channel").unwrap_or_default();
        name.rsplit_once(';').map_or(name, |(pair, _)| pair)
    }
    let in_stasis = entries.iter().filter(|it| is_in_stasis(it));
    let added = in_stasis.filter(|it| driver(it) == "Local" || ADDED_DRIVERS.contains(&driver(it)));
    let names: BTreeSet<&str> = added.map(without_half).collect();
    let all = entries.iter().filter(|it| names.contains(without_half(it)));
    all.filter_map(|it| it.get("Uniqueid"))
        .map(str::to_owned)
        .collect()
}

fn media_bridges(entries: &[Message]) -> BTreeSet<String> {
    let bridges = |is_media: bool| -> BTreeSet<&str> {
        let members = entries
            .iter()
            .filter(|it| MEDIA_DRIVERS.contains(&driver(it)) == is_media);
        members.filter_map(|it| it.get("BridgeId")).collect()
    };
    let (with_media, with_others) = (bridges(true), bridges(false));
    with_media
        .difference(&with_others)
        .map(|it| (*it).to_owned())
        .collect()
}

impl FragileCalls {
    /// Counts each call of the entries of `CoreShowChannels` once.
    pub fn of(entries: &[Message]) -> Self {
        let all = CallSet::of(entries);
        let mut calls: BTreeMap<&String, Vec<&Message>> = BTreeMap::new();
        for entry in entries {
            let id = entry.get("Uniqueid").or(entry.get("Channel"));
            if let Some(call) = id.and_then(|id| all.channels.get(id)) {
                calls.entry(call).or_default().push(entry);
            }
        }
        let mut fragile = Self {
            of_all: all.count(),
            has_application: entries.iter().any(is_in_stasis),
            ..Self::default()
        };
        for channels in calls.values() {
            let values = |name| {
                channels
                    .iter()
                    .map(move |it| it.get(name).unwrap_or_default())
            };
            let drivers = || channels.iter().map(|it| driver(it));
            if drivers().any(|it| !RECOVERED_DRIVERS.contains(&it) && !ADDED_DRIVERS.contains(&it))
                || drivers().all(|it| it == "Local")
                || channels.len() > 1 && drivers().all(|it| MEDIA_DRIVERS.contains(&it))
            {
                fragile.not_over_pjsip += 1;
            } else if values("ChannelStateDesc").all(|it| it != "Up") {
                fragile.unanswered += 1;
            } else if values("Application").any(|it| RECORDING_APPLICATIONS.contains(&it)) {
                fragile.in_voicemail += 1;
            }
        }
        fragile
    }
}

/// An Asterisk that takes no new calls any more, and ends with its last one.
pub struct Draining {
    hangups: Events,
    /// The calls that are left.
    pub calls: CallSet,
}

impl Draining {
    /// Waits for the end of a channel; `None` when Asterisk has gone.
    pub async fn next(&mut self) -> Option<u32> {
        let hangup = self.hangups.next().await?;
        self.calls
            .on_hangup(hangup.get("Uniqueid").unwrap_or_default());
        Some(self.calls.count())
    }
}

/// What [`watch_shutdown`] has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownEvent {
    /// Asterisk is not shutting down.
    TakesCalls,
    /// It is shutting down.
    RefusesCalls,
    /// It has executed itself again (`core restart`), which its guard does not see, and takes calls.
    Restarted,
}

/// Irreversibly closes Asterisk to new calls, and returns once that is confirmed; `None` if it was closed before, so that its calls cannot be listed.
/// After an error its state is unknown, so the caller must stop it.
pub async fn close(
    built_config: &BuiltConfig,
    deadline: Duration,
) -> Result<Option<Draining>, AmiError> {
    match tokio::time::timeout(deadline, close_unbounded(built_config, deadline)).await {
        Ok(Err(error)) if error.is_shutting_down() => Ok(None),
        Ok(closed) => closed.map(Some),
        Err(_) => Err(AmiError::TimedOut {
            action: "core stop gracefully".to_owned(),
            deadline,
        }),
    }
}

/// Closes a draining Asterisk again when its shutdown was aborted, or was a restart. Drop the future when the process is gone.
pub async fn keep_closed(built_config: BuiltConfig) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(ami) = built_config.connect_without_events(POLL_INTERVAL).await {
            tracing::warn!(
                "the draining Asterisk takes calls again: closing it, since another node serves"
            );
            // It is answered when the last call has ended, or never.
            let _ = ami.action("Command", &STOP_GRACEFULLY).await;
        }
    }
}

/// Reports whether Asterisk is shutting down, at first and at each change. Drop the future when the process is gone.
pub async fn watch_shutdown<E>(
    built_config: BuiltConfig,
    events: mpsc::Sender<E>,
    wrap: fn(ShutdownEvent) -> E,
) {
    let (mut connection, mut last, mut is_gone) = (None::<Events>, None, false);
    loop {
        // That session ends with its Asterisk, so a restart between two polls is noticed.
        let answer = async {
            let session = match connection.take() {
                Some(session) => session,
                None => (built_config.subscribe(AMI_TIMEOUT, Subscription::default())).await?,
            };
            connection.insert(session).ping().await
        };
        let answer = answer.await;
        let event = match answer {
            Ok(()) if std::mem::take(&mut is_gone) => Some(ShutdownEvent::Restarted),
            Ok(()) => Some(ShutdownEvent::TakesCalls),
            Err(error) if error.is_shutting_down() => Some(ShutdownEvent::RefusesCalls),
            Err(AmiError::Lost { .. } | AmiError::Connect { .. }) => {
                (connection, is_gone) = (None, last.is_some());
                None
            }
            // The sensors judge an Asterisk that hangs.
            Err(_) => None,
        };
        if let Some(event) = event.filter(|event| last.replace(*event) != Some(*event)) {
            let _ = events.send(wrap(event)).await;
        }
        sleep_coalesced(POLL_INTERVAL).await;
    }
}

/// How many calls there are.
pub async fn count(ami: &Ami) -> Result<u32, AmiError> {
    Ok(list_calls(ami).await?.count())
}

/// The same without the channels that only serve a call, and may have a linked id of their own.
pub async fn count_with_parties(ami: &Ami) -> Result<u32, AmiError> {
    let mut entries = ami.action("CoreShowChannels", &[]).await?.entries;
    entries.retain(|it| !ADDED_DRIVERS.contains(&driver(it)));
    Ok(CallSet::of(&entries).count())
}

/// Asks Asterisk for its calls that a recovery would disturb.
pub async fn fragile_calls(ami: &Ami) -> Result<FragileCalls, AmiError> {
    Ok(FragileCalls::of(
        &ami.action("CoreShowChannels", &[]).await?.entries,
    ))
}

/// Hangs up each channel once, so that its `h` runs to the end, and returns their number when none is left.
pub async fn hang_up_all(built_config: &BuiltConfig) -> Result<usize, AmiError> {
    let (ami, mut hung_up) = (built_config.sequential_ami(), BTreeSet::new());
    loop {
        let calls = CallSet::of(&ami.action("CoreShowChannels", &[]).await?.entries);
        let is_over = calls.channels.is_empty();
        for id in calls.channels.into_keys() {
            if hung_up.insert(id.clone()) {
                // It may have ended with its partner.
                let _ = ami.action("Hangup", &[("Channel", &id), CONGESTION]).await;
            }
        }
        if !hung_up.is_empty() {
            tokio::time::sleep(HANGUP_TIME).await;
        }
        if is_over {
            return Ok(hung_up.len());
        }
    }
}

async fn list_calls(ami: &Ami) -> Result<CallSet, AmiError> {
    let channels = ami.action("CoreShowChannels", &[]).await?;
    Ok(CallSet::of(&channels.entries))
}

async fn close_unbounded(
    built_config: &BuiltConfig,
    deadline: Duration,
) -> Result<Draining, AmiError> {
    let hangups = built_config.subscribe(deadline, HANGUPS).await?;
    let ami = built_config.connect_without_events(deadline).await?;
    let closer = built_config.connect_alone(deadline).await?;
    let calls = list_calls(&ami).await?;
    spawn_local(async move {
        // It is answered when the last call has ended, or never.
        let _ = closer.action("Command", &STOP_GRACEFULLY).await;
    });
    loop {
        match ami.action("Ping", &[]).await {
            Err(error) if error.is_shutting_down() => break,
            Err(error) => return Err(error),
            Ok(_) => tokio::time::sleep(CONFIRM_RETRY).await,
        }
    }
    Ok(Draining { hangups, calls })
}

#[cfg(test)]
mod tests {
    use super::super::ami_client::read_messages;
    use super::*;

    fn channel(name: &str, unique_id: &str, linked_id: &str) -> String {
        format!(
            "Event: CoreShowChannel\r\nChannel: {name}\r\nUniqueid: {unique_id}\r\nLinkedid: {linked_id}\r\n\r\n"
        )
    }

    #[test]
    fn both_legs_are_one_call_and_it_ends_with_the_last() {
        let text = channel("PJSIP/1", "a", "call-1")
            + &channel("PJSIP/2", "b", "call-1")
            + &channel("PJSIP/3", "c", "call-2");
        let mut calls = CallSet::of(&read_messages(&text));
        assert_eq!(calls.count(), 2);
        calls.on_hangup("a");
        calls.on_hangup("unknown");
        assert_eq!(calls.count(), 2);
        calls.on_hangup("b");
        assert_eq!(calls.count(), 1);
    }

    #[test]
    fn a_moved_call_takes_its_partner_along_but_no_member_of_its_conference() {
        let bridged = |id: &str, bridge: &str| {
            channel("PJSIP/1", id, bridge)
                .replace("Linkedid", &format!("BridgeId: {bridge}\r\nLinkedid"))
        };
        let text = [("a", "talk"), ("b", "talk"), ("c", "room"), ("d", "room")]
            .map(|(id, bridge)| bridged(id, bridge))
            .concat();
        let mut calls = CallSet::of(&read_messages(&text));
        calls.leave_out(|id| BTreeMap::from([("a", 2), ("c", 1)]).get(id).copied());
        assert_eq!((calls.count(), calls.has_only_moved()), (1, false));
        calls.on_hangup("d");
        assert_eq!((calls.count(), calls.has_only_moved()), (0, true));
    }

    /// What a drain waits for, among channels with a name, an application and a bridge. Each has its name as its id.
    fn draining(channels: &[(&str, &str, &str)]) -> CallSet {
        let text = channels.iter().map(|(name, application, bridge)| {
            let fields = format!("Application: {application}\r\nBridgeId: {bridge}\r\nLinkedid");
            channel(name, name, name).replace("Linkedid", &fields)
        });
        let mut calls = CallSet::of(&read_messages(&text.collect::<String>()));
        calls.leave_out(|_| None);
        calls
    }

    #[test]
    fn a_drain_waits_for_no_channel_that_only_an_ari_program_would_end() {
        let mut calls = draining(&[
            ("PJSIP/caller", "Stasis", "room"),
            ("UnicastRTP/listens", "Stasis", "room"),
            ("UnicastRTP/speaks", "Stasis", "room"),
            ("Local/600@office-01;1", "Stasis", "room"),
            ("Local/600@office-01;2", "Echo", ""),
            ("Snoop/caller", "Stasis", "transcript"),
            ("AudioSocket/writes", "Stasis", "transcript"),
            ("WebSocket/browser", "Echo", ""),
        ]);
        assert_eq!(calls.count(), 2);
        calls.on_hangup("PJSIP/caller");
        calls.on_hangup("WebSocket/browser");
        assert!(calls.has_only_moved());
    }

    #[test]
    fn a_drain_waits_for_a_bridge_without_a_phone_until_one_channel_is_left() {
        for partner in ["AudioSocket/bot", "Local/600@office-01;1"] {
            let mut calls = draining(&[
                ("AudioSocket/person", "Stasis", "room"),
                (partner, "Stasis", "room"),
            ]);
            assert!(!calls.has_only_moved(), "{partner}");
            calls.on_hangup("AudioSocket/person");
            assert!(calls.has_only_moved(), "{partner}");
        }
    }

    #[test]
    fn two_media_channels_are_a_call_that_is_not_over_pjsip() {
        let text = channel("AudioSocket/person", "a", "a")
            + &channel("UnicastRTP/bot", "b", "a")
            + &channel("UnicastRTP/alone", "c", "c");
        assert_eq!(FragileCalls::of(&read_messages(&text)).not_over_pjsip, 1);
    }

    #[test]
    fn a_message_leaves_no_call_behind() {
        let text = channel("Message/ast_msg_queue", "a", "a");
        assert_eq!(CallSet::of(&read_messages(&text)).count(), 0);
    }

    #[test]
    fn an_unreadable_channel_may_be_a_call() {
        let entries = read_messages("Event: CoreShowChannel\r\nName: PJSIP/1\r\n\r\n");
        assert_eq!(CallSet::of(&entries).count(), 1);
    }
}
