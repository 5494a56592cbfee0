//! Unix sockets for the listeners.

use std::fs::Permissions;
use std::io::{ErrorKind, Result};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use pbx_support::fs::{self, Pinned};
use tokio::net::UnixListener;

/// Listens on `path`, with its folder made and a stale socket removed; `mode` says who may connect.
pub(crate) fn listen(path: &Path, mode: u32) -> Result<UnixListener> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(Pinned::entry(path)?.path())?;
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    Ok(listener)
}
