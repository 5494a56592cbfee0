//! Bridges whose events the application does not get.
//!
//! Asterisk subscribes an application to a bridge only while one of its channels is in it. It also keeps the subscriptions to channels and bridges in one
//! table, by their IDs (`app_subscribe_bridge`), so a bridge that has the ID of one of its channels is never subscribed to.
//!
//! Accepted requests then stand in for `ChannelEnteredBridge` and `ChannelLeftBridge`, and the hub asks whether playbacks and recordings have ended.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::tasks::{OnFailure, Step, Then};
use super::{Hub, Now, id_of};
use crate::record::{BRIDGE, CHANNEL};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Polls {
    /// `None` while no bridge has a playback or a recording.
    pub(super) due_at: Option<Duration>,
    /// The bridges that had no events at the last poll. An activity may have ended since.
    bridges: BTreeSet<String>,
}

impl Polls {
    pub(super) fn schedule(&mut self, now: Now) {
        self.due_at.get_or_insert(now.monotonic + POLL_INTERVAL);
    }
}

impl Hub {
    /// A recovered channel has another ID in Asterisk.
    fn is_never_subscribed(&self, bridge: &str) -> bool {
        let namesake = self.resources.get(&format!("{CHANNEL}{}", id_of(bridge)));
        namesake.is_some_and(|it| !it.is_recovered)
            || self
                .resources
                .get(bridge)
                .is_some_and(|it| it.has_no_events)
    }

    /// Asterisk has accepted an `addChannel`.
    pub(super) fn enter_without_event(&mut self, channel: &str, bridge: &str) {
        self.leave_without_event(channel);
        let application = self.resources.get(channel).map(|it| it.application.clone());
        let Some(application) = application.filter(|_| self.is_never_subscribed(bridge)) else {
            return;
        };
        self.update(channel, |it| it.bridge = Some(id_of(bridge).into()));
        self.update(bridge, |it| {
            (it.application, it.has_no_events) = (application, true);
            if let Some(Value::Array(ids)) = it.snapshot.get_mut("channels") {
                ids.retain(|id| id != id_of(channel));
                ids.push(id_of(channel).into());
            }
        });
    }

    /// The channel was taken out of its bridge, or has left Stasis.
    pub(super) fn leave_without_event(&mut self, channel: &str) {
        let bridge = self
            .resources
            .get(channel)
            .and_then(|it| it.bridge.as_ref());
        let bridge = bridge.map(|id| format!("{BRIDGE}{id}"));
        if let Some(bridge) = bridge.filter(|it| self.is_never_subscribed(it)) {
            self.update(channel, |it| it.bridge = None);
            self.remove_member(&bridge, channel);
        }
    }

    /// An activity begins on this bridge, or a channel has left it.
    pub(super) fn watch_activities(&mut self, now: Now, bridge: &str) {
        let has_any = self
            .resources
            .get(bridge)
            .is_some_and(|it| !it.activities.is_empty());
        if has_any {
            self.polls.schedule(now);
        }
        if has_any && self.is_unsubscribed_now(bridge) {
            self.polls.bridges.insert(bridge.into());
        }
    }

    fn is_unsubscribed_now(&self, bridge: &str) -> bool {
        let is_empty = self
            .resources
            .get(bridge)
            .is_some_and(|it| it.members().next().is_none());
        is_empty || self.is_never_subscribed(bridge)
    }

    /// What has ended unseen must not go on after a failover.
    pub(super) fn poll_activities(&mut self, now: Now) {
        if self
            .polls
            .due_at
            .take_if(|at| *at <= now.monotonic)
            .is_none()
        {
            return;
        }
        let all = self.targets.values().filter(|it| it.starts_with(BRIDGE));
        let all: BTreeSet<_> = all.cloned().collect();
        let before = std::mem::take(&mut self.polls.bridges);
        for uri in all {
            self.watch_activities(now, &uri);
            let is_due = before.contains(&uri) || self.is_unsubscribed_now(&uri);
            let is_busy =
                self.phases.contains_key(&uri) || self.tasks.values().any(|it| it.uri == uri);
            let Some(bridge) = self.resources.get(&uri).filter(|_| is_due && !is_busy) else {
                continue;
            };
            let activities = bridge.activities.iter().filter(|it| it.has_events());
            let steps = activities
                .map(|it| Step(it.own_request("GET"), OnFailure::EndedUnseen(it.real_uri())));
            self.run(&uri, steps.collect(), Then::Nothing);
        }
    }

    pub(super) fn remove_member(&mut self, bridge: &str, channel: &str) {
        self.update(bridge, |it| {
            if let Some(Value::Array(ids)) = it.snapshot.get_mut("channels") {
                ids.retain(|id| id != id_of(channel));
            }
        });
    }
}
