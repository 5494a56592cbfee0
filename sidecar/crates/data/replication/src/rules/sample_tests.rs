//! The index as released versions store it, and the messages that they exchange. postcard has no field names, so the order of the fields is the format.

use std::fmt::Debug;
use std::time::Duration;

use pbx_testkit::samples::{assert_encodes, hex_lines};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::item::Item;
use super::message::{Batch, KeyRange, ScanAge, Subscription, Summary};
use super::version::{Change, Version};
use super::{Entry, Header, Key, Message, Position, StoreState};
use crate::astdb::KeyValue;
use crate::folders::item::{FileItem, Stamp, VoicemailMessage};

const TIMELINE: u64 = 0xfedc_ba98_7654_3210;

fn text(text: &str) -> KeyValue {
    KeyValue(text.into())
}

fn key(text: &str) -> Key {
    text.as_bytes().into()
}

fn changes(number: u64) -> [Change; 2] {
    [(TIMELINE, number), (7, 300)].map(|(timeline, number)| Change { timeline, number })
}

fn position(number: u64) -> Position {
    let mut position = Position::default();
    for change in changes(number) {
        position.add(change);
    }
    position
}

fn item(value: &str, is_deleted: bool) -> Item<KeyValue> {
    let follow = |version: Version, change| version.followed_by(change, &Position::default(), 2);
    Item {
        version: changes(5).into_iter().fold(Version::default(), follow),
        value: text(value),
        is_deleted,
    }
}

#[track_caller]
fn assert_sample<T: Debug + PartialEq + Serialize + DeserializeOwned>(sample: &str, values: &[T]) {
    assert_encodes(sample, values, |value| postcard::to_vec(value).unwrap());
    let decode = |bytes: &Vec<u8>| postcard::from_bytes(bytes).unwrap();
    let decoded: Vec<T> = hex_lines(sample).iter().map(decode).collect();
    assert_eq!(decoded, values);
}

#[test]
fn header() {
    let header = Header {
        id: 0x0123_4567_89ab_cdef,
        position: position(9),
        pruned: position(4),
        is_writing: true,
        markers: [(key(""), 11), (key("monitor"), 12)].into(),
    };
    assert_sample(include_str!("samples/0.2.0/header.hex"), &[header]);
}

#[test]
fn entries() {
    let without_version = Item {
        version: Version::default(),
        ..item("base", false)
    };
    let entries = [
        Entry::new(item("stored", false), Some(text("stored")), Vec::new()),
        Entry::new(item("wanted", false), Some(text("old")), vec![text("kept")]),
        Entry::new(item("deleted", true), None, Vec::new()),
        Entry::new(without_version, None, Vec::new()),
    ];
    assert_sample(include_str!("samples/0.2.0/entries.hex"), &entries);
}

#[test]
fn messages() {
    // Any two flags differ in some message, so that swapping them shows.
    let message = |holds_data, is_durable, since, batch| Message {
        summary: Summary {
            active_epoch: Some(3),
            holds_data,
            position: position(9),
            pruned: position(4),
            digest: 0x1122_3344_5566_7788,
            is_durable,
            subscription: Some(Subscription {
                id: (21, 22),
                since,
            }),
            store: StoreState {
                unreadable: Some("corrupt".into()),
                has_failed: holds_data && is_durable,
                folders: vec![key("monitor")],
                token: 31,
                fetched: 32,
            },
        },
        batch,
        scan_age: None,
    };
    let batch = |range: Option<KeyRange>| Batch {
        subscription: (41, 42),
        items: vec![(key("b"), item("live", false)), (key("c"), item("", true))],
        is_last: range.is_none(),
        range,
    };
    let range = KeyRange {
        after: Some(key("a")),
        last: Some(key("c")),
    };
    let messages = [
        message(false, true, None, None),
        message(true, false, None, Some(batch(Some(range)))),
        message(true, true, Some(position(6)), Some(batch(None))),
    ];
    assert_sample(include_str!("samples/0.2.0/messages.hex"), &messages);

    let [.., mut extended] = messages;
    extended.scan_age = Some(ScanAge {
        since_start: Duration::from_secs(9),
        since_end: Duration::from_secs(2),
        cause: "polled".into(),
    });
    let bytes = postcard::to_vec(&extended).unwrap();
    assert_eq!(postcard::from_bytes(&bytes), Ok(extended.clone()));
    let as_in_0_2_0 = (extended.summary, extended.batch);
    assert_eq!(postcard::from_bytes(&bytes), Ok(as_in_0_2_0));
}

#[test]
fn files() {
    let stamp = Stamp {
        bytes: 44_100,
        modified_ns: 1_700_000_000_123_456_789,
        mode: 0o640,
    };
    let bytes = |text: &str| text.as_bytes().into();
    let message = VoicemailMessage {
        folder: bytes("INBOX"),
        rank: 3,
        files: vec![(bytes(".wav"), stamp), (bytes(".txt"), stamp)],
    };
    let values = [
        FileItem::File(stamp),
        FileItem::Link(bytes("../target")),
        FileItem::Message(Box::new(message)),
    ];
    assert_sample(include_str!("samples/0.2.0/files.hex"), &values);
}
