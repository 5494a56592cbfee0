//! The queue's file and its records as released versions wrote them.

use std::fs::File;

use flate2::read::GzDecoder;
use pbx_testkit::samples::{assert_round_trip, assert_serializes};

use super::list::{Entry, ListFilter};
use super::record::Record;
use super::store::Store;

#[test]
fn records() {
    assert_round_trip::<Record>(include_str!("samples/0.1.0/records.jsonl"));
    assert_round_trip::<Entry>(include_str!("samples/0.1.0/list-entry.json"));
}

#[test]
fn queue_file() {
    assert_lists(
        include_bytes!("samples/0.1.0/ami-queue.redb.gz"),
        include_str!("samples/0.1.0/ami-queue-listed.json"),
    );
    assert_lists(
        include_bytes!("samples/0.2.0/ami-queue.redb.gz"),
        include_str!("samples/0.2.0/ami-queue-listed.json"),
    );
    assert_lists(
        include_bytes!("samples/0.3.0/ami-queue.redb.gz"),
        include_str!("samples/0.3.0/ami-queue-listed.json"),
    );
    assert_lists(
        include_bytes!("samples/0.4.0/ami-queue.redb.gz"),
        include_str!("samples/0.4.0/ami-queue-listed.json"),
    );
    assert_lists(
        include_bytes!("samples/0.5.0/ami-queue.redb.gz"),
        include_str!("samples/0.5.0/ami-queue-listed.json"),
    );
    assert_lists(
        include_bytes!("samples/0.6.0/ami-queue.redb.gz"),
        include_str!("samples/0.6.0/ami-queue-listed.json"),
    );
}

fn assert_lists(compressed: &[u8], expected: &str) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("ami-queue.redb");
    let mut sample = GzDecoder::new(compressed);
    std::io::copy(&mut sample, &mut File::create(&path).unwrap()).unwrap();
    let store = Store::open(&path).unwrap();
    assert_eq!(store.all().unwrap().len(), 2);
    let listed = store.list(&ListFilter::parse("desk", "").unwrap()).unwrap();
    assert_serializes(expected, &listed);
}
