//! Whether Asterisk could save a message, a recording or a key now. It blocks, and runs as Asterisk's user.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use pbx_crds::copied_folders::{ALWAYS, CALL_RECORDS, VOICEMAIL};
use pbx_support::fs::{self, File, Pinned};
use rustix::fs::{Access, Mode, OFlags, StatVfs};
use rustix::io::Errno;

use super::super::score::{Reading, Verdict};

const SPOOL: &str = "/var/spool/asterisk";
/// SQLite needs the folder for its journal. Sounds and music below it are often read-only on purpose.
const ASTDB: [&str; 2] = ["/var/lib/asterisk", "/var/lib/asterisk/astdb.sqlite3"];
/// A message of one minute as WAV.
const MIN_FREE_BYTES: u64 = 1 << 20;
/// Its text, three formats, the lock, and the folders of a new mailbox.
const MIN_FREE_INODES: u64 = 8;
/// Bounds the time of a reading.
const MAX_CONTEXTS: usize = 100;

/// Checks Asterisk's own folders in the file system at `root`, and `extra` unless that is empty.
pub(super) fn read(root: &Path, extra: &str) -> Reading {
    let local = |name: &Path| root.join(name.strip_prefix("/").unwrap_or(name));
    let spooled = ALWAYS.into_iter();
    let spooled = spooled.filter(|name| name.starts_with(SPOOL) && *name != CALL_RECORDS);
    let named = [SPOOL, VOICEMAIL].into_iter().chain(spooled).chain(ASTDB);
    let named = named.chain((!extra.is_empty()).then_some(extra));
    let contexts = contexts(&local(VOICEMAIL.as_ref()));
    let mut devices = BTreeSet::new();
    for name in named.map(PathBuf::from).chain(contexts) {
        // Asterisk makes a folder when it needs it.
        if let Err(error) = check(&local(&name), &mut devices)
            && error.kind() != ErrorKind::NotFound
        {
            return Reading::new(Verdict::Critical, format!("{}: {error}", name.display()));
        }
    }
    if devices.is_empty() {
        return Reading::new(
            Verdict::Skipped,
            "the sidecar does not see Asterisk's folders",
        );
    }
    Reading::new(Verdict::Good, "Asterisk's folders are writable")
}

/// The fault, if the sidecar's folder has no room. On a server that is /run, which a change of Asterisk's files needs too. Rights are not
/// checked, since the sidecar may have another user.
pub(super) fn read_room(folder: &Path) -> Option<Reading> {
    let disk = rustix::fs::statvfs(Pinned::target(folder).ok()?.path()).ok()?;
    let text = format!("{}: {}", folder.display(), check_room(&disk).err()?);
    Some(Reading::new(Verdict::Critical, text))
}

/// The contexts of voicemail, as Asterisk names them.
fn contexts(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(folder);
    let entries = entries.into_iter().flatten().flatten().take(MAX_CONTEXTS);
    entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        // A volume's own folders, such as a filer's snapshots, and the sidecar's.
        let is_other = name == "lost+found"
            || name.starts_with(['.', '#', '@'])
            || name.starts_with("pbx-ha-");
        let is_context = !is_other && entry.path().is_dir() && !is_bare_mount_point(&entry.path());
        is_context.then(|| Path::new(VOICEMAIL).join(name))
    })
}

