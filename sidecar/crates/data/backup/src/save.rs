//! Decides what goes into a backup, and names what does not.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pbx_asterisk_config::{ConfigError, user_files};
use pbx_crds::sidecar_config::AsteriskConfig;
use pbx_replication::for_backups::AstDbReplica;
use pbx_replication::trash;
use pbx_runner::dumps::{self, Dump};
use pbx_support::clock::now;
use pbx_support::watch::Latest as _;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::amounts::Amounts;
use super::archive_writer::{ArchiveWriter, ChunkSender, Chunks, DEFAULT_MODE, LeftOutFiles};
use super::entry::Entry;
use super::folders::Folder;
use super::format::{
    CONFIGURATION, Counts, KEYS, KeyLine, LeftOut, LeftOutFile, Manifest, REGISTRATIONS,
    RegistrationLine, VOICEMAIL, page_path,
};
use super::{Backups, folder_export, identity, on_disk_thread};
use crate::voicemail::export;

/// Text of the keys in one file.
pub(super) const KEY_BYTES_PER_FILE: usize = 64 << 10;
/// Registrations in one file.
const REGISTRATIONS_PER_FILE: usize = 200;
/// Asterisk's database is read within this after a start.
const ASTDB_LOAD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const NEWEST_CHANGES: &str = "newest changes";
const SINGLE_FILES: &str = "single files";

/// Why there is no archive.
#[derive(Debug, Error)]
pub enum BackupError {
    /// A voter has nothing to save.
    #[error("this server only votes, and holds no data: ask another node")]
    VoteOnly,
    /// Another backup or restore is running.
    #[error(
        "another archive is being written or read here: ask again when that is done, or ask another node"
    )]
    Busy,
    /// The node has just started, or reaches no peer.
    #[error(
        "this node does not know yet what is in Asterisk's database: ask again in some seconds, or ask another node"
    )]
    AstDbNotLoaded,
    /// The cluster's identity cannot be stored.
    #[error("AstDB has no room for the cluster's identity: delete keys that you do not need")]
    AstDbFull,
    /// The user's configuration files cannot be read.
    #[error("Asterisk's files cannot be read")]
    Configuration(#[from] ConfigError),
    /// A requested folder is missing.
    #[error(
        "{0} is no replicated folder, and this sidecar does not see it in Asterisk's spool: leave it out, or ask the node that has it"
    )]
    NoFolder(String),
    /// The thread is gone.
    #[error("this node is ending")]
    ShuttingDown,
}

/// An archive that has been begun.
#[derive(Debug)]
pub struct Archive {
    /// The archive's first entry.
    pub manifest: Manifest,
    /// The archive's bytes.
    pub chunks: Chunks,
    /// What it should hold and does not, each with the reason.
    pub gaps: Vec<String>,
    /// It is sent before the last chunk.
    pub written: oneshot::Receiver<Written>,
}

/// What is known only once an archive is written: files may be deleted meanwhile.
#[derive(Debug, Default)]
pub struct Written {
    /// The files that it should hold and does not.
    pub gaps: Vec<String>,
    /// What it holds.
    pub amounts: Amounts,
}

/// An archive with more bytes of files is made without its large folders.
#[derive(Clone, Debug)]
pub struct Limit {
    /// Before compression.
    pub file_bytes: u64,
    /// What would happen with more, and the remedy.
    pub why: &'static str,
}

/// What differs for an archive that goes to a store.
#[derive(Clone, Debug)]
pub struct Unattended {
    /// For the manifest.
    pub identity: String,
    /// The services whose data is added, if they have any.
    pub services: Vec<String>,
    /// Why this node may lack data that another has.
    pub doubt: Option<String>,
    /// Of the store and of the schedule.
    pub limits: Vec<Limit>,
}

/// What goes into an archive.
struct BackupPlan {
    /// Each file with its mode.
    configuration: BTreeMap<String, (Vec<u8>, u32)>,
    keys: usize,
    /// `None` if this cluster does not replicate registrations.
    registrations: Option<usize>,
    folders: Vec<Folder>,
    outdated: Option<String>,
    dumps: Vec<Dump>,
    /// The services whose dump has failed, and data that this node may lack.
    unsaved: Vec<LeftOut>,
}

impl BackupPlan {
    async fn add_dumps(&mut self, services: &[String]) {
        for service in services {
            match dumps::request(service).await {
                Ok(dump) => self.dumps.extend(dump),
                Err(why) => self.unsaved.push(LeftOut {
                    what: service.clone(),
                    why,
                }),
            }
        }
    }

