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

use super::entries::{self, ArchiveError, Content, File};
use super::format::{KeyLine, Manifest, Part, RegistrationLine, part_of};
use super::pace::Pace;
use super::report::{Origin, Report};
use super::{Backups, PATIENCE};
use crate::astdb::Restored;
use crate::registrations::Registration;
use crate::voicemail::restoring::{Fate, Staging};
use crate::voicemail::{count_anew, saving};

/// Size limit of a JSON Lines file or the manifest.
const MAX_LINES_BYTES: u64 = 4 << 20;
/// Keys and registrations in memory, as text: twice what any cluster copies.
const MAX_MEMORY_BYTES: usize = 32 << 20;
/// Size limit for skipped files that are not part of a backup, such as a user's notes.
const MAX_FOREIGN_BYTES: u64 = 64 << 20;
const MAX_FOREIGN_NAMED: usize = 20;
/// Keys that the replica takes at a time.
const BATCH: usize = 500;
/// Asterisk writes thousands of keys in a second.
const WRITTEN_WITHIN: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(100);

/// Why nothing was restored. Nothing was changed then.
#[derive(Debug, Error)]
pub enum Refusal {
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
    NotKnown,
    /// The archive is invalid, or the disk failed.
    #[error("nothing was restored")]
    Archive(#[from] ArchiveError),
    /// The thread is gone.
    #[error("this node is ending")]
    Ending,
}

impl Backups {
    /// Restores the archive in `body`. The restore continues if the future is dropped.
    pub async fn restore(&self, body: Body, replaces: bool) -> Result<Report, Refusal> {
        self.check().await?;
        let place = self.take_place().ok_or(Refusal::Busy)?;
        let (done, outcome) = oneshot::channel();
        let (backups, runtime) = (self.clone(), Handle::current());
        let work = move || drop(done.send(backups.take(&runtime, body, replaces, place)));
        let thread = std::thread::Builder::new().name("restore".into());
        thread.spawn(work).map_err(|_| Refusal::Ending)?;
        outcome.await.map_err(|_| Refusal::Ending)?
    }

    async fn check(&self) -> Result<(), Refusal> {
        if !self.is_active() {
            return Err(Refusal::NotActive);
        }
        match self.keys.ask(|replica| replica.is_whole()).await {
            Some(true) => Ok(()),
            Some(false) => Err(Refusal::NotKnown),
            None => Err(Refusal::Ending),
        }
    }

    fn take(
        &self,
        runtime: &Handle,
        body: Body,
        replaces: bool,
        _place: OwnedSemaphorePermit,
    ) -> Result<Report, Refusal> {
        let mut sender = Sender {
            runtime,
            stream: body.into_data_stream(),
            rest: Bytes::new(),
        };
        let folder = self.voicemail();
        let unseen = saving::why_unseen(&folder);
        let staging = unseen.is_none().then(|| Staging::begin(folder));
        let staging = staging.transpose().map_err(ArchiveError::from)?;
        let mut stage = Stage::read(&mut sender, staging)?;
        stage.passed_over.why_no_voicemail = unseen.unwrap_or_default();
        runtime.block_on(self.check())?;
        runtime.block_on(self.apply(stage, replaces))
    }

    async fn apply(&self, stage: Stage, replaces: bool) -> Result<Report, Refusal> {
        let manifest = stage.manifest.ok_or(ArchiveError::NoManifest)?;
        let mut report = Report::new(Origin {
            cluster: manifest.cluster,
            node: manifest.node,
            created_at: manifest.created_at,
        });
        name_passed_over(&stage.passed_over, &mut report);
        if let Some(staging) = stage.staging {
            let placed = staging.place(
                replaces,
                || self.is_active(),
                |path, is_message, fate| {
                    let tally = if is_message {
                        &mut report.messages
                    } else {
                        &mut report.greetings
                    };
                    match fate {
                        Fate::Restored => tally.restored += 1,
                        Fate::Present => tally.present += 1,
                        Fate::Left(why) => {
                            tally.left += 1;
                            report.name(path.display().to_string(), why);
                        }
                    }
                },
            );
            if let Err(error) = placed {
                report.name("voicemail", pbx_crds::error_chain::chain(&error));
            }
            let life = self.asterisk.borrow().clone();
            // By the doors' own thread: this one hears nothing of Asterisk's answers.
            let counted = tokio::spawn(async move {
                match life {
                    Some(life) => count_anew(&life).await,
                    None => true,
                }
            });
            if !counted.await.unwrap_or_default() {
                let why = "Asterisk did not count them anew: they are right after the next message";
                report.name("lamps of mailboxes", why);
            }
        }
        self.apply_keys(stage.keys, replaces, &mut report).await;
        self.apply_registrations(stage.registrations, &mut report)
            .await;
        Ok(report)
    }

