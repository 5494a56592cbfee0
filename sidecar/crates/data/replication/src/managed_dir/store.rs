//! The versions on this node's disk. Blocks.
//!
//! ```text
//!  NUMBER-ID/        the files of a version, with the contents behind its links; never changed
//!  newest ──►        what Asterisk's configuration is built from
//!  in-folder ──►     what was last written into the managed folder, or read from it
//!  last-good ──►     the fallback at a start with files that Asterisk refuses
//!  set-aside/TIME/   edits that did not count, and the reason in `.why`
//! ```
//!
//! The first two links differ only while the folder is written. So after a crash a file that is still old is not taken for an edit.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use pbx_asterisk::NEWEST_VERSION;
use pbx_asterisk::voicemail_pins::write_changed_pins;
use pbx_asterisk_config::{NO_TRIAL_FILE, outside_certificates};
use pbx_crds::managed_dir::{LAST_GOOD_VERSION, MANIFEST, VersionName};
use pbx_support::fs;

use super::folder::{self, Contents, Scan};
use super::merge::merge;
use super::version::{Entries, Entry, Source, Version, changes, completed, folder_changes, newer};
use crate::disk::{self, DiskError, io_error_at};

const IN_FOLDER: &str = "in-folder";
const SET_ASIDE: &str = "set-aside";
const PARTIAL: &str = "partial";
/// Hidden, so no edit has this name.
const WHY: &str = ".why";
const CONFLICT: &str = "another server has changed one of these files meanwhile";
const KEPT_VERSIONS: u64 = 30;
/// For the clocks of two servers.
const CLOCK_MARGIN: Duration = Duration::from_hours(1);

/// The edit that was set aside last.
#[derive(Debug, PartialEq, Eq)]
pub struct KeptEdit {
    pub folder: PathBuf,
    pub names: Vec<String>,
    pub why: String,
}

