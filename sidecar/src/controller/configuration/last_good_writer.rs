//! The active saves each configuration that serves in a Secret, in case all pods are lost while the user's files are refused. Kubernetes only.
//!
//! Each new active writes it again. It cannot know what the Secret has: kubelet's mount may be a minute old.

use std::time::Duration;

use jiff::Timestamp;
use pbx_asterisk::BuiltConfig;
use pbx_asterisk_config::{Snapshot, compress, pack};
use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::backoff::Backoff;
use pbx_crds::error_chain::chain;
use pbx_crds::last_good::LIMIT_BYTES;
use pbx_crds::report::Problem;
use tokio::task::spawn_blocking;

use super::Change;
use super::ConfigurationEvent;
use crate::controller::api::server::ApiServer;
use crate::controller::context::Context;
use crate::controller::{TaskEvent, now};
use crate::kubernetes::last_good::{self as secret, SavedConfig};

/// How long a configuration must serve before it is saved: a bad one fails sooner, and a promotion has more urgent API calls.
const MIN_SERVING_TIME: Duration = Duration::from_secs(10);
/// Delay after a failed write; doubled each time.
const RETRY: Duration = Duration::from_mins(1);
const MAX_RETRY: Duration = Duration::from_hours(1);
/// Size limit of the packed files, leaving room for the Secret's other entries.
const MAX_BYTES: usize = LIMIT_BYTES - 200;

/// The result of saving a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveOutcome {
    /// The configuration is saved in the Secret.
    Saved,
    /// The packed files have this many bytes, which exceeds the limit.
    TooLarge(usize),
    /// The write failed.
    Failed,
}

/// The known state of the Secret. Pure; configurations are named by their hashes.
#[derive(Debug, Default)]
pub(crate) struct LastGoodWriter {
    /// The hash to save, the time of the next attempt, and the retry delay.
    due: Option<(String, BootTime, Backoff)>,
    is_writing: bool,
    /// The hash that needs no further attempt: it is saved, or too large.
    settled: Option<String>,
    /// Packed size of the settled configuration, if it was too large.
    oversize_bytes: Option<usize>,
}

impl LastGoodWriter {
    /// Another active may save another configuration.
    fn on_role(&mut self, is_active: bool) {
        self.settled.take_if(|_| !is_active);
    }

    /// Returns whether to save now. `serving` is the active's configuration, if that works fully.
    fn on_tick(&mut self, now: BootTime, serving: Option<&str>) -> bool {
        let Some(hash) = serving.filter(|hash| !self.is_settled(hash)) else {
            self.due = None;
            return false;
        };
        match &self.due {
            Some((known, at, _)) if known == hash => {
                let is_due = !self.is_writing && now >= *at;
                self.is_writing |= is_due;
                is_due
            }
            _ => {
                self.due = Some((
                    hash.to_owned(),
                    now.after(MIN_SERVING_TIME),
                    Backoff::new(RETRY, MAX_RETRY),
                ));
                false
            }
        }
    }

    pub(super) fn on_finished(&mut self, now: BootTime, hash: String, outcome: SaveOutcome) {
        self.is_writing = false;
        match outcome {
            SaveOutcome::Failed => {
                if let Some((_, at, backoff)) = &mut self.due {
                    *at = now.after(backoff.pause());
                }
            }
            SaveOutcome::Saved | SaveOutcome::TooLarge(_) => {
                self.settled = Some(hash);
                self.oversize_bytes = match outcome {
                    SaveOutcome::TooLarge(bytes) => Some(bytes),
                    _ => None,
                };
            }
        }
    }

    fn is_settled(&self, hash: &str) -> bool {
        self.settled.as_deref() == Some(hash)
    }

    /// When [`LastGoodWriter::on_tick`] has something to do.
    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        let due = self.due.as_ref().filter(|_| !self.is_writing);
        due.map(|(_, at, _)| *at)
    }

    /// Saves the active's configuration when that is due.
    pub(crate) fn tick(&mut self, context: &Context, api: &ApiServer, good: Option<&BuiltConfig>) {
        let Some(objects) = api
            .objects()
            .filter(|_| context.config.resource_namespace().is_some())
        else {
            return;
        };
        self.on_role(context.is_active());
        let serving = context.active_epoch.and(good);
        let serving = serving.filter(|one| !self.is_settled(&one.snapshot.hash));
        let (serving, client) = (
            serving.map(|one| one.snapshot.clone()),
            objects.client.clone(),
        );
        let hash = serving.as_ref().map(|snapshot| snapshot.hash.as_str());
        if !self.on_tick(now(), hash) {
            return;
        }
        let snapshot = serving.expect("a configuration is due to be saved");
        let config = context.config.clone();
        context.spawn(async move {
            let hash = snapshot.hash.clone();
            let namespace = config.resource_namespace().unwrap_or_default();
            let outcome = save(client, namespace, &config.file.cluster, snapshot).await;
            TaskEvent::Configuration(ConfigurationEvent::LastGoodSaved(hash, outcome))
        });
    }

    /// The problem to report if the active's configuration is too large to save.
    pub(crate) fn problem(&self, context: &Context, configs: &Change) -> Option<Problem> {
        let hash = &configs.current()?.snapshot.hash;
        let is_concerned = context.is_active() && self.is_settled(hash);
        let bytes = self.oversize_bytes.filter(|_| is_concerned)?;
        Some(Problem {
            reason: Reason::ConfigNotKept,
            message: format!(
                "configuration {hash} serves, and is too large to be kept for a loss of all pods: packed it has {bytes} bytes, and a Secret holds {MAX_BYTES}; take out of the ConfigMaps and Secrets what Asterisk does not need"
            ),
        })
    }
}

