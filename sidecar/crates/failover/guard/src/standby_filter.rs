//! The leash's end of the filter that keeps new requests from a standby's Asterisk. The filter itself is in the crate's directory `filter/`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::thread::set_name;

#[path = "../filter/contract.rs"]
mod contract;

pub use contract::{PROBE_HEADER, REFUSAL_HEADER, STANDBY_LEASH};

const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/filter.so"));
const PRELOAD: &str = "LD_PRELOAD";

/// The library is in memory, since a root file system may be read-only and `/run` forbid executables. It stays there after the promotion,
/// for the programs that Asterisk starts before it has noticed that.
pub(crate) struct StandbyFilter(File);

impl StandbyFilter {
    /// It refuses until this process takes another name.
    pub(crate) fn new() -> io::Result<Self> {
        let mut library = File::from(memfd_create("pbx-ha-filter", MemfdFlags::CLOEXEC)?);
        library.write_all(LIBRARY)?;
        set_name(STANDBY_LEASH)?;
        Ok(Self(library))
    }

    /// The variable by which a child loads it. The owner's libraries come first, and may pass their calls on to it.
    pub(crate) fn variable(&self) -> (&'static str, OsString) {
        let mut list = std::env::var_os(PRELOAD).unwrap_or_default();
        let (pid, fd) = (std::process::id(), self.0.as_raw_fd());
        list.push(format!(" /proc/{pid}/fd/{fd}"));
        (PRELOAD, list)
    }
}