    /// Takes the large folders, but for the call records, out if `file_bytes` exceeds a limit. Returns whether it has.
    fn fit(&mut self, file_bytes: u64, limits: &[Limit]) -> bool {
        let Some(limit) = limits.iter().find(|it| file_bytes > it.file_bytes) else {
            return false;
        };
        let why = format!(
            "the {} MB of all files {}",
            file_bytes / 1_000_000,
            limit.why
        );
        let before = self.unsaved.len();
        let large = self
            .folders
            .extract_if(.., |it| it.is_large() && !it.has_call_records());
        self.unsaved.extend(large.map(|folder| LeftOut {
            what: folder.name.display().to_string(),
            why: why.clone(),
        }));
        self.unsaved.len() > before
    }
}

/// What was found by opening every file.
struct Survey {
    manifest: Manifest,
    file_bytes: u64,
    /// The omissions that nobody has chosen.
    gaps: Vec<String>,
}

fn gaps_among(files: &[LeftOutFile]) -> Vec<String> {
    let missing = files.iter().filter(|it| !it.is_set_aside);
    missing
        .map(|it| format!("{SINGLE_FILES}: {}", describe(it)))
        .collect()
}

fn describe(file: &LeftOutFile) -> String {
    format!("{}: {}", file.path.as_ref().display(), file.why)
}

/// The user's files, each with its mode. Of one name that of the last folder counts.
fn configuration_in(
    asterisk: &AsteriskConfig,
) -> Result<BTreeMap<String, (Vec<u8>, u32)>, ConfigError> {
    // The files of `managedDir` are read from its newest version, where all have one mode.
    let folders = asterisk.managed_dir.iter().chain(&asterisk.user_dirs);
    let with_mode = |(name, bytes): (String, Vec<u8>)| {
        let mut places = folders.clone().rev().map(|it| it.join(&name));
        let found = places.find_map(|it| pbx_support::fs::metadata(it).ok());
        (
            name,
            (bytes, found.map_or(DEFAULT_MODE, |it| it.mode() & 0o777)),
        )
    };
    let files = user_files(&pbx_asterisk::user_dirs(asterisk))?;
    Ok(files.into_iter().map(with_mode).collect())
}

impl Backups {
    /// Begins an archive that has the folders of these names, too. `outdated` says why this node's copy is not current.
    pub async fn save(
        &self,
        include: Vec<String>,
        outdated: Option<String>,
    ) -> Result<Archive, BackupError> {
        self.begin(include, outdated, None).await
    }

    /// Begins an archive for a store. It is written for as long as its chunks are kept, however slowly they are read.
    pub async fn save_unattended(
        &self,
        include: Vec<String>,
        unattended: Unattended,
    ) -> Result<Archive, BackupError> {
        self.begin(include, None, Some(unattended)).await
    }

    async fn begin(
        &self,
        mut include: Vec<String>,
        outdated: Option<String>,
        unattended: Option<Unattended>,
    ) -> Result<Archive, BackupError> {
        if self.settings.is_vote_only {
            return Err(BackupError::VoteOnly);
        }
        let permit = self.try_begin_save().ok_or(BackupError::Busy)?;
        let mut plan = self.plan(outdated).await?;
        let (manifest_tx, manifest_rx) = oneshot::channel();
        let (written_tx, written) = oneshot::channel();
        let (mut sender, chunks) = ChunkSender::new();
        if let Some(unattended) = &unattended {
            plan.add_dumps(&unattended.services).await;
            plan.unsaved
                .extend(unattended.doubt.clone().map(|why| LeftOut {
                    what: NEWEST_CHANGES.into(),
                    why,
                }));
            sender = sender.without_timeout();
        }
        let (backups, runtime) = (self.clone(), Handle::current());
        tokio::spawn(on_disk_thread("backup", move || {
            if unattended.is_some() {
                // Nobody is there to correct the name, and the folder may only not have been made yet.
                let is_unknown = |name: &mut String| {
                    let selected = backups.folders().select(std::slice::from_ref(name));
                    selected.is_err()
                };
                let unknown = include.extract_if(.., is_unknown).map(|name| LeftOut {
                    what: name,
                    why: "no such folder is in /var/spool/asterisk or /var/lib/asterisk: in backups.include, name one such as monitor, or all".into(),
                });
                plan.unsaved.extend(unknown);
            }
            // The client may ask for the next archive as soon as it has its answer, so the permit goes first.
            plan.folders = match backups.folders().select(&include) {
                Ok(folders) => folders,
                Err(name) => {
                    drop(permit);
                    return drop(manifest_tx.send(Err(BackupError::NoFolder(name))));
                }
            };
            let mut survey = backups.survey(&plan);
            if let Some(Unattended {
                identity, limits, ..
            }) = unattended
            {
                if plan.fit(survey.file_bytes, &limits) {
                    survey = backups.survey(&plan);
                }
                survey.manifest.identity = Some(identity);
            }
            let manifest = survey.manifest.clone();
            if manifest_tx.send(Ok(survey)).is_ok() {
                sender.clone().write_archive(&manifest, |writer| {
                    let amounts = backups.write(&runtime, &plan, writer)?;
                    let gaps = gaps_among(&writer.left_out());
                    drop(written_tx.send(Written { gaps, amounts }));
                    Ok(())
                });
            }
            drop(permit);
            drop(sender);
        }));
        let survey = manifest_rx.await.map_err(|_| BackupError::ShuttingDown)??;
        Ok(Archive {
            manifest: survey.manifest,
            chunks,
            gaps: survey.gaps,
            written,
        })
    }

