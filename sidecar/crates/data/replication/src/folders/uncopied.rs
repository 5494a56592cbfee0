//! Finds what was written below Asterisk's spool or its sounds and is in no replicated folder, for the status and for backups.
//!
//! Stock sounds have no sign of their own. A sound counts if Asterisk's user wrote it after Asterisk's first boot under a sidecar, unless it was unpacked with
//! an older time or the image has it.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, SystemTime};

use pbx_core::BootTime;
use pbx_guard::seed::{LEDGER, seeded_paths};
use pbx_support::clock::now;
use pbx_support::fs::{self, Metadata};

use super::layout::{CUSTOM, Layout, Root};
use super::mounts::is_on_network;
use super::store::FolderStore;
use crate::disk::is_reserved;

const SPOOL: &str = "/var/spool/asterisk";
/// In the spool. These have a copy of their own, or hold nothing that is needed an hour later. `incron` has the jobs of FreePBX's sysadmin.
const NOT_SEARCHED: [&str; 9] = [
    "voicemail",
    "call-files",
    "outgoing",
    "outgoing_done",
    "tmp",
    "cache",
    "confbridge",
    "incron",
    "lost+found",
];
/// Callers' names, for the time of a call.
const TEMPORARY_PREFIXES: [&str; 2] = ["followme.", "meetme-username-"];
/// Beside the sounds. Its time is that of Asterisk's first boot, which follows the seeding of a volume.
pub const FIRST_BOOT: &str = "pbx-ha-first-boot";
/// A file whose time is so much before its creation was unpacked.
const MAX_BACKDATING: Duration = Duration::from_secs(2);
/// Limits of one search.
const MAX_ENTRIES: usize = 50_000;
const MAX_FOUND: usize = 3;
/// A node that has just taken over has other things to do.
const FIRST_SEARCH_DELAY: Duration = Duration::from_secs(30);
const SEARCH_INTERVAL: Duration = Duration::from_mins(5);
/// How often the files that were found are looked at.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A place outside the replicated folders at which Asterisk has written files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uncopied {
    /// As Asterisk sees it: a folder, or a file that is directly in the spool.
    pub name: PathBuf,
    is_folder: bool,
    /// One such file, as the sidecar sees it.
    example: PathBuf,
}

impl Uncopied {
    /// What the owner can do about it.
    pub fn remedy(&self) -> &'static str {
        if self.is_folder {
            "add it to asterisk.copiedFolders, or remove the files that were written there"
        } else {
            "move it into a folder of asterisk.copiedFolders, or remove it"
        }
    }
}

/// `spool` is as the sidecar sees it.
pub fn find(layout: &Layout, spool: &Path) -> Vec<Uncopied> {
    let mut search = Search {
        layout,
        entries_left: MAX_ENTRIES,
        found: Vec::new(),
    };
    search.in_spool(spool);
    if let Some(sounds) = layout.roots.iter().find(|root| root.has_only_custom) {
        search.in_sounds(sounds, fs::metadata(spool).map_or(0, |spool| spool.uid()));
    }
    search.found
}

struct Search<'a> {
    layout: &'a Layout,
    entries_left: usize,
    found: Vec<Uncopied>,
}

impl Search<'_> {
    /// In order, so that a steady state gives the same result. A folder that is replicated, or that other machines have too, has none.
    fn entries(&mut self, folder: &Path) -> Vec<(PathBuf, Metadata)> {
        if self.found.len() >= MAX_FOUND
            || is_on_network(folder)
            || self.layout.leads_into_root(folder)
        {
            return Vec::new();
        }
        let listed = fs::read_dir(folder).into_iter().flatten();
        // One crowded folder leaves something for the others.
        let listed = listed.take(self.entries_left / 2).flatten();
        let mut entries: Vec<_> = listed
            .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
            .collect();
        self.entries_left -= entries.len();
        entries.retain(|(path, _)| !path.file_name().is_some_and(is_temporary));
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        entries
    }

    fn add(&mut self, name: PathBuf, is_folder: bool, example: PathBuf) {
        if self.found.len() < MAX_FOUND {
            self.found.push(Uncopied {
                name,
                is_folder,
                example,
            });
        }
    }

    fn in_spool(&mut self, spool: &Path) {
        for (path, metadata) in self.entries(spool) {
            let name = path.file_name().unwrap_or_default();
            if NOT_SEARCHED.iter().any(|other| name == *other) {
                continue;
            }
            let name = Path::new(SPOOL).join(name);
            if has_content(&metadata) {
                self.add(name, false, path);
            } else if metadata.is_dir()
                && let Some(file) = self.first_file(path)
            {
                self.add(name, true, file);
            }
        }
    }

    fn first_file(&mut self, folder: PathBuf) -> Option<PathBuf> {
        let mut folders = vec![folder];
        while let Some(folder) = folders.pop() {
            for (path, metadata) in self.entries(&folder) {
                if has_content(&metadata) {
                    return Some(path);
                }
                folders.extend(metadata.is_dir().then_some(path));
            }
        }
        None
    }

    fn in_sounds(&mut self, sounds: &Root, owner: u32) {
        let lib = sounds.path.parent().unwrap_or(&sounds.path);
        let first_boot = fs::metadata(lib.join(FIRST_BOOT)).and_then(|found| found.modified());
        let first_boot = first_boot.ok();
        let mut seeded: Option<BTreeSet<PathBuf>> = None;
        let mut is_seeded = |path: &Path| {
            let read = || seeded_paths(&fs::read(lib.join(LEDGER)).unwrap_or_default()).collect();
            let relative = path.strip_prefix(lib).unwrap_or(path);
            seeded.get_or_insert_with(read).contains(relative)
        };
        let mut folders = vec![(sounds.name.clone(), sounds.path.clone())];
        while let Some((name, folder)) = folders.pop() {
            let mut example = None;
            for (path, metadata) in self.entries(&folder) {
                let name = name.join(path.file_name().unwrap_or_default());
                let is_replicated = || self.layout.folder(&name).is_some();
                if metadata.is_dir() {
                    folders.extend((!is_replicated()).then_some((name, path)));
                } else if metadata.is_symlink() && name.ends_with(CUSTOM) {
                    // Only a root is followed.
                    if let Some(file) = self.first_file(path) {
                        self.add(name, true, file);
                    }
                } else if example.is_none()
                    && first_boot.is_some_and(|at| is_written_since(&metadata, at, owner))
                    && !is_seeded(&path)
                {
                    example = Some(path);
                }
            }
            if let Some(example) = example {
                self.add(name, true, example);
            }
        }
    }
}

