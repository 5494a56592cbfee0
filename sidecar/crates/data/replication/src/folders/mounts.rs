//! What the kernel says of file systems: where they are mounted, and whether other machines can write to them. A mount raises no event of inotify.

#![allow(clippy::disallowed_methods, reason = "Asterisk cannot change /proc")]

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

const MOUNTS: &str = "/proc/self/mounts";
/// `f_type` of statfs(2).
const NETWORK_FILE_SYSTEMS: [u32; 9] = [
    0x6969,      // NFS
    0xff53_4d42, // CIFS
    0xfe53_4d42, // SMB 2 and 3
    0x00c3_6400, // CephFS
    0x6573_5546, // FUSE: GlusterFS, sshfs, virtiofs, object stores
    0x0102_1997, // 9P
    0x0116_1970, // GFS2
    0x7461_636f, // OCFS2
    0x0bd0_0bd0, // Lustre
];

pub fn is_on_network(path: &Path) -> bool {
    let kind = rustix::fs::statfs(path).map(|found| u32::try_from(found.f_type));
    matches!(kind, Ok(Ok(kind)) if NETWORK_FILE_SYSTEMS.contains(&kind))
}

/// Tells when anything was mounted or unmounted.
#[derive(Debug)]
pub struct MountWatch(Option<File>);

impl MountWatch {
    pub fn new() -> Self {
        Self(File::open(MOUNTS).ok())
    }

    /// Since the last call (`mounts_poll` in the kernel's `fs/proc_namespace.c`).
    pub fn has_changed(&self) -> bool {
        self.0.as_ref().is_some_and(|file| {
            let mut files = [PollFd::new(file, PollFlags::PRI)];
            poll(&mut files, Some(&Timespec::default())) != Ok(0)
        })
    }
}

/// The folders below `root` that are mount points, relative to it.
pub fn below(root: &Path) -> BTreeSet<PathBuf> {
    let (Ok(table), Ok(root)) = (fs::read(MOUNTS), fs::canonicalize(root)) else {
        return BTreeSet::new();
    };
    let lines = table.split(|byte| *byte == b'\n');
    let points = lines.filter_map(|line| line.split(|byte| *byte == b' ').nth(1));
    // `.zfs/snapshot` and `.snapshot` are mounted whenever somebody reads them.
    let is_hidden = |path: &Path| {
        let mut names = path.iter();
        names.any(|name| name.as_encoded_bytes().starts_with(b"."))
    };
    points
        .filter_map(|point| Some(unescape(point).strip_prefix(&root).ok()?.to_owned()))
        .filter(|point| point.file_name().is_some() && !is_hidden(point))
        .filter(|point| root.join(point).is_dir())
        .collect()
}

/// The table has blanks and backslashes as a backslash and three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        bytes.push(digits.iter().fold(0, |byte, digit| byte << 3 | digit & 7));
        bytes.extend(rest);
    }
    OsString::from_vec(bytes).into()
}