    async fn apply_keys(&self, mut keys: Vec<KeyLine>, replaces: bool, report: &mut Report) {
        while !keys.is_empty() {
            let batch = keys.split_off(keys.len().saturating_sub(BATCH));
            let taken = self.keys.ask(move |replica| {
                let fate = |line: &KeyLine| replica.restore(&line.key, &line.value, replaces);
                let fates: Vec<Restored> = batch.iter().map(fate).collect();
                (batch, fates)
            });
            let Some((batch, fates)) = taken.await else {
                return report.name("keys", "this node is ending");
            };
            for (line, fate) in batch.iter().zip(fates) {
                let why = match fate {
                    Restored::Put => {
                        report.keys.restored += 1;
                        continue;
                    }
                    Restored::Same => {
                        report.keys.present += 1;
                        continue;
                    }
                    Restored::Other => "it has another value: that is replaced with ?replace=true",
                    Restored::Unfit => "it belongs to one node, or is too long",
                    Restored::Full => "there are 50,000 keys already",
                };
                report.keys.left += 1;
                report.name(&*line.key, why);
            }
        }
        let written = timeout(WRITTEN_WITHIN, async {
            while self.keys.ask(|replica| replica.unwritten()).await > Some(0) {
                sleep(LOOK).await;
            }
        });
        if written.await.is_err() {
            let why = "Asterisk has not written all of them yet: its log says why, and it is tried again every second";
            report.name("keys", why);
        }
    }

    async fn apply_registrations(
        &self,
        registrations: Vec<(Registration, Timestamp)>,
        report: &mut Report,
    ) {
        let now = Timestamp::now();
        let all = registrations.len();
        let living = registrations.into_iter().filter_map(|(one, expires_at)| {
            let left = expires_at.as_second().saturating_sub(now.as_second());
            let seconds_left = u32::try_from(left).ok().filter(|left| *left > 0)?;
            Some(Registration {
                seconds_left,
                ..one
            })
        });
        let living: Vec<Registration> = living.collect();
        let expired = all - living.len();
        if expired > 0 {
            let why = "they have expired since: phones register again by themselves";
            report.name(format!("registrations ({expired})"), why);
        }
        let fresh = living.len();
        let taken = self.phones.ask(move |replica| {
            let is_known = replica.is_whole();
            is_known.then(|| replica.restore(clock::now(), living))
        });
        let taken = taken.await.flatten();
        let restored = taken.unwrap_or_default();
        if restored < fresh {
            let why = if taken.is_some() {
                "their phones have registered since"
            } else {
                "this node does not copy registrations: phones register again by themselves"
            };
            report.name(format!("registrations ({})", fresh - restored), why);
        }
        report.registrations.restored = restored;
        report.registrations.left = all - restored;
    }
}

/// Adapts the request body to `Read`.
struct Sender<'a> {
    runtime: &'a Handle,
    stream: BodyDataStream,
    rest: Bytes,
}

