//! The active saves each configuration that serves in a Secret, once, in case all pods are lost while the user's files are refused. Kubernetes only.

use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use pbx_asterisk::config::{ConfigError, Snapshot, compress, pack};
use pbx_core::BootTime;
use pbx_crds::error_chain::chain;
use pbx_crds::last_good::{self, LIMIT_BYTES};
use pbx_crds::report::{CONFIG_NOT_KEPT, Problem};
use tokio::task::{spawn_blocking, spawn_local};

use super::{Done, Services, now};
use crate::kubernetes::last_good::{self as secret, Kept};

/// How long a configuration must serve before it is saved: a bad one fails sooner, and a promotion has more urgent API calls.
const SERVED_FOR: Duration = Duration::from_secs(10);
/// Delay after a failed write; doubled each time.
const RETRY: Duration = Duration::from_mins(1);
const LONGEST_RETRY: Duration = Duration::from_hours(1);
/// Size limit of the packed files, leaving room for the Secret's other two entries.
const MOST_BYTES: usize = LIMIT_BYTES - 100;

/// How keeping a configuration ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The configuration is saved in the Secret.
    Kept,
    /// The packed files have this many bytes, which exceeds the limit.
    TooLarge(usize),
    /// The write failed.
    Failed,
}

/// The known state of the Secret. Pure; configurations are named by their hashes.
#[derive(Debug, Default)]
pub(super) struct Keeping {
    /// The hash to save, the time of the next attempt, and the retry delay.
    due: Option<(String, BootTime, Duration)>,
    is_writing: bool,
    /// The hash that needs no further attempt: it is saved, or too large.
    settled: Option<String>,
    /// Packed size of the settled configuration, if it was too large.
    excess: Option<usize>,
}

impl Keeping {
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
                self.due = Some((hash.to_owned(), now.after(SERVED_FOR), RETRY));
                false
            }
        }
    }

    fn on_end(&mut self, now: BootTime, hash: String, end: End) {
        self.is_writing = false;
        match end {
            End::Failed => {
                if let Some((_, at, pause)) = &mut self.due {
                    *at = now.after(*pause);
                    *pause = (*pause * 2).min(LONGEST_RETRY);
                }
            }
            End::Kept | End::TooLarge(_) => {
                self.settled = Some(hash);
                self.excess = match end {
                    End::TooLarge(bytes) => Some(bytes),
                    _ => None,
                };
            }
        }
    }

    fn is_settled(&self, hash: &str) -> bool {
        self.settled.as_deref() == Some(hash)
    }

    /// When [`Keeping::on_tick`] has something to do.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        let due = self.due.as_ref().filter(|_| !self.is_writing);
        due.map(|(_, at, _)| *at)
    }
}

impl Services {
    /// Saves the active's configuration when that is due.
    pub(super) fn tend_keeping(&mut self) {
        let Some(objects) = self
            .objects
            .as_ref()
            .filter(|_| self.checked.resource_namespace().is_some())
        else {
            return;
        };
        let serving = self.active_epoch.and_then(|_| self.good_configuration());
        let serving = serving.filter(|one| !self.keeping.is_settled(&one.snapshot.hash));
        let (serving, client) = (
            serving.map(|one| one.snapshot.clone()),
            objects.client.clone(),
        );
        let hash = serving.as_ref().map(|snapshot| snapshot.hash.as_str());
        if !self.keeping.on_tick(now(), hash) {
            return;
        }
        let snapshot = serving.expect("something is to be kept");
        let (checked, done) = (self.checked.clone(), self.done.clone());
        spawn_local(async move {
            let hash = snapshot.hash.clone();
            let namespace = checked.resource_namespace().unwrap_or_default();
            let end = keep(client, namespace, &checked.file.cluster, snapshot).await;
            let _ = done.send(Done::Kept(hash, end)).await;
        });
    }

    pub(super) fn on_kept(&mut self, hash: String, end: End) {
        self.keeping.on_end(now(), hash, end);
    }

