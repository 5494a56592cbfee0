//! Appends the AMI hub's failed logins to the log files of this server's Asterisk, which fail2ban reads.
//!
//! Asterisk cannot do it: it never sees those clients, and the active's log is not on the server that a client has reached.

use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use pbx_asterisk_config::LOG_FOLDER;
use pbx_support::fs::{File, OpenConfined as _};
use pbx_support::watch::Latest as _;
use tokio::sync::watch;

/// As many as the hub has clients.
const WAITING_LINES: usize = 1024;

/// Starts the thread that writes. `root` is Asterisk's file system. Returns where to send the files' names.
pub fn start(root: &Path) -> io::Result<watch::Sender<Vec<PathBuf>>> {
    let folder = root.join(LOG_FOLDER.trim_start_matches('/'));
    let (names_tx, names) = watch::channel(Vec::<PathBuf>::new());
    let (lines_tx, lines) = mpsc::sync_channel::<String>(WAITING_LINES);
    let write = move || {
        for line in lines {
            for path in names.latest().iter().map(|name| folder.join(name)) {
                if let Err(error) = append(&path, &line) {
                    tracing::warn!(%error, ?path, "cannot note a failed login for fail2ban");
                }
            }
        }
    };
    std::thread::Builder::new()
        .name("login-log".into())
        .spawn(write)?;
    pbx_support::log::copy_failed_logins(lines_tx);
    Ok(names_tx)
}

/// Opens the file each time, since it is rotated. Asterisk makes it, with the rights that it should have.
fn append(path: &Path, line: &str) -> io::Result<()> {
    match File::options().append(true).open_no_follow(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        opened => opened?.write_all(line.as_bytes()),
    }
}
