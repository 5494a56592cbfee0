//! Stands in for `recvfrom` and `accept`, by which PJSIP, `chan_sip` and IAX get their requests.
//!
//! They do their work by `recvmsg` and `accept4`, which are cancellation points too. Once the node is promoted, that is all they do.
//! The constants and layouts are those of Linux on `x86_64` and `aarch64`, with glibc or musl.

#![allow(unsafe_code, reason = "it is called by C, and calls C")]

use core::ffi::{CStr, c_char, c_int, c_void};
use core::fmt::{self, Write as _};
use core::net::{IpAddr, SocketAddr};
use core::sync::atomic::{AtomicBool, Ordering};
use core::{ptr, slice};

use crate::contract::STANDBY_LEASH;
use crate::request::{self, Verdict};

const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;
const SOCK_DGRAM: c_int = 2;
/// As `O_CLOEXEC` and `SOCK_CLOEXEC`.
const CLOEXEC: c_int = 0o2_000_000;
const MSG_PEEK: c_int = 2;
const MSG_DONTWAIT: c_int = 0x40;
const EAGAIN: c_int = 11;
const ADDRESS_BYTES: u32 = 28;
const MAX_RESPONSE_BYTES: usize = 4096;

/// A `sockaddr_in` or a `sockaddr_in6`.
#[derive(Default)]
#[repr(C, align(4))]
struct Address([u8; ADDRESS_BYTES as usize]);

/// `msghdr` with one `iovec`.
#[repr(C)]
struct Message<'a> {
    sender: *mut u8,
    sender_length: u32,
    parts: &'a Part,
    part_count: usize,
    control: *mut u8,
    control_length: usize,
    flags: c_int,
}

#[repr(C)]
struct Part {
    start: *mut u8,
    length: usize,
}

unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
    safe fn getppid() -> c_int;
    safe fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int;
    fn accept4(fd: c_int, address: *mut u8, length: *mut u32, flags: c_int) -> c_int;
    fn close(fd: c_int) -> c_int;
    fn connect(fd: c_int, address: &Address, length: u32) -> c_int;
    fn getenv(name: *const c_char) -> *mut c_char;
    fn getpeername(fd: c_int, address: &mut Address, length: &mut u32) -> c_int;
    fn getsockname(fd: c_int, address: &mut Address, length: &mut u32) -> c_int;
    fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    fn read(fd: c_int, data: *mut c_void, length: usize) -> isize;
    fn recvmsg(fd: c_int, message: &mut Message, flags: c_int) -> isize;
    fn sendto(
        fd: c_int,
        data: *const u8,
        length: usize,
        flags: c_int,
        to: &Address,
        to_length: u32,
    ) -> isize;
}

/// A standby's Asterisk is promoted once, and killed when it loses the role.
static IS_OPEN: AtomicBool = AtomicBool::new(false);

/// `recvfrom(2)`. A refused request looks like a wake-up without a datagram.
#[cfg_attr(not(test), unsafe(no_mangle))]
unsafe extern "C" fn recvfrom(
    fd: c_int,
    start: *mut u8,
    length: usize,
    flags: c_int,
    sender: *mut u8,
    sender_length: *mut u32,
) -> isize {
    // SAFETY: the caller's pointers are as recvfrom(2) asks, and no more is read than the kernel has written.
    unsafe {
        let room = sender_length
            .as_ref()
            .copied()
            .filter(|_| !sender.is_null());
        let mut message = Message {
            sender,
            sender_length: room.unwrap_or(0),
            parts: &Part { start, length },
            part_count: 1,
            control: ptr::null_mut(),
            control_length: 0,
            flags: 0,
        };
        let received = recvmsg(fd, &mut message, flags);
        let (Ok(count), Some(room)) = (usize::try_from(received), room) else {
            return received;
        };
        *sender_length = message.sender_length;
        if count.min(length) == 0 || flags & MSG_PEEK != 0 || !is_standby() {
            return received;
        }
        let mut from = Address::default();
        let known = message.sender_length.min(room).min(ADDRESS_BYTES);
        ptr::copy_nonoverlapping(sender, from.0.as_mut_ptr(), known as usize);
        if admit(fd, slice::from_raw_parts(start, count.min(length)), &from) {
            return received;
        }
        *__errno_location() = EAGAIN;
        -1
    }
}

