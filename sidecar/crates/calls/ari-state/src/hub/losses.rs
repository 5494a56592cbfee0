//! Counts each recovered call once whose media, snoop or control has not come back. What is known to be lost beforehand is counted by the tracker of calls,
//! from [`crate::record::verdicts`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Effect, Hub, Now};
use crate::record::Resource;
use crate::request::Request;

pub(super) const NOT_IN_STASIS: &str = "a phone has not entered its application again";
pub(super) const NOT_MADE: &str = "a bot's channel or a snoop could not be made again";
pub(super) const NOT_MUTED: &str = "a party could not be muted again";
pub(super) const NOT_BRIDGED: &str = "a channel could not enter its bridge again";
pub(super) const NOT_RECORDED: &str = "a recording could not go on";
pub(super) const NOT_JOINED: &str = "a recording's file lacks a part";
pub(super) const NO_RELAY: &str = "the port for a bot's RTP could not be opened again";
pub(super) const CLOSED_BY_BOT: &str = "a bot has closed its new connection";
pub(super) const ENDED_BY_PROGRAM: &str =
    "the program has hung up when its bot lost the connection";

const FORGOTTEN: &str = "the program has started anew, and has not asked for the call";

/// A program connects within this time after it has read the API's description, and asks for its calls within this time after that.
const START_TIME: Duration = Duration::from_secs(5);
/// A bot that takes no second connection for a call closes it, or has the call ended, within this time.
const REFUSAL_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The phones whose calls are counted. They stay after their calls, whose recordings may end later; only recovered ones get here.
    counted: BTreeSet<String>,
    /// The channels whose bots have got a new connection, and until when its end counts as a refusal.
    reconnected: BTreeMap<String, Duration>,
    /// The phones of each recording that has gone on, by its URI.
    recorded: BTreeMap<String, Vec<String>>,
    /// When a program has last read the API's description, as the libraries do that are made from it when they start.
    api_read_at: Option<Duration>,
    /// The phones of such a program that it has not named yet, and when they count as lost to it.
    unclaimed: BTreeMap<String, Duration>,
}

impl Losses {
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.unclaimed.values().copied().min()
    }

    pub(super) fn note_recording(&mut self, uri: &str, phones: Vec<String>) {
        self.recorded.insert(uri.into(), phones);
    }

    /// For a recording that has ended.
    pub(super) fn phones_of_recording(&mut self, uri: &str) -> Vec<String> {
        self.recorded.remove(uri).unwrap_or_default()
    }

    pub(super) fn forget(&mut self, uri: &str) {
        self.reconnected.remove(uri);
        self.unclaimed.remove(uri);
    }
}

impl Hub {
    /// A client has read the API's description.
    pub fn on_api_read(&mut self, now: Now) {
        self.losses.api_read_at = Some(now.monotonic);
    }

    /// The application's program has connected for the first time since a takeover.
    pub(super) fn on_program_back(&mut self, now: Now, application: &str) {
        let api_read_at = self.losses.api_read_at;
        if api_read_at.is_some_and(|at| now.monotonic <= at + START_TIME) {
            let channels = self.channels_of(application);
            let phones = channels.filter(|(_, it)| it.is_recovered && it.is_phone());
            let phones: Vec<_> = phones.map(|(uri, _)| uri.clone()).collect();
            let until = now.monotonic + START_TIME;
            let phones = phones.into_iter().map(|uri| (uri, until));
            self.losses.unclaimed.extend(phones);
        }
    }

    /// A program knows the calls that it names or lists.
    pub(super) fn note_claims(&mut self, request: &Request) {
        if self.losses.unclaimed.is_empty() {
            return;
        }
        if let ("GET", ["bridges" | "channels"] | ["applications", ..]) =
            (&*request.method, &request.segments()[..])
        {
            self.losses.unclaimed.clear();
        }
        for uri in self.named_by(request) {
            for phone in self.phones_with(&uri) {
                self.losses.unclaimed.remove(&phone);
            }
        }
    }

