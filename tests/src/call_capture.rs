//! A call as any phone sees it, read from its host's link with the kernel's timestamps: the INVITEs that it accepts, and the RTP that reaches it.

use std::io::IoSliceMut;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use nix::sys::socket::sockopt::{RcvBufForce, ReceiveTimestampns};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt};
use nix::sys::time::TimeSpec;
use socket2::{Domain, Protocol, Socket, Type};

use crate::netns::{Host, run_in};
use crate::probe::udp_payload;

/// `ETH_P_ALL` in network order: only this protocol shows outgoing packets too (packet(7)).
const ALL: u16 = 3_u16.to_be();
/// Holds a minute of one call.
const BUFFER_BYTES: usize = 8 << 20;
/// Version 2, and the payload type of PCMU with or without the marker bit (RFC 3550, 5.1).
const RTP_STARTS: [[u8; 2]; 2] = [[0x80, 0], [0x80, 0x80]];
const RTP_HEADER_BYTES: usize = 12;

/// A capture on a phone's host. The kernel keeps the packets until they are read.
#[derive(Debug)]
pub struct CallCapture {
    socket: Socket,
    phone: Ipv4Addr,
}

/// The packets of a capture that concern the call.
#[derive(Debug, Default)]
pub struct CapturedPackets {
    /// The Call-ID of each 200 that answered an INVITE, in either direction, with its time.
    pub accepted: Vec<(SystemTime, String)>,
    /// The arrival of each RTP packet, and its audio.
    pub rtp: Vec<(SystemTime, Vec<i16>)>,
}

impl CallCapture {
    /// Begins to capture.
    pub fn open(host: &Host) -> Result<Self> {
        let protocol = Some(Protocol::from(i32::from(ALL)));
        let socket = run_in(&host.path(), || {
            Socket::new(Domain::PACKET, Type::DGRAM, protocol)
        })?
        .context("open a packet socket")?;
        setsockopt(&socket, RcvBufForce, &BUFFER_BYTES).context("enlarge the packet socket")?;
        setsockopt(&socket, ReceiveTimestampns, &true).context("ask for timestamps")?;
        Ok(Self {
            socket,
            phone: host.address,
        })
    }

    /// Returns the packets since the last call.
    pub fn take(&self) -> CapturedPackets {
        let (mut entries, mut buffer) = (CapturedPackets::default(), vec![0; 65536]);
        while let Some((at, length)) = self.receive(&mut buffer) {
            let Some((source, payload)) = udp_payload(&buffer[..length]) else {
                continue;
            };
            if source != self.phone && RTP_STARTS.iter().any(|start| payload.starts_with(start)) {
                let audio = payload.iter().skip(RTP_HEADER_BYTES).copied();
                entries.rtp.push((at, audio.map(from_ulaw).collect()));
            }
            entries
                .accepted
                .extend(accepted_call(payload).map(|call_id| (at, call_id)));
        }
        entries
    }

    fn receive(&self, buffer: &mut [u8]) -> Option<(SystemTime, usize)> {
        let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(TimeSpec));
        let (socket, flags) = (self.socket.as_raw_fd(), MsgFlags::MSG_DONTWAIT);
        let received = recvmsg::<()>(socket, &mut parts, Some(&mut control), flags).ok()?;
        let ControlMessageOwned::ScmTimestampns(at) = received.cmsgs().ok()?.next()? else {
            return None;
        };
        Some((UNIX_EPOCH + Duration::from(at), received.bytes))
    }
}

impl CapturedPackets {
    /// The longest audio gap, from the first packet until `end`.
    pub fn longest_audio_gap(&self, end: SystemTime) -> Option<Duration> {
        let arrivals = || self.rtp.iter().map(|(at, _)| at);
        let pauses = arrivals().zip(arrivals().skip(1).chain([&end]));
        pauses
            .filter_map(|(at, next)| next.duration_since(*at).ok())
            .max()
    }
}

/// A sample of µ-law (ITU-T G.711) in 16 bits.
fn from_ulaw(byte: u8) -> i16 {
    const BIAS: i16 = 0x84;
    let (exponent, mantissa) = ((!byte >> 4) & 7, i16::from(!byte & 0x0f));
    let magnitude = (((mantissa << 3) + BIAS) << exponent) - BIAS;
    if byte < 0x80 { -magnitude } else { magnitude }
}

fn accepted_call(payload: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(payload).ok()?;
    let head = text.strip_prefix("SIP/2.0 200 ")?;
    let value = |name| head.lines().find_map(|line| line.strip_prefix(name));
    value("CSeq:").filter(|sequence| sequence.ends_with("INVITE"))?;
    Some(value("Call-ID:")?.trim().to_owned())
}
