//! One item in parts. What this node has already is compared by digests: first what an earlier attempt has staged, then the basis. Ranges that differ come
//! as deltas, and the rest whole, without waiting for the comparison: so what was appended takes one round trip.
//!
//! No file stays open, since thousands are under way.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use rustix::fs::{Advice, fadvise};

use super::{
    ABSENT, CHANGED, COMPARED_BYTES, CONTENT, DIFFERENT, DIGEST_BYTES, EQUAL, PartRequest,
    Question, digest,
};
use crate::disk::{self, io_error_at};
use crate::folders::delta::{self, read_range};
use crate::folders::queue::SMALL_BYTES;
use crate::folders::staging::open_partial;
use crate::folders::transfer::{Fetch, Outcome};

/// The kernel is told to write after this much, so that no flush has to wait for a whole large file.
const WRITEBACK_BYTES: u64 = 4 << 20;
/// A comparison sends next to nothing, but keeps the peer's disk busy. It counts as this fraction of its range.
const COMPARISON_DIVISOR: u64 = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    CompareStaged,
    CompareBasis,
    Delta,
    Whole,
}

#[derive(Clone, Debug)]
pub struct Part {
    file: usize,
    range: Range<u64>,
    step: Step,
    /// Of this node's bytes, in a comparison.
    digest: [u8; DIGEST_BYTES],
}

impl Part {
    fn is_comparison(&self) -> bool {
        matches!(self.step, Step::CompareStaged | Step::CompareBasis)
    }

    fn length(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// The bytes that its answer counts for until it has come.
    pub fn cost(&self) -> u64 {
        self.length()
            / if self.is_comparison() {
                COMPARISON_DIVISOR
            } else {
                1
            }
    }
}

#[derive(Debug)]
pub struct Download {
    unasked: VecDeque<Part>,
    unanswered: usize,
    /// For each file, whether it has been staged in part.
    is_begun: Vec<bool>,
    bytes_since_writeback: u64,
    /// Why it ends early.
    ended: Option<Outcome>,
}

impl Download {
    pub fn new(fetch: &Fetch) -> Self {
        let (mut unasked, mut is_begun) = (VecDeque::new(), Vec::new());
        for (file, stamp) in fetch.item.stamps().into_iter().enumerate() {
            let length = |paths: &[PathBuf]| {
                let found = paths
                    .get(file)
                    .and_then(|path| disk::open(path).ok()?.metadata().ok());
                found.map_or(0, |found| found.len().min(stamp.bytes))
            };
            let staged = if stamp.bytes > SMALL_BYTES {
                length(&fetch.staged)
            } else {
                0
            };
            is_begun.push(staged > 0);
            let known = if fetch.is_comparison() {
                stamp.bytes
            } else {
                length(&fetch.basis).max(staged)
            };
            for (range, step) in [
                (0..staged, Step::CompareStaged),
                (staged..known, Step::CompareBasis),
                (known..stamp.bytes, Step::Whole),
            ] {
                if !range.is_empty() || stamp.bytes == 0 && step == Step::Whole {
                    unasked.push_back(Part {
                        file,
                        range,
                        step,
                        digest: [0; DIGEST_BYTES],
                    });
                }
            }
        }
        Self {
            unasked,
            unanswered: 0,
            is_begun,
            bytes_since_writeback: 0,
            ended: None,
        }
    }

    pub fn has_unasked(&self) -> bool {
        !self.unasked.is_empty()
    }

    /// The next part, with at most `max_bytes` of content.
    pub(super) fn next_request(
        &mut self,
        fetch: &Fetch,
        max_bytes: u64,
    ) -> Option<(Part, PartRequest)> {
        let mut part = self.unasked.pop_front()?;
        let end = part.range.start
            + if part.is_comparison() {
                COMPARED_BYTES
            } else {
                max_bytes
            };
        if end < part.range.end {
            self.unasked.push_front(Part {
                range: end..part.range.end,
                ..part
            });
            part.range.end = end;
        }
        let own = own_bytes(fetch, &part);
        let question = if part.is_comparison() {
            part.digest = digest(&own);
            Question::Compare(part.digest)
        } else {
            if own.is_empty() {
                part.step = Step::Whole;
            }
            Question::Content {
                signature: delta::signature(&own),
            }
        };
        self.unanswered += 1;
        let request = PartRequest {
            key: fetch.key.clone(),
            item: fetch.item.clone(),
            file: part.file,
            range: part.range.clone(),
            question,
        };
        Some((part, request))
    }

