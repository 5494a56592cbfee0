//! AstDB, files and voicemail as release 0.1.0 replicates them.

use pbx_testkit::samples::{
    assert_encodes, assert_has_lines, assert_round_trip, assert_serializes, hex_lines,
};
use sha2::{Digest as _, Sha256};

use super::{astdb, files, voicemail};
use crate::folders::delta::{CHUNK_BYTES, decode, signature};

fn older_version() -> Vec<u8> {
    b"0123456789abcdef".repeat(64)
}

#[test]
fn astdb_messages() {
    assert_round_trip::<astdb::Batch>(include_str!("astdb/samples/0.1.0/stream.json"));
}

#[test]
fn files_messages() {
    assert_round_trip::<files::Hello>(include_str!("files/samples/0.1.0/hello.json"));
    assert_round_trip::<files::Request>(include_str!("files/samples/0.1.0/requests.jsonl"));
    assert_round_trip::<files::MissingFiles>(include_str!("files/samples/0.1.0/response.json"));
}

#[test]
fn rsync_signature() {
    assert_encodes(
        include_str!("files/samples/0.1.0/signature.hex"),
        &[older_version()],
        |chunk| signature(chunk),
    );
}

/// Only decoded: another version of the compressor may write other bytes.
#[test]
fn chunks() {
    let (older, sample) = (
        older_version(),
        hex_lines(include_str!("files/samples/0.1.0/chunks.hex")),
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
    assert_has_lines(
        include_str!("files/samples/0.1.0/constants.txt"),
        &constants,
    );
}

#[test]
fn voicemail_messages() {
    assert_round_trip::<voicemail::Hello>(include_str!("voicemail/samples/0.1.0/hello.json"));
    assert_round_trip::<voicemail::Mailbox>(include_str!("voicemail/samples/0.1.0/mailbox.json"));
    assert_round_trip::<voicemail::Response>(include_str!(
        "voicemail/samples/0.1.0/responses.jsonl"
    ));
}

#[test]
fn digest_of_a_file() {
    assert_serializes(
        include_str!("voicemail/samples/0.1.0/digest.json"),
        &voicemail::finish_digest(Sha256::new_with_prefix("sound")),
    );
}
