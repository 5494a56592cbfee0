//! Archives in a folder that all nodes share. It is never made here: a missing one may be a disk that is not mounted.

use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use jiff::Timestamp;
use pbx_support::fs::{self, File, OpenConfined as _};

use crate::name::ArchiveName;
use crate::{Backend, StoreError, StoredArchive, Upload};

/// An unfinished archive is `.NAME.NUMBER.part`.
const UNFINISHED: &str = ".part";
/// Without flushes on the way, the kernel would write gigabytes at once, and count them as the container's memory until then.
const FLUSH_BYTES: usize = 16 << 20;

pub struct Folder(pub PathBuf);

struct FileUpload<'a> {
    folder: &'a Folder,
    file: BufWriter<File>,
    unflushed: usize,
    temporary: PathBuf,
    path: PathBuf,
}

impl Folder {
    fn failed(&self, action: &'static str) -> impl Fn(io::Error) -> StoreError {
        move |error| StoreError::Folder {
            folder: self.0.clone(),
            action,
            error,
        }
    }

    fn entries(&self) -> Result<Vec<fs::DirEntry>, StoreError> {
        let entries = fs::read_dir(&self.0).and_then(Iterator::collect);
        entries.map_err(self.failed("list the archives"))
    }
}

impl Backend for Folder {
    fn list(&self) -> Result<Vec<StoredArchive>, StoreError> {
        let mut archives = Vec::new();
        for entry in self.entries()? {
            let Some(name) = entry.file_name().to_str().and_then(ArchiveName::parse) else {
                continue;
            };
            let metadata = match entry.metadata() {
                Ok(metadata) if metadata.is_file() => metadata,
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(self.failed("list the archives")(error));
                }
                _ => continue,
            };
            let modified = metadata.modified().ok();
            let modified = modified.and_then(|time| Timestamp::try_from(time).ok());
            archives.push(StoredArchive {
                bytes: metadata.len(),
                completed_at: crate::plan::whole(modified.unwrap_or(name.time)),
                name,
            });
        }
        Ok(archives)
    }

    fn begin(&self, name: &ArchiveName) -> Result<Box<dyn Upload + '_>, StoreError> {
        // A former active that goes on writing must not rename or remove its successor's file.
        let number = Timestamp::now().as_nanosecond();
        let temporary = self.0.join(format!(".{name}.{number}{UNFINISHED}"));
        let mut options = File::options();
        let options = options.write(true).create_new(true).mode(0o600);
        let file = options.open_no_follow(&temporary);
        Ok(Box::new(FileUpload {
            folder: self,
            file: BufWriter::new(file.map_err(self.failed("write"))?),
            unflushed: 0,
            temporary,
            path: self.0.join(name.to_string()),
        }))
    }

    fn read(&self, archive: &StoredArchive) -> Result<Box<dyn Read + '_>, StoreError> {
        let path = self.0.join(archive.name.to_string());
        let file = File::options().read(true).open_no_follow(path);
        Ok(Box::new(file.map_err(self.failed("read the archive"))?))
    }

    fn remove(&self, name: &ArchiveName) -> Result<(), StoreError> {
        match fs::remove_file(self.0.join(name.to_string())) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(self.failed("remove an archive")),
        }
    }

    fn remove_unfinished(&self, identity: &str) -> Result<(), StoreError> {
        let name_of = |file: &str| {
            let numbered = file.strip_prefix('.')?.strip_suffix(UNFINISHED)?;
            ArchiveName::parse(numbered.rsplit_once('.')?.0)
        };
        for entry in self.entries()? {
            let name = entry.file_name().to_str().and_then(name_of);
            if name.is_some_and(|name| name.identity == identity) {
                fs::remove_file(entry.path()).map_err(self.failed("remove a file"))?;
            }
        }
        Ok(())
    }
}

impl Write for FileUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut write = || {
            self.file.write_all(bytes)?;
            self.unflushed += bytes.len();
            if self.unflushed >= FLUSH_BYTES {
                self.unflushed = 0;
                self.file.get_ref().sync_data()?;
            }
            Ok(bytes.len())
        };
        write().map_err(|error| io::Error::other(self.folder.failed("write")(error)))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for FileUpload<'_> {
    fn complete(&mut self) -> Result<(), StoreError> {
        let mut complete = || {
            self.file.flush()?;
            self.file.get_ref().sync_all()?;
            fs::rename(&self.temporary, &self.path)?;
            // Some network file systems cannot flush a folder.
            match fs::open(self.folder.0.join(".")).and_then(|folder| folder.sync_all()) {
                Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
                flushed => flushed,
            }
        };
        complete().map_err(self.folder.failed("write"))
    }
}

impl Drop for FileUpload<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret as _;
    use pbx_crds::backups::{BackupsSpec, StartFromSpec};

    use super::*;
    use crate::{Store, encryption};

    const NAME: &str = "office-2026-12-01T02-00-00Z-0123456789abcdef.tar.gz";

    fn spec(folder: &tempfile::TempDir) -> BackupsSpec {
        BackupsSpec {
            folder: Some(folder.path().into()),
            ..BackupsSpec::default()
        }
    }

    #[test]
    fn a_broken_upload_leaves_nothing_and_only_own_leftovers_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let foreign = format!(".{}.7.part", NAME.replace("0123", "ffff"));
        for file in [&foreign, &format!(".{NAME}.7.part")] {
            std::fs::write(folder.path().join(file), "half").unwrap();
        }
        let store = Store::open(&spec(&folder)).unwrap();
        let written = store.write(&ArchiveName::parse(NAME).unwrap(), |archive| {
            archive.write_all(b"half")?;
            assert_eq!(store.list().unwrap(), []);
            Err(ErrorKind::Interrupted.into())
        });
        assert!(written.is_err());
        let left = std::fs::read_dir(folder.path()).unwrap();
        let left: Vec<_> = left.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, [&*foreign]);
    }

    #[test]
    fn an_encrypted_archive_opens_with_its_identity_alone() {
        let folder = tempfile::tempdir().unwrap();
        let [right, wrong] = [(); 2].map(|()| age::pq::Identity::generate());
        let key_file = folder.path().join("key");
        let spec = BackupsSpec {
            encrypt_to: vec![right.to_public().to_string()],
            start_from: Some(StartFromSpec {
                identity_file: Some(key_file.clone()),
                ..StartFromSpec::default()
            }),
            ..spec(&folder)
        };
        let (store, name) = (Store::open(&spec).unwrap(), format!("{NAME}.age"));
        let name = ArchiveName::parse(&name).unwrap();
        store.write(&name, |it| it.write_all(b"voicemail")).unwrap();
        let open = |identity: &age::pq::Identity| {
            std::fs::write(&key_file, identity.to_string().expose_secret()).unwrap();
            let stored = store.read(&store.list()?[0])?;
            Ok::<_, StoreError>(io::read_to_string(encryption::decrypt(&spec, stored)?)?)
        };
        assert_eq!(open(&right).unwrap(), "voicemail");
        assert!(
            open(&wrong)
                .unwrap_err()
                .to_string()
                .contains("another key")
        );
    }
}
