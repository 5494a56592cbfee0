//! Restores an archive on the active. The other nodes get the data by normal replication.
//!
//! An archive is read to its end before anything is changed: voicemail is staged on disk by then, keys and registrations in memory.

use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use futures::StreamExt as _;
use jiff::Timestamp;
use pbx_support::clock;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{sleep, timeout};

use super::archive_reader::{self, ArchiveError, ArchiveFile, Content};
use super::format::{EntryKind, KeyLine, Manifest, RegistrationLine, entry_kind};
use super::report::{Origin, RestoreReport};
use super::throttle::Throttle;
use super::{Backups, CLIENT_TIMEOUT};
use crate::astdb::RestoreOutcome;
use crate::registrations::Registration;
use crate::voicemail::import::{ImportOutcome, Staging};
use crate::voicemail::{export, refresh_all_mwi};

/// Size limit of a JSON Lines file or the manifest.
const MAX_LINES_BYTES: u64 = 4 << 20;
/// Keys and registrations in memory, as text: twice what any cluster replicates.
const MAX_MEMORY_BYTES: usize = 32 << 20;
/// Size limit for skipped files that are not part of a backup, such as a user's notes.
const MAX_FOREIGN_BYTES: u64 = 64 << 20;
const MAX_FOREIGN_LISTED: usize = 20;
/// Keys that the replica takes at a time.
const KEY_BATCH_SIZE: usize = 500;
/// Asterisk writes thousands of keys in a second.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why nothing was restored. Nothing was changed then.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// Only the active's data is replicated.
    #[error("this node is not active: send the archive to the one that is")]
    NotActive,
    /// Another backup or restore is running.
    #[error("another archive is being written or read here: ask again when that is done")]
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

impl Backups {
    /// Restores the archive in `body`. The restore continues if the future is dropped.
    pub async fn restore(&self, body: Body, replaces: bool) -> Result<RestoreReport, RestoreError> {
        self.check_ready().await?;
        let permit = self.try_acquire().ok_or(RestoreError::Busy)?;
        let (done, outcome) = oneshot::channel();
        let (backups, runtime) = (self.clone(), Handle::current());
        let work = move || drop(done.send(backups.run_restore(&runtime, body, replaces, permit)));
        let thread = std::thread::Builder::new().name("restore".into());
        thread.spawn(work).map_err(|_| RestoreError::ShuttingDown)?;
        outcome.await.map_err(|_| RestoreError::ShuttingDown)?
    }

