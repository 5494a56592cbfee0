//! Archives in a folder that all nodes share. It is never made here: a missing one may be a disk that is not mounted.

use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::PathBuf;

use jiff::Timestamp;
use pbx_support::fs::{self, File, OpenConfined as _, Permissions};

use crate::store::{Backend, Object, StoreError, StoredArchive, Upload};

/// An unfinished archive is `.NAME.NUMBER.part`.
const UNFINISHED: &str = ".part";
/// Without flushes on the way, the kernel would write gigabytes at once, and count them as the container's memory until then.
const FLUSH_BYTES: usize = 16 << 20;
/// Ten times the largest catalog.
const MAX_TEXT_BYTES: u64 = 4 << 20;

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
    fn list(&self) -> Result<Vec<Object>, StoreError> {
        let mut objects = Vec::new();
        for entry in self.entries()? {
            let Ok(name) = entry.file_name().into_string() else {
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
            objects.push(Object {
                name,
                bytes: metadata.len(),
                modified: modified.and_then(|time| Timestamp::try_from(time).ok()),
            });
        }
        Ok(objects)
    }

    fn begin(&self, name: &str) -> Result<Box<dyn Upload + '_>, StoreError> {
        // A former active that goes on writing must not rename or remove its successor's file.
        let number = Timestamp::now().as_nanosecond();
        let temporary = self.0.join(format!(".{name}.{number}{UNFINISHED}"));
        let mut options = File::options();
        let options = options.write(true).create_new(true).mode(0o600);
        let file = options.open_no_follow(&temporary);
        let file = file.map_err(self.failed("write"))?;
        // Each server has its own number for the sidecar's user, so they share the files by the folder's group. Not every share knows groups.
        let _ = fs::metadata(self.0.join("."))
            .and_then(|folder| fchown(&file, None, Some(folder.gid())));
        let _ = file.set_permissions(Permissions::from_mode(0o640));
        Ok(Box::new(FileUpload {
            folder: self,
            file: BufWriter::new(file),
            unflushed: 0,
            temporary,
            path: self.0.join(name),
        }))
    }

    fn read(&self, archive: &StoredArchive) -> Result<Box<dyn Read + '_>, StoreError> {
        let path = self.0.join(archive.name.to_string());
        let file = File::options().read(true).open_no_follow(path);
        Ok(Box::new(file.map_err(self.failed("read the archive"))?))
    }

    fn read_text(&self, name: &str) -> Result<String, StoreError> {
        let mut bytes = Vec::new();
        let file = File::options().read(true).open_no_follow(self.0.join(name));
        let read = file.and_then(|it| it.take(MAX_TEXT_BYTES).read_to_end(&mut bytes));
        read.map_err(self.failed("read the catalog"))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn room(&self) -> u64 {
        // Some file systems tell no size.
        let disk = rustix::fs::statvfs(&self.0)
            .ok()
            .filter(|it| it.f_blocks > 0);
        disk.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        match fs::remove_file(self.0.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(self.failed("remove an archive")),
        }
    }

    fn remove_unfinished(&self, identity: &str) -> Result<(), StoreError> {
        let is_own = |file: &str| {
            file.starts_with('.')
                && file.ends_with(UNFINISHED)
                && file.contains(&format!("-{identity}"))
        };
        for entry in self.entries()? {
            if entry.file_name().to_str().is_some_and(is_own) {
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
    use crate::store::catalog::Catalog;
    use crate::store::name::ArchiveName;
    use crate::store::{Store, encryption};

    const NAME: &str = "office-2026-12-01T02-00-00Z-0123456789abcdef.tar.gz";

    fn spec(folder: &tempfile::TempDir) -> BackupsSpec {
        BackupsSpec {
            folder: Some(folder.path().into()),
            ..BackupsSpec::default()
        }
    }

    fn no_catalog(_bytes: u64) -> Catalog {
        Catalog::default()
    }

    #[test]
    fn a_broken_upload_leaves_nothing_and_only_own_leftovers_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let foreign = format!(".{}.7.part", NAME.replace("0123", "ffff"));
        for file in [&foreign, &format!(".{NAME}.7.part")] {
            std::fs::write(folder.path().join(file), "half").unwrap();
        }
        let store = Store::open(&spec(&folder)).unwrap();
        let fill = |archive: &mut dyn Write| {
            archive.write_all(b"half")?;
            assert_eq!(store.list().unwrap().0, []);
            Err(ErrorKind::Interrupted.into())
        };
        let written = store.write(&ArchiveName::parse(NAME).unwrap(), fill, no_catalog);
        assert!(written.is_err());
        let left = std::fs::read_dir(folder.path()).unwrap();
        let left: Vec<_> = left.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, [&*foreign]);
    }

    #[test]
    fn no_catalog_is_overwritten_and_a_damaged_one_gives_way_to_the_one_before() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(&spec(&folder)).unwrap();
        let name = ArchiveName::parse(NAME).unwrap();
        for text in ["first", "second", "third"] {
            let catalog = |_| Catalog {
                acknowledged: vec![text.into()],
                ..Catalog::default()
            };
            store
                .write(&name, |it| it.write_all(b"a"), catalog)
                .unwrap();
        }
        let path = |number| {
            let file = format!("office-0123456789abcdef.{number}.catalog-1.json");
            folder.path().join(file)
        };
        assert_eq!([1, 2, 3].map(|it| path(it).exists()), [false, true, true]);
        let read = || store.list().unwrap().0.remove(0).catalog.acknowledged;
        assert_eq!(read(), ["third"]);
        std::fs::write(path(3), "").unwrap();
        assert_eq!(read(), ["second"]);
        let of_0_5_0 = ".office-0123456789abcdef.2.catalog-1.json";
        std::fs::rename(path(2), folder.path().join(of_0_5_0)).unwrap();
        assert_eq!(read(), ["second"]);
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
        store
            .write(&name, |it| it.write_all(b"voicemail"), no_catalog)
            .unwrap();
        let stored = std::fs::metadata(folder.path().join(name.to_string()));
        assert_eq!(stored.unwrap().mode() & 0o777, 0o640);
        let open = |identity: &age::pq::Identity| {
            std::fs::write(&key_file, identity.to_string().expose_secret()).unwrap();
            let stored = store.read(&store.list()?.archives()[0].stored)?;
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
