//! Keeps sockets open while the sidecar restarts, so that their other ends notice nothing.
//!
//! The guard gives each sidecar the same standard input: a datagram socket that is connected to itself. The descriptors in a message that nobody has
//! received stay open (unix(7)).

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType, bind, connect,
    getpeername, getsockname, recvmsg, sendmsg, socket_with,
};

const MAX_SOCKETS: usize = 64;
const MAX_NAMES_BYTES: usize = 16 << 10;
const SPACE: usize = rustix::cmsg_space!(ScmRights(MAX_SOCKETS));

/// Sockets by their names, which have no line break.
pub type Sockets = BTreeMap<String, OwnedFd>;

/// The guard's socket. Being connected, it takes no message of any other.
pub(crate) fn open() -> io::Result<OwnedFd> {
    let socket = socket_with(
        AddressFamily::UNIX,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        None,
    )?;
    bind(&socket, &SocketAddrUnix::new_unnamed())?;
    connect(&socket, &getsockname(&socket)?)?;
    Ok(socket)
}

fn is_of_guard(store: impl AsFd) -> bool {
    getsockname(&store).is_ok_and(|own| getpeername(&store) == Ok(Some(own)))
}

/// Those that were kept last in `store`, which is the standard input. They are no longer kept.
pub fn take(store: impl AsFd) -> Sockets {
    let (mut names, mut space) = (vec![0; MAX_NAMES_BYTES], [MaybeUninit::uninit(); SPACE]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    let buffers = &mut [IoSliceMut::new(&mut names)];
    let received = is_of_guard(&store).then(|| recvmsg(&store, buffers, &mut control, flags));
    let length = received.and_then(Result::ok).map_or(0, |it| it.bytes);
    let Some(RecvAncillaryMessage::ScmRights(sockets)) = control.drain().next() else {
        return Sockets::new();
    };
    let names = String::from_utf8_lossy(&names[..length]);
    names.lines().map(String::from).zip(sockets).collect()
}

/// Keeps these in the place of all others. Without a guard they end with the sidecar.
pub fn keep(store: impl AsFd, sockets: &Sockets) {
    drop(take(&store));
    if sockets.is_empty() || !is_of_guard(&store) {
        return;
    }
    let kept = sockets.iter().take(MAX_SOCKETS);
    let (names, sockets): (Vec<_>, Vec<_>) = kept.map(|(name, it)| (&**name, it.as_fd())).unzip();
    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&sockets));
    let names = names.join("\n");
    let buffers = [IoSlice::new(names.as_bytes())];
    let _ = sendmsg(&store, &buffers, &mut control, SendFlags::DONTWAIT);
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_socket_outlasts_its_owner_and_has_what_has_come_meanwhile() {
        let (store, (own, mut other)) = (open().unwrap(), UnixStream::pair().unwrap());
        keep(&store, &[("desk".into(), own.into())].into());
        other.write_all(b"x").unwrap();
        let mut own = UnixStream::from(take(&store).remove("desk").unwrap());
        assert_eq!(own.read(&mut [0; 2]).unwrap(), 1);
        assert!(take(&store).is_empty());
    }
}
