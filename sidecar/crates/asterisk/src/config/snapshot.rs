//! Snapshots on disk: `<hash>/active` and `<hash>/standby` side by side, and the link `current`,
//! which Asterisk reads, to one of them.
//!
//! A snapshot is written under a temporary name and then renamed, so it is never seen incomplete. Asterisk modifies some files in place (a changed
//! voicemail PIN, `dialplan save`). So snapshots share no files, and an existing snapshot is compared with its inputs before reuse, unless it is in
//! use. Within a snapshot, identical files are hard links: switching copies changes nothing for the modules that read them, and keeps Asterisk's
//! modifications.
//!
//! Three are kept: the one in use, the one before it (the link `before`), and the newest. The volume
//! in a pod is sized for that, so room is made before a new one is written. Files are readable for the owner and the group (scripts executable too): `out_dir` must carry Asterisk's group with
//! the set-group-id bit (an emptyDir with `fsGroup` does), or belong to Asterisk's user.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use memchr::memmem::Finder;
use pbx_crds::report::{CONFIG_IGNORED, Problem};
use sha2::{Digest as _, Sha256};

use super::ari::AriPlace;
use super::error::ConfigError;
use super::phones::PhonePlan;
use super::refused::RefusedFile;
use super::sources::Files;
use super::transports::Transport;
use super::trunks::{Held, TrunkPlan};

/// Out of SHA-256's 64 hex digits: enough to tell configurations apart, and short in names and logs.
const HASH_DIGITS: usize = 12;
/// The link that Asterisk reads through.
const CURRENT: &str = "current";
/// The link to the previous snapshot, which is restored if the new one is rejected.
const BEFORE: &str = "before";
/// Suffix of a snapshot that is still being written.
const PARTIAL: &str = ".partial";
/// Limit of remarks in a status message; the log has all of them.
const REMARKS_SHOWN: usize = 3;
pub(super) const ACTIVE: &str = "active";
pub(super) const STANDBY: &str = "standby";

/// A configuration, built and on disk, not yet in use: `set_trunks` puts it to use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// Twelve hex digits over all names and contents, the AMI secret aside: equal on all nodes with
    /// equal inputs.
    pub hash: String,
    /// The directory that holds both copies.
    pub path: PathBuf,
    /// The folder that Asterisk is started with (`-C <config_dir>/asterisk.conf`); the same path for every
    /// snapshot.
    pub config_dir: PathBuf,
    /// The trunks that a promotion enables and a demotion disables.
    pub trunks: TrunkPlan,
    /// The SIP transports that Asterisk must have.
    pub transports: Vec<Transport>,
    /// How registrations of phones are copied.
    pub phones: PhonePlan,
    /// Messages about settings of the user that have no effect.
    pub remarks: Vec<String>,
    /// Files that Asterisk refuses.
    pub refused: Vec<RefusedFile>,
    /// The user's files as a tar.gz; none for a snapshot that a peer gave.
    pub sources: Option<Arc<[u8]>>,
}

/// Results of analysing the files, which are not stored on disk.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) transports: Vec<Transport>,
    pub(super) remarks: Vec<String>,
    pub(super) refused: Vec<RefusedFile>,
    /// The ARI address for adding registrations, or a message saying why they are not copied.
    pub(super) way_to_phones: Result<AriPlace, String>,
}

impl Snapshot {
    /// A file that Asterisk refuses now, and did not with the files before.
    pub fn newly_refused(&self, before: &Self) -> Option<&RefusedFile> {
        let was = |file: &&RefusedFile| before.refused.iter().any(|known| known.name == file.name);
        self.refused.iter().find(|file| !was(file))
    }

    /// The remarks as a problem for the status; `None` if there are none.
    pub fn problem(&self) -> Option<Problem> {
        let shown = &self.remarks[..self.remarks.len().min(REMARKS_SHOWN)];
        let mut message = shown.join("; ");
        let more = self.remarks.len() - shown.len();
        if more > 0 {
            let _ = write!(message, "; and {more} more, which the log names");
        }
        (!message.is_empty()).then(|| Problem {
            reason: CONFIG_IGNORED.into(),
            message,
        })
    }
}

