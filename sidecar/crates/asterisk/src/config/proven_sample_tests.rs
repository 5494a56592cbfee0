//! `proven.json` as released versions write it.

use std::fs;

use super::{Note, other_proven};

#[test]
fn fields() {
    pbx_testkit::samples::assert_round_trip::<Note>(include_str!("samples/0.1.0/proven.jsonl"));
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
    assert!(other_proven(folder.path(), None).is_some());
}
