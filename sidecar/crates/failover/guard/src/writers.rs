//! Whether a file is open for writing, in whichever process (here because it needs `unsafe`).

use std::fs::File;
use std::os::fd::AsRawFd as _;

/// Selects the signal for a lease break. libc has no constant for this Linux command.
const F_SETSIG: libc::c_int = 10;

/// Whether any process has `file` open for writing; `file` itself must be read-only. `None` if the file system cannot tell, or the file
/// belongs to another user.
///
/// The kernel grants a lease on a file only while nobody writes to it (fcntl(2)). The lease is given back at once.
#[allow(unsafe_code, reason = "neither rustix nor nix has F_SETLEASE")]
pub fn has_writer(file: &File) -> Option<bool> {
    let descriptor = file.as_raw_fd();
    // SAFETY: these commands take numbers, and the descriptor is open for as long as `file` lives.
    let set = |command: libc::c_int, value: libc::c_int| unsafe { libc::fcntl(descriptor, command, value) } == 0;
    // A writer that opens the file meanwhile blocks until the lease is released, and the kernel signals this process. The default, SIGIO,
    // would kill it; SIGURG is ignored.
    if !set(F_SETSIG, libc::SIGURG) {
        return None;
    }
    if set(libc::F_SETLEASE, libc::F_RDLCK) {
        set(libc::F_SETLEASE, libc::F_UNLCK);
        return Some(false);
    }
    let error = std::io::Error::last_os_error();
    (error.raw_os_error() == Some(libc::EAGAIN)).then_some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_a_writer_until_it_is_closed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let reader = File::open(file.path()).unwrap();
        assert_eq!(has_writer(&reader), Some(true));
        let path = file.into_temp_path();
        assert_eq!(has_writer(&reader), Some(false));
        let writer = File::options().append(true).open(&path).unwrap();
        assert_eq!(has_writer(&reader), Some(true));
        drop(writer);
        assert_eq!(has_writer(&reader), Some(false));
        assert_eq!(has_writer(&File::open("/dev/null").unwrap()), None);
    }
}