/// Lets Asterisk read this snapshot, with or without its trunks: one rename of one link. Asterisk
/// notices at its next reload or start. Setting what is set already changes nothing.
pub fn set_trunks(snapshot: &Snapshot, registered: bool) -> io::Result<()> {
    let variant = if registered { ACTIVE } else { STANDBY };
    let target = Path::new(&snapshot.hash).join(variant);
    let current = fs::read_link(&snapshot.config_dir).ok();
    if current.as_ref() == Some(&target) {
        return Ok(());
    }
    // Fail if the snapshot was removed to make room for a newer one: the link would dangle.
    fs::metadata(snapshot.path.join(variant))?;
    let before = current.as_deref().and_then(Path::parent);
    if let Some(before) = before.filter(|before| *before != Path::new(&snapshot.hash)) {
        set_link(&snapshot.config_dir.with_file_name(BEFORE), before)?;
    }
    set_link(&snapshot.config_dir, &target)
}

fn set_link(link: &Path, target: &Path) -> io::Result<()> {
    let next = link.with_extension("next");
    match fs::remove_file(&next) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => symlink(target, &next)?,
    }
    fs::rename(&next, link)
}

/// The link that Asterisk reads through, below `out_dir`.
pub(super) fn config_dir_of(out_dir: &Path) -> PathBuf {
    out_dir.join(CURRENT)
}

/// Removes unused snapshots, then writes both copies below `out_dir` unless they already exist.
pub(super) fn write(held: Held, known: Known, out_dir: &Path) -> Result<Snapshot, ConfigError> {
    let hash = hash_of(&held, out_dir);
    let path = out_dir.join(&hash);
    let written = make_room(out_dir, &hash).and_then(|()| {
        let is_in_use = hash_behind(out_dir, CURRENT).as_deref() == Some(&*hash);
        if is_in_use || is_as_built(&held, &path) {
            return Ok(());
        }
        write_new(&held, out_dir, &hash)
    });
    written.map_err(|source| ConfigError::Write {
        path: path.clone(),
        source,
    })?;
    Ok(Snapshot {
        hash,
        config_dir: config_dir_of(out_dir),
        trunks: held.plan,
        transports: known.transports,
        remarks: known.remarks,
        refused: known.refused,
        sources: None,
        phones: PhonePlan {
            way: known.way_to_phones,
            quiet: Arc::new(held.quiet),
        },
        path,
    })
}

/// Lower-case hex digits.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Excludes `out_dir`, which appears in some files and may differ between nodes, so that equal inputs give equal hashes.
pub(super) fn hash_of(held: &Held, out_dir: &Path) -> String {
    let mut hasher = Sha256::new();
    let place = Finder::new(out_dir.as_os_str().as_bytes());
    for files in [&held.active, &held.standby] {
        hasher.update((files.len() as u64).to_be_bytes());
        for (name, bytes) in files {
            let bytes = without(bytes, &place);
            for part in [name.as_bytes(), &bytes] {
                hasher.update((part.len() as u64).to_be_bytes());
                hasher.update(part);
            }
        }
    }
    hex(&hasher.finalize())[..HASH_DIGITS].to_owned()
}

fn without<'a>(text: &'a [u8], part: &Finder<'_>) -> Cow<'a, [u8]> {
    if part.find(text).is_none() {
        return text.into();
    }
    let (mut rest, mut start) = (Vec::with_capacity(text.len()), 0);
    for found in part.find_iter(text) {
        rest.extend(&text[start..found]);
        start = found + part.needle().len();
    }
    rest.extend(&text[start..]);
    rest.into()
}

/// Whether the copies on disk match `held`.
fn is_as_built(held: &Held, path: &Path) -> bool {
    let is_same = |dir: &str, files: &Files| {
        let dir = path.join(dir);
        let mut files = files.iter();
        files.all(|(name, bytes)| fs::read(dir.join(name)).is_ok_and(|found| found == *bytes))
    };
    is_same(ACTIVE, &held.active) && is_same(STANDBY, &held.standby)
}

