//! What the nodes tell each other of their configurations: which one a standby runs, and which one the active waits for.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_core::{BootTime, Seat};

use super::run::{BOOT_TIMEOUT, SENSORS_TIMEOUT};

/// How often a node repeats its word.
const INTERVAL: Duration = Duration::from_secs(8);
/// How long a peer's word is valid.
const LIFETIME: Duration = Duration::from_secs(30);
/// For so long the active may differ from a standby without being ahead of it: it has yet to hear of a trial, or to end its reload.
const FETCH_DELAY: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Peers {
    /// By node, the hash that it has last announced, and when.
    heard: BTreeMap<String, (String, BootTime)>,
    /// The active at this node's last word, unless it was itself, and the time of that word.
    said: Option<(Option<Seat>, BootTime)>,
    behind_since: Option<BootTime>,
}

impl Peers {
    pub(super) fn on_heard(&mut self, now: BootTime, node: &str, hash: &str) {
        self.heard.insert(node.to_owned(), (hash.to_owned(), now));
    }

    /// The nodes whose last word was `hash`.
    pub(super) fn running<'a>(&'a self, hash: &'a str) -> impl Iterator<Item = &'a str> {
        let all = self.heard.iter();
        all.filter_map(move |(node, (heard, _))| (heard == hash).then_some(node.as_str()))
    }

    pub(super) fn have_verified(&self, now: BootTime, hash: &str) -> bool {
        let mut heard = self.heard.values();
        heard.any(|(heard, at)| heard == hash && now.since(*at) < LIFETIME)
    }

    /// Whether no standby has been heard for longer than a trial takes.
    pub(super) fn are_absent(&self, now: BootTime) -> bool {
        let longest_trial = INTERVAL + BOOT_TIMEOUT + SENSORS_TIMEOUT;
        let mut heard = self.heard.values();
        heard.all(|(_, at)| now.since(*at) > longest_trial)
    }

    /// Whether this node is to speak now. A new active hears it at once.
    pub(super) fn take_turn(&mut self, now: BootTime, active: Option<Seat>) -> bool {
        let is_due = (self.said).is_none_or(|(to, at)| to != active || now.since(at) >= INTERVAL);
        if is_due {
            self.said = Some((active, now));
        }
        is_due
    }

    /// Whether this standby is to ask for the active's configuration now.
    pub(super) fn take_fetch(&mut self, now: BootTime, is_behind: bool) -> bool {
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        let is_due = |since: &mut BootTime| now.since(*since) >= FETCH_DELAY;
        self.behind_since.take_if(is_due).is_some()
    }

    /// Returns whether there is a word to take back.
    pub(super) fn take_back(&mut self) -> bool {
        self.said.take().is_some()
    }

    pub(super) fn next_turn(&self) -> Option<BootTime> {
        self.said.map(|(_, at)| at.after(INTERVAL))
    }
}
