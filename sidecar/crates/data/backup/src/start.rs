//! A new node's restore before any node serves. Whether and from what is decided by the sidecar.
//!
//! The large folders follow on whichever node is active, while it serves.
//!
//! The files are without versions until this node is promoted, and then the base of the cluster's data.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::Body;
use jiff::Timestamp;
use pbx_replication::for_backups::{RawPath, Registration, sync};
use pbx_support::fs;
use tokio::time::{sleep, timeout};

use super::format::KeyLine;
use super::report::RestoreReport;
use super::restore::{Restore, RestoreError};
use super::staged_archive::Scope;
use super::{Backups, identity, on_disk_thread};
use crate::voicemail::export;

/// In the spool, from before the first change until after the last. It is empty.
pub(super) const MARKER: &str = "pbx-ha-starting";
/// For this node to serve after its start. Later most phones have registered again.
const PROMOTION_TIMEOUT: Duration = Duration::from_mins(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Backups {
    /// Whether this node's start from a backup was interrupted, so that its data is a part of an archive.
    pub async fn was_start_interrupted(&self) -> bool {
        let marker = self.start_marker();
        let exists = on_disk_thread("restore", move || fs::symlink_metadata(marker).is_ok());
        exists.await.unwrap_or_default()
    }

    /// Whether this node has a key or a message, which no image brings along.
    pub async fn has_own_data(&self) -> bool {
        let root = self.voicemail_dir();
        let has_message = on_disk_thread("restore", move || {
            let search = export::save(&root, |entry| {
                let relative = entry.path.strip_prefix(pbx_crds::copied_folders::VOICEMAIL);
                match relative.map(|it| RawPath::from(it.to_owned()).is_message_text()) {
                    Ok(true) => Err(()),
                    _ => Ok(()),
                }
            });
            search.is_err()
        });
        has_message.await == Some(true) || self.astdb.run(|it| it.count()).await > Some(0)
    }

    /// Resolves once this node's Asterisk can take keys.
    pub async fn asterisk_has_booted(&self) {
        let _ = self.asterisk.clone().wait_for(Option::is_some).await;
    }

    /// Restores the archive `name` in `body` up to its large folders, while no node is active. It replaces the image's files.
    pub async fn start_from(&self, name: &str, body: Body) -> Result<RestoreReport, RestoreError> {
        let marker = self.start_marker();
        let written = on_disk_thread("restore", move || {
            fs::create(&marker)?.sync_all()?;
            flush_folder_of(&marker)
        });
        // A spool that cannot be written fails the restore too, with a better message.
        if let Some(Err(error)) = written.await {
            tracing::warn!(%error, "cannot mark the start from a backup: if it is interrupted, it is not repeated");
        }
        let restored = self.run(body, Restore::Start, Scope::SmallData).await?;
        let forget = |key: &str| key != identity::RESTORING;
        self.astdb.run(move |it| it.delete_except(forget)).await;
        let restoring = restored.has_large_folders.then_some(identity::RESTORING);
        let keys = [identity::STARTED_FROM].into_iter().chain(restoring);
        let keys = keys.map(|key| KeyLine {
            key: key.into(),
            value: name.into(),
        });
        self.apply_keys(
            keys.collect(),
            Restore::Start,
            &mut RestoreReport::default(),
        )
        .await;
        // A cluster of another name is a trial, which must ring no phone.
        if restored.report.archive.cluster == self.settings.cluster {
            tokio::spawn(self.clone().restore_once_active(restored.registrations));
        }
        Ok(restored.report)
    }

    async fn restore_once_active(self, registrations: Vec<(Registration, Timestamp)>) {
        let is_ready = async {
            while !self.is_active()
                || self.registrations.run(|it| it.is_complete()).await == Some(false)
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        if !registrations.is_empty() && timeout(PROMOTION_TIMEOUT, is_ready).await.is_ok() {
            let mut report = RestoreReport::default();
            self.apply_registrations(registrations, &mut report).await;
            tracing::info!(?report.registrations, "the backup's registrations were restored");
        }
    }

    /// On the active: adds what is still whole of the large folders of the archive in `body`.
    pub async fn restore_large_folders(&self, body: Body) -> Result<RestoreReport, RestoreError> {
        Ok(self
            .run(body, Restore::Add, Scope::LargeFolders)
            .await?
            .report)
    }

    /// The start is done, or no longer wanted.
    pub async fn end_start(&self) {
        let marker = self.start_marker();
        let removed = on_disk_thread("restore", move || {
            if fs::symlink_metadata(&marker).is_err() {
                return Ok(());
            }
            fs::remove_file(&marker)?;
            flush_folder_of(&marker)
        });
        if let Some(Err(error)) = removed.await {
            tracing::warn!(%error, "cannot remove {MARKER} from the spool: remove it, or a new cluster on this disk restores again");
        }
    }

    fn start_marker(&self) -> PathBuf {
        self.folders().spool.join(MARKER)
    }
}

fn flush_folder_of(file: &Path) -> io::Result<()> {
    sync(file.parent().unwrap_or(file)).map_err(io::Error::other)
}
