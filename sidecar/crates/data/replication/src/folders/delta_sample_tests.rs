//! Signatures and chunks as released versions send them.

use pbx_testkit::samples::{assert_encodes, hex_lines};

use super::{decode, signature};

fn older_version() -> Vec<u8> {
    b"0123456789abcdef".repeat(64)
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
