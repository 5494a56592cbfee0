//! Wakes the keeper on a request from the fence, or on a kernel notification of changed rules in this network namespace.
//!
//! Without the notices a standby whose rules were flushed answers phones until the next look, for up to a second.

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
const CHANGES_OF_RULES: u32 = 1 << (7 - 1);
/// Limits checks to ten a second when a tool changes thousands of rules one by one.
const PAUSE: Duration = Duration::from_millis(100);
const NOTICE_BYTES: usize = 4096;

/// Requests a check without blocking. The keeper exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct Orders(Arc<OwnedFd>);

/// The keeper's end.
#[derive(Debug)]
pub struct Awakening {
    orders: OwnedFd,
    /// None if the kernel refuses the subscription; then only requests wake the keeper.
    changes: Option<OwnedFd>,
    woken_at: Option<Instant>,
}

/// Why the keeper looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The fence requested a check.
    Ordered,
    /// The kernel reported a rule change.
    Changed,
}

impl Orders {
    /// The keeper looks soon.
    pub fn look(&self) {
        // A full pipe means that a check is already pending.
        let _ = write(&*self.0, &[0]);
    }
}

/// Both ends, for the network namespace of this thread.
pub fn open() -> io::Result<(Orders, Awakening)> {
    let flags = PipeFlags::CLOEXEC | PipeFlags::NONBLOCK;
    let (orders, order) = pipe_with(flags).map_err(io::Error::from)?;
    let changes = changes()
        .inspect_err(|error| {
            tracing::warn!(%error, "the kernel does not tell of changed firewall rules: changes of the fence are found within a second");
        })
        .ok();
    let awakening = Awakening {
        orders,
        changes,
        woken_at: None,
    };
    Ok((Orders(Arc::new(order)), awakening))
}

fn changes() -> Result<OwnedFd, Errno> {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        Some(NETFILTER),
    )?;
    bind(&socket, &SocketAddrNetlink::new(0, CHANGES_OF_RULES))?;
    Ok(socket)
}

impl Awakening {
    /// Waits for a reason to check the rules; none once all request handles are dropped.
    pub fn wait(&mut self) -> Option<Reason> {
        let mut reason = self.next(None)?;
        if reason == Reason::Changed {
            // A request, or the closing of the pipe, cuts the pause short.
            reason = self.next(Some(self.pause()))?;
        }
        self.forget_changes();
        self.woken_at = Some(Instant::now());
        Some(reason)
    }

    /// With `patience`, only an order ends the waiting sooner.
    fn next(&self, patience: Option<Duration>) -> Option<Reason> {
        let changes = self.changes.iter().filter(|_| patience.is_none());
        let mut ends = vec![PollFd::new(&self.orders, PollFlags::IN)];
        ends.extend(changes.map(|end| PollFd::new(end, PollFlags::IN)));
        let patience = patience.map(|patience| Timespec {
            tv_sec: 0,
            tv_nsec: patience.subsec_nanos().into(),
        });
        while let Err(error) = poll(&mut ends, patience.as_ref()) {
            if error != Errno::INTR {
                return None;
            }
        }
        let of_orders = ends[0].revents();
        if of_orders.contains(PollFlags::IN) {
            while read(&self.orders, &mut [0; 16]).is_ok_and(|count| count > 0) {}
            return Some(Reason::Ordered);
        }
        of_orders.is_empty().then_some(Reason::Changed)
    }

    fn pause(&self) -> Duration {
        let since = self.woken_at.map(|at| at.elapsed());
        since.map_or(Duration::ZERO, |since| PAUSE.saturating_sub(since))
    }

    /// Discards pending notifications, including an overflow (`ENOBUFS`): one check covers them all. After a load they are the keeper's
    /// own; a concurrent change by another tool is detected by the nftables generation.
    pub fn forget_changes(&self) {
        let Some(changes) = &self.changes else { return };
        let mut notice = [0; NOTICE_BYTES];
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
    fn orders_wake_the_keeper_and_their_end_ends_it() {
        let (orders, mut awakening) = open().unwrap();
        orders.look();
        orders.look();
        assert_eq!(awakening.wait(), Some(Reason::Ordered));
        let other = orders.clone();
        drop(orders);
        other.look();
        assert_eq!(awakening.wait(), Some(Reason::Ordered));
        drop(other);
        while let Some(reason) = awakening.wait() {
            assert_eq!(reason, Reason::Changed, "of another test");
        }
    }
}
