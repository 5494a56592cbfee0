//! Heartbeat's FIFO, beside its socket: `hb_standby` and `hb_takeover` write their messages there as lines, and wait for nothing.

use std::io;
use std::path::Path;

use pbx_api::job::Request;
use pbx_support::fs::Pinned;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::io::Errno;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::{OpenOptions, Receiver};
use tokio::sync::mpsc;

use super::message::Message;
use super::role_requests;

/// Heartbeat's name for the FIFO; the scripts take its path from `HA_FIFO`.
pub const NAME: &str = "fifo";
/// Writing to the FIFO moves the role, so only the sidecar's user and root may, as in Heartbeat.
const MODE: Mode = Mode::RUSR.union(Mode::WUSR);
/// The longest message: pipe writes up to this size are atomic, so two writers do not interleave.
const MAX_BYTES: usize = 4096;
const START: &[u8] = b">>>\n";
const END: &[u8] = b"<<<\n";

/// Makes the FIFO at `path`, unless there is one, and opens it.
pub fn open(path: &Path) -> io::Result<Receiver> {
    match mknodat(CWD, Pinned::entry(path)?.path(), FileType::Fifo, MODE, 0) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    // Opening it for writing too avoids EOF when a writer closes. This fails if the path is not a FIFO.
    OpenOptions::new()
        .read_write(true)
        .open_receiver(Pinned::target(path)?.path())
}

/// Requests an action for each role request written to the FIFO, until reading fails.
pub async fn serve(mut fifo: Receiver, actions: mpsc::Sender<Request>) {
    let mut buffer = MessageBuffer::default();
    let mut piece = [0; 512];
    while let Ok(length) = fifo.read(&mut piece).await {
        for message in buffer.push(&piece[..length]) {
            if let Some(action) = role_requests::action_of(&message) {
                role_requests::submit(actions.clone(), action, "heartbeat's fifo".into()).await;
            }
        }
    }
}

/// Buffers the bytes of successive writers.
#[derive(Debug, Default)]
struct MessageBuffer {
    bytes: Vec<u8>,
}

impl MessageBuffer {
    /// Appends bytes and returns the completed messages. Bytes between messages, and overlong messages, are dropped.
    fn push(&mut self, bytes: &[u8]) -> Vec<Message> {
        let mut messages = Vec::new();
        for byte in bytes {
            self.bytes.push(*byte);
            if self.bytes.ends_with(END) {
                let complete = std::mem::take(&mut self.bytes);
                messages.extend(last_message(&complete));
            } else if self.bytes.len() >= MAX_BYTES {
                self.bytes.clear();
            }
        }
        messages
    }
}

/// Parses the message at the end of `bytes`, skipping anything that an earlier writer left unfinished.
fn last_message(bytes: &[u8]) -> Option<Message> {
    let mut starts = bytes.windows(START.len());
    let start = starts.rposition(|window| window == START)?;
    Message::parse(&bytes[start..]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn types(pieces: &[&[u8]]) -> Vec<String> {
        let mut buffer = MessageBuffer::default();
        let messages = pieces.iter().flat_map(|piece| buffer.push(piece));
        messages
            .map(|message| message.text("t").unwrap().to_owned())
            .collect()
    }

    #[test]
    fn messages_are_found_whatever_stands_around_them() {
        assert_eq!(types(&[b">>>\nt=a\n<<<\n>>>\nt=b\n", b"<<<\n"]), ["a", "b"]);
        assert_eq!(
            types(&[b"rubbish\n>>>\nt=half\n", b">>>\nt=a\n<<<\n"]),
            ["a"]
        );
        assert_eq!(types(&[b"<<<\n", b">>>\nno field\n<<<\n"]), [""; 0]);
    }

    #[test]
    fn an_unterminated_message_is_dropped() {
        let endless = [b'x'; 3 * MAX_BYTES];
        assert_eq!(types(&[&endless, b"\n>>>\nt=a\n<<<\n"]), ["a"]);
        let mut buffer = MessageBuffer::default();
        buffer.push(&endless);
        assert!(buffer.bytes.len() < MAX_BYTES);
    }
}