    async fn plan(&self, outdated: Option<String>) -> Result<BackupPlan, BackupError> {
        self.astdb.run(AstDbReplica::refresh).await;
        let loaded = timeout(ASTDB_LOAD_TIMEOUT, async {
            while self.astdb.run(|replica| replica.is_complete()).await == Some(false) {
                sleep(POLL_INTERVAL).await;
            }
        });
        loaded
            .await
            .map_err(|_elapsed| BackupError::AstDbNotLoaded)?;
        let keys = self
            .astdb
            .run(|replica| replica.count() - identity::own_keys(replica));
        let keys = keys.await;
        let registrations = self
            .registrations
            .run(|replica| replica.is_complete().then(|| replica.count()));
        let registrations = registrations.await.ok_or(BackupError::ShuttingDown)?;
        // Not on the archive's thread: Asterisk's user may be unable to read these.
        let settings = self.settings.clone();
        let configuration =
            tokio::task::spawn_blocking(move || configuration_in(&settings.asterisk));
        Ok(BackupPlan {
            configuration: configuration
                .await
                .map_err(|_| BackupError::ShuttingDown)??,
            keys: keys.ok_or(BackupError::ShuttingDown)?,
            registrations,
            folders: Vec::new(),
            outdated,
            dumps: Vec::new(),
            unsaved: Vec::new(),
        })
    }

    /// Gives the files of voicemail and of `folders` to `visit`.
    fn for_each_entry(
        &self,
        folders: &[Folder],
        mut visit: impl FnMut(Entry) -> io::Result<()>,
    ) -> io::Result<()> {
        let voicemail = self.voicemail_dir();
        if export::why_inaccessible(&voicemail).is_none() {
            export::save(&voicemail, &mut visit)?;
        }
        folder_export::for_each_entry(folders, visit)
    }

    /// Opens every file once, so that the manifest names each gap before a restore would discover it.
    fn survey(&self, plan: &BackupPlan) -> Survey {
        let (mut files, mut amounts) = (LeftOutFiles::default(), Amounts::default());
        let _ = self.for_each_entry(&plan.folders, |entry| {
            amounts.add(&entry);
            files.add(entry);
            Ok(())
        });
        let counts = Counts {
            configuration_files: plan.configuration.len(),
            keys: plan.keys,
            registrations: plan.registrations.unwrap_or_default(),
            messages: amounts.messages,
            files: amounts.files,
        };
        let (files, mut left_out) = (files.lines(), plan.unsaved.clone());
        left_out.extend(
            export::why_inaccessible(&self.voicemail_dir()).map(|why| LeftOut {
                what: VOICEMAIL.into(),
                why: why.into(),
            }),
        );
        let gaps = left_out.iter().map(|it| format!("{}: {}", it.what, it.why));
        let gaps = gaps.chain(gaps_among(&files)).collect();
        let unchosen = left_out.clone();
        left_out.extend(self.kinds_left_out(plan));
        left_out.extend(self.folders().left_out(&plan.folders));
        left_out.extend(files.iter().map(|file| LeftOut {
            what: SINGLE_FILES.into(),
            why: describe(file),
        }));
        Survey {
            manifest: Manifest {
                gaps: unchosen,
                ..self.manifest(counts, left_out)
            },
            file_bytes: amounts.file_bytes,
            gaps,
        }
    }

