//! Lets the calls' thread send a request to a phone through the sidecar's websocket proxy, between two of Asterisk's messages.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

/// A phone has few calls.
const QUEUE_CAPACITY: usize = 8;
/// The bits and values of a frame's header (RFC 6455, 5.2).
const FINAL: u8 = 0x80;
const CONTROL: u8 = 0x08;
const TEXT: u8 = 0x01;
const LENGTH_OF_16_BITS: u8 = 126;
const LENGTH_OF_64_BITS: u8 = 127;

/// The proxied websockets, by the address at which Asterisk sees each. Cheap to clone.
#[derive(Clone, Default)]
pub struct Websockets(Arc<Mutex<BTreeMap<SocketAddr, mpsc::Sender<Vec<u8>>>>>);

impl Websockets {
    /// Copies what Asterisk sends to `address` until it closes, and puts the sidecar's requests in between.
    pub async fn copy(
        &self,
        address: SocketAddr,
        asterisk: &mut (impl AsyncRead + Unpin),
        phone: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let (sender, mut requests) = mpsc::channel(QUEUE_CAPACITY);
        {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|_, it| !it.is_closed());
            all.insert(address, sender);
        }
        let (mut position, mut buffer) = (FramePosition::default(), vec![0; 4096]);
        loop {
            tokio::select! {
                biased;
                Some(request) = requests.recv(), if position.is_between_messages() => phone.write_all(&text_frame(&request)).await?,
                read = asterisk.read(&mut buffer) => {
                    let bytes = &buffer[..read?];
                    if bytes.is_empty() { return Ok(()) }
                    position.advance(bytes);
                    phone.write_all(bytes).await?;
                }
            }
            phone.flush().await?;
        }
    }

    /// Nothing happens if that websocket has closed.
    pub(crate) fn send(&self, address: SocketAddr, request: Vec<u8>) {
        if let Some(queue) = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&address)
        {
            let _ = queue.try_send(request);
        }
    }
}

/// Where a server's stream of frames stands. They have no mask.
#[derive(Default)]
struct FramePosition {
    /// The beginning of a header.
    header: Vec<u8>,
    payload_left: usize,
    is_fragmented: bool,
}

impl FramePosition {
    fn is_between_messages(&self) -> bool {
        self.header.is_empty() && self.payload_left == 0 && !self.is_fragmented
    }

    fn advance(&mut self, mut bytes: &[u8]) {
        loop {
            let skipped = self.payload_left.min(bytes.len());
            self.payload_left -= skipped;
            let Some((byte, rest)) = bytes[skipped..].split_first() else {
                return;
            };
            bytes = rest;
            self.header.push(*byte);
            let length = match &self.header[1..] {
                short @ [0..LENGTH_OF_16_BITS | 128..=255] => short,
                [LENGTH_OF_16_BITS, long @ ..] if long.len() == 2 => long,
                [LENGTH_OF_64_BITS, long @ ..] if long.len() == 8 => long,
                _ => continue,
            };
            self.payload_left = length
                .iter()
                .fold(0, |sum, byte| sum << 8 | usize::from(*byte));
            if self.header[0] & CONTROL == 0 {
                self.is_fragmented = self.header[0] & FINAL == 0;
            }
            self.header.clear();
        }
    }
}

/// A request has more than 125 bytes, and a leg's limit keeps it within 16 bits. A browser closes a websocket whose text is no UTF-8.
fn text_frame(request: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(request);
    [
        &[FINAL | TEXT, LENGTH_OF_16_BITS],
        &(text.len() as u16).to_be_bytes(),
        text.as_bytes(),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_fits_in_only_after_a_whole_message() {
        let fragments_around_a_ping = vec![TEXT, 1, b'a', FINAL | 9, 0, FINAL, 1, b'b'];
        let huge = [
            &[FINAL | TEXT, 127, 0, 0, 0, 0, 0, 1, 0, 0],
            &vec![0; 1 << 16][..],
        ]
        .concat();
        let mut position = FramePosition::default();
        for message in [text_frame(&[b'x'; 300]), fragments_around_a_ping, huge] {
            for (count, byte) in (1..).zip(&message) {
                position.advance(&[*byte]);
                assert_eq!(position.is_between_messages(), count == message.len());
            }
            position.advance(&message);
            assert!(position.is_between_messages());
        }
    }
}