    pub(super) fn report_unclaimed(&mut self, now: Now) {
        let unclaimed = &mut self.losses.unclaimed;
        let due = unclaimed.extract_if(.., |_, at| *at <= now.monotonic);
        for (uri, _) in due.collect::<Vec<_>>() {
            self.report(&uri, FORGOTTEN);
        }
    }

    /// The phones that a channel or a bridge serves: those in the bridge, and those that a snoop channel there listens to.
    pub(super) fn phones_with(&self, uri: &str) -> Vec<String> {
        let members = self
            .resources
            .get(uri)
            .into_iter()
            .flat_map(Resource::members);
        let channels = members.chain(self.bridged_with(uri));
        let parties = channels.map(|uri| {
            self.resources
                .get(&uri)
                .and_then(Resource::snooped)
                .unwrap_or(uri)
        });
        parties
            .filter(|it| self.resources.get(it).is_some_and(Resource::is_phone))
            .collect()
    }

    /// Counts the call of this channel or bridge. Without a phone there is none, or it is counted as lost.
    pub(super) fn report(&mut self, uri: &str, reason: &'static str) {
        self.report_phones(self.phones_with(uri), reason);
    }

    pub(super) fn report_phones(&mut self, phones: Vec<String>, reason: &'static str) {
        if !phones.is_empty() && !phones.iter().any(|it| self.losses.counted.contains(it)) {
            self.effects.push(Effect::Unrestored(reason));
        }
        self.losses.counted.extend(phones);
    }

    /// The last step of a resource's restoration is done.
    pub(super) fn on_restored(&mut self, now: Now, uri: &str) {
        if self
            .resources
            .get(uri)
            .is_some_and(Resource::is_media_over_tcp)
        {
            self.losses
                .reconnected
                .insert(uri.into(), now.monotonic + REFUSAL_TIME);
        }
    }

    /// Whether it is the channel of a bot that has not shown yet that it takes its new connection.
    fn is_reconnecting(&self, now: Now, uri: &str) -> bool {
        let is_restoring = self.phases.contains_key(uri)
            && self
                .resources
                .get(uri)
                .is_some_and(Resource::is_media_over_tcp);
        is_restoring
            || self
                .losses
                .reconnected
                .get(uri)
                .is_some_and(|until| now.monotonic < *until)
    }

    /// The channel leaves its bridge, or Stasis.
    pub(super) fn on_media_ended(&mut self, now: Now, uri: &str) {
        if self.is_reconnecting(now, uri) {
            self.report(uri, CLOSED_BY_BOT);
        }
    }

    /// The phones of the call, if the request hangs up one of its channels while its bot is reconnecting. A bot's channel that the program takes
    /// out of its bridge has not been refused.
    pub(super) fn call_ended_for_media(&mut self, now: Now, request: &Request) -> Vec<String> {
        let target = self.target_of(request).filter(|_| request.method != "GET");
        let Some(target) = target else {
            return Vec::new();
        };
        match request.segments()[..] {
            ["channels", _] if request.method == "DELETE" => {
                let members = self.bridged_with(&target);
                if members.iter().any(|it| self.is_reconnecting(now, it)) {
                    let phones = self.phones_with(&target);
                    self.losses
                        .reconnected
                        .retain(|it, _| !members.contains(it));
                    return phones
                        .into_iter()
                        .filter(|it| !self.losses.counted.contains(it))
                        .collect();
                }
            }
            ["bridges", _] if request.method == "DELETE" => {
                let members = self
                    .resources
                    .get(&target)
                    .into_iter()
                    .flat_map(Resource::members);
                for uri in members {
                    self.losses.reconnected.remove(&uri);
                }
            }
            ["bridges", _, "removeChannel"] => {
                for uri in self.named_in_parameters(request) {
                    self.losses.reconnected.remove(&uri);
                }
            }
            _ => {}
        }
        Vec::new()
    }
}
