//! Restores an archive on the active. The other nodes get the data by normal replication.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use futures::StreamExt as _;
use jiff::Timestamp;
use pbx_replication::for_backups::{AstDbReplica, Registration, RestoreOutcome, refresh_all_mwi};
use pbx_support::clock;
use pbx_support::watch::Latest as _;
use serde::Serialize;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};

use super::archive_reader::ArchiveError;
use super::folder_import::FolderImport;
use super::format::{Counts, KeyLine};
use super::placing::NOT_ACTIVE;
use super::report::{Origin, RestoreReport};
use super::staged_archive::{Scope, StagedArchive, Targets};
use super::{Backups, CLIENT_TIMEOUT, identity, on_disk_thread};
use crate::voicemail::export;
use crate::voicemail::import::Staging;

/// Keys that the replica takes at a time.
const KEY_BATCH_SIZE: usize = 500;
/// Asterisk writes thousands of keys in a second.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Asterisk commits its database at most a second after a write (`db_sync_thread` in main/db.c).
const COMMIT_DELAY: Duration = Duration::from_millis(1200);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why nothing was restored. Nothing was changed then.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// A voter is never active.
    #[error("this server only votes, and holds no data: send the archive to the active")]
    VoteOnly,
    /// Only the active's data is replicated.
    #[error("this node is not active: send the archive to the one that is")]
    NotActive,
    /// Another restore is running.
    #[error("another archive is being read here: ask again when that is done")]
    Busy,
    /// AstDB has not been read yet, so a restore could overwrite an unknown key.
    #[error(
        "this node does not know yet what is in Asterisk's database: ask again in some seconds"
    )]
    AstDbNotLoaded,
    /// The archive is invalid, or the disk failed.
    #[error("nothing was restored")]
    Archive(#[from] ArchiveError),
    /// The thread is gone.
    #[error("this node is ending")]
    ShuttingDown,
}

/// The kinds of restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Restore {
    /// On the active: what has changed since is kept.
    Add,
    /// On the active: it is overwritten.
    Replace,
    /// On the active: keys that the archive lacks are deleted too.
    Revert,
    /// On a new node, while none is active.
    Start,
}

/// What a client may choose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// What has changed since the backup is overwritten.
    pub replaces: bool,
    /// With `replaces`: the keys that the archive lacks are deleted.
    pub deletes_keys: bool,
    /// Of a damaged archive, what is still whole is restored.
    pub salvages: bool,
}

impl RestoreOptions {
    pub(super) fn replacing(replaces: bool) -> Self {
        Self {
            replaces,
            ..Self::default()
        }
    }
}

/// What is in an archive that a restore would take.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Checked {
    archive: Origin,
    counts: Counts,
    /// What could not be saved, each with the reason.
    lacks: Vec<String>,
}

/// What a restore has done, and has left to its caller.
pub(super) struct Restored {
    pub report: RestoreReport,
    /// Of a start: those that are to be restored once this node serves.
    pub registrations: Vec<(Registration, Timestamp)>,
    /// Of a start: the archive goes on with large folders.
    pub has_large_folders: bool,
}

impl Backups {
    /// Restores the archive in `body`. The restore continues if the future is dropped.
    pub async fn restore(
        &self,
        body: Body,
        options: RestoreOptions,
    ) -> Result<RestoreReport, RestoreError> {
        let kind = match (options.replaces, options.deletes_keys) {
            (false, _) => Restore::Add,
            (true, false) => Restore::Replace,
            (true, true) => Restore::Revert,
        };
        let scope = if options.salvages {
            Scope::Salvage
        } else {
            Scope::All
        };
        Ok(self.run(body, kind, scope).await?.report)
    }

    /// Reads the archive in `body` as a restore does, on any node, and changes nothing.
    pub async fn check(&self, body: Body) -> Result<Checked, RestoreError> {
        let permit = self.try_begin_save().ok_or(RestoreError::Busy)?;
        let runtime = Handle::current();
        let read = on_disk_thread("restore", move || {
            let _permit = permit;
            StagedArchive::read(BodyReader::new(&runtime, body), Err(""), Scope::All)
        });
        let staged = read.await.ok_or(RestoreError::ShuttingDown)??;
        let files = staged.left_out.iter();
        let files = files.map(|it| format!("{}: {}", it.path.as_ref().display(), it.why));
        let gaps = staged.gaps.iter();
        let gaps = gaps.map(|it| format!("{}: {}", it.what, it.why));
        Ok(Checked {
            lacks: gaps.chain(files).collect(),
            counts: Counts {
                messages: staged.found.messages,
                files: staged.found.files,
                ..staged.counts.unwrap_or_default()
            },
            archive: staged.report.archive,
        })
    }

