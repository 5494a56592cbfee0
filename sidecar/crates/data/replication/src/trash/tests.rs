//! Tests of the trash on a real folder.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};

use jiff::SignedDuration;
use tempfile::TempDir;

use super::batch::{Batch, BatchName};
use super::*;

const INBOX: &str = "/var/spool/asterisk/voicemail/default/100/INBOX";
const MONITOR: &str = "/var/spool/asterisk/monitor";

struct Node {
    file_system: TempDir,
    trash: Trash,
}

fn at(seconds: i64) -> Timestamp {
    "2026-12-01T08:00:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_secs(seconds)
}

impl Node {
    fn new() -> Self {
        let file_system = tempfile::tempdir().unwrap();
        let trash = Trash::in_folder(file_system.path());
        Self { file_system, trash }
    }

    fn restart(&mut self, retention: Duration) {
        self.trash = Trash::new(self.file_system.path(), retention, TrashMetrics::default());
    }

    fn path(&self, seen_as: &str) -> PathBuf {
        self.file_system.path().join(&seen_as[1..])
    }

    fn write(&self, seen_as: &str, text: &str) -> (PathBuf, PathBuf) {
        let path = self.path(seen_as);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        (path, seen_as.into())
    }

    fn discard(&self, files: &[(PathBuf, PathBuf)], now: Timestamp) {
        self.trash.store().discard_files(files, now).unwrap();
        let is_there = |(path, _): &(PathBuf, PathBuf)| path.symlink_metadata().is_ok();
        assert!(!files.iter().any(is_there));
    }

    fn discard_recording(&self, name: &str, text: &str, now: Timestamp) {
        self.discard(&[self.write(&format!("{MONITOR}/{name}"), text)], now);
    }

    /// `name=content` of each file and key, the oldest first.
    fn contents(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path(FOLDER)).into_iter().flatten();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort_by_key(|path| BatchName::parse(path.file_name().unwrap().to_str().unwrap()));
        let mut contents = Vec::new();
        for path in paths {
            let batch = Batch::read(&path).unwrap();
            for (name, _) in batch.files {
                let text = fs::read_to_string(path.join(&name)).unwrap_or("a link".into());
                contents.push(format!("{}={text}", name.display()));
            }
            let keys = batch.keys.iter();
            contents.extend(keys.map(|key| format!("{}={}", key.key, key.value)));
        }
        contents
    }
}

#[test]
fn messages_of_one_name_and_one_second_are_all_kept() {
    let node = Node::new();
    for id in ["a", "b"] {
        let files = ["txt", "wav"].map(|kind| node.write(&format!("{INBOX}/msg0000.{kind}"), id));
        node.discard(&files, at(0));
    }
    assert_eq!(
        node.contents(),
        [
            "msg0000.txt=a",
            "msg0000.wav=a",
            "msg0000.txt=b",
            "msg0000.wav=b"
        ]
    );
}

#[test]
fn links_are_kept_as_links_and_missing_files_are_no_error() {
    let node = Node::new();
    let (target, _) = node.write(&format!("{MONITOR}/a.wav"), "a");
    let link = format!("{MONITOR}/link.wav");
    symlink("a.wav", node.path(&link)).unwrap();
    let link = [(node.path(&link), link.into())];
    node.discard(&link, at(0));
    node.discard(&link, at(0));
    assert_eq!(node.contents(), ["link.wav=a link"]);
    assert!(target.exists());
}

#[test]
fn items_expire_also_after_a_restart() {
    let mut node = Node::new();
    node.discard_recording("a.wav", "a", at(0));
    let keys = [("/CF/100".into(), "line\nbreak".into())];
    node.trash.store().discard_keys(&keys, at(100));
    node.restart(Duration::from_secs(200));
    while node.trash.store().expire_oldest(at(199)) {}
    assert_eq!(node.contents(), ["a.wav=a", "/CF/100=line\nbreak"]);
    while node.trash.store().expire_oldest(at(200)) {}
    assert_eq!(node.contents(), ["/CF/100=line\nbreak"]);
}

#[test]
fn no_retention_deletes_at_once_and_empties_the_trash() {
    let mut node = Node::new();
    node.discard_recording("a.wav", "a", at(50));
    node.restart(Duration::ZERO);
    // The clock was set back.
    node.trash.check(at(0));
    node.discard_recording("b.wav", "b", at(0));
    node.trash.discard_keys(&[("/CF/100".into(), "200".into())]);
    assert_eq!(node.contents(), [""; 0]);
}

#[test]
fn the_oldest_items_make_room() {
    let node = Node::new();
    for (second, name) in (0..).zip(["a", "b", "c", "d"]) {
        node.discard_recording(name, "12345", at(second));
    }
    let disk = |free_bytes| DiskSpace {
        bytes: 8 << 30,
        free_bytes,
        lacks_inodes: false,
    };
    node.trash.give_way(disk(1 << 30));
    assert_eq!(node.contents().len(), 4);
    node.trash.give_way(disk((1 << 30) - 6));
    assert_eq!(node.contents(), ["c=12345", "d=12345"]);
    let lack = |bytes| no_space(&node.path(MONITOR), bytes);
    assert!(node.trash.make_room(&lack(1)));
    assert_eq!(node.contents(), ["d=12345"]);
    assert!(node.trash.make_room(&lack(5)));
    assert!(!node.trash.make_room(&lack(1)));
}