/// Of a volume that only Asterisk's container mounts, the sidecar sees an empty folder of root.
fn is_bare_mount_point(path: &Path) -> bool {
    let parent = path.parent().and_then(|parent| fs::metadata(parent).ok());
    let both = fs::metadata(path).ok().zip(parent);
    both.is_some_and(|(own, parent)| own.uid() == 0 && own.dev() == parent.dev())
        && fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

/// Checks the rights to `path`, and its file system unless that is among `devices`.
fn check(path: &Path, devices: &mut BTreeSet<u64>) -> io::Result<()> {
    let pinned = match Pinned::target(path) {
        // A link that the sidecar refuses is reported as such. Like its limit of open files, that says nothing of Asterisk.
        Err(error) if error.raw_os_error().is_none() => return Ok(()),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => return Ok(()),
        pinned => pinned?,
    };
    let found = pinned.metadata()?;
    let path = pinned.path();
    rustix::fs::access(path, Access::WRITE_OK)?;
    if !found.is_dir() || !devices.insert(found.dev()) {
        return Ok(());
    }
    check_room(&rustix::fs::statvfs(path)?)?;
    write_unnamed_file(path)
}

fn check_room(disk: &StatVfs) -> io::Result<()> {
    let is_root = rustix::process::geteuid().is_root();
    let blocks = if is_root { disk.f_bfree } else { disk.f_bavail };
    // A file system without a limit reports a total of 0.
    if disk.f_blocks > 0 && blocks.saturating_mul(disk.f_frsize) < MIN_FREE_BYTES {
        return Err(io::Error::other("the disk is full"));
    }
    if disk.f_files > 0 && disk.f_favail < MIN_FREE_INODES {
        return Err(io::Error::other("the disk has no inodes left"));
    }
    Ok(())
}

/// Finds what only a write shows: a quota, or a file system that has shut down after an error. The file has no name, so nothing is left or replicated.
fn write_unnamed_file(folder: &Path) -> io::Result<()> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::open(folder, flags, Mode::WUSR) {
        Ok(file) => File::from(file).write_all(&[0]),
        Err(error @ (Errno::ROFS | Errno::NOSPC | Errno::DQUOT | Errno::IO)) => Err(error.into()),
        // A file system without such files (NFS), or a limit of the sidecar's own.
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unseen_folders_are_skipped_and_a_reading_leaves_nothing_behind() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(read(root.path(), "").verdict, Verdict::Skipped);
        let spool = root.path().join(&SPOOL[1..]);
        fs::create_dir_all(&spool).unwrap();
        assert_eq!(read(root.path(), "").verdict, Verdict::Good);
        assert_eq!(fs::read_dir(spool).unwrap().count(), 0);
    }

    mod as_root {
        use std::process::Command;

        use rustix::process::Uid;

        use super::*;

        /// A small disk of user 101, unmounted on drop.
        struct Disk(PathBuf);

        impl Disk {
            fn mount(path: PathBuf) -> Self {
                fs::create_dir_all(&path).unwrap();
                let disk = Self(path);
                disk.run("mount -t tmpfs -o size=2m,nr_inodes=40,uid=101,mode=755 tmpfs $PWD");
                disk
            }

            fn run(&self, script: &str) {
                let mut shell = Command::new("sh");
                let status = shell.args(["-c", script]).current_dir(&self.0).status();
                assert!(status.unwrap().success(), "{script}");
            }
        }

        impl Drop for Disk {
            fn drop(&mut self) {
                let _ = Command::new("umount").arg(&self.0).status();
            }
        }

        fn read_as_asterisk(root: &Path) -> Reading {
            let root = root.to_owned();
            let thread = std::thread::spawn(move || {
                rustix::thread::set_thread_uid(Uid::from_raw(101)).unwrap();
                read(&root, "/srv/faxes")
            });
            thread.join().unwrap()
        }

        #[test]
        #[ignore = "needs root"]
        fn context_of_root_counts_only_with_mailboxes() {
            let folder = tempfile::tempdir().unwrap();
            let root = Disk::mount(folder.path().to_owned());
            root.run(&format!(
                "mkdir -p .{VOICEMAIL}; chown -R 101 .; mkdir .{VOICEMAIL}/default"
            ));
            assert_eq!(read_as_asterisk(&root.0).verdict, Verdict::Good);
            root.run(&format!("mkdir .{VOICEMAIL}/default/100"));
            assert_eq!(read_as_asterisk(&root.0).verdict, Verdict::Critical);
        }

        #[test]
        #[ignore = "needs root"]
        fn each_fault_is_found_on_each_disk() {
            let folder = tempfile::tempdir().unwrap();
            let root = Disk::mount(folder.path().to_owned());
            let (context, monitor) = (format!("{VOICEMAIL}/default"), format!("{SPOOL}/monitor"));
            for name in [SPOOL, VOICEMAIL, &context, &monitor, ASTDB[0], "/srv/faxes"] {
                let disk = Disk::mount(root.0.join(&name[1..]));
                root.run("chown -R 101 .");
                disk.run("mkdir -m 700 lost+found");
                for (cause, remedy, text) in [
                    (
                        "mount -o remount,ro $PWD",
                        "mount -o remount,rw $PWD",
                        "Read-only",
                    ),
                    ("fallocate -l 2000k filler", "rm filler", "is full"),
                    ("touch $(seq 35)", "rm $(seq 35)", "no inodes"),
                    ("chown 0 .", "chown 101 .", "Permission denied"),
                ] {
                    disk.run(cause);
                    let reading = read_as_asterisk(&root.0);
                    assert_eq!(reading.verdict, Verdict::Critical, "{name}: {cause}");
                    let is_named = reading.text.starts_with(&format!("{name}: "));
                    assert!(is_named && reading.text.contains(text), "{reading:?}");
                    disk.run(remedy);
                    assert_eq!(read_as_asterisk(&root.0).verdict, Verdict::Good);
                }
            }
        }
    }
}