fn write_new(held: &Held, out_dir: &Path, hash: &str) -> io::Result<()> {
    let building = out_dir.join(format!(".{hash}{PARTIAL}"));
    let in_use = hash_behind(out_dir, CURRENT).map(|hash| out_dir.join(hash));
    let written = write_copies(held, &building, in_use.as_deref()).and_then(|()| {
        remove(&out_dir.join(hash))?;
        fs::rename(&building, out_dir.join(hash))
    });
    if written.is_err() {
        // A partial snapshot would take the space that the next build needs.
        let _ = remove(&building);
    }
    written
}

fn write_copies(held: &Held, building: &Path, in_use: Option<&Path>) -> io::Result<()> {
    make_dir(building)?;
    let (active, standby) = (building.join(ACTIVE), building.join(STANDBY));
    let before = |copy: &str| in_use.map(|in_use| in_use.join(copy));
    write_files(&held.active, &active, before(ACTIVE).as_deref(), |_, _| {
        None
    })?;
    write_files(
        &held.standby,
        &standby,
        before(STANDBY).as_deref(),
        |name, bytes| {
            (held.active.get(name).map(Vec::as_slice) == Some(bytes)).then(|| active.join(name))
        },
    )
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Writes the files, or hard-links those for which `twin` returns an identical file. A file unchanged from `before` keeps its mtime: Asterisk detects
/// changes by size and mtime, and may hang if it needlessly restarts its TLS transports.
fn write_files(
    files: &Files,
    dir: &Path,
    before: Option<&Path>,
    twin: impl Fn(&str, &[u8]) -> Option<PathBuf>,
) -> io::Result<()> {
    make_dir(dir)?;
    for (name, bytes) in files {
        let path = dir.join(name);
        make_dir(path.parent().unwrap_or(dir))?;
        if let Some(twin) = twin(name, bytes) {
            fs::hard_link(twin, &path)?;
        } else {
            let mut file = fs::OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(if is_program(bytes) { 0o750 } else { 0o640 })
                .open(&path)?;
            io::Write::write_all(&mut file, bytes)?;
            let same = before.map(|before| before.join(name));
            if let Some(time) = same.and_then(|same| time_of(&same, bytes)) {
                file.set_modified(time)?;
            }
        }
    }
    Ok(())
}

/// The file's mtime, if its content equals `bytes`.
fn time_of(path: &Path, bytes: &[u8]) -> Option<SystemTime> {
    let metadata = fs::metadata(path).ok()?;
    let is_same =
        metadata.len() == bytes.len() as u64 && fs::read(path).is_ok_and(|found| found == bytes);
    metadata.modified().ok().filter(|_| is_same)
}

/// Scripts of the dialplan and of `#exec` lie among the files.
fn is_program(bytes: &[u8]) -> bool {
    bytes.starts_with(b"#!")
}

fn make_dir(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o750)
        .create(dir)
}

/// Removes all snapshots but the one asked for, the one in use and the one before it, and all that were never finished.
fn make_room(out_dir: &Path, asked_for: &str) -> io::Result<()> {
    let kept = [CURRENT, BEFORE].map(|link| hash_behind(out_dir, link));
    for entry in fs::read_dir(out_dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_kept = name == asked_for || kept.iter().flatten().any(|hash| *hash == name);
        let is_unfinished = name.starts_with('.') && name.ends_with(PARTIAL);
        if is_unfinished || (is_hash(&name) && !is_kept) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

/// The snapshot that a link leads to, or into.
fn hash_behind(out_dir: &Path, link: &str) -> Option<String> {
    let target = fs::read_link(out_dir.join(link)).ok()?;
    let hash = target.iter().next()?.to_str()?;
    is_hash(hash).then(|| hash.to_owned())
}

fn is_hash(name: &str) -> bool {
    name.len() == HASH_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
