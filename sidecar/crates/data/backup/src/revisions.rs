//! The last configurations with which this node's Asterisk ran well.

use std::sync::Arc;

use jiff::Timestamp;
use pbx_asterisk_config::{KeptFiles, Snapshot};
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use serde::Serialize;
use tokio::sync::watch;

const MAX_REVISIONS: usize = 5;

#[derive(Clone, Serialize)]
pub struct Revision {
    /// As `status.configHash` showed it.
    pub hash: String,
    /// When this node began to run with it.
    since: Timestamp,
    #[serde(skip)]
    sources: KeptFiles,
}

impl Revision {
    /// The user's files as a tar.gz, unless they are gone.
    pub async fn archive(self) -> Option<Arc<[u8]>> {
        super::on_disk_thread("revision", move || self.sources.archive()).await?
    }
}

/// The revisions, the newest first. Cheap to clone.
#[derive(Clone)]
pub struct Revisions(watch::Receiver<Vec<Revision>>);

impl Revisions {
    /// Starts the task that keeps each configuration that comes into use.
    pub fn follow(mut in_use: watch::Receiver<Option<Arc<Snapshot>>>) -> Self {
        let (list, revisions) = watch::channel(Vec::<Revision>::new());
        in_use.mark_changed();
        tokio::spawn(async move {
            while in_use.changed().await.is_ok() {
                let snapshot = in_use.latest_and_update();
                let Some(Snapshot {
                    hash,
                    sources: Some(sources),
                    ..
                }) = snapshot.as_deref()
                else {
                    continue;
                };
                list.send_modify(|list| {
                    list.retain(|revision| revision.hash != *hash);
                    list.insert(
                        0,
                        Revision {
                            hash: hash.clone(),
                            since: Timestamp::now(),
                            sources: sources.clone(),
                        },
                    );
                    list.truncate(MAX_REVISIONS);
                });
            }
        });
        Self(revisions)
    }

    /// Newest first.
    pub fn list(&self) -> Vec<Revision> {
        self.0.latest()
    }
}

#[cfg(test)]
#[path = "revisions_sample_tests.rs"]
mod sample_tests;
