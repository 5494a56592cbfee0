//! Reads an archive without changing anything: voicemail and files are staged on disk, keys and registrations in memory.

use std::io::{self, Read};
use std::ops::ControlFlow;
use std::path::Path;

use jiff::Timestamp;
use pbx_crds::copied_folders::VOICEMAIL;
use pbx_crds::error_chain::chain;
use pbx_replication::for_backups::{MAX_KEYS, MAX_REGISTRATIONS, RawPath, Registration};
use serde::de::DeserializeOwned;

use super::archive_reader::{self, ArchiveError, ArchiveFile, Content, Item};
use super::folder_import::FolderImport;
use super::format::{
    Counts, EntryKind, KeyLine, LeftOut, LeftOutFile, Manifest, RegistrationLine, entry_kind,
};
use super::placing::ImportOutcome;
use super::report::{Origin, Part, RestoreReport};
use super::throttle::Throttle;
use crate::voicemail::import::{ItemKind, Staging};

/// Size limit of a JSON Lines file or the manifest.
const MAX_LINES_BYTES: u64 = 4 << 20;
/// An archive may have this many times the keys and registrations that are replicated, as the trash does. They take as much memory here as in a replica.
const MAX_LINES_FACTOR: usize = 2;
/// Size limit for skipped files that are not part of a backup, such as a user's notes.
const MAX_FOREIGN_BYTES: u64 = 64 << 20;
const MAX_FOREIGN_LISTED: usize = 20;
const WRONG_CHECKSUM: &str = "a part of it has a wrong checksum";
const IN_DAMAGED_PART: &str = "it is in a damaged part of the archive";

/// How much of an archive is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All of it, or nothing if it is damaged.
    All,
    /// What is still whole.
    Salvage,
    /// All before the large folders, or nothing if that is damaged. An archive of 0.4.0 does not say where those begin, and is taken as a whole.
    SmallData,
    /// What is still whole of the large folders.
    LargeFolders,
}

/// What has been read since the last checkpoint.
#[derive(Debug, Default)]
struct Unchecked {
    /// As Asterisk sees them.
    files: Vec<RawPath>,
    /// The numbers of keys and registrations before it.
    lines: (usize, usize),
}

/// Where voicemail and files go.
#[derive(Debug)]
pub struct Targets {
    pub voicemail: Staging,
    pub folders: FolderImport,
}

/// Counts of archive files that the sidecar does not restore.
#[derive(Debug, Default)]
struct Skipped {
    configuration: usize,
    /// Voicemail and files, if this node has no folders for them.
    inaccessible: usize,
    /// Files of folders that this cluster does not replicate.
    not_replicated: usize,
    foreign: Vec<String>,
    foreign_files: usize,
    /// Total size of configuration files and foreign files.
    bytes: u64,
}

/// An archive that was read.
#[derive(Debug)]
pub struct StagedArchive {
    scope: Scope,
    /// Those of the manifest.
    pub counts: Option<Counts>,
    /// The messages and the other files that it really holds.
    pub found: Counts,
    /// What the manifest says that it lacks.
    pub gaps: Vec<LeftOut>,
    /// The checkpoint before the large folders has been passed.
    pub has_large_folders: bool,
    has_checkpoints: bool,
    unchecked: Unchecked,
    /// Staged files that may not be as they were saved.
    suspect: Vec<RawPath>,
    pub keys: Vec<KeyLine>,
    /// Registrations with their expiry times.
    pub registrations: Vec<(Registration, Timestamp)>,
    pub left_out: Vec<LeftOutFile>,
    /// Or why this node has none.
    targets: Result<Targets, &'static str>,
    skipped: Skipped,
    pub report: RestoreReport,
}