pub struct Store {
    /// `asterisk.managedDir`.
    pub folder: PathBuf,
    root: PathBuf,
    node: String,
    pub newest: Option<Version>,
    in_folder: Option<Version>,
    last_good: Option<VersionName>,
    pub is_active: bool,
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
            is_active: false,
        }
    }

    pub fn scan(&self) -> Result<Scan, DiskError> {
        let mut scan = folder::scan(&self.folder, &self.node)?;
        if let Some(newest) = &self.newest {
            let unreadable: Vec<_> = scan.unreadable.keys().map(String::as_str).collect();
            scan.entries = completed(scan.entries, &unreadable, &newest.entries, &self.node);
        }
        self.add_outside_certificates(&mut scan);
        Ok(scan)
    }

    /// A standby brings a new one only with an edit: its own may be an old copy, and an active of release 0.6.0 would take it out again.
    fn add_outside_certificates(&self, scan: &mut Scan) {
        let newest = self.newest.as_ref();
        let kept = |name: &String| fs::read(self.root.join(newest?.folder_name()).join(name)).ok();
        for (name, entry) in &scan.entries {
            if let Some(digest) = entry
                .digest
                .as_ref()
                .filter(|it| !scan.contents.contains_key(*it))
            {
                scan.contents
                    .extend(kept(name).map(|bytes| (digest.clone(), bytes)));
            }
        }
        let files = scan.entries.iter();
        let files =
            files.filter_map(|(name, it)| Some((name, scan.contents.get(it.digest.as_ref()?)?)));
        scan.outside = outside_certificates::named(files);
        let may_bring = self.is_active
            || newest.is_none_or(|it| {
                it.node == self.node || !folder_changes(&it.entries, &scan.entries).is_empty()
            });
        for path in &scan.outside {
            let name = outside_certificates::name_of(path);
            let old = newest.and_then(|it| it.entries.get(&name));
            let own = outside_certificates::read(path).filter(|_| may_bring || old.is_some());
            let own = own.map(|(bytes, changed_at)| {
                let (digest, node) = (folder::digest_of(&bytes), self.node.clone());
                scan.contents.insert(digest.clone(), bytes);
                Entry {
                    digest: Some(digest),
                    source: Some(Source { node, changed_at }),
                    ..Entry::default()
                }
            });
            scan.entries.extend(newer(own, old).map(|it| (name, it)));
        }
    }

    /// Whether writing the newest version into the folder was interrupted.
    pub fn is_folder_behind(&self) -> bool {
        self.newest != self.in_folder
    }

    /// When the folder was last found or made equal to a version.
    pub fn folder_written_at(&self) -> Option<SystemTime> {
        let link = fs::symlink_metadata(self.root.join(IN_FOLDER));
        link.and_then(|it| it.modified()).ok()
    }

    /// Whether one earlier version has all files that differ from the newest.
    pub fn is_earlier_version(&self, scan: &Scan) -> bool {
        let newest = self.newest.as_ref();
        let names = newest.map_or_default(|it| folder_changes(&it.entries, &scan.entries));
        self.history().iter().any(|earlier| {
            let differing = folder_changes(&earlier.entries, &scan.entries);
            names.iter().all(|name| !differing.contains(name))
        })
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
        let version = self.version_after(self.newest.as_ref(), scan.entries.clone(), no_trial);
        self.add(version, &scan.contents)?;
        self.note_folder()
    }

    /// Makes a version with the same files as the `newest`, which the active reads at once.
    pub fn repeat_without_trial(&mut self, newest: &Version) -> Result<(), DiskError> {
        let version = self.version_after(Some(newest), newest.entries.clone(), true);
        self.add(version, &self.contents(newest)?)?;
        self.note_folder()
    }

    /// Makes a new version with the files of an earlier one, and the PINs that were set by phone in the folder `voicemail`; false if that is not kept.
    pub fn go_back(
        &mut self,
        number: u64,
        no_trial: bool,
        voicemail: &Path,
    ) -> Result<bool, DiskError> {
        let mut kept = self.history().into_iter();
        let Some(old) = kept.find(|it| it.name.number == number) else {
            return Ok(false);
        };
        folder::check_writable(&self.folder)?;
        let mut contents = self.contents(&old)?;
        let draft = self.write_files(&old.entries, &contents)?;
        let since = SystemTime::from(old.saved_at) - CLOCK_MARGIN;
        let changed = write_changed_pins(voicemail, since, &draft).map_err(io_error_at(&draft))?;
        let mut entries = old.entries;
        for (name, bytes) in changed {
            // The sidecar writes no PIN behind a link.
            if let Some(entry) = entries.get_mut(&name).filter(|it| it.source.is_none()) {
                let digest = folder::digest_of(&bytes);
                entry.digest = Some(digest.clone());
                contents.insert(digest, bytes);
            }
        }
        let version = self.version_after(self.newest.as_ref(), entries, no_trial);
        self.take(version, contents)?;
        Ok(true)
    }

    /// Makes another node's version the newest, and writes it into the folder. Own versions that it lacks become one that follows it, or are set aside.
    pub fn take(&mut self, theirs: Version, mut contents: Contents) -> Result<(), DiskError> {
        let mut version = theirs;
        if let Some(own) = self.newest.as_ref().filter(|own| !version.includes(own)) {
            let history = self.history();
            let merged = merge(&history, &version);
            for (lost, names) in &merged.conflicts {
                self.set_aside(names, &lost.entries, &self.contents(lost)?, CONFLICT)?;
            }
            if !changes(&version.entries, &merged.entries).is_empty() {
                // It never becomes the newest here: after a crash the folder would lose the own edits.
                self.write_version(&version, &contents)?;
                for own in history.iter().filter(|it| !version.includes(it)) {
                    contents.extend(self.contents(own)?);
                }
                version = self.version_after(Some(&version), merged.entries, own.no_trial);
            }
        }
        self.add(version, &contents)?;
        self.write_folder()
    }

    /// Writes the newest version into the folder. An edit there stays, or is set aside whole if the version changes one of its files too.
    pub fn write_folder(&mut self) -> Result<(), DiskError> {
        let Some(newest) = &self.newest else {
            return Ok(());
        };
        folder::check_writable(&self.folder)?;
        let scan = self.scan()?;
        let mut names = folder_changes(&scan.entries, &newest.entries);
        let before = self.in_folder.as_ref().map(|it| &it.entries);
        let mut edits = folder_changes(before.unwrap_or(&Entries::new()), &scan.entries);
        edits.retain(|name| names.contains(name));
        let is_edited = |name: &String| {
            let overlaps =
                |edit| Path::new(name).starts_with(edit) || Path::new(edit).starts_with(name);
            edits.iter().any(overlaps)
        };
        match before.map(|it| folder_changes(it, &newest.entries).iter().any(is_edited)) {
            Some(false) => names.retain(|name| !edits.contains(name)),
            Some(true) => self.set_aside(&edits, &scan.entries, &scan.contents, CONFLICT)?,
            None => {
                let why = "this server had them before it got the cluster's files";
                self.set_aside(&edits, &scan.entries, &scan.contents, why)?;
            }
        }
        self.undo(&names, &scan)?;
        self.note_folder()
    }

    /// Sets aside all that differs in the folder, and undoes it.
    pub fn reject(&self, scan: &Scan, why: &str) -> Result<(), DiskError> {
        let newest = self.newest.as_ref();
        let names = newest.map_or_default(|it| folder_changes(&it.entries, &scan.entries));
        self.set_aside(&names, &scan.entries, &scan.contents, why)?;
        self.undo(&names, scan)
    }

    /// Makes these files of the folder equal to the newest version's.
    pub fn undo(&self, names: &[String], scan: &Scan) -> Result<(), DiskError> {
        let Some(newest) = &self.newest else {
            return Ok(());
        };
        folder::replace_foreign_folders(&self.folder, names, scan)?;
        let from = self.root.join(newest.folder_name());
        folder::update(&self.folder, names, &newest.entries, &from)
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

    pub fn kept_edit(&self) -> Option<KeptEdit> {
        let list = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
        let folder = list(&self.root.join(SET_ASIDE)).map(|it| it.path()).max()?;
        let names = list(&folder).map(|it| it.file_name().to_string_lossy().into_owned());
        let mut names: Vec<_> = names.filter(|name| name != WHY).collect();
        names.sort();
        let why = fs::read_to_string(folder.join(WHY));
        let why = why.unwrap_or_else(|_| "they differed from the active's".into());
        Some(KeptEdit { folder, names, why })
    }

    /// The newest version and the kept ones before it, the oldest first.
    fn history(&self) -> Vec<Version> {
        let kept = self.folders().filter_map(|path| read_manifest(&path));
        let is_earlier = |it: &Version| self.newest.as_ref().is_some_and(|own| own.includes(it));
        let mut history: Vec<_> = kept.filter(is_earlier).collect();
        history.sort_by_key(|it| it.name.number);
        history
    }

    fn version_after(&self, parent: Option<&Version>, entries: Entries, no_trial: bool) -> Version {
        let id = format!("{:012x}", crate::random() >> 16);
        Version {
            no_trial,
            ..Version::after(parent, id, (&self.node, Timestamp::now()), entries)
        }
    }

    /// Makes a version the newest.
    fn add(&mut self, version: Version, contents: &Contents) -> Result<(), DiskError> {
        self.write_version(&version, contents)?;
        self.link(NEWEST_VERSION, &version)?;
        tracing::info!(version = version.name.number, node = version.node, changed = ?version.changed, "a new version of Asterisk's files");
        self.newest = Some(version);
        Ok(())
    }

    fn write_version(&self, version: &Version, contents: &Contents) -> Result<(), DiskError> {
        let partial = self.write_files(&version.entries, contents)?;
        if version.no_trial {
            folder::write_file(&partial, NO_TRIAL_FILE, b"", 0)?;
        }
        let manifest = serde_json::to_vec(version).expect("a manifest is JSON");
        folder::write_file(&partial, MANIFEST, &manifest, 0)?;
        folder::sync_folders(&partial, version.entries.keys())?;
        let path = self.root.join(version.folder_name());
        let _ = fs::remove_dir_all(&path);
        fs::rename(&partial, &path).map_err(io_error_at(&path))
    }

    /// Returns the folder that has them. Unchanged files are hard links, which need no flush.
    fn write_files(&self, entries: &Entries, contents: &Contents) -> Result<PathBuf, DiskError> {
        let partial = self.root.join(PARTIAL);
        disk::create_private_dir(&self.root)?;
        let _ = fs::remove_dir_all(&partial);
        disk::create_private_dir(&partial)?;
        for (name, entry) in entries {
            let Some(digest) = &entry.digest else {
                continue;
            };
            let is_same = |old: &Entry| old.digest == entry.digest;
            let old = self.newest.as_ref();
            let old = old.filter(|old| old.entries.get(name).is_some_and(is_same));
            let old = old.map(|old| self.root.join(old.folder_name()).join(name));
            disk::create_dirs(&partial, Path::new(name).parent().unwrap_or(Path::new("")))?;
            if old.is_none_or(|old| fs::hard_link(old, partial.join(name)).is_err()) {
                let missing = || io_error_at(&partial.join(name))(io::ErrorKind::NotFound.into());
                folder::write_file(&partial, name, contents.get(digest).ok_or_else(missing)?, 0)?;
            }
        }
        Ok(partial)
    }

    /// The folder has the newest version. Old versions go, and those that were merged or set aside.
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
        why: &str,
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
                let reason = format!("{SET_ASIDE}/{time}/{WHY}");
                folder::write_file(&self.root, &reason, why.as_bytes(), 0)?;
                tracing::warn!(kept, why, "a changed file is set aside");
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
        to.take(version.clone(), from.contents(&version).unwrap())
            .unwrap();
    }

    fn edits(store: &Store) -> Vec<String> {
        let newest = store.newest.as_ref().unwrap();
        folder_changes(&newest.entries, &store.scan().unwrap().entries)
    }

    fn text(store: &Store, name: &str) -> String {
        std::fs::read_to_string(store.folder.join(name)).unwrap()
    }

    #[test]
    fn files_links_and_folders_change_places_and_an_edit_stays() {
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
        assert!(edits(&standby) == ["e"] && standby.kept_edit().is_none());
        assert_eq!(std::fs::read(dir.join("keys/k")).unwrap(), b"1\n");
        assert!(
            standby.go_back(1, false, dir).unwrap() && !standby.go_back(9, false, dir).unwrap()
        );
        assert!(dir.join("b/l").is_symlink() && dir.join("b/d/b").is_file());
    }

    #[test]
    fn unsaved_edit_of_an_outdated_file_is_set_aside_whole() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        copy(
            &saved(dir, "a", "echo 1 | tee a > b"),
            &mut node(dir, "b", "true"),
        );
        let mut outdated = node(dir, "b", "echo mine | tee a > b");
        copy(&saved(dir, "a", "echo 2 > a"), &mut outdated);
        assert_eq!(edits(&outdated), [""; 0]);
        let kept = outdated.kept_edit().unwrap();
        assert!(kept.names == ["a", "b"] && kept.why == CONFLICT);
    }

    #[test]
    fn versions_of_different_files_are_merged_and_the_active_takes_the_result() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        copy(
            &saved(dir, "a", "echo 1 | tee a > b"),
            &mut node(dir, "b", "true"),
        );
        let mut active = saved(dir, "a", "echo 2 > a");
        let mut standby = saved(
            dir,
            "b",
            "echo 3 > b; mkdir ../keys; echo k > ../keys/k; ln -s ../keys l",
        );
        copy(&active, &mut standby);
        assert!(
            active
                .newest
                .as_ref()
                .unwrap()
                .yields_to(standby.newest.as_ref().unwrap())
        );
        copy(&standby, &mut active);
        for store in [&active, &standby] {
            assert_eq!(text(store, "a") + &text(store, "b"), "2\n3\n");
            assert!(store.kept_edit().is_none() && store.root.join("newest/l/k").is_file());
            assert_eq!(store.history().len(), 3);
        }
    }

    #[test]
    fn going_back_keeps_only_the_pin_that_was_set_by_phone() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        let mailboxes = |pins: &str| {
            format!(r"printf '[default]\n1 => %s,A\n2 => %s,B\n' {pins} > voicemail.conf")
        };
        saved(dir, "a", &mailboxes("11 22"));
        let by_phone = r"mkdir -p ../spool/default/1; printf '[general]\npassword = 77\n' > ../spool/default/1/secret.conf";
        let mut store = saved(dir, "a", &format!("{}; {by_phone}", mailboxes("77 88")));
        assert!(store.go_back(1, false, &dir.join("spool")).unwrap());
        assert_eq!(
            text(&store, "voicemail.conf"),
            "[default]\n1 => 77,A\n2 => 22,B\n"
        );
        let first = store.contents(&store.history()[0]).unwrap();
        assert!(
            first
                .iter()
                .all(|(digest, bytes)| *digest == folder::digest_of(bytes))
        );
    }

    #[test]
    fn interrupted_writing_is_no_edit_and_a_conflicting_version_is_set_aside() {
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
        standby.write_folder().unwrap();
        assert!(standby.kept_edit().is_none() && edits(&standby).is_empty());

        let mut standby = saved(dir, "b", "echo alone > b");
        copy(&saved(dir, "a", "echo 3 > b"), &mut standby);
        let kept = standby.kept_edit().unwrap().folder;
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
            let standby = node(dir, "b", script);
            standby.reject(&standby.scan().unwrap(), "why").unwrap();
            standby.kept_edit().unwrap()
        };
        // As if it had been set aside long ago.
        std::fs::rename(undo("echo mine > a; rm b").folder, kept.join("0")).unwrap();
        assert_eq!(undo("echo mine > a; rm b").folder, kept.join("0"));
        assert_eq!(undo("echo other > a; rm b").names, ["a"]);
        std::fs::remove_dir_all(kept).unwrap();
        assert_eq!(node(dir, "b", "true").kept_edit(), None);
    }
}
