//! The versions on this node's disk. Blocks.
//!
//! ```text
//!  NUMBER-ID/        the files of a version, with the contents behind its links; never changed
//!  newest ──►        what Asterisk's configuration is built from
//!  in-folder ──►     what was last written into the managed folder, or read from it
//!  last-good ──►     the fallback at a start with files that Asterisk refuses
//!  set-aside/TIME/   edits that did not count
//! ```
//!
//! The first two links differ only while the folder is written. So after a crash a file that is still old is not taken for an edit.

use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pbx_asterisk::NEWEST_VERSION;
use pbx_asterisk_config::NO_TRIAL_FILE;
use pbx_crds::managed_dir::{LAST_GOOD_VERSION, MANIFEST, VersionName};
use pbx_support::fs;

use super::folder::{self, Contents, Scan};
use super::version::{Entries, Version, changes, completed, folder_changes};
use crate::disk::{self, DiskError, io_error_at};

const IN_FOLDER: &str = "in-folder";
const SET_ASIDE: &str = "set-aside";
const PARTIAL: &str = "partial";
const KEPT_VERSIONS: u64 = 30;

pub struct Store {
    /// `asterisk.managedDir`.
    pub folder: PathBuf,
    root: PathBuf,
    node: String,
    pub newest: Option<Version>,
    in_folder: Option<Version>,
    last_good: Option<VersionName>,
}

impl Store {
    /// A version that cannot be read counts as none.
    pub fn open(folder: PathBuf, root: PathBuf, node: String) -> Self {
        let [newest, in_folder] =
            [NEWEST_VERSION, IN_FOLDER].map(|link| read_manifest(&root.join(link)));
        Self {
            last_good: read_manifest(&root.join(LAST_GOOD_VERSION)).map(|it| it.name),
            folder,
            root,
            node,
            newest,
            in_folder,
        }
    }

    pub fn scan(&self) -> Result<Scan, DiskError> {
        let mut scan = folder::scan(&self.folder, &self.node)?;
        if let Some(newest) = &self.newest {
            let unreadable: Vec<_> = scan.unreadable.keys().map(String::as_str).collect();
            scan.entries = completed(scan.entries, &unreadable, &newest.entries, &self.node);
        }
        Ok(scan)
    }

    /// Whether writing the newest version into the folder was interrupted.
    pub fn is_folder_behind(&self) -> bool {
        self.newest != self.in_folder
    }

    /// What differs from the newest version. What is behind a link counts only for a node that saves its edits.
    pub fn edits(&self, scan: &Scan, saves_edits: bool) -> Vec<String> {
        let differences = if saves_edits { changes } else { folder_changes };
        let newest = self.newest.as_ref();
        newest.map_or_default(|it| differences(&it.entries, &scan.entries))
    }

    /// Asterisk works with this version.
    pub fn on_good(&mut self, name: &VersionName) -> Result<(), DiskError> {
        let is_new = self.last_good.as_ref() != Some(name);
        if let Some(newest) = self.newest.as_ref().filter(|it| is_new && it.name == *name) {
            self.link(LAST_GOOD_VERSION, newest)?;
            self.last_good = Some(name.clone());
        }
        Ok(())
    }

    /// Makes a version of the folder.
    pub fn save(&mut self, scan: &Scan, no_trial: bool) -> Result<(), DiskError> {
        let version = self.next_version(scan.entries.clone(), no_trial);
        self.add(version, &scan.contents)?;
        self.note_folder()
    }

    /// Makes a new version with the files of an earlier one; false if that is not kept.
    pub fn go_back(&mut self, number: u64, no_trial: bool) -> Result<bool, DiskError> {
        let mut kept = self.folders().filter_map(|path| read_manifest(&path));
        let Some(old) = kept.find(|it| {
            it.name.number == number
                && self
                    .newest
                    .as_ref()
                    .is_some_and(|newest| newest.includes(it))
        }) else {
            return Ok(false);
        };
        folder::check_writable(&self.folder)?;
        let contents = self.contents(&old)?;
        self.take(self.next_version(old.entries, no_trial), &contents)?;
        Ok(true)
    }