impl StagedArchive {
    /// Reads and stages an archive. An error leaves nothing behind.
    pub fn read(
        source: impl Read,
        targets: Result<Targets, &'static str>,
        scope: Scope,
    ) -> Result<Self, ArchiveError> {
        let mut staged = Self {
            scope,
            counts: None,
            found: Counts::default(),
            gaps: Vec::new(),
            has_large_folders: false,
            has_checkpoints: false,
            unchecked: Unchecked::default(),
            suspect: Vec::new(),
            keys: Vec::new(),
            registrations: Vec::new(),
            left_out: Vec::new(),
            targets,
            skipped: Skipped::default(),
            report: RestoreReport::default(),
        };
        let mut throttle = Throttle::begin();
        let outcome = archive_reader::read(source, |item| match item {
            Item::File(file, content) => {
                let content: &mut Content = &mut |buffer| {
                    let length = content(buffer)?;
                    throttle.consume(length);
                    Ok(length)
                };
                if scope != Scope::LargeFolders || staged.has_large_folders {
                    staged.read_entry(file, content)?;
                }
                skip(content).map(ControlFlow::Continue)
            }
            Item::Checkpoint {
                is_met,
                precedes_large_folders,
            } => staged.on_checkpoint(is_met, precedes_large_folders),
        });
        match outcome {
            Err(error) if staged.salvages() && error.is_damage() && staged.has_begun() => {
                staged.on_damage(&error);
            }
            outcome => outcome?,
        }
        if !staged.has_begun() {
            return Err(ArchiveError::NoManifest);
        }
        Ok(staged)
    }

    fn salvages(&self) -> bool {
        matches!(self.scope, Scope::Salvage | Scope::LargeFolders)
    }

    fn has_begun(&self) -> bool {
        self.counts.is_some() || self.has_large_folders
    }

    fn on_checkpoint(
        &mut self,
        is_met: bool,
        precedes_large_folders: bool,
    ) -> Result<ControlFlow<()>, ArchiveError> {
        match self.scope {
            _ if is_met => {}
            // gzip's checksum decides.
            Scope::All => {}
            Scope::SmallData => {
                return Err(ArchiveError::Corrupt(io::Error::other(WRONG_CHECKSUM)));
            }
            Scope::Salvage | Scope::LargeFolders => {
                self.report
                    .damage
                    .get_or_insert_with(|| WRONG_CHECKSUM.into());
                self.drop_unchecked();
            }
        }
        self.unchecked = Unchecked {
            files: Vec::new(),
            lines: (self.keys.len(), self.registrations.len()),
        };
        self.has_checkpoints = true;
        self.has_large_folders |= precedes_large_folders;
        Ok(
            if precedes_large_folders && self.scope == Scope::SmallData {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            },
        )
    }

    /// Reading cannot go on.
    fn on_damage(&mut self, error: &ArchiveError) {
        let is_cut = matches!(error, ArchiveError::Truncated);
        let damage = match (is_cut, self.has_checkpoints) {
            (true, _) => "it ends in the middle, and lacks all that followed",
            (false, true) => "it has wrong bytes, and what followed them may be missing",
            (false, false) => {
                "it has wrong bytes, and is too old to tell where: one of the restored files may have them"
            }
        };
        self.report.damage = Some(damage.into());
        if is_cut || !self.has_checkpoints {
            // What was read before a cut is whole, but for the last file and the others of its message.
            self.suspect.extend(self.unchecked.files.pop());
        } else {
            self.drop_unchecked();
        }
    }

    fn drop_unchecked(&mut self) {
        let Unchecked {
            files,
            lines: (keys, registrations),
        } = std::mem::take(&mut self.unchecked);
        self.suspect.extend(files);
        if self.keys.len() > keys {
            self.report.keys.left += self.keys.len() - keys;
            self.report.add_skipped(
                format!("keys ({})", self.keys.len() - keys),
                IN_DAMAGED_PART,
            );
        }
        self.keys.truncate(keys);
        self.registrations.truncate(registrations);
    }

