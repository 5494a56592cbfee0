//! Which paths the sidecar uses, and where a symbolic link may lead.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf, absolute};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// It has the sidecar's memory and environment.
const PROC: &str = "/proc";
/// These are never another disk.
const SYSTEM_FOLDERS: [&str; 4] = ["/etc", "/sys", "/run/credentials", "/run/secrets"];
const REFUSAL_SHOWN_FOR: Duration = Duration::from_mins(5);

static OF_PROCESS: OnceLock<Confinement> = OnceLock::new();
static LATE_FOLDER: Mutex<Option<PathBuf>> = Mutex::new(None);
thread_local! {
    static OF_THREAD: Cell<Option<&'static Confinement>> = const { Cell::new(None) };
}

/// Where the links in a folder may lead. None leads to a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkTargets {
    /// Into the folders that the sidecar shares with Asterisk.
    Shared,
    /// Also to other disks.
    OtherDisks,
    /// The folder is the administrator's, and does not count as shared.
    Any,
}

/// The only folders that [`crate::fs`] uses. Until one is applied, it uses all.
#[derive(Debug, Default)]
pub struct Confinement {
    folders: Vec<(PathBuf, LinkTargets)>,
    secrets: Vec<PathBuf>,
    private: Vec<PathBuf>,
    disk_owner: Option<u32>,
    refusal: Mutex<Option<(Instant, String)>>,
}

impl Confinement {
    /// Adds a folder, which need not exist. Of nested folders, the wider `targets` count.
    pub fn allow(&mut self, folder: &Path, targets: LinkTargets) {
        // The folder of a bare file name is empty.
        let folder = absolute(Path::new(".").join(folder));
        self.folders.extend(folder.map(|folder| (folder, targets)));
    }

    /// Adds a file to which no link leads. It need not exist.
    pub fn hide(&mut self, secret: &Path) {
        self.secrets.extend(real_paths(secret));
    }

    /// Adds a file to which only the links of [`LinkTargets::Any`] lead.
    pub fn hide_from_shared(&mut self, file: &Path) {
        self.private.extend(real_paths(file));
    }

    /// A link to another disk must lead to something of this user.
    pub fn require_disk_owner(&mut self, uid: u32) {
        self.disk_owner = Some(uid);
    }

    /// Sets the one folder of the administrator's that is not known at the start: the destination of backups, if a peer names it.
    pub fn allow_late(folder: Option<PathBuf>) {
        *LATE_FOLDER.lock().unwrap_or_else(PoisonError::into_inner) = folder;
    }

    /// Confines all threads.
    pub fn apply(self) {
        OF_PROCESS.set(self).expect("a process is confined once");
    }

    /// Confines this thread alone, for tests that share a process.
    pub fn apply_to_thread(self) {
        OF_THREAD.set(Some(Box::leak(Box::new(self))));
    }

