//! The protocol between guard and leash: one packet per message over a `SOCK_SEQPACKET` pair. Both ends are the same binary,
//! so it has no version.

use std::os::fd::{AsFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socketpair,
};

use crate::deadline::SuspendPolicy;
use crate::protocol::Obstacle;

/// A tag and its values.
const PACKET_SIZE: usize = 1 + size_of::<Values>();

type Values = [u64; 3];

/// The guard's orders to the leash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Start Asterisk; first arm the deadline unless it is 0.
    Launch { deadline_ns: u64 },
    /// Move the deadline.
    Arm {
        deadline_ns: u64,
        policy: SuspendPolicy,
    },
    /// Set the deadline of a suspended Asterisk, and let it go on.
    Resume {
        deadline_ns: u64,
        policy: SuspendPolicy,
    },
}

/// The leash's reports to the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The launch's deadline had passed: nothing was started.
    LaunchTooLate,
    /// Asterisk was executed.
    Spawned { pid: u32 },
    /// Asterisk could not be executed.
    SpawnFailed { errno: i32 },
    /// The kernel's timer is set to this moment.
    Armed { effective_ns: u64 },
    /// This deadline was not accepted.
    ArmRefused { deadline_ns: u64 },
    /// Asterisk exited with this code.
    Exited { code: i32 },
    /// Asterisk was ended by a signal.
    Killed { signal: i32 },
    /// All threads stand, and the kernel's timer is set to `limit_at_ns`. It answers no order.
    Suspended {
        deadline_ns: u64,
        limit_at_ns: u64,
        is_traced: bool,
    },
    /// The threads are being stopped, and this keeps one of them. It answers no order.
    Obstacle(Obstacle),
}

/// A message as one packet.
pub(crate) trait Packet: Sized {
    fn parts(self) -> (u8, Values);
    fn from_parts(tag: u8, values: Values) -> Option<Self>;
}

/// The result of a non-blocking receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Received<P> {
    Packet(P),
    /// Nothing now.
    Empty,
    /// The other end is gone, or sent an invalid packet.
    Closed,
}

/// A connected pair of non-blocking sockets.
pub(crate) fn pair() -> rustix::io::Result<(OwnedFd, OwnedFd)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)
}

/// Sends one message; false: the other end does not take it (gone, or so long stopped that the
/// socket is full).
pub(crate) fn send_packet(link: impl AsFd, packet: impl Packet) -> bool {
    let (tag, values) = packet.parts();
    let mut bytes = [tag; PACKET_SIZE];
    bytes[1..].copy_from_slice(values.map(u64::to_le_bytes).as_flattened());
    let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
    rustix::io::retry_on_intr(|| send(&link, &bytes, flags)) == Ok(PACKET_SIZE)
}

/// Receives one message; never waits.
pub(crate) fn receive_packet<P: Packet>(link: impl AsFd) -> Received<P> {
    let mut bytes = [0_u8; PACKET_SIZE];
    match rustix::io::retry_on_intr(|| recv(&link, &mut bytes, RecvFlags::DONTWAIT)) {
        Ok((PACKET_SIZE, _)) => {
            let (values, _) = bytes[1..].as_chunks();
            let values = std::array::from_fn(|index| u64::from_le_bytes(values[index]));
            P::from_parts(bytes[0], values).map_or(Received::Closed, Received::Packet)
        }
        Err(Errno::AGAIN) => Received::Empty,
        Ok(_) | Err(_) => Received::Closed,
    }
}

impl Packet for Order {
    fn parts(self) -> (u8, Values) {
        let (tag, deadline_ns, policy) = match self {
            Self::Launch { deadline_ns } => (1, deadline_ns, SuspendPolicy::default()),
            Self::Arm {
                deadline_ns,
                policy,
            } => (2, deadline_ns, policy),
            Self::Resume {
                deadline_ns,
                policy,
            } => (3, deadline_ns, policy),
        };
        (tag, [deadline_ns, policy.lead_ns, policy.limit_ns])
    }