    /// Puts voicemail and files into place while this node `is_active`, and flushes them. Keys and registrations are left to the caller.
    pub fn commit_files(&mut self, replaces: bool, is_active: impl Fn() -> bool) -> RestoreReport {
        self.report_skipped();
        let mut report = std::mem::take(&mut self.report);
        let Ok(Targets { voicemail, folders }) = std::mem::replace(&mut self.targets, Err(""))
        else {
            return report;
        };
        let damaged = self.left_out.iter().filter(|file| file.is_damaged);
        for path in damaged.map(|file| &file.path).chain(&self.suspect) {
            match path.as_ref().strip_prefix(VOICEMAIL) {
                Ok(relative) => voicemail.unstage(relative),
                Err(_) => folders.unstage(path.as_ref()),
            }
        }
        for path in &self.suspect {
            let outcome = ImportOutcome::Skipped(IN_DAMAGED_PART.into());
            report.add(|it| &mut it.files, path.as_ref(), outcome);
        }
        let committed = voicemail.commit(replaces, &is_active, |path, kind, outcome| match kind {
            ItemKind::Message => report.add(|it| &mut it.messages, path, outcome),
            ItemKind::Greeting => report.add(|it| &mut it.greetings, path, outcome),
            ItemKind::File => report.add(|it| &mut it.files, path, outcome),
        });
        if let Err(error) = committed {
            report.add_skipped("voicemail", chain(&error));
        }
        folders.commit(is_active, |path, outcome| {
            report.add(|it| &mut it.files, path, outcome);
        });
        report
    }

    fn report_skipped(&mut self) {
        let (skipped, report) = (&self.skipped, &mut self.report);
        if skipped.configuration > 0 {
            let what = format!("configuration ({} files)", skipped.configuration);
            let why = "take the files that you need from the archive's folder `configuration`";
            report.add_part(what, why, Some(Part::Configuration));
        }
        for (what, files, why) in [
            (
                "voicemail and folders",
                skipped.inaccessible,
                self.targets.as_ref().err().copied().unwrap_or_default(),
            ),
            (
                "further folders",
                skipped.not_replicated,
                "this cluster does not replicate them: name them in copiedFolders and restore again, or unpack them by tar -xzf",
            ),
        ] {
            if files > 0 {
                report.add_skipped(format!("{what} ({files} files)"), why);
            }
        }
        report.files.left += skipped.not_replicated;
        for name in &skipped.foreign {
            report.add_skipped(name, "no backup has it");
        }
        report.left_unnamed += skipped.foreign_files - skipped.foreign.len();
        report.is_incomplete = !self.gaps.is_empty();
        for LeftOut { what, why } in &self.gaps {
            report.add_skipped(what, format!("the archive lacks it: {why}"));
        }
        for LeftOutFile { path, why, .. } in &self.left_out {
            let path = path.as_ref().display().to_string();
            report.add_skipped(path, format!("the archive lacks it: {why}"));
        }
    }