    /// Makes another node's version the newest, and writes it into the folder.
    pub fn take(&mut self, version: Version, contents: &Contents) -> Result<(), DiskError> {
        if let Some(own) = self.newest.as_ref().filter(|own| !version.includes(own)) {
            let names = changes(&own.entries, &version.entries);
            self.set_aside(&names, &own.entries, &self.contents(own)?)?;
        }
        self.add(version, contents)?;
        self.write_folder(false)
    }

    /// Makes the folder equal to the newest version. Its edits are set aside; with `keeps_edits`, only those of files that the version changes too.
    pub fn write_folder(&mut self, keeps_edits: bool) -> Result<(), DiskError> {
        let Some(newest) = &self.newest else {
            return Ok(());
        };
        folder::check_writable(&self.folder)?;
        let scan = self.scan()?;
        let mut names = folder_changes(&scan.entries, &newest.entries);
        let mut edits = self.in_folder.as_ref().map_or_else(
            || scan.entries.keys().cloned().collect(),
            |before| folder_changes(&before.entries, &scan.entries),
        );
        edits.retain(|name| names.contains(name));
        if keeps_edits {
            let before = self.in_folder.as_ref();
            let changed = before.map(|it| folder_changes(&it.entries, &newest.entries));
            let changed = changed.unwrap_or_default();
            names.retain(|name| !edits.contains(name) || changed.contains(name));
            edits.retain(|name| changed.contains(name));
        }
        self.set_aside(&edits, &scan.entries, &scan.contents)?;
        folder::replace_foreign_folders(&self.folder, &names, &scan)?;
        let from = self.root.join(newest.folder_name());
        folder::update(&self.folder, &names, &newest.entries, &from)?;
        self.note_folder()
    }

    pub fn contents(&self, version: &Version) -> Result<Contents, DiskError> {
        let folder = self.root.join(version.folder_name());
        let files = version
            .entries
            .iter()
            .filter_map(|(name, entry)| Some((folder.join(name), entry.digest.clone()?)));
        files
            .map(|(path, digest)| Ok((digest, fs::read(&path).map_err(io_error_at(&path))?)))
            .collect()
    }