    pub(super) async fn run(
        &self,
        body: Body,
        kind: Restore,
        scope: Scope,
    ) -> Result<Restored, RestoreError> {
        self.check_ready(kind).await?;
        let permit = self.try_begin_restore().ok_or(RestoreError::Busy)?;
        let (backups, runtime) = (self.clone(), Handle::current());
        let work = move || backups.run_restore(&runtime, body, (kind, scope), permit);
        let outcome = on_disk_thread("restore", work).await;
        outcome.ok_or(RestoreError::ShuttingDown)?
    }

    fn may_write(&self, kind: Restore) -> bool {
        match kind {
            Restore::Add | Restore::Replace | Restore::Revert => self.is_active(),
            Restore::Start => !self.role.latest().has_active,
        }
    }

    async fn check_ready(&self, kind: Restore) -> Result<(), RestoreError> {
        if self.settings.is_vote_only {
            return Err(RestoreError::VoteOnly);
        }
        if !self.may_write(kind) {
            return Err(RestoreError::NotActive);
        }
        if kind == Restore::Start {
            return Ok(());
        }
        match self.astdb.run(|replica| replica.is_complete()).await {
            Some(true) => Ok(()),
            Some(false) => Err(RestoreError::AstDbNotLoaded),
            None => Err(RestoreError::ShuttingDown),
        }
    }

    fn run_restore(
        &self,
        runtime: &Handle,
        body: Body,
        (kind, scope): (Restore, Scope),
        _permit: OwnedSemaphorePermit,
    ) -> Result<Restored, RestoreError> {
        let replaces = kind != Restore::Add;
        let targets = match export::why_inaccessible(&self.voicemail_dir()) {
            Some(why) => Err(why),
            None => Ok(self.targets(replaces)?),
        };
        let mut staged = StagedArchive::read(BodyReader::new(runtime, body), targets, scope)?;
        runtime.block_on(self.check_ready(kind))?;
        let mut report = staged.commit_files(replaces, || self.may_write(kind));
        // An older release saves them like any keys, and so does the trash.
        staged.keys.retain(|line| !identity::is_own_key(&line.key));
        // The keys that a damaged archive lacks were not deleted by anybody.
        let kind = match kind {
            Restore::Revert if report.damage.is_some() => Restore::Replace,
            kind => kind,
        };
        let mut registrations = staged.registrations;
        runtime.block_on(async {
            self.refresh_mwi(&mut report).await;
            self.apply_keys(staged.keys, kind, &mut report).await;
            if kind != Restore::Start {
                self.apply_registrations(std::mem::take(&mut registrations), &mut report)
                    .await;
            }
        });
        Ok(Restored {
            report,
            registrations,
            has_large_folders: staged.has_large_folders,
        })
    }

    fn targets(&self, replaces: bool) -> Result<Targets, ArchiveError> {
        Ok(Targets {
            voicemail: Staging::begin(self.voicemail_dir())?,
            folders: FolderImport::begin(&self.folders().replicated, replaces)?,
        })
    }

    async fn refresh_mwi(&self, report: &mut RestoreReport) {
        let process = self.asterisk.latest();
        let Some(process) =
            process.filter(|_| report.messages.restored + report.messages.present > 0)
        else {
            return;
        };
        // On the runtime's own thread: this one does not receive Asterisk's responses.
        let refreshed = tokio::spawn(async move { refresh_all_mwi(&process).await });
        if !refreshed.await.unwrap_or_default() {
            let reason = "Asterisk did not count them anew: they are right after the next message";
            report.add_skipped("lamps of mailboxes", reason);
        }
    }

