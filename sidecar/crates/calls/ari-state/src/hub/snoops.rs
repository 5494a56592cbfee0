//! A snoop channel can be made again only if the hub knows what becomes of the channel that it listens to. So that channel has a record for as long,
//! also if it has left Stasis, or has never been there.

use serde_json::{Value, json};

use super::Hub;
use super::events::without_variables;
use super::tasks::{OnFailure, Step, Then};
use crate::record::{CHANNEL, Resource};
use crate::request::Request;

impl Hub {
    /// Asterisk has made the snoop channel `uri`. Returns the ID of the snooped channel, which the request may have named in another way.
    pub(super) fn on_snoop(&mut self, uri: &str, name: &str, application: &str) -> Option<String> {
        // `stasis_app_control_snoop` names it after that ID.
        let (real_id, _) = name.strip_prefix("Snoop/")?.rsplit_once('-')?;
        let id = self.known_id(real_id).to_owned();
        let snooped = format!("{CHANNEL}{id}");
        if !self.resources.contains_key(&snooped) {
            let channel = self.resource(&snooped)?;
            (channel.snapshot, channel.application) = (json!({"id": id}), application.into());
            let describe = Step(Request::new("GET", &["channels", &id]), OnFailure::Describe);
            self.run(&snooped, vec![describe], Then::Nothing);
        }
        self.snoops.insert((snooped, uri.into()));
        Some(id)
    }

    pub(super) fn on_described(&mut self, uri: &str, mut channel: Value) {
        self.translate(&mut channel);
        self.update(uri, |it| it.snapshot = without_variables(&channel));
    }

    pub(super) fn is_snooped(&self, uri: &str) -> bool {
        let mut later = self.snoops.range((uri.to_owned(), String::new())..);
        later.next().is_some_and(|(snooped, _)| snooped == uri)
    }

    /// The channel `uri` has ended.
    pub(super) fn forget_snoop(&mut self, uri: &str, channel: &Resource) {
        let Some(snooped) = channel.snooped() else {
            return;
        };
        self.snoops.remove(&(snooped.clone(), uri.into()));
        let is_unused =
            |it: &Resource| it.is_outside_stasis() && !it.is_subscribed && !it.is_recovered;
        if self.resources.get(&snooped).is_some_and(is_unused) && !self.is_snooped(&snooped) {
            self.remove(&snooped);
        }
    }
}
