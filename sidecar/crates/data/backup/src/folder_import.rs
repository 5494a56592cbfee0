//! Restores the files of the replicated folders on the active. The other nodes get them by normal replication.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use pbx_crds::copied_folders::CALL_RECORDS;
use pbx_replication::for_backups::{
    DiskError, create_dirs, io_error_at, is_reserved, reject_symlinks,
};
use pbx_support::fs;

use super::archive_reader::{ArchiveError, Content};
use super::folders::Folder;
use super::placing::{
    Attributes, ContentId, ImportOutcome, NOT_ACTIVE, StagingFolder, for_each_folder,
};

/// Staged files; removed on drop.
#[derive(Debug)]
pub struct FolderImport {
    /// Each replicated folder, as Asterisk sees it.
    folders: Vec<(PathBuf, StagingFolder)>,
    replaces: bool,
}

impl FolderImport {
    pub fn begin(folders: &[Folder], replaces: bool) -> Result<Self, DiskError> {
        let begin = |folder: &Folder| {
            StagingFolder::begin(folder.path.clone()).map(|staging| (folder.name.clone(), staging))
        };
        let folders = folders.iter().map(begin).collect::<Result<_, _>>()?;
        Ok(Self { folders, replaces })
    }

    /// Whether a path is in a replicated folder.
    pub fn takes(&self, path: &Path) -> bool {
        self.find(path).is_some()
    }

    fn find<'a>(&self, path: &'a Path) -> Option<(usize, &'a Path)> {
        self.folders
            .iter()
            .enumerate()
            .find_map(|(index, (name, _))| {
                let relative = path.strip_prefix(name).ok()?;
                let is_own = relative.as_os_str().is_empty() || relative.iter().any(is_reserved);
                (!is_own).then_some((index, relative))
            })
    }

    /// Stages a file, unless its outcome is known already. Only a full disk refuses the archive, not one folder that cannot be written.
    pub fn stage(
        &mut self,
        path: &Path,
        attributes: Attributes,
        content: &mut Content,
    ) -> Result<Option<ImportOutcome>, ArchiveError> {
        match self.try_stage(path, attributes, content) {
            Err(ArchiveError::Disk(error)) if !is_disk_full(&error) => {
                Ok(Some(ImportOutcome::failed(&error)))
            }
            staged => staged,
        }
    }

    fn try_stage(
        &mut self,
        path: &Path,
        attributes: Attributes,
        content: &mut Content,
    ) -> Result<Option<ImportOutcome>, ArchiveError> {
        let Some((index, relative)) = self.find(path) else {
            return Ok(None);
        };
        let staging = &mut self.folders[index].1;
        let root = staging.root();
        reject_symlinks(root, relative.parent().unwrap_or(relative))?;
        let to = root.join(relative);
        // A file that stays is not staged: a restore into a running cluster needs no room for a second copy of all recordings.
        if !self.replaces && fs::symlink_metadata(&to).is_ok() {
            let is_same = ContentId::of(&to).ok() == Some(ContentId::read(attributes, content)?);
            return Ok(Some(if is_same {
                ImportOutcome::Present
            } else {
                ImportOutcome::conflict()
            }));
        }
        if let Some(parent) = root.parent().filter(|parent| !parent.exists()) {
            let existing = parent.ancestors().find(|folder| folder.exists());
            let existing = existing.unwrap_or(parent);
            create_dirs(existing, parent.strip_prefix(existing).unwrap_or(parent))?;
        }
        staging.add(relative, attributes, content).map(|()| None)
    }

    /// Takes a file back.
    pub fn unstage(&self, path: &Path) {
        if let Some((index, relative)) = self.find(path) {
            let staged = self.folders[index].1.path();
            if reject_symlinks(&staged, relative.parent().unwrap_or(relative)).is_ok() {
                let _ = fs::remove_file(staged.join(relative));
            }
        }
    }

    /// Moves the staged files into place while this node `is_active`, and reports each, or the folder that failed.
    pub fn commit(
        self,
        is_active: impl Fn() -> bool,
        mut report: impl FnMut(&Path, ImportOutcome),
    ) {
        for (name, mut staging) in self.folders {
            let committed = staging.flush().and_then(|()| {
                for_each_folder(&staging.path(), |_, files| {
                    for relative in files {
                        let outcome = if is_active() {
                            put(&mut staging, &name, relative.as_ref(), self.replaces)
                        } else {
                            Ok(ImportOutcome::Skipped(NOT_ACTIVE.into()))
                        };
                        let outcome = outcome.unwrap_or_else(|error| ImportOutcome::failed(&error));
                        report(&name.join(relative), outcome);
                    }
                })?;
                staging.flush()
            });
            if let Err(error) = committed {
                report(&name, ImportOutcome::failed(&error));
            }
        }
    }
}

fn put(
    staging: &mut StagingFolder,
    folder: &Path,
    relative: &Path,
    replaces: bool,
) -> Result<ImportOutcome, DiskError> {
    create_dirs(staging.root(), relative.parent().unwrap_or(relative))?;
    let (staged, to) = (
        &*staging.path().join(relative),
        staging.root().join(relative),
    );
    if fs::symlink_metadata(&to).is_ok() {
        let content = ContentId::of(staged).map_err(io_error_at(staged))?;
        // A segment of call records only grows, so a longer one has all that the archive's has.
        let bytes = |path| fs::symlink_metadata(path).map(|found| found.len()).ok();
        let has_grown = folder == Path::new(CALL_RECORDS) && bytes(&*to) > bytes(staged);
        if has_grown || ContentId::of(&to).ok() == Some(content) {
            return Ok(ImportOutcome::Present);
        }
        if !replaces {
            return Ok(ImportOutcome::conflict());
        }
    }
    staging.place(staged, &to)?;
    Ok(ImportOutcome::Restored)
}

fn is_disk_full(error: &DiskError) -> bool {
    !matches!(error, DiskError::Io { source, .. } if source.kind() != ErrorKind::StorageFull)
}
