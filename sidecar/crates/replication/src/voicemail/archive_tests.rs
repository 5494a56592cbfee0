//! Tests of saving and restoring mailboxes, with concurrent changes and existing messages.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use super::restoring::{Fate, Staging};
use super::saving::{Census, Saved, count, save, why_unseen};
use super::store::StoreError;

const INBOX: &str = "default/100/INBOX";

/// Files by their paths below the folder of voicemail.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// A node's folder.
struct Node(TempDir);

impl Node {
    fn new() -> Self {
        let spool = tempfile::tempdir().unwrap();
        fs::create_dir(spool.path().join("voicemail")).unwrap();
        Self(spool)
    }

    fn root(&self) -> PathBuf {
        self.0.path().join("voicemail")
    }

    fn write(&self, below: &str, text: &str) {
        let path = self.root().join(below);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// A message with this ID, as Asterisk leaves it.
    fn leave(&self, place: &str, id: &str) {
        self.write(&format!("{place}.wav"), &format!("sound of {id}"));
        self.write(
            &format!("{place}.txt"),
            &format!("[message]\nmsg_id={id}\n"),
        );
    }

    fn rename(&self, from: &str, to: &str) {
        for kind in ["wav", "txt"] {
            let path = |name| self.root().join(format!("{INBOX}/{name}.{kind}"));
            fs::rename(path(from), path(to)).unwrap();
        }
    }

    fn remove(&self, name: &str) {
        for kind in ["wav", "txt"] {
            fs::remove_file(self.root().join(format!("{INBOX}/{name}.{kind}"))).unwrap();
        }
    }

    /// The files that a backup saves; `meanwhile` runs after each file.
    fn saved(&self, mut meanwhile: impl FnMut(&Path)) -> Files {
        let mut files = Files::new();
        let take = |mut saved: Saved| -> Result<(), StoreError> {
            let mut bytes = Vec::new();
            saved.disk.read_to_end(&mut bytes).unwrap();
            assert_eq!(bytes.len() as u64, saved.bytes);
            meanwhile(&saved.path);
            let before = files.insert(saved.path.clone(), bytes);
            assert_eq!(before, None, "{} twice", saved.path.display());
            Ok(())
        };
        save(&self.root(), take).unwrap();
        files
    }

    fn stage(&self, files: &Files) -> Staging {
        let mut staging = Staging::begin(self.root()).unwrap();
        for (path, bytes) in files {
            let about = (bytes.len() as u64, Duration::from_secs(7));
            let mut rest = &bytes[..];
            let read =
                |buffer: &mut [u8]| -> Result<usize, StoreError> { Ok(rest.read(buffer).unwrap()) };
            assert!(staging.take(path, about, read).unwrap());
        }
        staging
    }

    /// The outcome for each message and each greeting.
    fn restore(&self, files: &Files, replaces: bool) -> BTreeMap<String, Fate> {
        let mut fates = BTreeMap::new();
        let tell = |path: &Path, _: bool, fate| {
            fates.insert(path.display().to_string(), fate);
        };
        self.stage(files).place(replaces, || true, tell).unwrap();
        let own = fs::read_dir(self.root()).unwrap().flatten();
        let own = own.filter(|entry| entry.file_name().to_string_lossy().starts_with("pbx-ha"));
        assert_eq!(own.count(), 0, "nothing is left of the archive");
        fates
    }

    /// IDs of a folder's messages, each with its own sound beside it, in order.
    fn messages(&self, folder: &str) -> Vec<String> {
        let files = fs::read_dir(self.root().join(folder)).into_iter().flatten();
        let mut texts: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
        texts.retain(|path| path.extension().is_some_and(|kind| kind == "txt"));
        texts.sort();
        let id = |path: &PathBuf| {
            let text = fs::read_to_string(path).unwrap();
            let id = text.split("msg_id=").nth(1).unwrap().trim();
            let sound = fs::read_to_string(path.with_extension("wav")).unwrap();
            assert_eq!(sound, format!("sound of {id}"));
            format!("{} {id}", path.file_stem().unwrap().display())
        };
        texts.iter().map(id).collect()
    }
}

#[test]
fn a_mailbox_comes_back_on_an_empty_disk() {
    let (old, new) = (Node::new(), Node::new());
    old.leave(&format!("{INBOX}/msg0000"), "a");
    old.leave(&format!("{INBOX}/msg0001"), "b");
    old.leave("default/100/Old/msg0000", "c");
    old.write("default/100/unavail.wav", "hello");
    old.write("default/100/secret.conf", "password=1234");
    old.write("default/100/tmp/half", "being recorded");
    old.write(&format!("{INBOX}/msg0002.wav"), "no text yet");
    old.write("pbx-ha-kept/x/default/100/INBOX/msg0000.txt", "set aside");
    let census = Census {
        messages: 3,
        too_long: 0,
    };
    assert_eq!(count(&old.root()).unwrap(), census);
    let archive = old.saved(|_| {});
    assert_eq!(archive.len(), 8);
    let fates = new.restore(&archive, false);
    assert!(
        fates.values().all(|fate| *fate == Fate::Restored),
        "{fates:?}"
    );
    assert_eq!(fates.len(), 5);
    assert_eq!(new.messages(INBOX), ["msg0000 a", "msg0001 b"]);
    assert_eq!(new.messages("default/100/Old"), ["msg0000 c"]);
    assert_eq!(new.saved(|_| {}), archive);
}

#[test]
fn a_restore_adds_behind_what_is_there_and_overwrites_nothing() {
    let (old, new) = (Node::new(), Node::new());
    old.leave(&format!("{INBOX}/msg0000"), "a");
    old.leave(&format!("{INBOX}/msg0001"), "b");
    old.write("default/100/unavail.wav", "old greeting");
    old.write("default/100/busy.wav", "busy");
    new.leave(&format!("{INBOX}/msg0000"), "new");
    // Heard since, and so moved.
    new.leave("default/100/Old/msg0003", "b");
    new.write("default/100/unavail.gsm", "new greeting");
    let archive = old.saved(|_| {});
    let fates = new.restore(&archive, false);
    assert_eq!(new.messages(INBOX), ["msg0000 new", "msg0001 a"]);
    assert_eq!(new.messages("default/100/Old"), ["msg0003 b"]);
    assert_eq!(fates[&format!("{INBOX}/msg0001.txt")], Fate::Present);
    assert!(
        matches!(&fates["default/100/unavail.wav"], Fate::Left(why) if why.contains("replace=true"))
    );
    let greeting = |kind: &str| fs::read_to_string(new.root().join("default/100").join(kind));
    assert_eq!(greeting("unavail.gsm").unwrap(), "new greeting");
    assert_eq!(greeting("busy.wav").unwrap(), "busy");

    let fates = new.restore(&archive, true);
    assert_eq!(fates[&format!("{INBOX}/msg0000.txt")], Fate::Present);
    assert_eq!(new.messages(INBOX).len(), 2, "twice is once");
    assert_eq!(greeting("unavail.wav").unwrap(), "old greeting");
    assert!(
        greeting("unavail.gsm").is_err(),
        "one greeting in two formats"
    );
}

/// Deleting a message during a backup renumbers the others.
#[test]
fn no_message_is_missed_while_asterisk_renumbers_them() {
    let (old, new) = (Node::new(), Node::new());
    for (number, id) in ["a", "b", "c", "d"].into_iter().enumerate() {
        old.leave(&format!("{INBOX}/msg000{number}"), id);
    }
    let mut is_done = false;
    let archive = old.saved(|_| {
        if !std::mem::replace(&mut is_done, true) {
            old.remove("msg0000");
            for (from, to) in [
                ("msg0001", "msg0000"),
                ("msg0002", "msg0001"),
                ("msg0003", "msg0002"),
            ] {
                old.rename(from, to);
            }
            old.leave(&format!("{INBOX}/msg0003"), "e");
        }
    });
    new.restore(&archive, false);
    let mut ids: Vec<String> = new.messages(INBOX);
    for id in &mut ids {
        id.drain(..8);
    }
    ids.sort();
    assert_eq!(ids, ["a", "b", "c", "d", "e"]);
}

#[test]
fn a_node_that_serves_no_more_takes_nothing() {
    let (old, new) = (Node::new(), Node::new());
    old.leave(&format!("{INBOX}/msg0000"), "a");
    let mut fates = Vec::new();
    let staging = new.stage(&old.saved(|_| {}));
    staging
        .place(
            false,
            || false,
            |_, is_message, fate| fates.push((is_message, fate)),
        )
        .unwrap();
    assert!(
        matches!(&fates[..], [(true, Fate::Left(why))] if why.contains("serves no more")),
        "{fates:?}"
    );
    assert_eq!(new.messages(INBOX), [""; 0]);
}

#[test]
fn an_archive_that_was_spoilt_in_the_middle_leaves_nothing() {
    let (old, new) = (Node::new(), Node::new());
    old.leave(&format!("{INBOX}/msg0000"), "a");
    drop(new.stage(&old.saved(|_| {})));
    assert_eq!(fs::read_dir(new.root()).unwrap().count(), 0);
}

#[test]
fn paths_and_links_lead_nowhere_else() {
    let (new, elsewhere) = (Node::new(), Node::new());
    let mut staging = Staging::begin(new.root()).unwrap();
    for path in [
        "../x/100/a",
        "default/100",
        "pbx-ha-new/100/a",
        "default/100/INBOX/.lock",
    ] {
        let read = |_: &mut [u8]| -> Result<usize, StoreError> { panic!("{path} is read") };
        assert!(
            !staging
                .take(Path::new(path), (1, Duration::ZERO), read)
                .unwrap(),
            "{path}"
        );
    }
    std::os::unix::fs::symlink(elsewhere.root(), new.root().join("default")).unwrap();
    let mut files = Files::new();
    files.insert("default/100/unavail.wav".into(), b"hello".to_vec());
    let fates = new.restore(&files, true);
    assert!(
        matches!(&fates["default/100/unavail.wav"], Fate::Left(_)),
        "{fates:?}"
    );
    assert_eq!(fs::read_dir(elsewhere.root()).unwrap().count(), 0);
}

#[test]
fn a_node_that_does_not_see_the_spool_says_so() {
    let node = Node::new();
    assert_eq!(why_unseen(&node.root()), None);
    fs::remove_dir(node.root()).unwrap();
    assert_eq!(
        why_unseen(&node.root()),
        None,
        "nobody has left a message yet"
    );
    let why = why_unseen(&node.root().join("voicemail")).unwrap();
    assert!(why.contains("network.mode: Host"), "{why}");
}