impl Read for Sender<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let next = self.stream.next();
            match self
                .runtime
                .block_on(async { timeout(PATIENCE, next).await })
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
struct PassedOver {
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

fn name_passed_over(passed_over: &PassedOver, report: &mut Report) {
    if passed_over.configuration > 0 {
        report.name(
            format!("configuration ({} files)", passed_over.configuration),
            "Asterisk's files are yours: put them into your ConfigMap, or into userDirs on servers",
        );
    }
    if passed_over.voicemail > 0 {
        report.name(
            format!("voicemail ({} files)", passed_over.voicemail),
            passed_over.why_no_voicemail,
        );
    }
    if passed_over.spool > 0 {
        report.name(
            format!(
                "recordings and further folders ({} files)",
                passed_over.spool
            ),
            "no node but one has them: put them where you want them by tar -xzf ARCHIVE spool",
        );
    }
    for name in &passed_over.foreign {
        report.name(name, "no backup has it");
    }
    report.left_unnamed += passed_over.foreign_files - passed_over.foreign.len();
}

/// An archive that was read to its end.
#[derive(Debug)]
pub(super) struct Stage {
    manifest: Option<Manifest>,
    pub(super) keys: Vec<KeyLine>,
    /// Registrations with their expiry times.
    pub(super) registrations: Vec<(Registration, Timestamp)>,
    memory: usize,
    /// None: this node has no folder for voicemail.
    pub(super) staging: Option<Staging>,
    passed_over: PassedOver,
}

impl Stage {
    /// Reads and stages an archive. An error leaves nothing behind.
    pub(super) fn read(source: impl Read, staging: Option<Staging>) -> Result<Self, ArchiveError> {
        let mut stage = Self {
            manifest: None,
            keys: Vec::new(),
            registrations: Vec::new(),
            memory: 0,
            staging,
            passed_over: PassedOver::default(),
        };
        let mut pace = Pace::begin();
        entries::read(source, |file, content| {
            stage.take(file, &mut |buffer| {
                let length = content(buffer)?;
                pace.after(length);
                Ok(length)
            })
        })?;
        if stage.manifest.is_none() {
            return Err(ArchiveError::NoManifest);
        }
        Ok(stage)
    }

    fn take(&mut self, file: &File, content: &mut Content) -> Result<(), ArchiveError> {
        let part = part_of(file.path);
        match part.ok_or_else(|| ArchiveError::LeadsOut(file.path.to_owned()))? {
            Part::Manifest => {
                self.manifest = Some(Manifest::read(&read_all(file, content)?)?);
            }
            Part::Keys => {
                let lines = self.lines(file, content)?;
                self.keys.extend(lines);
            }
            Part::Registrations => {
                let lines = self.lines::<RegistrationLine>(file, content)?;
                self.registrations
                    .extend(lines.into_iter().map(registration));
            }
            Part::Voicemail(path) => {
                let Some(staging) = &mut self.staging else {
                    self.passed_over.voicemail += 1;
                    return skip(content);
                };
                if !staging.take(&path, (file.bytes, file.modified), content)? {
                    self.pass_over(file)?;
                }
            }
            Part::Spool => {
                self.passed_over.spool += 1;
                skip(content)?;
            }
            Part::Configuration => {
                self.passed_over.configuration += 1;
                self.weigh(file)?;
            }
            Part::Foreign => self.pass_over(file)?,
        }
        Ok(())
    }

    fn pass_over(&mut self, file: &File) -> Result<(), ArchiveError> {
        self.weigh(file)?;
        let passed_over = &mut self.passed_over;
        passed_over.foreign_files += 1;
        if passed_over.foreign.len() < MAX_FOREIGN_NAMED {
            passed_over.foreign.push(file.path.display().to_string());
        }
        Ok(())
    }

    /// Skipped files count too, because they still have to be decompressed.
    fn weigh(&mut self, file: &File) -> Result<(), ArchiveError> {
        self.passed_over.bytes += file.bytes;
        if self.passed_over.bytes > MAX_FOREIGN_BYTES {
            let why = "no backup has it";
            return Err(ArchiveError::TooMuch(file.path.to_owned(), why));
        }
        Ok(())
    }

    fn lines<T: DeserializeOwned>(
        &mut self,
        file: &File,
        content: &mut Content,
    ) -> Result<Vec<T>, ArchiveError> {
        let text = read_all(file, content)?;
        self.memory += text.len();
        if self.memory > MAX_MEMORY_BYTES {
            let why = "no cluster has so many keys and registrations";
            return Err(ArchiveError::TooMuch(file.path.to_owned(), why));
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
            .map_err(|error| ArchiveError::Line(path.to_owned(), number + 1, error))
    });
    parsed.collect()
}

/// Discards a file's content, under the usual rate limit.
fn skip(content: &mut Content) -> Result<(), ArchiveError> {
    let mut buffer = vec![0; 64 << 10];
    while content(&mut buffer)? > 0 {}
    Ok(())
}

fn read_all(file: &File, content: &mut Content) -> Result<Vec<u8>, ArchiveError> {
    if file.bytes > MAX_LINES_BYTES {
        let why = "a file of this kind has less than 4 MiB";
        return Err(ArchiveError::TooMuch(file.path.to_owned(), why));
    }
    let mut bytes = vec![0; file.bytes as usize];
    let mut filled = 0;
    while filled < bytes.len() {
        filled += content(&mut bytes[filled..])?;
    }
    Ok(bytes)
}
