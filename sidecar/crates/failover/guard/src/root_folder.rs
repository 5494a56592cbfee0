//! Lends the sidecar the root folder of the running Asterisk, as a descriptor over a socket of its own. The sidecar has another image and other
//! mounts, and could not otherwise tell which programs, sounds and certificates Asterisk has.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

const TIMEOUT: Duration = Duration::from_secs(2);
const SPACE: usize = rustix::cmsg_space!(ScmRights(1));

/// Beside the guard's own socket.
pub(crate) fn socket_of(guard_socket: &Path) -> PathBuf {
    guard_socket.with_extension("root")
}

/// Answers one client, without waiting for it. The guard's own root will not do: its command may be a `chroot`.
pub(crate) fn send(listener: &UnixListener, asterisk_pid: u32) -> io::Result<()> {
    let (client, _) = listener.accept()?;
    let root = rustix::fs::open(
        format!("/proc/{asterisk_pid}/root"),
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    let (descriptors, mut space) = ([root.as_fd()], [MaybeUninit::uninit(); SPACE]);
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    sendmsg(client, &[IoSlice::new(b"/")], &mut control, flags)?;
    Ok(())
}

/// Asks the guard at `guard_socket`; blocks. Fails while no Asterisk runs.
pub fn receive(guard_socket: &Path) -> io::Result<OwnedFd> {
    let guard = UnixStream::connect(socket_of(guard_socket))?;
    guard.set_read_timeout(Some(TIMEOUT))?;
    let (mut byte, mut space) = ([0], [MaybeUninit::uninit(); SPACE]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let data = &mut [IoSliceMut::new(&mut byte)];
    recvmsg(guard, data, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let root = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    root.ok_or_else(|| io::ErrorKind::InvalidData.into())
}
