//! With `asterisk.managedDir`: writes what the active's Asterisk saves into its built files, by `dialplan save` or AMI's `UpdateConfig`, into that
//! folder too. From there it takes the way of any edit.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use pbx_support::fs;

use crate::managed::saved_change::{carry_over, with_placeholders};
use crate::overlays::secret_values::LIST_FILE;
use crate::reading::sources::{Files, read_verbatim};
use crate::store::snapshot::{ACTIVE, Snapshot};

/// For the write-back, the managed folder's next version and its build, which take about 5 s.
const SAVE_TO_BUILD: Duration = Duration::from_secs(12);

/// Follows the files of one snapshot.
#[derive(Debug)]
pub struct WriteBack {
    /// The snapshot.
    pub snapshot: Arc<Snapshot>,
    /// What was last carried over of each file.
    carried: Files,
    /// The user's own file before the first of those changes.
    originals: Files,
}

impl WriteBack {
    /// For a snapshot of which nothing was carried over yet.
    pub fn new(snapshot: Arc<Snapshot>) -> Self {
        Self {
            snapshot,
            carried: Files::new(),
            originals: Files::new(),
        }
    }

    /// Takes back each save whose file the user has put back since. The files then have this snapshot's hash again, so no new build replaces it.
    pub fn undo_reverted(&mut self, managed_dir: &Path) {
        let active = self.snapshot.path.join(ACTIVE);
        self.originals.retain(|name, original| {
            let is_undone = fs::read(managed_dir.join(name)).is_ok_and(|it| it == *original)
                && fs::read(active.join(name)).ok().as_ref() == self.carried.get(name)
                && replace_file(&active, Path::new(name), &self.snapshot.writable[name]).is_ok();
            if is_undone {
                self.carried.remove(name);
            }
            !is_undone
        });
    }

    /// Carries each new change over into `managed_dir`, if that is given. Returns the names of the changed files that lose nothing.
    pub fn run(&mut self, managed_dir: Option<&Path>) -> BTreeSet<String> {
        let (snapshot, mut kept) = (&self.snapshot, BTreeSet::new());
        let active = snapshot.path.join(ACTIVE);
        for (name, built) in snapshot.writable.iter() {
            let Ok(saved) = fs::read(active.join(name)) else {
                continue;
            };
            let before = self.carried.get(name).unwrap_or(built);
            if saved != *before {
                // Asterisk leaves an empty file if it dies in the middle of a save.
                let Some(folder) = managed_dir.filter(|_| !saved.is_empty()) else {
                    continue;
                };
                let written = fs::read(folder.join(name)).and_then(|users| {
                    let text = carry_over(before, &saved, &users, &snapshot.config_dir);
                    let text = snapshot.without_values(text, &users, folder)?;
                    if text == users {
                        // No new build will replace this file, in which Asterisk may have misplaced the sidecar's additions.
                        return replace_file(&active, Path::new(name), before).map(|()| false);
                    }
                    replace_file(folder, Path::new(name), &text)?;
                    self.originals.entry(name.clone()).or_insert(users);
                    Ok(true)
                });
                match written {
                    Ok(true) => {
                        tracing::info!(
                            name,
                            "audit: a change that Asterisk has saved is written into its folder"
                        );
                        self.carried.insert(name.clone(), saved);
                    }
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(name, %error, "a change that Asterisk has saved is not kept");
                        continue;
                    }
                }
            }
            kept.extend(self.carried.contains_key(name).then(|| name.clone()));
        }
        kept
    }
}

impl Snapshot {
    /// `text`, which is to replace the file `users` of `managed_dir`, with placeholders in the place of this snapshot's values.
    fn without_values(
        &self,
        text: Vec<u8>,
        users: &[u8],
        managed_dir: &Path,
    ) -> io::Result<Vec<u8>> {
        let secrets =
            fs::read_to_string(self.path.join(ACTIVE).join(LIST_FILE)).unwrap_or_default();
        if secrets.is_empty() && !self.has_values() {
            return Ok(text);
        }
        let files = read_verbatim(&[managed_dir.into()]).map_err(io::Error::other)?;
        let secrets: Vec<_> = secrets.lines().collect();
        with_placeholders(text, users, &files, (&self.values, &secrets)).map_err(|line| {
            io::Error::other(format!("its line {line} would have the secret value of a placeholder: make the change in your own file"))
        })
    }

    /// Whether Asterisk has saved into it so lately that no build may have that change yet. Other files would take it back.
    pub fn has_recent_save(&self) -> bool {
        let modified = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
        let (built, active) = (modified(&self.path), self.path.join(ACTIVE));
        let mut times = self
            .writable
            .keys()
            .filter_map(|it| modified(&active.join(it)));
        times.any(|time| Some(time) > built && time.elapsed().is_ok_and(|age| age < SAVE_TO_BUILD))
    }
}

/// Replaces a file at once, with its mode. A link is refused, since its target is not replicated.
pub fn replace_file(folder: &Path, name: &Path, text: &[u8]) -> io::Result<()> {
    // Saves and PINs are written by two threads, under one temporary name, so that a crash leaves at most one file.
    static WRITER: Mutex<()> = Mutex::new(());
    let _turn = WRITER.lock();
    let (path, next) = (folder.join(name), folder.join(".pbx-ha-saved"));
    let metadata = fs::symlink_metadata(&path)?;
    if metadata.is_symlink() {
        return Err(io::Error::other("it is a link"));
    }
    let mut file = fs::create(&next)?;
    file.set_permissions(metadata.permissions())?;
    file.write_all(text)?;
    file.sync_all()?;
    if rustix::process::geteuid().is_root() {
        use std::os::unix::fs::MetadataExt as _;
        fs::lchown(&next, Some(metadata.uid()), Some(metadata.gid()))?;
    }
    fs::rename(next, path)
}
