//! The guard's fatal errors.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

/// Why the guard cannot work.
#[derive(Debug, Error)]
pub enum PbxError {
    /// Its signals could not be set up.
    #[error("failed to block signals")]
    BlockSignals(#[source] io::Error),
    /// It could not become the parent of orphans.
    #[error("failed to become the reaper of orphans")]
    BecomeReaper(#[source] io::Error),
    /// The processes on which it tries its signals could not be run.
    #[error("failed to check that Asterisk can be killed; is /proc mounted?")]
    KillCheck(#[source] io::Error),
    /// The socket could not be opened.
    #[error("failed to listen on {}: its directory must exist and be writable", path.display())]
    Listen {
        /// The socket.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// Waiting failed.
    #[error("failed to wait for events")]
    Poll(#[source] io::Error),
}

impl PbxError {
    /// A stable name for the log.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::BlockSignals(_) => "BlockSignals",
            Self::BecomeReaper(_) => "BecomeReaper",
            Self::KillCheck(_) => "KillCheck",
            Self::Listen { .. } => "Listen",
            Self::Poll(_) => "Poll",
        }
    }
}