fn no_space(path: &Path, needed: u64) -> DiskError {
    DiskError::NoSpace {
        path: path.to_owned(),
        needed,
        free: 0,
    }
}

#[test]
fn nothing_goes_for_another_disk_or_for_more_than_the_trash_has() {
    let (node, other) = (Node::new(), tempfile::tempdir_in("/dev/shm").unwrap());
    node.discard_recording("a", "12345", at(0));
    let unreadable = crate::disk::io_error_at(&node.path(MONITOR))(std::io::Error::other(""));
    for error in [
        no_space(other.path(), 1),
        no_space(&node.path(MONITOR), 6),
        unreadable,
    ] {
        assert!(!node.trash.make_room(&error), "{error}");
    }
    assert_eq!(node.contents(), ["a=12345"]);
}

#[test]
fn on_a_full_disk_the_trash_gives_way_only_where_that_helps() {
    for (free_mib, kept) in [
        (8000, 1),
        (5100, 0),
        (4500, 1),
        (3100, 0),
        (1000, 1),
        (100, 0),
    ] {
        let node = Node::new();
        node.discard_recording("a", "12345", at(0));
        node.trash.give_way(DiskSpace {
            bytes: 100_000 << 20,
            free_bytes: free_mib << 20,
            lacks_inodes: false,
        });
        assert_eq!(node.contents().len(), kept, "{free_mib} MiB free");
    }
}

#[test]
fn too_many_keys_displace_no_file() {
    let node = Node::new();
    node.discard_recording("a.wav", "a", at(0));
    let key = |number| (format!("/busy/{number}"), "x".repeat(8000));
    let keys: Vec<_> = (0..2500).map(key).collect();
    node.trash.store().discard_keys(&keys, at(1));
    let contents = node.contents();
    assert_eq!(contents.len(), 1 + 1500);
    assert_eq!(contents[0], "a.wav=a");
    assert!(contents[1].starts_with("/busy/1000="));
}

#[test]
fn files_go_even_if_the_trash_cannot_take_them() {
    let node = Node::new();
    node.write(FOLDER, "a file in the place of the folder");
    node.discard_recording("a.wav", "a", at(0));
    let folder = [(node.path(MONITOR), MONITOR.into())];
    assert!(node.trash.discard_files(&folder).is_err());
}

#[test]
fn files_of_another_file_system_are_copied_within_a_limit() {
    let (node, other) = (Node::new(), tempfile::tempdir_in("/dev/shm").unwrap());
    let device = |folder: &TempDir| folder.path().metadata().unwrap().dev();
    assert_ne!(device(&other), device(&node.file_system));
    let file = |name: &str| (other.path().join(name), Path::new(MONITOR).join(name));
    let (small, large) = (file("small.wav"), file("large.wav"));
    fs::write(&small.0, "a").unwrap();
    fs::File::create(&large.0)
        .unwrap()
        .set_len(1 << 30)
        .unwrap();
    node.discard(&[large], at(0));
    node.discard(&[small], at(0));
    assert_eq!(node.contents(), ["small.wav=a"]);
}

#[test]
fn a_trash_of_0_2_0_is_listed() {
    let node = Node::new();
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/src/trash/samples/0.2.0");
    symlink(sample, node.path(FOLDER)).unwrap();
    let listing = node.trash.list(&Selection::default()).unwrap();
    let expected = serde_json::json!({
        "retentionSeconds": 86400, "files": 1, "bytes": 6, "keys": 1, "dropped": {}, "unlisted": 0,
        "items": [
            {"key": "/CF/100", "value": "200", "deletedAt": "2026-01-02T03:04:07Z"},
            {"path": "/var/spool/asterisk/monitor/a.txt", "bytes": 6, "deletedAt": "2026-01-02T03:04:05Z"},
        ],
    });
    assert_eq!(serde_json::to_value(listing).unwrap(), expected);
}

#[test]
fn items_are_chosen_by_whole_names_and_by_time() {
    let node = Node::new();
    node.discard_recording("100/a.wav", "a", at(0));
    node.discard_recording("1000/b.wav", "b", at(10));
    node.discard(
        &["txt", "wav"].map(|kind| node.write(&format!("{INBOX}/msg0000.{kind}"), "c")),
        at(20),
    );
    let keys = ["/CF/100", "/CFB/100"].map(|key| (key.to_owned(), String::new()));
    node.trash.store().discard_keys(&keys, at(30));
    let counts =
        |path: Option<String>, key: Option<&str>, since: Option<i64>, until: Option<i64>| {
            let selection = Selection {
                path: path.map(PathBuf::from),
                key: key.map(String::from),
                since: since.map(at),
                until: until.map(at),
            };
            let listing = node.trash.list(&selection).unwrap();
            (listing.files, listing.keys)
        };
    assert_eq!(counts(None, None, None, None), (4, 2));
    assert_eq!(
        counts(Some(format!("{MONITOR}/100")), None, None, None),
        (1, 0)
    );
    assert_eq!(
        counts(Some(format!("{INBOX}/msg0000.wav")), None, None, None),
        (2, 0)
    );
    assert_eq!(counts(None, Some("CF"), None, None), (0, 1));
    assert_eq!(counts(Some("/".into()), Some("/CFB/"), None, None), (4, 1));
    assert_eq!(counts(None, None, Some(10), Some(20)), (3, 0));
    node.trash.empty().unwrap();
    assert_eq!(counts(None, None, None, None), (0, 0));
    assert_eq!(fs::read_dir(node.path(FOLDER)).unwrap().count(), 0);
}
