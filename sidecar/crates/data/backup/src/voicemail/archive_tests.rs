//! Tests of saving and restoring mailboxes, with concurrent changes and existing messages.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use pbx_crds::copied_folders::VOICEMAIL;
use pbx_replication::for_backups::DiskError;
use tempfile::TempDir;

use super::export::{save, why_inaccessible};
use super::import::{ItemKind, Staging};
use crate::entry::{Entry, EntryBody};
use crate::placing::{Attributes, ImportOutcome};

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

    fn write(&self, relative: &str, text: &str) {
        let path = self.root().join(relative);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// A message with this ID, as Asterisk leaves it.
    fn leave_message(&self, stem: &str, id: &str) {
        self.write(&format!("{stem}.wav"), &format!("sound of {id}"));
        self.write(&format!("{stem}.txt"), &format!("[message]\nmsg_id={id}\n"));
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
        let visit = |Entry { path, body }| -> Result<(), DiskError> {
            let EntryBody::File(mut file, metadata) = body else {
                return Ok(());
            };
            let (path, mut bytes) = (path.strip_prefix(VOICEMAIL).unwrap(), Vec::new());
            file.read_to_end(&mut bytes).unwrap();
            assert_eq!(bytes.len() as u64, metadata.len());
            meanwhile(path);
            let before = files.insert(path.to_owned(), bytes);
            assert_eq!(before, None, "{} twice", path.display());
            Ok(())
        };
        save(&self.root(), visit).unwrap();
        files
    }

    fn stage(&self, files: &Files) -> Staging {
        let mut staging = Staging::begin(self.root()).unwrap();
        for (path, bytes) in files {
            let metadata = Attributes {
                bytes: bytes.len() as u64,
                mode: 0o640,
                ..Attributes::default()
            };
            let mut rest = &bytes[..];
            let read =
                |buffer: &mut [u8]| -> Result<usize, DiskError> { Ok(rest.read(buffer).unwrap()) };
            assert!(staging.stage_file(path, metadata, read).unwrap());
        }
        staging
    }

    /// The outcome for each message and each greeting.
    fn restore(&self, files: &Files, replaces: bool) -> BTreeMap<String, ImportOutcome> {
        let mut outcomes = BTreeMap::new();
        let report = |path: &Path, _: ItemKind, outcome| {
            outcomes.insert(path.display().to_string(), outcome);
        };
        self.stage(files).commit(replaces, || true, report).unwrap();
        let own = fs::read_dir(self.root()).unwrap().flatten();
        let own = own.filter(|entry| entry.file_name().to_string_lossy().starts_with("pbx-ha"));
        assert_eq!(own.count(), 0, "nothing is left of the archive");
        outcomes
    }

    /// IDs of a folder's messages, each with its own audio file beside it, in order.
    fn messages(&self, folder: &str) -> Vec<String> {
        let files = fs::read_dir(self.root().join(folder)).into_iter().flatten();
        let mut texts: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
        texts.retain(|path| path.extension().is_some_and(|kind| kind == "txt"));
        texts.sort();
        let id = |path: &PathBuf| {
            let text = fs::read_to_string(path).unwrap();
            let id = text.split("msg_id=").nth(1).unwrap().trim();
            let audio = fs::read_to_string(path.with_extension("wav")).unwrap();
            assert_eq!(audio, format!("sound of {id}"));
            format!("{} {id}", path.file_stem().unwrap().display())
        };
        texts.iter().map(id).collect()
    }
}