    /// Returns the outcome once no part is left.
    pub fn on_answer(&mut self, fetch: &Fetch, part: &Part, answer: &[u8]) -> Option<Outcome> {
        self.unanswered -= 1;
        let failed = |error| {
            let path = fetch.staged.first().or(fetch.basis.first());
            Outcome::Failed(io_error_at(&path.cloned().unwrap_or_default())(error))
        };
        if self.ended.is_none() {
            self.ended = self
                .take(fetch, part, answer)
                .unwrap_or_else(|error| Some(failed(error)));
        }
        if self.ended.is_some() {
            self.unasked.clear();
        }
        (self.unanswered == 0 && self.unasked.is_empty()).then(|| {
            self.ended
                .take()
                .unwrap_or_else(|| finish(fetch).unwrap_or_else(failed))
        })
    }

    fn take(&mut self, fetch: &Fetch, part: &Part, answer: &[u8]) -> io::Result<Option<Outcome>> {
        let (kind, body) = answer.split_last().ok_or(ErrorKind::InvalidData)?;
        let has_digest = |bytes: &[u8], expected: &[u8; DIGEST_BYTES]| digest(bytes) == *expected;
        let bytes = match (*kind, part.step) {
            (ABSENT, _) => return Ok(Some(Outcome::Unavailable)),
            (CHANGED, _) => return Ok(Some(Outcome::Changed)),
            (kind, _) if fetch.is_comparison() => {
                return Ok((kind != EQUAL).then_some(Outcome::Different));
            }
            (EQUAL, Step::CompareStaged) => return Ok(None),
            // The basis may have changed since the request.
            (EQUAL, Step::CompareBasis) => {
                Some(own_bytes(fetch, part)).filter(|bytes| has_digest(bytes, &part.digest))
            }
            (DIFFERENT, Step::CompareStaged | Step::CompareBasis) => None,
            (CONTENT, Step::Delta) => body.split_last_chunk().and_then(|(chunk, expected)| {
                delta::decode(chunk, &own_bytes(fetch, part))
                    .filter(|bytes| has_digest(bytes, expected))
            }),
            (CONTENT, Step::Whole) => Some(delta::decode(body, &[]).ok_or(ErrorKind::InvalidData)?),
            _ => return Err(ErrorKind::InvalidData.into()),
        };
        if let Some(bytes) = bytes {
            self.write(fetch, part, &bytes)?;
        } else {
            let step = if part.is_comparison() {
                Step::Delta
            } else {
                Step::Whole
            };
            self.unasked.push_front(Part {
                step,
                ..part.clone()
            });
        }
        Ok(None)
    }

    fn write(&mut self, fetch: &Fetch, part: &Part, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() as u64 != part.length() {
            return Err(ErrorKind::InvalidData.into());
        }
        let file = open_partial(&fetch.staged[part.file], self.may_create(part.file))?;
        file.write_all_at(bytes, part.range.start)?;
        self.bytes_since_writeback += part.length();
        if self.bytes_since_writeback >= WRITEBACK_BYTES {
            self.bytes_since_writeback = 0;
            // On Linux this begins to write the dirty pages, and does not wait for them.
            let _ = fadvise(&file, 0, None, Advice::DontNeed);
        }
        Ok(())
    }

    /// A staged file that somebody removes must not be made again: it would have zeros in place of the parts so far.
    fn may_create(&mut self, file: usize) -> bool {
        !std::mem::replace(&mut self.is_begun[file], true)
    }
}

/// What this node has in a part's range; nothing if it cannot be read.
fn own_bytes(fetch: &Fetch, part: &Part) -> Vec<u8> {
    let path = match part.step {
        Step::CompareStaged => fetch.staged.get(part.file),
        Step::CompareBasis | Step::Delta => fetch.basis.get(part.file),
        Step::Whole => None,
    };
    path.and_then(|path| read_range(&disk::open(path).ok()?, &part.range).ok())
        .unwrap_or_default()
}

fn finish(fetch: &Fetch) -> io::Result<Outcome> {
    for (path, stamp) in fetch.staged.iter().zip(fetch.item.stamps()) {
        let file = open_partial(path, false)?;
        // An earlier attempt may have been for a longer version.
        if file.metadata()?.len() > stamp.bytes {
            file.set_len(stamp.bytes)?;
        }
        file.set_modified(stamp.modified())?;
    }
    Ok(if fetch.is_comparison() {
        Outcome::Equal
    } else {
        Outcome::Staged
    })
}