    /// The problem to report if the active's configuration is too large to save.
    pub(super) fn keeping_problem(&self) -> Option<Problem> {
        let hash = &self.files.present()?.snapshot.hash;
        let is_concerned = self.active_epoch.is_some() && self.keeping.is_settled(hash);
        let bytes = self.keeping.excess.filter(|_| is_concerned)?;
        Some(Problem {
            reason: CONFIG_NOT_KEPT.into(),
            message: format!(
                "configuration {hash} serves, and is too large to be kept for a loss of all pods: packed it has {bytes} bytes, and a Secret holds {MOST_BYTES}; take out of the ConfigMaps and Secrets what Asterisk does not need"
            ),
        })
    }
}

async fn keep(client: kube::Client, namespace: &str, cluster: &str, snapshot: Snapshot) -> End {
    let hash = snapshot.hash.clone();
    let packing = spawn_blocking(move || packed(&snapshot));
    let packed = match packing.await.expect("packing a snapshot does not panic") {
        Ok(Some(packed)) if packed.len() > MOST_BYTES => return End::TooLarge(packed.len()),
        Ok(Some(packed)) => packed,
        Ok(None) => return End::Kept,
        Err(error) => {
            tracing::warn!(error = %chain(&error), "the configuration that serves cannot be packed");
            return End::Failed;
        }
    };
    let (bytes, at) = (packed.len(), Timestamp::now());
    let kept = Kept {
        hash: hash.clone(),
        at,
        packed,
    };
    match secret::write(&client, namespace, cluster, kept).await {
        Ok(()) => {
            tracing::info!(hash, bytes, "the configuration that serves is kept");
            End::Kept
        }
        Err(error) => {
            tracing::warn!(error = %chain(&error), "the configuration that serves is not kept yet");
            End::Failed
        }
    }
}

/// Packs and compresses the snapshot; `None` if the Secret already has it.
fn packed(snapshot: &Snapshot) -> Result<Option<Vec<u8>>, ConfigError> {
    let mounted = secret::read_hash(Path::new(last_good::DIR));
    if mounted.as_ref() == Some(&snapshot.hash) {
        return Ok(None);
    }
    pack(snapshot).map(|parcel| Some(compress(&parcel)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);

    fn at(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    #[test]
    fn files_that_have_served_for_a_while_are_kept_once() {
        let mut keeping = Keeping::default();
        assert!(!keeping.on_tick(NOW, Some("a")));
        assert_eq!(keeping.next_deadline(), Some(at(10)));
        assert!(!keeping.on_tick(at(9), Some("a")));
        assert!(keeping.on_tick(at(10), Some("a")));
        assert!(!keeping.on_tick(at(11), Some("a")), "it is being written");
        keeping.on_end(at(12), "a".into(), End::Kept);
        assert!(!keeping.on_tick(at(1000), Some("a")));
        assert!(!keeping.on_tick(at(1001), Some("b")));
        assert!(keeping.on_tick(at(1011), Some("b")));
    }

    #[test]
    fn a_configuration_that_does_not_last_is_not_kept() {
        let mut keeping = Keeping::default();
        keeping.on_tick(NOW, Some("a"));
        keeping.on_tick(at(5), None);
        assert!(!keeping.on_tick(at(10), Some("a")));
        assert!(keeping.on_tick(at(20), Some("a")));
    }

    #[test]
    fn a_write_that_fails_is_repeated_ever_more_seldom() {
        let mut keeping = Keeping::default();
        keeping.on_tick(NOW, Some("a"));
        let mut due = at(10);
        for minutes in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert!(keeping.on_tick(due, Some("a")));
            keeping.on_end(due, "a".into(), End::Failed);
            due = due.after(Duration::from_mins(minutes));
            assert_eq!(keeping.next_deadline(), Some(due));
        }
    }

    #[test]
    fn one_that_is_too_large_is_not_tried_again() {
        let mut keeping = Keeping::default();
        keeping.on_tick(NOW, Some("a"));
        keeping.on_tick(at(10), Some("a"));
        keeping.on_end(at(11), "a".into(), End::TooLarge(LIMIT_BYTES));
        assert_eq!(keeping.excess, Some(LIMIT_BYTES));
        assert!(!keeping.on_tick(at(100), Some("a")));
    }
}