    pub(super) fn current() -> Option<&'static Self> {
        OF_THREAD.get().or_else(|| OF_PROCESS.get())
    }

    /// Checks an absolute path by its text. A folder above an allowed one passes, since it may have to be made or flushed.
    pub(super) fn check(&self, path: &Path) -> io::Result<()> {
        let overlaps = |folder: &PathBuf| path.starts_with(folder) || folder.starts_with(path);
        let late = || LATE_FOLDER.lock().unwrap_or_else(PoisonError::into_inner);
        if self.folders.iter().any(|(folder, _)| overlaps(folder)) || late().iter().any(overlaps) {
            return Ok(());
        }
        Err(self.refuse(format!(
            "{} is not used, since it is outside Asterisk's folders: correct the file that names it",
            path.display()
        )))
    }

    /// An absolute path without its links and `..`, if each of them is allowed. Whoever opens the result must follow no link.
    pub(super) fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let around = || self.folders.iter().filter(|it| path.starts_with(&it.0));
        let outermost = around().map(|(folder, _)| folder).min();
        let Some((folder, targets)) = outermost.zip(around().map(|it| it.1).max()) else {
            return path.canonicalize();
        };
        let real_folder = folder.canonicalize()?;
        let judge = |link: &Path, target: &Path| {
            let objection = self.objection(target, targets, &real_folder);
            objection.map_or(Ok(()), |why| Err(self.refuse_link(link, target, why)))
        };
        if targets == LinkTargets::OtherDisks && real_folder != *folder {
            judge(folder, &real_folder)?;
        }
        let (mut named, mut real, mut has_risen) = (folder.clone(), real_folder.clone(), false);
        for component in path.components().skip(folder.components().count()) {
            named.push(component);
            if component == Component::ParentDir {
                has_risen |= real.pop();
                continue;
            }
            real.push(component);
            if real.is_symlink() {
                real = real.canonicalize()?;
                judge(&named, &real)?;
            }
        }
        if has_risen {
            judge(path, &real)?;
        }
        Ok(real)
    }

    /// Whether a path without links leads to a secret.
    pub(super) fn hides(&self, real: &Path) -> bool {
        real.starts_with(PROC) || self.secrets.iter().any(|secret| real.starts_with(secret))
    }

    /// Why a link in `folder` may not lead to `target`, and the remedy.
    fn objection(
        &self,
        target: &Path,
        targets: LinkTargets,
        folder: &Path,
    ) -> Option<&'static str> {
        let private = self.private.iter().filter(|_| targets != LinkTargets::Any);
        let mut hidden = self.secrets.iter().chain(private);
        if target.starts_with(PROC) || hidden.any(|file| file.starts_with(target)) {
            return Some(
                "where the sidecar has secrets: remove the link, and find out who made it",
            );
        }
        let mut shared = self.folders.iter().filter(|it| it.1 != LinkTargets::Any);
        if shared.any(|(shared, _)| target.starts_with(shared)) {
            return None;
        }
        let overlaps = |system: &Path| target.starts_with(system) || system.starts_with(target);
        let is_foreign = |uid| !target.symlink_metadata().is_ok_and(|it| it.uid() == uid);
        match targets {
            LinkTargets::Shared if !target.starts_with(folder) => {
                Some("outside the folders that Asterisk and the sidecar share: remove the link")
            }
            LinkTargets::OtherDisks if SYSTEM_FOLDERS.iter().map(Path::new).any(overlaps) => {
                Some("which belongs to the system: remove the link")
            }
            LinkTargets::OtherDisks if self.disk_owner.is_some_and(is_foreign) => {
                Some("which Asterisk's user does not own: give it to that user, or remove the link")
            }
            _ => None,
        }
    }

    fn refuse_link(&self, link: &Path, target: &Path, why: &str) -> io::Error {
        let (link, target) = (link.display(), target.display());
        self.refuse(format!(
            "{link} is not followed, since it leads to {target}, {why}"
        ))
    }

    /// One refusal is shown at a time, so that two links do not change the status at each scan.
    fn refuse(&self, why: String) -> io::Error {
        let mut refusal = self.refusal.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *refusal {
            Some((at, shown)) if *shown == why => *at = Instant::now(),
            Some((at, _)) if at.elapsed() < REFUSAL_SHOWN_FOR => {}
            _ => {
                *refusal = Some((Instant::now(), why.clone()));
                drop(refusal);
                tracing::error!(why, "refused a path");
            }
        }
        io::Error::new(ErrorKind::PermissionDenied, why)
    }
}

/// A path that was refused in the last minutes, with the reason and the remedy.
pub fn recent_refusal() -> Option<String> {
    let refusal = Confinement::current()?.refusal.lock();
    let (at, why) = refusal.unwrap_or_else(PoisonError::into_inner).clone()?;
    (at.elapsed() < REFUSAL_SHOWN_FOR).then_some(why)
}

/// Where a file's name is and, if that is a link, where its content is.
fn real_paths(file: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let name = || {
        let folder = absolute(file).ok()?.parent()?.canonicalize().ok()?;
        Some(folder.join(file.file_name()?))
    };
    name().into_iter().chain(file.canonicalize())
}