    fn read_entry(
        &mut self,
        file: &ArchiveFile,
        content: &mut Content,
    ) -> Result<(), ArchiveError> {
        let kind = entry_kind(file.path);
        let kind = kind.ok_or_else(|| ArchiveError::PathTraversal(file.path.to_owned()))?;
        if self.salvages() {
            self.note_unchecked(&kind);
        }
        self.found.files += usize::from(matches!(kind, EntryKind::File(_)));
        match kind {
            EntryKind::Voicemail(path) => {
                self.found.messages += usize::from(RawPath::from(path.clone()).is_message_text());
                let Ok(Targets { voicemail, .. }) = &mut self.targets else {
                    self.skipped.inaccessible += 1;
                    return Ok(());
                };
                if file
                    .attributes
                    .link
                    .is_some_and(|target| voicemail.leads_out(&path, target))
                {
                    let why = "it is a link out of the voicemail folder: make it by hand";
                    self.report.add(
                        |it| &mut it.files,
                        &path,
                        ImportOutcome::Skipped(why.into()),
                    );
                } else if !voicemail.stage_file(&path, file.attributes, content)? {
                    self.skip_foreign(file)?;
                }
            }
            EntryKind::File(path) => match &mut self.targets {
                Ok(Targets { folders, .. }) if folders.takes(&path) => {
                    if let Some(outcome) = folders.stage(&path, file.attributes, content)? {
                        self.report.add(|it| &mut it.files, &path, outcome);
                    }
                }
                Ok(_) => self.skipped.not_replicated += 1,
                Err(_) => self.skipped.inaccessible += 1,
            },
            _ if file.attributes.link.is_some() => {
                let reason = "a link (pack with tar --dereference)";
                return Err(ArchiveError::UnsupportedEntry(file.path.to_owned(), reason));
            }
            EntryKind::Manifest => {
                let manifest = Manifest::read(&read_all(file, content)?)?;
                let left_out = manifest.folders_left_out();
                (self.counts, self.gaps) = (Some(manifest.counts), manifest.gaps);
                if let Ok(Targets { voicemail, .. }) = &mut self.targets {
                    // An archive of the trash counts nothing, and has a message once for each time that it was deleted.
                    voicemail.merges_equal = manifest.counts.messages == 0;
                }
                self.report.archive = Origin {
                    cluster: manifest.cluster,
                    node: manifest.node,
                    created_at: manifest.created_at,
                    left_out,
                };
            }
            EntryKind::Keys => self.keys.extend(read_lines(file, content)?),
            EntryKind::Registrations => {
                let lines = read_lines(file, content)?;
                self.registrations
                    .extend(lines.into_iter().map(registration));
            }
            EntryKind::LeftOut => self.left_out = read_lines(file, content)?,
            EntryKind::Configuration => {
                self.skipped.configuration += 1;
                self.count_skipped_bytes(file)?;
            }
            EntryKind::Service => {
                let why = "pbxctl restore --with-database brings MariaDB back: see reference/services.md of the manual";
                let what = file.path.display().to_string();
                self.report.add_part(what, why, Some(Part::Service));
            }
            EntryKind::Foreign => self.skip_foreign(file)?,
        }
        if self.keys.len() > MAX_LINES_FACTOR * MAX_KEYS
            || self.registrations.len() > MAX_LINES_FACTOR * MAX_REGISTRATIONS
        {
            let reason = "no cluster has so many keys and registrations";
            return Err(ArchiveError::LimitExceeded(file.path.to_owned(), reason));
        }
        Ok(())
    }

    fn note_unchecked(&mut self, kind: &EntryKind) {
        let path = match kind {
            EntryKind::Voicemail(path) => Path::new(VOICEMAIL).join(path),
            EntryKind::File(path) => path.clone(),
            _ => return,
        };
        if !self.has_checkpoints {
            self.unchecked.files.clear();
        }
        self.unchecked.files.push(path.into());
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
        self.skipped.bytes += file.attributes.bytes;
        if self.skipped.bytes > MAX_FOREIGN_BYTES {
            let reason = "no backup has it";
            return Err(ArchiveError::LimitExceeded(file.path.to_owned(), reason));
        }
        Ok(())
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

fn read_lines<T: DeserializeOwned>(
    file: &ArchiveFile,
    content: &mut Content,
) -> Result<Vec<T>, ArchiveError> {
    let text = read_all(file, content)?;
    let lines = text.split(|byte| *byte == b'\n').enumerate();
    let lines = lines.filter(|(_, line)| !line.trim_ascii().is_empty());
    let parsed = lines.map(|(number, line)| {
        serde_json::from_slice(line)
            .map_err(|error| ArchiveError::InvalidLine(file.path.to_owned(), number + 1, error))
    });
    parsed.collect()
}

/// Discards the rest of a file's content, under the usual rate limit.
fn skip(content: &mut Content) -> Result<(), ArchiveError> {
    let mut buffer = [0; 8 << 10];
    while content(&mut buffer)? > 0 {}
    Ok(())
}

fn read_all(file: &ArchiveFile, content: &mut Content) -> Result<Vec<u8>, ArchiveError> {
    if file.attributes.bytes > MAX_LINES_BYTES {
        let reason = "a file of this kind has less than 4 MiB";
        return Err(ArchiveError::LimitExceeded(file.path.to_owned(), reason));
    }
    let mut bytes = vec![0; file.attributes.bytes as usize];
    let mut filled = 0;
    while filled < bytes.len() {
        filled += content(&mut bytes[filled..])?;
    }
    Ok(bytes)
}
