//! `proven.json` as released versions write it.

use std::fs;

use super::{VerifiedRecord, load_other_verified};

#[test]
fn fields() {
    pbx_testkit::samples::assert_round_trip::<VerifiedRecord>(include_str!(
        "../samples/0.1.0/proven.jsonl"
    ));
}

#[test]
fn file() {
    for (sample, hash) in [
        (include_str!("../samples/0.1.0/proven.json"), "b7c98eb860fa"),
        (include_str!("../samples/0.2.0/proven.json"), "08f29ea370aa"),
        (include_str!("../samples/0.3.0/proven.json"), "08f29ea370aa"),
        (include_str!("../samples/0.4.0/proven.json"), "08f29ea370aa"),
        (include_str!("../samples/0.5.0/proven.json"), "08f29ea370aa"),
        (include_str!("../samples/0.6.0/proven.json"), "d3bda6a7afc2"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("proven.json"), sample).unwrap();
        fs::create_dir_all(folder.path().join(hash).join("active")).unwrap();
        assert!(load_other_verified(folder.path(), None).is_some());
    }
}
