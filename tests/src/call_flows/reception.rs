//! What reaches a phone: the audio on its host's link, and from its log the other party's identity in each dialog.

use std::collections::BTreeSet;
use std::io::Read as _;

use anyhow::{Context, Result};
use nix::sys::socket::{setsockopt, sockopt::RcvBufForce};
use socket2::{Domain, Protocol, Socket, Type};

use super::tones::FRAME_SAMPLES;
use crate::netns::{Host, run_in};
use crate::probe::udp_payload;
use crate::softphone::Softphone;

/// `ETH_P_IP` in network order, which shows incoming packets only (packet(7)).
const INCOMING_IP: u16 = 0x0800_u16.to_be();
/// Holds a minute of one call.
const BUFFER_BYTES: usize = 8 << 20;
const RTP_HEADER_BYTES: usize = 12;

/// A capture on a phone's host.
#[derive(Debug)]
pub(super) struct Reception {
    socket: Socket,
    /// How much of the phone's log has been read.
    mark: usize,
    /// Oldest first, also those that have ended.
    pub(super) dialogs: Vec<Dialog>,
}

#[derive(Debug, Default)]
pub(super) struct Dialog {
    pub(super) call_id: String,
    pub(super) own_tag: String,
    pub(super) remote_tag: String,
    pub(super) has_ended: bool,
    pub(super) identity: Identity,
    /// The numbers that any of its messages has named without asking for privacy.
    pub(super) shown_numbers: BTreeSet<String>,
}

/// The other party as a phone was last told. Addresses are cut off before their host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Identity {
    /// `From` of a request, `To` of a response.
    remote: String,
    /// `P-Asserted-Identity`, with the `Privacy` of the same message.
    asserted: Option<(String, Option<String>)>,
}

impl Identity {
    pub(super) fn is_withheld(&self) -> bool {
        match &self.asserted {
            Some((_, privacy)) => privacy.as_deref().is_some_and(|it| it != "none"),
            None => self.remote.ends_with(":anonymous"),
        }
    }

    fn shown_numbers(&self) -> impl Iterator<Item = String> {
        let asserted = self.asserted.as_ref().filter(|_| !self.is_withheld());
        let addresses = [Some(&self.remote), asserted.map(|(address, _)| address)];
        let users = addresses.into_iter().flatten();
        users.filter_map(|it| Some(it.rsplit_once(':')?.1.to_owned()))
    }
}

impl Reception {
    pub(super) fn open(host: &Host) -> Result<Self> {
        let protocol = Some(Protocol::from(i32::from(INCOMING_IP)));
        let open = || Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), protocol);
        let socket = run_in(&host.path(), open)?.context("open a packet socket")?;
        setsockopt(&socket, RcvBufForce, &BUFFER_BYTES).context("enlarge the packet socket")?;
        Ok(Self {
            socket,
            mark: 0,
            dialogs: Vec::new(),
        })
    }

    /// Reads the messages since the last call into the dialogs, and returns the audio.
    pub(super) fn receive(&mut self, phone: &Softphone) -> Result<Vec<i16>> {
        for message in phone.received_since(&mut self.mark)? {
            self.read_sip(&message);
        }
        let (mut samples, mut buffer) = (Vec::new(), [0; 4096]);
        while let Ok(length) = self.socket.read(&mut buffer) {
            // Version 2, and a frame of L16 (RFC 3551, 4.5.11).
            if let Some((_, rtp @ [0x80, ..])) = udp_payload(&buffer[..length])
                && rtp.len() == RTP_HEADER_BYTES + 2 * FRAME_SAMPLES
            {
                let (pairs, _) = rtp[RTP_HEADER_BYTES..].as_chunks();
                samples.extend(pairs.iter().copied().map(i16::from_be_bytes));
            }
        }
        Ok(samples)
    }

    /// The dialogs that have not ended, oldest first.
    pub(super) fn open_dialogs(&self) -> impl Iterator<Item = &Dialog> {
        self.dialogs.iter().filter(|dialog| !dialog.has_ended)
    }

    fn read_sip(&mut self, message: &str) {
        let header = |name: &str| {
            message
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
        };
        let address = |name| Some(header(name)?.split(['@', '>']).next()?.to_owned());
        let tag = |name| Some(header(name)?.split(";tag=").nth(1)?.to_owned());
        let cseq = header("CSeq").and_then(|it| it.split_once(' '));
        let (Some(call_id), Some((_, method))) = (header("Call-ID"), cseq) else {
            return;
        };
        if method == "INVITE" && self.dialogs.iter().all(|known| known.call_id != call_id) {
            self.dialogs.push(Dialog {
                call_id: call_id.into(),
                ..Dialog::default()
            });
        }
        let Some(dialog) = self.dialogs.iter_mut().find(|it| it.call_id == call_id) else {
            return;
        };
        dialog.has_ended |= matches!(method, "BYE" | "CANCEL");
        // A CANCEL that comes after the answer has no effect (RFC 3261, 9.2).
        dialog.has_ended &= !(message.starts_with("INVITE") && tag("To").is_some());
        let (own, remote) = if message.starts_with("SIP/") {
            ("From", "To")
        } else {
            ("To", "From")
        };
        if let Some(tags) = tag(own).zip(tag(remote)) {
            (dialog.own_tag, dialog.remote_tag) = tags;
        }
        dialog.identity.remote = address(remote).unwrap_or_default();
        if let Some(asserted) = address("P-Asserted-Identity") {
            dialog.identity.asserted = Some((asserted, header("Privacy").map(str::to_owned)));
        }
        dialog.shown_numbers.extend(dialog.identity.shown_numbers());
    }
}