    async fn check_ready(&self) -> Result<(), RestoreError> {
        if !self.is_active() {
            return Err(RestoreError::NotActive);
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
        replaces: bool,
        _permit: OwnedSemaphorePermit,
    ) -> Result<RestoreReport, RestoreError> {
        let mut reader = BodyReader {
            runtime,
            stream: body.into_data_stream(),
            rest: Bytes::new(),
        };
        let folder = self.voicemail_dir();
        let inaccessible = export::why_inaccessible(&folder);
        let staging = inaccessible.is_none().then(|| Staging::begin(folder));
        let staging = staging.transpose().map_err(ArchiveError::from)?;
        let mut staged = StagedArchive::read(&mut reader, staging)?;
        staged.skipped.why_no_voicemail = inaccessible.unwrap_or_default();
        runtime.block_on(self.check_ready())?;
        runtime.block_on(self.apply(staged, replaces))
    }

    async fn apply(
        &self,
        staged: StagedArchive,
        replaces: bool,
    ) -> Result<RestoreReport, RestoreError> {
        let manifest = staged.manifest.ok_or(ArchiveError::NoManifest)?;
        let mut report = RestoreReport::new(Origin {
            cluster: manifest.cluster,
            node: manifest.node,
            created_at: manifest.created_at,
        });
        report_skipped(&staged.skipped, &mut report);
        if let Some(staging) = staged.staging {
            let committed = staging.commit(
                replaces,
                || self.is_active(),
                |path, is_message, outcome| {
                    let tally = if is_message {
                        &mut report.messages
                    } else {
                        &mut report.greetings
                    };
                    match outcome {
                        ImportOutcome::Restored => tally.restored += 1,
                        ImportOutcome::Present => tally.present += 1,
                        ImportOutcome::Skipped(reason) => {
                            tally.left += 1;
                            report.add_skipped(path.display().to_string(), reason);
                        }
                    }
                },
            );
            if let Err(error) = committed {
                report.add_skipped("voicemail", pbx_crds::error_chain::chain(&error));
            }
            let process = self.asterisk.borrow().clone();
            // On the runtime's own thread: this one does not receive Asterisk's responses.
            let refreshed = tokio::spawn(async move {
                match process {
                    Some(process) => refresh_all_mwi(&process).await,
                    None => true,
                }
            });
            if !refreshed.await.unwrap_or_default() {
                let reason =
                    "Asterisk did not count them anew: they are right after the next message";
                report.add_skipped("lamps of mailboxes", reason);
            }
        }
        self.apply_keys(staged.keys, replaces, &mut report).await;
        self.apply_registrations(staged.registrations, &mut report)
            .await;
        Ok(report)
    }

    async fn apply_keys(&self, mut keys: Vec<KeyLine>, replaces: bool, report: &mut RestoreReport) {
        while !keys.is_empty() {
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
        let written = timeout(WRITE_TIMEOUT, async {
            while self.astdb.run(|replica| replica.pending_writes()).await > Some(0) {
                sleep(POLL_INTERVAL).await;
            }
        });
        if written.await.is_err() {
            let reason = "Asterisk has not written all of them yet: its log says why, and it is tried again every second";
            report.add_skipped("keys", reason);
        }
    }

    async fn apply_registrations(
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
                "their phones have registered since"
            } else {
                "this node does not copy registrations: phones register again by themselves"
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

/// Counts of archive files that the sidecar does not restore.
#[derive(Debug, Default)]
struct Skipped {
    configuration: usize,
    /// Voicemail skipped because this node has no folder for it.
    voicemail: usize,
    why_no_voicemail: &'static str,
    spool: usize,
    foreign: Vec<String>,
    foreign_files: usize,
    /// Total size of configuration files and foreign files.
    bytes: u64,
}

fn report_skipped(skipped: &Skipped, report: &mut RestoreReport) {
    if skipped.configuration > 0 {
        report.add_skipped(
            format!("configuration ({} files)", skipped.configuration),
            "Asterisk's files are yours: put them into your ConfigMap, or into userDirs on servers",
        );
    }
    if skipped.voicemail > 0 {
        report.add_skipped(
            format!("voicemail ({} files)", skipped.voicemail),
            skipped.why_no_voicemail,
        );
    }
    if skipped.spool > 0 {
        report.add_skipped(
            format!("recordings and further folders ({} files)", skipped.spool),
            "no node but one has them: put them where you want them by tar -xzf ARCHIVE spool",
        );
    }
    for name in &skipped.foreign {
        report.add_skipped(name, "no backup has it");
    }
    report.left_unnamed += skipped.foreign_files - skipped.foreign.len();
}

/// An archive that was read to its end.
#[derive(Debug)]
pub(super) struct StagedArchive {
    manifest: Option<Manifest>,
    pub(super) keys: Vec<KeyLine>,
    /// Registrations with their expiry times.
    pub(super) registrations: Vec<(Registration, Timestamp)>,
    memory_bytes: usize,
    /// None: this node has no folder for voicemail.
    pub(super) staging: Option<Staging>,
    skipped: Skipped,
}

impl StagedArchive {
    /// Reads and stages an archive. An error leaves nothing behind.
    pub(super) fn read(source: impl Read, staging: Option<Staging>) -> Result<Self, ArchiveError> {
        let mut staged = Self {
            manifest: None,
            keys: Vec::new(),
            registrations: Vec::new(),
            memory_bytes: 0,
            staging,
            skipped: Skipped::default(),
        };
        let mut throttle = Throttle::begin();
        archive_reader::read(source, |file, content| {
            staged.read_entry(file, &mut |buffer| {
                let length = content(buffer)?;
                throttle.consume(length);
                Ok(length)
            })
        })?;
        if staged.manifest.is_none() {
            return Err(ArchiveError::NoManifest);
        }
        Ok(staged)
    }

    fn read_entry(
        &mut self,
        file: &ArchiveFile,
        content: &mut Content,
    ) -> Result<(), ArchiveError> {
        let kind = entry_kind(file.path);
        match kind.ok_or_else(|| ArchiveError::PathTraversal(file.path.to_owned()))? {
            EntryKind::Manifest => {
                self.manifest = Some(Manifest::read(&read_all(file, content)?)?);
            }
            EntryKind::Keys => {
                let lines = self.lines(file, content)?;
                self.keys.extend(lines);
            }
            EntryKind::Registrations => {
                let lines = self.lines::<RegistrationLine>(file, content)?;
                self.registrations
                    .extend(lines.into_iter().map(registration));
            }
            EntryKind::Voicemail(path) => {
                let Some(staging) = &mut self.staging else {
                    self.skipped.voicemail += 1;
                    return skip(content);
                };
                if !staging.stage_file(&path, (file.bytes, file.modified), content)? {
                    self.skip_foreign(file)?;
                }
            }
            EntryKind::Spool => {
                self.skipped.spool += 1;
                skip(content)?;
            }
            EntryKind::Configuration => {
                self.skipped.configuration += 1;
                self.count_skipped_bytes(file)?;
            }
            EntryKind::Foreign => self.skip_foreign(file)?,
        }
        Ok(())
    }

    fn skip_foreign(&mut self, file: &ArchiveFile) -> Result<(), ArchiveError> {
        self.count_skipped_bytes(file)?;
        let skipped = &mut self.skipped;
        skipped.foreign_files += 1;
        if skipped.foreign.len() < MAX_FOREIGN_LISTED {
            skipped.foreign.push(file.path.display().to_string());
        }
        Ok(())
    }

    /// Skipped files count too, because they still have to be decompressed.
    fn count_skipped_bytes(&mut self, file: &ArchiveFile) -> Result<(), ArchiveError> {
        self.skipped.bytes += file.bytes;
        if self.skipped.bytes > MAX_FOREIGN_BYTES {
            let reason = "no backup has it";
            return Err(ArchiveError::LimitExceeded(file.path.to_owned(), reason));
        }
        Ok(())
    }

    fn lines<T: DeserializeOwned>(
        &mut self,
        file: &ArchiveFile,
        content: &mut Content,
    ) -> Result<Vec<T>, ArchiveError> {
        let text = read_all(file, content)?;
        self.memory_bytes += text.len();
        if self.memory_bytes > MAX_MEMORY_BYTES {
            let reason = "no cluster has so many keys and registrations";
            return Err(ArchiveError::LimitExceeded(file.path.to_owned(), reason));
        }
        parse_lines(file.path, &text)
    }
}

fn registration(line: RegistrationLine) -> (Registration, Timestamp) {
    let registration = Registration {
        id: line.contact,
        fields: serde_json::Value::Object(line.fields).to_string().into(),
        seconds_left: 0,
        is_reachable: true,
    };
    (registration, line.expires_at)
}

fn parse_lines<T: DeserializeOwned>(path: &Path, text: &[u8]) -> Result<Vec<T>, ArchiveError> {
    let lines = text.split(|byte| *byte == b'\n').enumerate();
    let lines = lines.filter(|(_, line)| !line.trim_ascii().is_empty());
    let parsed = lines.map(|(number, line)| {
        serde_json::from_slice(line)
            .map_err(|error| ArchiveError::InvalidLine(path.to_owned(), number + 1, error))
    });
    parsed.collect()
}

/// Discards a file's content, under the usual rate limit.
fn skip(content: &mut Content) -> Result<(), ArchiveError> {
    let mut buffer = vec![0; 64 << 10];
    while content(&mut buffer)? > 0 {}
    Ok(())
}

fn read_all(file: &ArchiveFile, content: &mut Content) -> Result<Vec<u8>, ArchiveError> {
    if file.bytes > MAX_LINES_BYTES {
        let reason = "a file of this kind has less than 4 MiB";
        return Err(ArchiveError::LimitExceeded(file.path.to_owned(), reason));
    }
    let mut bytes = vec![0; file.bytes as usize];
    let mut filled = 0;
    while filled < bytes.len() {
        filled += content(&mut bytes[filled..])?;
    }
    Ok(bytes)
}