#[test]
fn a_mailbox_comes_back_on_an_empty_disk() {
    let (old, new) = (Node::new(), Node::new());
    old.leave_message(&format!("{INBOX}/msg0000"), "a");
    old.leave_message(&format!("{INBOX}/msg0001"), "b");
    old.leave_message("default/100/Old/msg0000", "c");
    old.write("default/100/unavail.wav", "hello");
    old.write("default/100/secret.conf", "password=1234");
    old.write("default/100/tmp/half", "being recorded");
    old.write(&format!("{INBOX}/msg0002.wav"), "no text yet");
    old.write("pbx-ha-kept/x/default/100/INBOX/msg0000.txt", "set aside");
    let archive = old.saved(|_| {});
    assert_eq!(archive.len(), 8);
    let outcomes = new.restore(&archive, false);
    assert!(
        outcomes
            .values()
            .all(|outcome| *outcome == ImportOutcome::Restored),
        "{outcomes:?}"
    );
    assert_eq!(outcomes.len(), 5);
    assert_eq!(new.messages(INBOX), ["msg0000 a", "msg0001 b"]);
    assert_eq!(new.messages("default/100/Old"), ["msg0000 c"]);
    assert_eq!(new.saved(|_| {}), archive);
}

#[test]
fn restore_appends_and_overwrites_nothing() {
    let (old, new) = (Node::new(), Node::new());
    old.leave_message(&format!("{INBOX}/msg0000"), "a");
    old.leave_message(&format!("{INBOX}/msg0001"), "b");
    old.write("default/100/unavail.wav", "old greeting");
    old.write("default/100/busy.wav", "busy");
    new.leave_message(&format!("{INBOX}/msg0000"), "new");
    // The user has listened to it since, which moved it.
    new.leave_message("default/100/Old/msg0003", "b");
    new.write("default/100/unavail.gsm", "new greeting");
    let archive = old.saved(|_| {});
    let outcomes = new.restore(&archive, false);
    assert_eq!(new.messages(INBOX), ["msg0000 new", "msg0001 a"]);
    assert_eq!(new.messages("default/100/Old"), ["msg0003 b"]);
    assert_eq!(
        outcomes[&format!("{INBOX}/msg0001.txt")],
        ImportOutcome::Present
    );
    assert!(
        matches!(&outcomes["default/100/unavail.wav"], ImportOutcome::Skipped(why) if why.contains("replace=true"))
    );
    let greeting = |kind: &str| fs::read_to_string(new.root().join("default/100").join(kind));
    assert_eq!(greeting("unavail.gsm").unwrap(), "new greeting");
    assert_eq!(greeting("busy.wav").unwrap(), "busy");

    let outcomes = new.restore(&archive, true);
    assert_eq!(
        outcomes[&format!("{INBOX}/msg0000.txt")],
        ImportOutcome::Present
    );
    assert_eq!(new.messages(INBOX).len(), 2, "twice is once");
    assert_eq!(greeting("unavail.wav").unwrap(), "old greeting");
    assert!(
        greeting("unavail.gsm").is_err(),
        "one greeting in two formats"
    );
}

/// A forwarded message keeps its ID, also if an introduction is put in front of it.
#[test]
fn two_recordings_with_one_id_are_two_messages() {
    let (old, new) = (Node::new(), Node::new());
    old.leave_message(&format!("{INBOX}/msg0000"), "a");
    old.leave_message(&format!("{INBOX}/msg0001"), "a");
    old.write(&format!("{INBOX}/msg0001.wav"), "introduction, sound of a");
    let archive = old.saved(|_| {});
    for _ in 0..2 {
        new.restore(&archive, false);
        assert_eq!(new.saved(|_| {}), archive);
    }
}