    pub(super) async fn apply_keys(
        &self,
        mut keys: Vec<KeyLine>,
        kind: Restore,
        report: &mut RestoreReport,
    ) {
        let replaces = kind != Restore::Add;
        self.astdb.run(AstDbReplica::refresh).await;
        // An archive without any key was packed without them.
        if kind == Restore::Revert && !keys.is_empty() && self.may_write(kind) {
            let saved: BTreeSet<String> = keys.iter().map(|line| line.key.to_string()).collect();
            let is_kept = move |key: &str| identity::is_own_key(key) || saved.contains(key);
            let deleted = self
                .astdb
                .run(move |replica| replica.delete_except(is_kept));
            report.deleted_keys = deleted.await.unwrap_or_default();
        }
        while !keys.is_empty() {
            if !self.may_write(kind) {
                report.keys.left += keys.len();
                return report.add_skipped("keys", NOT_ACTIVE);
            }
            let batch = keys.split_off(keys.len().saturating_sub(KEY_BATCH_SIZE));
            let result = self.astdb.run(move |replica| {
                let outcome = |line: &KeyLine| replica.restore(&line.key, &line.value, replaces);
                let outcomes: Vec<RestoreOutcome> = batch.iter().map(outcome).collect();
                (batch, outcomes)
            });
            let Some((batch, outcomes)) = result.await else {
                return report.add_skipped("keys", "this node is ending");
            };
            for (line, outcome) in batch.iter().zip(outcomes) {
                let reason = match outcome {
                    RestoreOutcome::Written => {
                        report.keys.restored += 1;
                        continue;
                    }
                    RestoreOutcome::Unchanged => {
                        report.keys.present += 1;
                        continue;
                    }
                    RestoreOutcome::Conflict => {
                        "it has another value: that is replaced with ?replace=true"
                    }
                    RestoreOutcome::Ineligible => "it belongs to one node, or is too long",
                    RestoreOutcome::Full => "there are 50,000 keys already",
                };
                report.keys.left += 1;
                report.add_skipped(&*line.key, reason);
            }
        }
        // Asterisk gets them from the index when it starts.
        if kind == Restore::Start && self.asterisk.latest().is_none() {
            return;
        }
        let written = timeout(WRITE_TIMEOUT, async {
            while self.astdb.run(|replica| replica.pending_writes()).await > Some(0) {
                sleep(POLL_INTERVAL).await;
            }
        });
        if written.await.is_err() {
            let reason = "Asterisk has not written all of them yet: its log says why, and it is tried again every second";
            report.add_skipped("keys", reason);
        }
        if report.keys.restored + report.deleted_keys > 0 {
            sleep(COMMIT_DELAY).await;
        }
    }

    pub(super) async fn apply_registrations(
        &self,
        registrations: Vec<(Registration, Timestamp)>,
        report: &mut RestoreReport,
    ) {
        let now = Timestamp::now();
        let total = registrations.len();
        let unexpired = registrations
            .into_iter()
            .filter_map(|(registration, expires_at)| {
                let left = expires_at.as_second().saturating_sub(now.as_second());
                let seconds_left = u32::try_from(left).ok().filter(|left| *left > 0)?;
                Some(Registration {
                    seconds_left,
                    ..registration
                })
            });
        let unexpired: Vec<Registration> = unexpired.collect();
        let expired = total - unexpired.len();
        if expired > 0 {
            let reason = "they have expired since: phones register again by themselves";
            report.add_skipped(format!("registrations ({expired})"), reason);
        }
        let fresh = unexpired.len();
        let result = self.registrations.run(move |replica| {
            let is_known = replica.is_complete();
            is_known.then(|| replica.restore(clock::now(), unexpired))
        });
        let result = result.await.flatten();
        let restored = result.unwrap_or_default();
        if restored < fresh {
            let reason = if result.is_some() {
                "their phones are registered already, or have to connect again"
            } else {
                "this node has not read Asterisk's registrations yet, or copies none: restore again in a moment, or let the phones register again"
            };
            report.add_skipped(format!("registrations ({})", fresh - restored), reason);
        }
        report.registrations.restored = restored;
        report.registrations.left = total - restored;
    }
}

/// Adapts the request body to `Read`.
struct BodyReader<'a> {
    runtime: &'a Handle,
    stream: BodyDataStream,
    rest: Bytes,
}

impl<'a> BodyReader<'a> {
    fn new(runtime: &'a Handle, body: Body) -> Self {
        Self {
            runtime,
            stream: body.into_data_stream(),
            rest: Bytes::new(),
        }
    }
}

impl Read for BodyReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let next = self.stream.next();
            match self
                .runtime
                .block_on(async { timeout(CLIENT_TIMEOUT, next).await })
            {
                Ok(None) => return Ok(0),
                Ok(Some(Ok(bytes))) => self.rest = bytes,
                Ok(Some(Err(error))) => {
                    return Err(io::Error::new(ErrorKind::ConnectionAborted, error));
                }
                Err(_) => return Err(ErrorKind::TimedOut.into()),
            }
        }
        let length = self.rest.len().min(buffer.len());
        buffer[..length].copy_from_slice(&self.rest.split_to(length));
        Ok(length)
    }
}
