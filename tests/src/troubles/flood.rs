//! More SIP requests than Asterisk answers in time, as when all phones come back at once.

use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::netns::Host;
use crate::probe::sip::options;

/// Keeps `count` requests waiting at `target` for this long: each answer is followed by a new request.
pub fn flood(from: &Host, target: SocketAddrV4, count: usize, time: Duration) -> Result<()> {
    let (socket, began) = (from.udp_socket(0)?, Instant::now());
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    socket.connect(target)?;
    let (own, mut sent) = (socket.local_addr()?, 0);
    while began.elapsed() < time {
        if sent < count || socket.recv(&mut [0]).is_ok() {
            // Another trouble may have closed the port.
            let _ = socket.send(options(0, sent, own, target.into()).as_bytes());
            sent += 1;
            // A burst would overflow the socket's buffer before it reaches Asterisk's queues.
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    Ok(())
}