fn is_temporary(name: &OsStr) -> bool {
    let mut prefixes = TEMPORARY_PREFIXES.iter().chain(&["."]);
    is_reserved(name) || prefixes.any(|it| name.as_encoded_bytes().starts_with(it.as_bytes()))
}

/// An empty file is a lock or a flag.
fn has_content(metadata: &Metadata) -> bool {
    metadata.is_file() && metadata.len() > 0
}

/// What belongs to root is a package's, unless root is Asterisk's user, the `owner` of the spool.
fn is_written_since(metadata: &Metadata, since: SystemTime, owner: u32) -> bool {
    let is_new = |modified: SystemTime| {
        let created = metadata.created();
        modified > since && !created.is_ok_and(|created| modified + MAX_BACKDATING < created)
    };
    has_content(metadata)
        && (metadata.uid() != 0 || owner == 0)
        && metadata.modified().is_ok_and(is_new)
}

/// What the active has found.
#[derive(Debug, Default)]
pub struct Findings {
    found: Vec<Uncopied>,
    /// `None` on a standby.
    pub search_at: Option<BootTime>,
    /// It has a thread of its own, with this one's user: a folder that is not replicated may be on a disk that hangs.
    pub search: Option<JoinHandle<Vec<Uncopied>>>,
    check_at: BootTime,
    has_booted: bool,
}

impl Findings {
    /// A sentence on each finding, with its remedy.
    pub fn messages(&self) -> impl Iterator<Item = String> {
        self.found.iter().map(|found| {
            let (name, remedy) = (found.name.display(), found.remedy());
            format!("{name} is on this node alone: {remedy}")
        })
    }
}

impl FolderStore {
    pub(super) fn look_for_uncopied(&mut self, is_active: bool, is_booted: bool) {
        let (layout, findings) = (&self.layout, &mut self.uncopied);
        let Some(call_files) = layout.roots.iter().position(Root::has_call_files) else {
            return;
        };
        let sounds = layout.roots.iter().position(|root| root.has_only_custom);
        if is_booted
            && !std::mem::replace(&mut findings.has_booted, true)
            && let Some(sounds) = sounds
        {
            let _ = fs::create_new(layout.roots[sounds].path.with_file_name(FIRST_BOOT));
        }
        if let Some(search) = findings.search.take_if(|search| search.is_finished()) {
            findings.found = search.join().unwrap_or_default();
            // On a shared volume the other nodes have them too.
            findings.found.retain(|found| {
                let root = found.name.starts_with(SPOOL).then_some(call_files);
                !root.or(sounds).is_some_and(|it| self.roots[it].is_shared)
            });
        }
        if !is_active {
            (findings.found, findings.search_at) = (Vec::new(), None);
            return;
        }
        let first = now().after(FIRST_SEARCH_DELAY);
        let mut is_due = now() >= *findings.search_at.get_or_insert(first);
        if now() >= findings.check_at {
            findings.check_at = now().after(CHECK_INTERVAL);
            is_due |= findings.found.iter().any(|it| !it.example.exists());
        }
        if is_due && findings.search.is_none() {
            findings.search_at = Some(now().after(SEARCH_INTERVAL));
            let layout = Arc::clone(layout);
            let search = move || {
                let spool = layout.roots[call_files].path.parent();
                spool.map_or_default(|spool| find(&layout, spool))
            };
            findings.search = Builder::new().name("uncopied".into()).spawn(search).ok();
        }
    }
}