    /// The folder with edits that were set aside, and the names in its newest subfolder; `None` if there are none.
    pub fn kept_edits(&self) -> Option<(PathBuf, Vec<String>)> {
        let list = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
        let newest = list(&self.root.join(SET_ASIDE)).map(|it| it.path()).max()?;
        let mut names: Vec<_> = list(&newest)
            .map(|it| it.file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        Some((newest, names))
    }

    fn next_version(&self, entries: Entries, no_trial: bool) -> Version {
        let id = format!("{:012x}", crate::random() >> 16);
        Version {
            no_trial,
            ..Version::after(
                self.newest.as_ref(),
                id,
                (&self.node, Timestamp::now()),
                entries,
            )
        }
    }

    /// Unchanged files are hard links, which need no flush.
    fn add(&mut self, version: Version, contents: &Contents) -> Result<(), DiskError> {
        let (partial, path) = (
            self.root.join(PARTIAL),
            self.root.join(version.folder_name()),
        );
        disk::create_private_dir(&self.root)?;
        let _ = fs::remove_dir_all(&partial);
        disk::create_private_dir(&partial)?;
        for (name, entry) in &version.entries {
            let Some(digest) = &entry.digest else {
                continue;
            };
            let is_same = |old: &&Version| {
                old.entries
                    .get(name)
                    .is_some_and(|it| it.digest == entry.digest)
            };
            let old = self.newest.as_ref().filter(is_same);
            let old = old.map(|old| self.root.join(old.folder_name()).join(name));
            disk::create_dirs(&partial, Path::new(name).parent().unwrap_or(Path::new("")))?;
            if old.is_none_or(|old| fs::hard_link(old, partial.join(name)).is_err()) {
                let missing = || io_error_at(&path.join(name))(io::ErrorKind::NotFound.into());
                folder::write_file(&partial, name, contents.get(digest).ok_or_else(missing)?, 0)?;
            }
        }
        if version.no_trial {
            folder::write_file(&partial, NO_TRIAL_FILE, b"", 0)?;
        }
        let manifest = serde_json::to_vec(&version).expect("a manifest is JSON");
        folder::write_file(&partial, MANIFEST, &manifest, 0)?;
        folder::sync_folders(&partial, version.entries.keys())?;
        let _ = fs::remove_dir_all(&path);
        fs::rename(&partial, &path).map_err(io_error_at(&path))?;
        self.link(NEWEST_VERSION, &version)?;
        tracing::info!(version = version.name.number, node = version.node, changed = ?version.changed, "a new version of Asterisk's files");
        self.newest = Some(version);
        Ok(())
    }

    /// The folder equals the newest version. Old versions go, and those of another history, whose files were set aside.
    fn note_folder(&mut self) -> Result<(), DiskError> {
        let Some(newest) = &self.newest else {
            return Ok(());
        };
        self.link(IN_FOLDER, newest)?;
        for path in self.folders() {
            let is_kept = |it: Version| {
                newest.includes(&it) && it.name.number + KEPT_VERSIONS > newest.name.number
                    || self.last_good.as_ref() == Some(&it.name)
            };
            if !read_manifest(&path).is_some_and(is_kept) {
                fs::remove_dir_all(&path).map_err(io_error_at(&path))?;
            }
        }
        self.in_folder.clone_from(&self.newest);
        Ok(())
    }

    fn folders(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let all = fs::read_dir(&self.root).into_iter().flatten().flatten();
        all.filter(|it| it.file_name().as_encoded_bytes()[0].is_ascii_digit())
            .map(|it| it.path())
    }

    fn link(&self, name: &str, version: &Version) -> Result<(), DiskError> {
        folder::write_link(&self.root, name, &version.folder_name())?;
        disk::sync(&self.root)
    }

    /// A deleted file leaves an empty one with the ending `.deleted`, so that this edit is reported too.
    fn set_aside(
        &self,
        names: &[String],
        entries: &Entries,
        contents: &Contents,
    ) -> Result<(), DiskError> {
        let time = disk::kept_dir_timestamp();
        let earlier = fs::read_dir(self.root.join(SET_ASIDE))
            .into_iter()
            .flatten();
        let earlier: Vec<_> = earlier.flatten().map(|it| it.path()).collect();
        for name in names {
            let entry = entries.get(name);
            let content = entry.and_then(|it| contents.get(it.digest.as_ref()?));
            let (name, bytes) = match (entry.and_then(|it| it.link.as_ref()), content) {
                (Some(target), _) => (format!("{name}.link"), target.as_bytes()),
                (None, Some(bytes)) => (name.clone(), &bytes[..]),
                (None, None) => (format!("{name}.deleted"), &[][..]),
            };
            // A file that cannot be replaced comes here at each retry.
            let has_it =
                |folder: &PathBuf| fs::read(folder.join(&name)).is_ok_and(|it| it == bytes);
            if !earlier.iter().any(has_it) {
                let kept = format!("{SET_ASIDE}/{time}/{name}");
                folder::write_file(&self.root, &kept, bytes, 0)?;
                tracing::warn!(kept, "a file differs from the active's, and is set aside");
            }
        }
        Ok(())
    }
}

fn read_manifest(folder: &Path) -> Option<Version> {
    let version = serde_json::from_slice(&fs::read(folder.join(MANIFEST)).ok()?);
    version.ok().filter(Version::is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(dir: &Path, name: &str, script: &str) -> Store {
        let folder = dir.join(name);
        std::fs::create_dir_all(&folder).unwrap();
        let mut shell = std::process::Command::new("sh");
        assert!(
            shell
                .args(["-ec", script])
                .current_dir(&folder)
                .status()
                .unwrap()
                .success()
        );
        Store::open(folder, dir.join(format!("{name}-versions")), name.into())
    }

    fn saved(dir: &Path, name: &str, script: &str) -> Store {
        let mut store = node(dir, name, script);
        store.save(&store.scan().unwrap(), false).unwrap();
        store
    }

    fn copy(from: &Store, to: &mut Store) {
        let version = from.newest.clone().unwrap();
        to.take(version.clone(), &from.contents(&version).unwrap())
            .unwrap();
        assert_eq!(to.edits(&to.scan().unwrap(), false), [""; 0]);
    }

    #[test]
    fn files_links_and_folders_change_places_and_only_edits_are_set_aside() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        let first = "mkdir d ../keys; echo 1 | tee a d/b .swp a~ > ../keys/k; ln -s ../keys l; ln -s nowhere n; ln -s k ../keys/again";
        copy(&saved(dir, "a", first), &mut node(dir, "b", "true"));
        assert!(dir.join("b-versions/newest/l/again").is_file() && !dir.join("b/a~").exists());
        let second = saved(
            dir,
            "a",
            "rm -r a d l; mkdir a l; echo 2 | tee a/c d > l/k; chmod +x d",
        );
        let mut standby = node(dir, "b", "echo mine > e");
        copy(&second, &mut standby);
        assert_eq!(standby.kept_edits().unwrap().1, ["e"]);
        assert_eq!(std::fs::read(dir.join("keys/k")).unwrap(), b"1\n");
        assert!(standby.go_back(1, false).unwrap() && !standby.go_back(9, false).unwrap());
        assert!(dir.join("b/l").is_symlink() && dir.join("b/d/b").is_file());
    }

    #[test]
    fn actives_edit_of_an_outdated_file_is_set_aside_and_its_other_edits_stay() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        let mut outdated = node(dir, "b", "true");
        copy(&saved(dir, "a", "echo 1 | tee a > b"), &mut outdated);
        let former = saved(dir, "a", "echo 2 > a");
        let version = former.newest.clone().unwrap();
        let contents = former.contents(&version).unwrap();
        outdated.add(version, &contents).unwrap();
        let mut active = node(dir, "b", "echo mine | tee a > b");
        active.write_folder(true).unwrap();
        assert_eq!(active.edits(&active.scan().unwrap(), true), ["b"]);
        assert_eq!(active.kept_edits().unwrap().1, ["a"]);
    }