/// Deleting a message during a backup renumbers the others.
#[test]
fn no_message_is_missed_while_asterisk_renumbers_them() {
    let (old, new) = (Node::new(), Node::new());
    for (number, id) in ["a", "b", "c", "d"].into_iter().enumerate() {
        old.leave_message(&format!("{INBOX}/msg000{number}"), id);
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
            old.leave_message(&format!("{INBOX}/msg0003"), "e");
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
fn demoted_node_restores_nothing() {
    let (old, new) = (Node::new(), Node::new());
    old.leave_message(&format!("{INBOX}/msg0000"), "a");
    let mut outcomes = Vec::new();
    let staging = new.stage(&old.saved(|_| {}));
    staging
        .commit(
            false,
            || false,
            |_, kind, outcome| outcomes.push((kind, outcome)),
        )
        .unwrap();
    assert!(
        matches!(&outcomes[..], [(ItemKind::Message, ImportOutcome::Skipped(why))] if why.contains("serves no more")),
        "{outcomes:?}"
    );
    assert_eq!(new.messages(INBOX), [""; 0]);
}

#[test]
fn aborted_restore_leaves_no_files() {
    let (old, new) = (Node::new(), Node::new());
    old.leave_message(&format!("{INBOX}/msg0000"), "a");
    drop(new.stage(&old.saved(|_| {})));
    assert_eq!(fs::read_dir(new.root()).unwrap().count(), 0);
}

#[test]
fn paths_and_symlinks_cannot_escape() {
    let (new, elsewhere) = (Node::new(), Node::new());
    let mut staging = Staging::begin(new.root()).unwrap();
    for path in [
        "../x/100/a",
        "/default/100/a",
        "pbx-ha-new/100/a",
        "default/100/INBOX/.lock",
    ] {
        let read = |_: &mut [u8]| -> Result<usize, DiskError> { panic!("{path} is read") };
        assert!(
            !staging
                .stage_file(Path::new(path), Attributes::default(), read)
                .unwrap(),
            "{path}"
        );
    }
    new.write("default/100/unavail.wav", "hello");
    std::os::unix::fs::symlink(elsewhere.root(), new.root().join(INBOX)).unwrap();
    let text = format!("{INBOX}/msg0000.txt");
    let outcomes = new.restore(&[(text.clone().into(), b"msg_id=a".to_vec())].into(), true);
    assert!(
        matches!(&outcomes[&text], ImportOutcome::Skipped(_)),
        "{outcomes:?}"
    );
    assert_eq!(fs::read_dir(elsewhere.root()).unwrap().count(), 0);
}

#[test]
fn inaccessible_spool_is_reported() {
    let node = Node::new();
    assert_eq!(why_inaccessible(&node.root()), None);
    fs::remove_dir(node.root()).unwrap();
    assert_eq!(
        why_inaccessible(&node.root()),
        None,
        "nobody has left a message yet"
    );
    let why = why_inaccessible(&node.root().join("voicemail")).unwrap();
    assert!(why.contains("network.mode: Host"), "{why}");
}

#[test]
fn thirteen_thousand_messages_in_three_formats_come_back() {
    let node = Node(tempfile::tempdir_in("/dev/shm").unwrap());
    let message = |number: usize| {
        let stem = format!("default/{}/INBOX/msg{:04}", number / 100, number % 100);
        // Empty files take no memory there.
        ["WAV", "gsm", "wav", "txt"].map(|kind| (format!("{stem}.{kind}").into(), Vec::new()))
    };
    let archive: Files = (0..13_000).flat_map(message).collect();
    node.restore(&archive, false);
    assert_eq!(node.saved(|_| {}).len(), 52_000);
}

/// Asterisk copies a message by hard links.
#[test]
fn two_equal_messages_come_back_as_two() {
    let (old, new) = (Node::new(), Node::new());
    old.leave_message(&format!("{INBOX}/msg0000"), "a");
    for kind in ["wav", "txt"] {
        let path = |name| old.root().join(format!("{INBOX}/{name}.{kind}"));
        fs::hard_link(path("msg0000"), path("msg0001")).unwrap();
    }
    for _ in 0..2 {
        new.restore(&old.saved(|_| {}), false);
        assert_eq!(new.messages(INBOX), ["msg0000 a", "msg0001 a"]);
    }
}

#[test]
fn a_message_of_any_length_is_saved() {
    let node = Node::new();
    node.leave_message(&format!("{INBOX}/msg0000"), "a");
    let audio = fs::File::create(node.root().join(INBOX).join("msg0000.wav"));
    audio.unwrap().set_len(300 << 20).unwrap();
    let mut files = 0;
    let count = |entry: Entry| {
        files += usize::from(matches!(entry.body, EntryBody::File(..)));
        Ok::<_, ()>(())
    };
    save(&node.root(), count).unwrap();
    assert_eq!(files, 2);
}