/// `accept(2)`. A connection from another machine is reset, but returned: PJSIP stops listening after some errors in a row.
#[cfg_attr(not(test), unsafe(no_mangle))]
unsafe extern "C" fn accept(fd: c_int, peer: *mut u8, peer_length: *mut u32) -> c_int {
    // SAFETY: the caller's pointers are as accept(2) asks.
    let connection = unsafe { accept4(fd, peer, peer_length, 0) };
    let is_remote = |peer: SocketAddr| !peer.ip().is_loopback();
    if connection >= 0 && is_standby() && name_of(connection, getpeername).is_some_and(is_remote) {
        // SAFETY: the length is the address's. Its family is AF_UNSPEC, which resets the connection and discards what has arrived.
        unsafe { connect(connection, &Address::default(), ADDRESS_BYTES) };
    }
    connection
}

/// Whether Asterisk gets this datagram. Sends the refusal, if there is one.
fn admit(fd: c_int, datagram: &[u8], from: &Address) -> bool {
    let Some(sender) = from.parse() else {
        return true;
    };
    let own = || {
        Some(SocketAddr::new(
            source_towards(from)?,
            name_of(fd, getsockname)?.port(),
        ))
    };
    let verdict = request::judge(datagram, sender, own);
    if verdict == Verdict::Refuse
        && let Some(text) = request::refusal(datagram, &mut [0; MAX_RESPONSE_BYTES])
    {
        // SAFETY: the lengths are those of the text and the address.
        unsafe {
            sendto(
                fd,
                text.as_ptr(),
                text.len(),
                MSG_DONTWAIT,
                from,
                ADDRESS_BYTES,
            )
        };
    }
    verdict == Verdict::Pass
}

/// The address from which the kernel would send to `peer`, as PJSIP finds that of its Contact. Nothing is sent.
fn source_towards(peer: &Address) -> Option<IpAddr> {
    let fd = socket(peer.family().into(), SOCK_DGRAM | CLOEXEC, 0);
    // SAFETY: the length is the address's. A negative descriptor is only an error.
    let is_connected = unsafe { connect(fd, peer, ADDRESS_BYTES) } == 0;
    let source = name_of(fd, getsockname).filter(|_| is_connected);
    // SAFETY: the descriptor is this function's.
    unsafe { close(fd) };
    source.map(|address| address.ip())
}

fn name_of(
    fd: c_int,
    ask: unsafe extern "C" fn(c_int, &mut Address, &mut u32) -> c_int,
) -> Option<SocketAddr> {
    let (mut address, mut length) = (Address::default(), ADDRESS_BYTES);
    // SAFETY: the length is the address's. After an error it has no family.
    unsafe { ask(fd, &mut address, &mut length) };
    address.parse()
}

impl Address {
    fn family(&self) -> u16 {
        u16::from_ne_bytes([self.0[0], self.0[1]])
    }

    fn parse(&self) -> Option<SocketAddr> {
        let ip = match self.family() {
            AF_INET => IpAddr::from(*self.0[4..].first_chunk::<4>()?),
            AF_INET6 => IpAddr::from(*self.0[8..].first_chunk::<16>()?),
            _ => return None,
        };
        let port = u16::from_be_bytes([self.0[2], self.0[3]]);
        Some(SocketAddr::new(ip.to_canonical(), port))
    }
}

