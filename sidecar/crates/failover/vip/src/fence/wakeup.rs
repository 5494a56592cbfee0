//! Wakes the monitor on a request from the fence, or on a kernel notification of changed rules in this network namespace.
//!
//! Without the notifications a standby whose rules were flushed answers phones until the next check, for up to a second.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::OwnedFd;
use rustix::io::{Errno, read, write};
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, bind, recv, socket_with};
use rustix::pipe::{PipeFlags, pipe_with};

/// `NFNLGRP_NFTABLES` of `linux/netfilter/nfnetlink.h`, as a bit.
const NFNLGRP_NFTABLES: u32 = 1 << (7 - 1);
/// Limits checks to ten a second when a tool changes thousands of rules one by one.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const NOTIFICATION_BYTES: usize = 4096;

/// Requests a check without blocking. The monitor exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct CheckRequests(Arc<OwnedFd>);

/// The monitor's end.
#[derive(Debug)]
pub struct Wakeups {
    requests: OwnedFd,
    /// None if the kernel refuses the subscription; then only requests wake the monitor.
    changes: Option<OwnedFd>,
    woken_at: Option<Instant>,
}

/// Why the monitor checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeReason {
    /// The fence requested a check.
    Requested,
    /// The kernel reported a rule change.
    Changed,
}

impl CheckRequests {
    /// The monitor checks soon.
    pub fn request_check(&self) {
        // A full pipe means that a check is already pending.
        let _ = write(&*self.0, &[0]);
    }
}

/// Both ends, for the network namespace of this thread.
pub fn open() -> io::Result<(CheckRequests, Wakeups)> {
    let flags = PipeFlags::CLOEXEC | PipeFlags::NONBLOCK;
    let (requests, write_end) = pipe_with(flags).map_err(io::Error::from)?;
    let changes = changes()
        .inspect_err(|error| {
            tracing::warn!(%error, "cannot subscribe to nftables notifications: changes of the fence are found within a second");
        })
        .ok();
    let wakeups = Wakeups {
        requests,
        changes,
        woken_at: None,
    };
    Ok((CheckRequests(Arc::new(write_end)), wakeups))
}

fn changes() -> Result<OwnedFd, Errno> {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        Some(NETFILTER),
    )?;
    bind(&socket, &SocketAddrNetlink::new(0, NFNLGRP_NFTABLES))?;
    Ok(socket)
}

impl Wakeups {
    /// Waits for a reason to check the rules; none once all request handles are dropped.
    pub fn wait(&mut self) -> Option<WakeReason> {
        let mut reason = self.next(None)?;
        if reason == WakeReason::Changed {
            // A request, or the closing of the pipe, cuts the pause short.
            reason = self.next(Some(self.pause()))?;
        }
        self.discard_changes();
        self.woken_at = Some(Instant::now());
        Some(reason)
    }

    /// With `timeout`, only a request ends the waiting sooner.
    fn next(&self, timeout: Option<Duration>) -> Option<WakeReason> {
        let changes = self.changes.iter().filter(|_| timeout.is_none());
        let mut fds = vec![PollFd::new(&self.requests, PollFlags::IN)];
        fds.extend(changes.map(|fd| PollFd::new(fd, PollFlags::IN)));
        let timeout = timeout.map(|timeout| Timespec {
            tv_sec: 0,
            tv_nsec: timeout.subsec_nanos().into(),
        });
        while let Err(error) = poll(&mut fds, timeout.as_ref()) {
            if error != Errno::INTR {
                return None;
            }
        }
        let request_events = fds[0].revents();
        if request_events.contains(PollFlags::IN) {
            while read(&self.requests, &mut [0; 16]).is_ok_and(|count| count > 0) {}
            return Some(WakeReason::Requested);
        }
        request_events.is_empty().then_some(WakeReason::Changed)
    }

    fn pause(&self) -> Duration {
        let since = self.woken_at.map(|at| at.elapsed());
        since.map_or(Duration::ZERO, |since| {
            MIN_CHECK_INTERVAL.saturating_sub(since)
        })
    }

    /// Discards pending notifications, including an overflow (`ENOBUFS`): one check covers them all. After a load they are the monitor's
    /// own; a concurrent change by another tool is detected by the nftables generation.
    pub fn discard_changes(&self) {
        let Some(changes) = &self.changes else { return };
        let mut notice = [0; NOTIFICATION_BYTES];
        loop {
            match recv(changes, &mut notice[..], RecvFlags::DONTWAIT) {
                Ok(_) | Err(Errno::NOBUFS | Errno::INTR) => {}
                Err(_) => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_wake_the_monitor_until_all_handles_are_dropped() {
        let (requests, mut wakeups) = open().unwrap();
        requests.request_check();
        requests.request_check();
        assert_eq!(wakeups.wait(), Some(WakeReason::Requested));
        let other = requests.clone();
        drop(requests);
        other.request_check();
        assert_eq!(wakeups.wait(), Some(WakeReason::Requested));
        drop(other);
        while let Some(reason) = wakeups.wait() {
            assert_eq!(reason, WakeReason::Changed, "of another test");
        }
    }
}