async fn save(
    client: kube::Client,
    namespace: &str,
    cluster: &str,
    snapshot: Snapshot,
) -> SaveOutcome {
    let (hash, files_digest) = (snapshot.hash.clone(), Some(snapshot.files_digest.clone()));
    let packing = spawn_blocking(move || pack(&snapshot).map(|bundle| compress(&bundle)));
    let packed = match packing.await.expect("packing a snapshot does not panic") {
        Ok(packed) if packed.len() > MAX_BYTES => return SaveOutcome::TooLarge(packed.len()),
        Ok(packed) => packed,
        Err(error) => {
            tracing::warn!(error = %chain(&error), "cannot pack the last good configuration");
            return SaveOutcome::Failed;
        }
    };
    let (bytes, at) = (packed.len(), Timestamp::now());
    let saved = SavedConfig {
        hash: hash.clone(),
        files_digest,
        saved_at: at,
        packed,
    };
    match secret::write(&client, namespace, cluster, saved).await {
        Ok(()) => {
            tracing::info!(hash, bytes, "saved the last good configuration");
            SaveOutcome::Saved
        }
        Err(error) => {
            tracing::warn!(error = %chain(&error), "cannot save the last good configuration: will retry");
            SaveOutcome::Failed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);

    fn at(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    #[test]
    fn config_is_saved_once_after_serving_for_a_while() {
        let mut writer = LastGoodWriter::default();
        assert!(!writer.on_tick(NOW, Some("a")));
        assert_eq!(writer.next_deadline(), Some(at(10)));
        assert!(!writer.on_tick(at(9), Some("a")));
        assert!(writer.on_tick(at(10), Some("a")));
        assert!(!writer.on_tick(at(11), Some("a")), "it is being written");
        writer.on_finished(at(12), "a".into(), SaveOutcome::Saved);
        assert!(!writer.on_tick(at(1000), Some("a")));
        assert!(!writer.on_tick(at(1001), Some("b")));
        assert!(writer.on_tick(at(1011), Some("b")));
    }

    #[test]
    fn config_is_saved_again_after_another_node_was_active() {
        let mut writer = LastGoodWriter::default();
        writer.on_finished(NOW, "a".into(), SaveOutcome::Saved);
        writer.on_role(false);
        writer.on_role(true);
        assert!(!writer.on_tick(at(1), Some("a")));
        assert!(writer.on_tick(at(11), Some("a")));
    }

    #[test]
    fn short_lived_config_is_not_saved() {
        let mut writer = LastGoodWriter::default();
        writer.on_tick(NOW, Some("a"));
        writer.on_tick(at(5), None);
        assert!(!writer.on_tick(at(10), Some("a")));
        assert!(writer.on_tick(at(20), Some("a")));
    }

    #[test]
    fn failed_write_is_retried_with_backoff() {
        let mut writer = LastGoodWriter::default();
        writer.on_tick(NOW, Some("a"));
        let mut due = at(10);
        for minutes in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert!(writer.on_tick(due, Some("a")));
            writer.on_finished(due, "a".into(), SaveOutcome::Failed);
            due = due.after(Duration::from_mins(minutes));
            assert_eq!(writer.next_deadline(), Some(due));
        }
    }

    #[test]
    fn oversized_config_is_not_retried() {
        let mut writer = LastGoodWriter::default();
        writer.on_tick(NOW, Some("a"));
        writer.on_tick(at(10), Some("a"));
        writer.on_finished(at(11), "a".into(), SaveOutcome::TooLarge(LIMIT_BYTES));
        assert_eq!(writer.oversize_bytes, Some(LIMIT_BYTES));
        assert!(!writer.on_tick(at(100), Some("a")));
    }
}