    #[test]
    fn interrupted_writing_is_no_edit_and_a_diverged_version_is_set_aside() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        let mut standby = node(dir, "b", "true");
        copy(&saved(dir, "a", "echo 1 | tee a > b"), &mut standby);
        let active = saved(dir, "a", "echo 2 | tee a > b");
        let version = active.newest.clone().unwrap();
        standby
            .add(version.clone(), &active.contents(&version).unwrap())
            .unwrap();
        let mut standby = node(dir, "b", "echo 2 > a");
        assert!(standby.is_folder_behind());
        standby.write_folder(false).unwrap();
        assert_eq!(standby.kept_edits(), None);

        let mut standby = saved(dir, "b", "echo alone > b");
        copy(&saved(dir, "a", "echo 3 > b"), &mut standby);
        let (kept, _) = standby.kept_edits().unwrap();
        assert_eq!(std::fs::read(kept.join("b")).unwrap(), b"alone\n");
        assert_eq!(standby.folders().count(), 3);
    }

    #[test]
    fn each_content_is_set_aside_once_and_reported_until_its_folder_is_deleted() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        copy(
            &saved(dir, "a", "echo 1 | tee a > b"),
            &mut node(dir, "b", "true"),
        );
        let kept = dir.join("b-versions").join(SET_ASIDE);
        let undo = |script| {
            let mut standby = node(dir, "b", script);
            standby.write_folder(false).unwrap();
            standby.kept_edits().unwrap()
        };
        // As if it had been set aside long ago.
        std::fs::rename(undo("echo mine > a; rm b").0, kept.join("0")).unwrap();
        assert_eq!(undo("echo mine > a; rm b").0, kept.join("0"));
        assert_eq!(undo("echo other > a; rm b").1, ["a"]);
        std::fs::remove_dir_all(kept).unwrap();
        assert_eq!(node(dir, "b", "true").kept_edits(), None);
    }
}
