//! `proven.json` as released versions write it.

use std::fs;

use super::{VerifiedRecord, load_other_verified};

#[test]
fn fields() {
    pbx_testkit::samples::assert_round_trip::<VerifiedRecord>(include_str!(
        "samples/0.1.0/proven.jsonl"
    ));
}

#[test]
fn file() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(
        folder.path().join("proven.json"),
        include_str!("samples/0.1.0/proven.json"),
    )
    .unwrap();
    fs::create_dir_all(folder.path().join("b7c98eb860fa/active")).unwrap();
    assert!(load_other_verified(folder.path(), None).is_some());
}
