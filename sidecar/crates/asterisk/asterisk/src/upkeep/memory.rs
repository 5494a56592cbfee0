//! What only Asterisk's memory holds, and a planned move takes along: the globals that were set at run time, and the pauses of queues' static members.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use pbx_asterisk_config::{LoadTime, Source};
use serde::{Deserialize, Serialize};

use super::globals::{self, Globals};
use crate::ami_client::{Ami, AmiError, Message};
use crate::queue_log::QueueLog;

/// It travels between sidecars as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Memory {
    /// Of the dialplan that the globals belong to.
    dialplan_hash: String,
    globals: Globals,
    members: BTreeSet<Member>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Member {
    queue: String,
    interface: String,
    /// Its reason, which may be empty.
    pause: Option<String>,
}

impl Memory {
    /// Whether there is nothing to take along.
    pub fn is_empty(&self) -> bool {
        self.globals.is_empty() && self.members.is_empty()
    }

    pub(super) fn has_global(&self, name: &str) -> bool {
        self.globals.contains_key(name)
    }

    /// Leaves out the globals that are as the files have `loaded` them, or would now: the successor's files may be newer, or have values of its own.
    pub(super) async fn read(
        ami: &Ami,
        files: &LoadTime,
        loaded: &Globals,
    ) -> Result<Self, AmiError> {
        let is_loaded = |name: &str, value: &str| loaded.get(name).is_some_and(|it| it == value);
        let mut globals = globals::read(ami, is_loaded).await?;
        globals.retain(|name, value| !is_loaded(name, value));
        for (name, it) in &files.globals {
            if it.source < Source::Outside
                && globals.contains_key(name)
                && globals::evaluate(ami, it).await?.as_ref() == globals.get(name)
            {
                globals.remove(name);
            }
        }
        globals::tidy(ami).await?;
        Ok(Self {
            dialplan_hash: files.dialplan_hash.clone(),
            globals,
            members: static_members(ami).await?,
        })
    }

    /// Gives it to an Asterisk, and returns what undoes that.
    pub(super) async fn write(
        &mut self,
        ami: &Ami,
        files: &LoadTime,
        mut queue_log: QueueLog,
    ) -> Result<Self, AmiError> {
        let own = globals::read(ami, |name, _| !self.has_global(name)).await?;
        // As at a reload, the lines of a changed dialplan count.
        if self.dialplan_hash != files.dialplan_hash {
            self.globals.retain(|name, _| !own.contains_key(name));
            self.dialplan_hash.clone_from(&files.dialplan_hash);
        }
        try_join_all(
            self.globals
                .iter()
                .map(|(name, value)| globals::set(ami, name, value)),
        )
        .await?;
        let own_members = static_members(ami).await?;
        let mut members = BTreeSet::new();
        for wanted in self.members.difference(&own_members) {
            let is_same =
                |it: &&Member| (&it.queue, &it.interface) == (&wanted.queue, &wanted.interface);
            if let Some(former) = own_members.iter().find(is_same) {
                queue_log.pause(ami).await;
                if let Err(error) = wanted.write(ami).await {
                    tracing::warn!(queue = wanted.queue, %error, "a queue's member keeps its former state");
                }
                members.insert(former.clone());
            }
        }
        queue_log.resume(ami).await;
        let former = |name: &String| (name.clone(), own.get(name).cloned().unwrap_or_default());
        Ok(Self {
            dialplan_hash: files.dialplan_hash.clone(),
            globals: self.globals.keys().map(former).collect(),
            members,
        })
    }
}

impl Member {
    fn of(entry: &Message) -> Option<Self> {
        let reason = entry.get("PausedReason").unwrap_or_default();
        Some(Self {
            queue: entry.get("Queue")?.into(),
            interface: entry.get("Location")?.into(),
            pause: (entry.get("Paused")? == "1").then(|| reason.into()),
        })
    }

    async fn write(&self, ami: &Ami) -> Result<(), AmiError> {
        let headers = [
            ("Queue", &*self.queue),
            ("Interface", &self.interface),
            ("Paused", &self.pause.is_some().to_string()),
            ("Reason", self.pause.as_deref().unwrap_or_default()),
        ];
        ami.action("QueuePause", &headers).await.map(drop)
    }
}

async fn static_members(ami: &Ami) -> Result<BTreeSet<Member>, AmiError> {
    let entries = match ami.action("QueueStatus", &[]).await {
        Err(error) if error.is_unknown_command() => Vec::new(),
        listed => listed?.entries,
    };
    let members = entries
        .iter()
        .filter(|it| it.get("Membership") == Some("static"));
    Ok(members.filter_map(Member::of).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn memory_of_a_released_version() {
        let sample = include_str!("samples/0.6.0/memory.json");
        let memory: super::Memory = serde_json::from_str(sample).unwrap();
        assert_eq!(serde_json::to_string(&memory).unwrap(), sample.trim_end());
    }
}
