//! Voicemail as released versions replicate it.

use pbx_testkit::samples::{assert_round_trip, assert_serializes};
use sha2::{Digest as _, Sha256};

use super::mailbox::Mailbox;
use super::sender::{Hello, Response};
use super::store::finish_digest;

#[test]
fn replication_messages() {
    assert_round_trip::<Hello>(include_str!("samples/0.1.0/hello.json"));
    assert_round_trip::<Mailbox>(include_str!("samples/0.1.0/mailbox.json"));
    assert_round_trip::<Response>(include_str!("samples/0.1.0/responses.jsonl"));
}

#[test]
fn digest_of_a_file() {
    assert_serializes(
        include_str!("samples/0.1.0/digest.json"),
        &finish_digest(Sha256::new_with_prefix("sound")),
    );
}
