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
    /// Asterisk may still run. Only the end of the guard's container or unit can kill it.
    #[error(
        "no right to kill Asterisk, so the guard exits and leaves that to its container or unit: start Asterisk as the guard's user, and let the security policy allow the guard's signals to it"
    )]
    KillRefused,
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
            Self::KillRefused => "KillRefused",
            Self::Poll(_) => "Poll",
        }
    }
}
