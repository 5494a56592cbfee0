//! Contents in parts. The fetcher asks for many ranges of many files at once; the peer answers each in turn, and remembers nothing of a transfer. So the
//! fetcher alone decides on order and rate, and can go on after a cut, with any peer.
//!
//! This file has the messages and the peer's side. [`download`] turns one item into parts, [`window`] says how many may be under way, and [`session`]
//! runs a stream.

mod download;
pub mod session;
mod window;

use std::ops::Range;
use std::time::{Duration, Instant};

use pbx_peer::stream::{PeerStream, PeerStreamError};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::delta::{self, CHUNK_BYTES};
use super::item::FileItem;
use super::transfer::{Locator, Server};
use crate::engine::streams::{receive, write};
use crate::rules::Key;

/// The longest range that is compared by one digest.
const COMPARED_BYTES: u64 = 1 << 20;
const DIGEST_BYTES: usize = 32;
/// How long the listings of mailboxes are kept.
const LISTING_LIFETIME: Duration = Duration::from_secs(1);

/// The last byte of an answer. The peer does not have the item.
const ABSENT: u8 = 0;
/// The peer's file was written after the version that was asked for.
const CHANGED: u8 = 1;
const EQUAL: u8 = 2;
const DIFFERENT: u8 = 3;
/// Follows a chunk of [`delta`]; after a signature also the range's SHA-256, since a delta trusts MD4.
const CONTENT: u8 = 4;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PartRequest {
    key: Key,
    item: FileItem,
    /// Which of the item's files.
    file: usize,
    range: Range<u64>,
    question: Question,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Question {
    /// Whether the range has this SHA-256.
    Compare([u8; DIGEST_BYTES]),
    /// The range's content; as a delta unless the signature is empty.
    Content { signature: Vec<u8> },
}

fn digest(bytes: &[u8]) -> [u8; DIGEST_BYTES] {
    Sha256::digest(bytes).into()
}

/// Answers until the stream ends.
pub async fn serve(server: &Server, stream: &mut PeerStream) -> Result<(), PeerStreamError> {
    let (mut locator, mut listed_at) = (server.locator(), Instant::now());
    while let Some(request) = receive::<PartRequest>(stream).await? {
        if listed_at.elapsed() > LISTING_LIFETIME || !server.has_layout_of(&locator) {
            (locator, listed_at) = (server.locator(), Instant::now());
        }
        let answer = answer(&mut locator, &request).unwrap_or_else(|| {
            let is_changed = locator.has_newer(&request.key, &request.item);
            vec![if is_changed { CHANGED } else { ABSENT }]
        });
        server.sent_bytes.inc_by(answer.len() as u64 - 1);
        write(stream, &answer).await?;
        // The other peers are served in between.
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn answer(locator: &mut Locator, request: &PartRequest) -> Option<Vec<u8>> {
    let files = locator.open(&request.key, &request.item)?;
    let read = |max_bytes| {
        let length = request.range.end.checked_sub(request.range.start)?;
        let file = files.get(request.file).filter(|_| length <= max_bytes)?;
        file.read_part(&request.range).ok()
    };
    match &request.question {
        Question::Compare(other) => {
            let is_equal = digest(&read(COMPARED_BYTES)?) == *other;
            Some(vec![if is_equal { EQUAL } else { DIFFERENT }])
        }
        Question::Content { signature } => {
            let bytes = read(CHUNK_BYTES as u64)?;
            let mut answer = delta::encode(&bytes, signature, &mut delta::may_shrink(&bytes));
            if !signature.is_empty() {
                answer.extend(digest(&bytes));
            }
            answer.push(CONTENT);
            Some(answer)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::streams::encode;
    use crate::folders::item::Stamp;

    #[test]
    fn requests_keep_their_encoding() {
        let request = |question| {
            encode(&PartRequest {
                key: b"a".as_slice().into(),
                item: FileItem::File(Stamp {
                    bytes: 9,
                    modified_ns: 8,
                    mode: 7,
                }),
                file: 0,
                range: 2..5,
                question,
            })
        };
        let head = [1, b'a', 0, 9, 8, 7, 0, 2, 5].as_slice();
        assert_eq!(
            request(Question::Compare([6; 32])),
            [head, &[0], &[6; 32]].concat()
        );
        assert_eq!(
            request(Question::Content { signature: vec![6] }),
            [head, &[1, 1, 6]].concat()
        );
    }
}
