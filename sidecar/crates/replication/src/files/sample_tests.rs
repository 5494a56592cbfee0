//! Recordings and other files as released versions replicate them.

use pbx_testkit::samples::{assert_encodes, assert_has_lines, assert_round_trip, hex_lines};

use super::delta::{decode, signature};
use super::sender::{Hello, MissingFiles, SenderMessage};
use crate::transfer::CHUNK_BYTES;

fn older_version() -> Vec<u8> {
    b"0123456789abcdef".repeat(64)
}

#[test]
fn replication_messages() {
    assert_round_trip::<Hello>(include_str!("samples/0.1.0/hello.json"));
    assert_round_trip::<SenderMessage>(include_str!("samples/0.1.0/requests.jsonl"));
    assert_round_trip::<MissingFiles>(include_str!("samples/0.1.0/response.json"));
}

#[test]
fn rsync_signature() {
    assert_encodes(
        include_str!("samples/0.1.0/signature.hex"),
        &[older_version()],
        |chunk| signature(chunk),
    );
}

/// Only decoded: another version of the compressor may write other bytes.
#[test]
fn chunks() {
    let (older, sample) = (
        older_version(),
        hex_lines(include_str!("samples/0.1.0/chunks.hex")),
    );
    let newer = [&older[..], &[b'x'; 64]].concat();
    assert_eq!(sample.len(), 4);
    for chunk in sample {
        assert_eq!(decode(&chunk, &older).as_ref(), Some(&newer));
    }
}

/// Both ends cut a file at the same offsets, and no message names them.
#[test]
fn chunk_size() {
    let constants = [format!("bytes of a chunk: {CHUNK_BYTES}")];
    assert_has_lines(include_str!("samples/0.1.0/constants.txt"), &constants);
}