    fn from_parts(tag: u8, [deadline_ns, lead_ns, limit_ns]: Values) -> Option<Self> {
        let policy = SuspendPolicy { lead_ns, limit_ns };
        match tag {
            1 => Some(Self::Launch { deadline_ns }),
            2 => Some(Self::Arm {
                deadline_ns,
                policy,
            }),
            3 => Some(Self::Resume {
                deadline_ns,
                policy,
            }),
            _ => None,
        }
    }
}

impl Packet for Report {
    fn parts(self) -> (u8, Values) {
        let signed = |value: i32| u64::from(value.cast_unsigned());
        let (tag, value) = match self {
            Self::LaunchTooLate => (1, 0),
            Self::Spawned { pid } => (2, u64::from(pid)),
            Self::SpawnFailed { errno } => (3, signed(errno)),
            Self::Armed { effective_ns } => (4, effective_ns),
            Self::ArmRefused { deadline_ns } => (5, deadline_ns),
            Self::Exited { code } => (6, signed(code)),
            Self::Killed { signal } => (7, signed(signal)),
            Self::Obstacle(obstacle) => (9, obstacle.code().into()),
            Self::Suspended {
                deadline_ns,
                limit_at_ns,
                is_traced,
            } => {
                return (8, [deadline_ns, limit_at_ns, is_traced.into()]);
            }
        };
        (tag, [value, 0, 0])
    }

    fn from_parts(tag: u8, [value, second, third]: Values) -> Option<Self> {
        let low = value as u32;
        match tag {
            1 => Some(Self::LaunchTooLate),
            2 => Some(Self::Spawned { pid: low }),
            3 => Some(Self::SpawnFailed {
                errno: low.cast_signed(),
            }),
            4 => Some(Self::Armed {
                effective_ns: value,
            }),
            5 => Some(Self::ArmRefused { deadline_ns: value }),
            6 => Some(Self::Exited {
                code: low.cast_signed(),
            }),
            7 => Some(Self::Killed {
                signal: low.cast_signed(),
            }),
            8 => Some(Self::Suspended {
                deadline_ns: value,
                limit_at_ns: second,
                is_traced: third != 0,
            }),
            9 => Obstacle::of_code(low as u8).map(Self::Obstacle),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_arrive_intact_and_in_order() {
        let (guard, leash) = pair().unwrap();
        let reports = [
            Report::LaunchTooLate,
            Report::Spawned { pid: 7 },
            Report::SpawnFailed { errno: 2 },
            Report::Armed {
                effective_ns: u64::MAX,
            },
            Report::ArmRefused { deadline_ns: 1 },
            Report::Exited { code: -1 },
            Report::Killed { signal: 9 },
            Report::Obstacle(Obstacle::Debugger),
            Report::Suspended {
                deadline_ns: 1,
                limit_at_ns: 2,
                is_traced: true,
            },
        ];
        for report in reports {
            assert!(send_packet(&leash, report));
        }
        for report in reports {
            assert_eq!(receive_packet(&guard), Received::Packet(report));
        }
        assert_eq!(receive_packet::<Report>(&guard), Received::Empty);
        drop(leash);
        assert_eq!(receive_packet::<Report>(&guard), Received::Closed);
        assert!(!send_packet(&guard, Order::Launch { deadline_ns: 1 }));
    }

    #[test]
    fn an_invalid_packet_closes_the_link() {
        let (guard, leash) = pair().unwrap();
        send(&guard, &[9; PACKET_SIZE], SendFlags::empty()).unwrap();
        assert_eq!(receive_packet::<Order>(&leash), Received::Closed);
        send(&guard, &[1; 3], SendFlags::empty()).unwrap();
        assert_eq!(receive_packet::<Order>(&leash), Received::Closed);
    }
}