/// Whether the parent is a leash without a deadline. That is never so for the programs that Asterisk starts.
fn is_standby() -> bool {
    if IS_OPEN.load(Ordering::Relaxed) {
        return false;
    }
    let (mut path, mut name) = (Text::default(), [0; 16]);
    let _ = write!(path, "/proc/{}/", getppid());
    let directory = path.length;
    let _ = path.write_str("comm");
    // SAFETY: the path is shorter than its buffer of zeros, and the length is the name's. A negative descriptor is only an error.
    unsafe {
        let fd = open(path.bytes.as_ptr().cast(), CLOEXEC);
        read(fd, name.as_mut_ptr().cast(), name.len());
        close(fd);
    }
    if name.starts_with(STANDBY_LEASH.to_bytes()) {
        return true;
    }
    if !IS_OPEN.swap(true, Ordering::Relaxed) {
        leave_environment(&path.bytes[..directory]);
    }
    false
}

/// Blanks this library in `LD_PRELOAD`, so that the scripts of calls run as without it. `setenv` would race with other threads.
fn leave_environment(directory: &[u8]) {
    // SAFETY: a value of the environment is writable and ends with a zero, which stays.
    let list = unsafe {
        let value = getenv(c"LD_PRELOAD".as_ptr());
        if value.is_null() {
            return;
        }
        slice::from_raw_parts_mut(value.cast::<u8>(), CStr::from_ptr(value).count_bytes())
    };
    let entries = list.split_mut(|byte| matches!(byte, b' ' | b':'));
    for entry in entries.filter(|entry| entry.starts_with(directory)) {
        entry.fill(b' ');
    }
}

/// Room for a path below `/proc`.
#[derive(Default)]
struct Text {
    bytes: [u8; 32],
    length: usize,
}

impl fmt::Write for Text {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let place = self.bytes.get_mut(self.length..self.length + text.len());
        place.ok_or(fmt::Error)?.copy_from_slice(text.as_bytes());
        self.length += text.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};
    use std::os::fd::{AsRawFd, FromRawFd};

    use super::*;

    const INVITE: &[u8] = b"INVITE sip:1@127.0.0.1 SIP/2.0\r\nTo: <sip:1@a>\r\n\r\n";

    fn pair() -> [UdpSocket; 2] {
        [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap())
    }

    #[test]
    fn without_a_leash_the_calls_are_the_usual_ones() {
        let [pbx, phone] = pair();
        phone.send_to(INVITE, pbx.local_addr().unwrap()).unwrap();
        let (mut buffer, mut from, mut length) = ([0; 99], Address::default(), ADDRESS_BYTES);
        let (start, sender) = (buffer.as_mut_ptr(), from.0.as_mut_ptr());
        // SAFETY: the lengths are those of the buffers.
        let count = unsafe { recvfrom(pbx.as_raw_fd(), start, 99, 0, sender, &raw mut length) };
        assert_eq!(&buffer[..count.cast_unsigned()], INVITE);
        assert_eq!((from.parse(), length), (phone.local_addr().ok(), 16));

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        // SAFETY: the address may be null, and the descriptor is new.
        let server = unsafe {
            TcpStream::from_raw_fd(accept(
                listener.as_raw_fd(),
                ptr::null_mut(),
                ptr::null_mut(),
            ))
        };
        assert_eq!(server.peer_addr().unwrap(), client.local_addr().unwrap());
    }

    #[test]
    fn refusal_leaves_from_the_socket_of_the_request() {
        let [pbx, phone] = pair();
        let (mut from, mut length) = (Address::default(), ADDRESS_BYTES);
        // SAFETY: the length is the address's.
        unsafe { getsockname(phone.as_raw_fd(), &mut from, &mut length) };
        assert!(!admit(pbx.as_raw_fd(), INVITE, &from));
        let mut buffer = [0; 500];
        let (_, sender) = phone.recv_from(&mut buffer).unwrap();
        assert_eq!(sender, pbx.local_addr().unwrap());
        assert!(buffer.starts_with(b"SIP/2.0 503 "));
    }
}