    fn kinds_left_out(&self, plan: &BackupPlan) -> Vec<LeftOut> {
        let has_recordings = plan
            .folders
            .iter()
            .any(|it| it.name.ends_with("asterisk/monitor"));
        let trash = format!(
            "it is in no backup: see GET /v1/trash, or {}",
            trash::FOLDER
        );
        let has_database = self.asterisk.latest().as_ref().is_some_and(|process| {
            let databases = &process.built_config.snapshot.databases;
            !databases.connections.is_empty() || !databases.tables.is_empty()
        });
        let has_database = has_database && !plan.dumps.iter().any(|it| it.service == "mariadb");
        let kinds = [
            (
                "your database",
                has_database.then_some("back it up with its own tools"),
            ),
            (
                "recordings",
                (!has_recordings).then_some("they are large: ask with ?include=monitor or ?include=all"),
            ),
            (
                REGISTRATIONS,
                plan.registrations.is_none().then_some(
                    "they are in a database of yours, or Asterisk has no ARI here: back up that database; phones register again by themselves",
                ),
            ),
            (
                "folders",
                (!self.folders().spool.is_dir()).then_some("this sidecar sees none of Asterisk's folders"),
            ),
            (NEWEST_CHANGES, plan.outdated.as_deref()),
            ("trash", (!self.trash.is_empty()).then_some(&*trash)),
        ];
        let omission = |(what, why): (&str, Option<&str>)| {
            why.map(|why| LeftOut {
                what: what.into(),
                why: why.into(),
            })
        };
        kinds.into_iter().filter_map(omission).collect()
    }

    fn write(
        &self,
        runtime: &Handle,
        plan: &BackupPlan,
        writer: &mut ArchiveWriter,
    ) -> io::Result<Amounts> {
        for (name, (bytes, mode)) in &plan.configuration {
            writer.add_with_mode(&Path::new(CONFIGURATION).join(name), bytes, *mode)?;
        }
        self.write_keys(runtime, writer)?;
        if plan.registrations.is_some() {
            self.write_registrations(runtime, writer)?;
        }
        plan.dumps.iter().try_for_each(|it| writer.add_dump(it))?;
        let (large, small): (Vec<_>, Vec<_>) =
            plan.folders.iter().cloned().partition(Folder::is_large);
        let mut amounts = Amounts {
            mailboxes: export::count_mailboxes(&self.voicemail_dir()),
            dump_bytes: plan.dumps.iter().map(|it| it.bytes).sum(),
            ..Amounts::default()
        };
        let mut add = |writer: &mut ArchiveWriter, entry| {
            amounts.add(&entry);
            writer.add_entry(entry)
        };
        self.for_each_entry(&small, |entry| add(writer, entry))?;
        if !large.is_empty() {
            writer.begin_large_folders()?;
        }
        folder_export::for_each_entry(&large, |entry| add(writer, entry))?;
        Ok(amounts)
    }

    fn write_keys(&self, runtime: &Handle, writer: &mut ArchiveWriter) -> io::Result<()> {
        let mut last = None;
        for number in 0.. {
            let after = last.take();
            let page = self
                .astdb
                .run(move |replica| replica.page(after.as_ref(), KEY_BYTES_PER_FILE));
            let page = runtime.block_on(page).ok_or(ErrorKind::Interrupted)?;
            let Some((key, _)) = page.last() else { break };
            last = Some(Arc::clone(key));
            let saved = page
                .into_iter()
                .filter(|(key, _)| !identity::is_own_key(key));
            let lines = saved.map(|(key, value)| KeyLine {
                key: (*key).into(),
                value,
            });
            writer.add_lines(&page_path(KEYS, number), lines)?;
        }
        Ok(())
    }

    fn write_registrations(&self, runtime: &Handle, writer: &mut ArchiveWriter) -> io::Result<()> {
        let mut last: Option<Arc<str>> = None;
        for number in 0.. {
            let after = last.take();
            let now = now();
            let page = self
                .registrations
                .run(move |replica| replica.page(now, after.as_ref(), REGISTRATIONS_PER_FILE));
            let page = runtime.block_on(page).ok_or(ErrorKind::Interrupted)?;
            let Some(registration) = page.last() else {
                break;
            };
            last = Some(Arc::from(&*registration.id));
            let now = Timestamp::now();
            let lines = page.into_iter().map(|contact| RegistrationLine {
                expires_at: now + SignedDuration::from_secs(contact.seconds_left.into()),
                fields: serde_json::from_str(&contact.fields).unwrap_or_default(),
                contact: contact.id,
            });
            writer.add_lines(&page_path(REGISTRATIONS, number), lines)?;
        }
        Ok(())
    }
}
