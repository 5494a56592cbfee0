//! Who may connect to the runner. The sidecar must, and Asterisk, which has the same user, should not. The heartbeat key tells the two apart.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use pbx_support::fs;
use rustix::fs::{Mode, XattrFlags, getxattr, setxattr};
use tokio::net::{UnixListener, UnixStream};

/// Its value is a version of 4 bytes, and entries of 8 whose third byte has the rights (Linux's `posix_acl_xattr.h`).
const ACL: &str = "system.posix_acl_access";
/// `XATTR_SIZE_MAX`.
const MAX_ACL_BYTES: usize = 64 << 10;
const READ: u8 = 4;
const WRITE: u8 = 2;
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// The next connection. A lack of descriptors or of memory passes, and must not end a program that acts for the sidecar.
pub async fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => tracing::warn!(%error, "cannot accept the sidecar's connection"),
        }
        tokio::time::sleep(ACCEPT_RETRY).await;
    }
}

/// For the user and group of `key`.
pub(super) fn for_dumps(path: &str, key: &Path) -> io::Result<UnixListener> {
    let owner = fs::metadata(key).map(|key| (key.uid(), key.gid()));
    listen(path, owner.unwrap_or_default())
}

/// For those who can read `key`. If its rights tell nothing of the sidecar, for `group`, which Asterisk has too.
pub(super) fn for_orders(path: &str, key: &Path, group: u32) -> io::Result<UnixListener> {
    // A key that is root's alone reaches the sidecar in another way. One that all may read can be anybody's.
    let owner = (fs::metadata(key).ok())
        .filter(|key| key.mode() & Mode::ROTH.bits() == 0)
        .map(|key| (key.uid(), key.gid()))
        .filter(|owner| *owner != (0, 0));
    if let Some(owner) = owner {
        let listener = listen(path, owner)?;
        match admit_readers(key, path) {
            Ok(()) => return Ok(listener),
            Err(error) => tracing::warn!(
                %error,
                "the socket cannot get the key's ACL, and is open to Asterisk's group: remove that ACL"
            ),
        }
    }
    listen(path, (0, group))
}

/// Lets those connect whom an ACL lets read `key`.
fn admit_readers(key: &Path, socket: &str) -> io::Result<()> {
    let mut acl = vec![0; MAX_ACL_BYTES];
    let Ok(length) = getxattr(key, ACL, &mut acl[..]) else {
        return Ok(());
    };
    acl.truncate(length);
    for rights in acl.iter_mut().skip(4 + 2).step_by(8) {
        *rights = if *rights & READ == 0 { 0 } else { READ | WRITE };
    }
    Ok(setxattr(socket, ACL, &acl, XattrFlags::empty())?)
}

fn listen(path: &str, (user, group): (u32, u32)) -> io::Result<UnixListener> {
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    fs::chown(path, Some(user), Some(group))?;
    fs::set_permissions(path, Permissions::from_mode(0o660))?;
    Ok(listener)
}
