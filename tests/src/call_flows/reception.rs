//! What reaches a phone, read from its host's link: the audio, and the other party's identity in each dialog.

use std::io::Read as _;

use anyhow::{Context, Result};
use nix::sys::socket::{setsockopt, sockopt::RcvBufForce};
use socket2::{Domain, Protocol, Socket, Type};

use super::tones::FRAME_SAMPLES;
use crate::netns::{Host, run_in};
use crate::probe::udp_payload;

/// `ETH_P_IP` in network order, which shows incoming packets only (packet(7)).
const INCOMING_IP: u16 = 0x0800_u16.to_be();
/// Holds a minute of one call.
const BUFFER_BYTES: usize = 8 << 20;
const RTP_HEADER_BYTES: usize = 12;

/// A capture on a phone's host.
#[derive(Debug)]
pub(super) struct Reception {
    socket: Socket,
    /// Oldest first, also those that have ended.
    pub(super) dialogs: Vec<Dialog>,
}

#[derive(Debug, Default)]
pub(super) struct Dialog {
    pub(super) call_id: String,
    pub(super) has_ended: bool,
    pub(super) identity: Identity,
}

/// The other party as a phone was last told. Addresses are cut off before their host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Identity {
    /// `From` of a request, `To` of a response.
    remote: String,
    /// `P-Asserted-Identity`, with the `Privacy` of the same message.
    asserted: Option<(String, Option<String>)>,
}

impl Reception {
    pub(super) fn open(host: &Host) -> Result<Self> {
        let protocol = Some(Protocol::from(i32::from(INCOMING_IP)));
        let open = || Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), protocol);
        let socket = run_in(&host.path(), open)?.context("open a packet socket")?;
        setsockopt(&socket, RcvBufForce, &BUFFER_BYTES).context("enlarge the packet socket")?;
        Ok(Self {
            socket,
            dialogs: Vec::new(),
        })
    }

    /// Reads the packets since the last call into the dialogs, and returns their audio.
    pub(super) fn receive(&mut self) -> Vec<i16> {
        let (mut samples, mut buffer) = (Vec::new(), [0; 4096]);
        while let Ok(length) = self.socket.read(&mut buffer) {
            match udp_payload(&buffer[..length]) {
                // Version 2, and a frame of L16 (RFC 3551, 4.5.11).
                Some((_, rtp @ [0x80, ..]))
                    if rtp.len() == RTP_HEADER_BYTES + 2 * FRAME_SAMPLES =>
                {
                    let (pairs, _) = rtp[RTP_HEADER_BYTES..].as_chunks();
                    samples.extend(pairs.iter().copied().map(i16::from_be_bytes));
                }
                Some((_, other)) => drop(self.read_sip(&String::from_utf8_lossy(other))),
                None => {}
            }
        }
        samples
    }

    /// The dialogs that have not ended, oldest first.
    pub(super) fn open_dialogs(&self) -> impl Iterator<Item = &Dialog> {
        self.dialogs.iter().filter(|dialog| !dialog.has_ended)
    }

    fn read_sip(&mut self, message: &str) -> Option<()> {
        let header = |name: &str| {
            message
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
        };
        let address = |name| Some(header(name)?.split(['@', '>']).next()?.to_owned());
        let (call_id, (_, method)) = (header("Call-ID")?, header("CSeq")?.split_once(' ')?);
        if method == "INVITE" && self.dialogs.iter().all(|known| known.call_id != call_id) {
            self.dialogs.push(Dialog {
                call_id: call_id.into(),
                ..Dialog::default()
            });
        }
        let dialog = self
            .dialogs
            .iter_mut()
            .find(|known| known.call_id == call_id)?;
        dialog.has_ended |= matches!(method, "BYE" | "CANCEL");
        dialog.identity.remote = address(if message.starts_with("SIP/") {
            "To"
        } else {
            "From"
        })?;
        dialog.identity.asserted = Some((
            address("P-Asserted-Identity")?,
            header("Privacy").map(str::to_owned),
        ));
        Some(())
    }
}
