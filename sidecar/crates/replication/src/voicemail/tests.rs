//! Two folders, and what is copied from one to the other.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pbx_peer::stream::{Channel, ChannelKey, Listeners, Routes, Service};
use prometheus_client::registry::Registry;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::hear::Hearer;
use super::lamps::Stale;
use super::store::{Book, Store, StoreError};
use super::tell::Teller;
use crate::disk::{Disk, KEPT, has_mark, leave_mark};
use crate::link::Line;
use crate::metrics::ReplicationMetrics;
use crate::status::{Kind, Reporter};
use crate::transfer::{Behind, talk_while_active};

const INBOX: &str = "default/100/INBOX";

/// A node's folder.
struct Node {
    spool: TempDir,
    store: Store,
}

impl Node {
    fn new() -> Self {
        let spool = tempfile::tempdir().unwrap();
        let store = Store::new(spool.path().join("voicemail"));
        Self { spool, store }
    }

    fn path(&self, below: &str) -> PathBuf {
        self.spool.path().join("voicemail").join(below)
    }

    fn write(&self, below: &str, text: &str) {
        write(&self.path(below), text);
    }

    /// A message is its text and its sound.
    fn leave(&self, name: &str, text: &str) {
        self.write(&format!("{INBOX}/{name}.wav"), &format!("sound of {text}"));
        self.write(&format!("{INBOX}/{name}.txt"), text);
    }

    fn remove(&self, name: &str) {
        for kind in ["wav", "txt"] {
            fs::remove_file(self.path(&format!("{INBOX}/{name}.{kind}"))).unwrap();
        }
    }

    fn rename(&self, from: &str, to: &str) {
        for kind in ["wav", "txt"] {
            let path = |name| self.path(&format!("{INBOX}/{name}.{kind}"));
            fs::rename(path(from), path(to)).unwrap();
        }
    }

    /// The mailboxes that an active publishes once they have settled.
    fn told(&mut self) -> Book {
        while self.store.look(true, UNIX_EPOCH).is_unfinished {}
        self.store.book()
    }

    /// Texts of all messages, by name.
    fn messages(&self) -> Vec<String> {
        texts(&self.path(INBOX))
    }

    fn kept(&self) -> Vec<String> {
        let times = fs::read_dir(self.path(KEPT)).into_iter().flatten();
        let folders = times.map(|time| time.unwrap().path().join(INBOX));
        folders.flat_map(|folder| texts(&folder)).collect()
    }
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Each with its own sound beside it.
fn texts(folder: &Path) -> Vec<String> {
    let files = fs::read_dir(folder).into_iter().flatten();
    let paths = files.map(|file| file.unwrap().path());
    let mut texts: Vec<PathBuf> = paths
        .filter(|path| path.extension().unwrap() == "txt")
        .collect();
    texts.sort();
    let text = |path: &PathBuf| {
        let text = fs::read_to_string(path).unwrap();
        let sound = fs::read_to_string(path.with_extension("wav")).unwrap();
        assert_eq!(sound, format!("sound of {text}"), "a message is whole");
        format!("{} {text}", path.file_stem().unwrap().display())
    };
    texts.iter().map(text).collect()
}

/// Simulates a stream. Returns the number of contents sent.
fn copy(active: &mut Node, standby: &mut Node) -> usize {
    let mut sent = 0;
    for mailbox in active.told().values() {
        for index in standby.store.lacks(mailbox).unwrap() {
            let file = &mailbox.files[index];
            let mut content = standby.store.begin(file).unwrap();
            content
                .write(&active.store.part(&mailbox.name, file, 0, 1 << 20))
                .unwrap();
            standby.store.end(content).unwrap();
            sent += 1;
        }
        standby.store.place(mailbox).unwrap();
    }
    sent
}

#[test]
fn a_standby_has_what_the_active_has() {
    let (mut active, mut standby) = (Node::new(), Node::new());
    active.leave("msg0000", "first");
    active.leave("msg0001", "second");
    active.write("default/100/unavail.wav", "hello");
    active.write("default/100/tmp/Ab12", "half a message");
    assert_eq!(copy(&mut active, &mut standby), 5);
    assert_eq!(standby.messages(), ["msg0000 first", "msg0001 second"]);
    assert!(standby.path("default/100/unavail.wav").exists());
    assert!(!standby.path("default/100/tmp").exists());
    assert_eq!(standby.store.messages(), 2);
    let modified = |node: &Node| {
        fs::metadata(node.path("default/100/unavail.wav"))
            .unwrap()
            .modified()
            .unwrap()
    };
    assert_eq!(modified(&active), modified(&standby));
    assert_eq!(copy(&mut active, &mut standby), 0, "nothing is sent twice");
}

#[test]
fn a_deleted_message_is_gone_and_the_renumbered_one_is_not_sent() {
    let (mut active, mut standby) = (Node::new(), Node::new());
    active.leave("msg0000", "first");
    active.leave("msg0001", "second");
    copy(&mut active, &mut standby);
    active.remove("msg0000");
    active.rename("msg0001", "msg0000");
    assert_eq!(copy(&mut active, &mut standby), 0);
    assert_eq!(standby.messages(), ["msg0000 second"]);
    assert_eq!(standby.kept(), [""; 0]);
}

#[test]
fn an_heir_without_a_message_deletes_it_nowhere() {
    let (mut heir, mut returning) = (Node::new(), Node::new());
    returning.leave("msg0000", "left just before the crash");
    heir.leave("msg0000", "left after it");
    assert_eq!(copy(&mut heir, &mut returning), 2);
    assert_eq!(returning.messages(), ["msg0000 left after it"]);
    assert_eq!(returning.kept(), ["msg0000 left just before the crash"]);
    let empty = Node::new();
    fs::create_dir_all(empty.path("default/100")).unwrap();
    heir = empty;
    copy(&mut heir, &mut returning);
    assert_eq!(
        returning.kept().len(),
        2,
        "an empty folder deletes nothing either"
    );
}

#[test]
fn an_heir_knows_what_the_active_before_it_deleted() {
    let (mut first, mut second, mut away) = (Node::new(), Node::new(), Node::new());
    first.leave("msg0000", "deleted while one node was away");
    copy(&mut first, &mut second);
    copy(&mut first, &mut away);
    first.remove("msg0000");
    copy(&mut first, &mut second);
    copy(&mut second, &mut away);
    assert_eq!(away.messages(), [""; 0]);
    assert_eq!(away.kept(), [""; 0]);
}

#[test]
fn a_change_while_another_node_served_is_no_deletion() {
    let (mut node, mut other) = (Node::new(), Node::new());
    node.leave("msg0000", "first");
    copy(&mut node, &mut other);
    node.store.look(false, UNIX_EPOCH);
    node.remove("msg0000");
    copy(&mut node, &mut other);
    assert_eq!(other.kept(), ["msg0000 first"]);
}

#[test]
fn symbolic_links_are_not_followed() {
    let (mut active, mut standby, elsewhere) = (Node::new(), Node::new(), Node::new());
    elsewhere.leave("msg0000", "not voicemail");
    active.leave("msg0000", "first");
    symlink(elsewhere.path("default"), active.path("device")).unwrap();
    symlink(elsewhere.path("default/100"), active.path("default/200")).unwrap();
    symlink(elsewhere.path(INBOX), active.path("default/100/Old")).unwrap();
    let file = format!("{INBOX}/msg0000.txt");
    symlink(elsewhere.path(&file), active.path("default/100/greet.wav")).unwrap();
    assert_eq!(copy(&mut active, &mut standby), 2);
    fs::remove_dir_all(standby.path("default")).unwrap();
    symlink(elsewhere.path("default"), standby.path("default")).unwrap();
    active.leave("msg0000", "changed");
    let told = active.told();
    let mailbox = told.values().next().unwrap();
    let placed = standby
        .store
        .lacks(mailbox)
        .map(drop)
        .and_then(|()| standby.store.place(mailbox).map(drop));
    assert!(matches!(placed, Err(StoreError::Disk { .. })), "{placed:?}");
    assert_eq!(elsewhere.messages(), ["msg0000 not voicemail"]);
}

#[test]
fn locks_of_a_dead_asterisk_go_and_those_of_a_living_one_stay() {
    let mut node = Node::new();
    node.leave("msg0000", "first");
    let lock = node.path(&format!("{INBOX}/.lock"));
    fs::write(&lock, "").unwrap();
    node.store.look(true, UNIX_EPOCH);
    assert!(lock.exists());
    node.store
        .look(false, SystemTime::now() + Duration::from_millis(20));
    assert!(!lock.exists());
}

#[test]
fn a_shared_folder_is_found_out() {
    let (one, other) = (Node::new(), Node::new());
    let has = |node: &Node, mark| has_mark(&node.store.root, 2, mark);
    leave_mark(&one.store.root, 2, "1234").unwrap();
    assert!(has(&one, "1234"));
    assert!(!has(&one, "1235") && !has(&other, "1234"));
}

/// An active in seat 0, and the folder of its peer in seat 1, over a real stream.
#[tokio::test]
async fn a_message_and_its_deletion_go_over_the_stream() {
    let (mut active, standby) = (Node::new(), Node::new());
    let long = "x".repeat(300_000);
    active.leave("msg0000", &long);
    let folder = |node: &Node| Disk::start("voicemail", Store::new(node.path(""))).unwrap();
    let mut routes = Routes::default();
    let (role, is_active) = watch::channel(false);
    let (stale, mut lamps) = mpsc::channel(8);
    let offer = |book| super::Offer {
        book,
        is_complete: true,
    };
    let hearer = Hearer {
        progress: Reporter::new(&watch::Sender::default(), Kind::Voicemail),
        disk: folder(&standby),
        is_active,
        stale,
        metrics: ReplicationMetrics::new(&mut Registry::default()).voicemail,
    };
    tokio::spawn(hearer.run(routes.take(Service::Voicemail)));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (_keys, keys) = watch::channel(vec![ChannelKey::new([7; 32])]);
    let listeners = Listeners::new(keys.clone(), 1, routes, |_| {});
    tokio::spawn(async move { listeners.serve(listener).await });
    let (_addresses, addresses) = watch::channel(vec![vec![], vec![address]]);
    let (book, to_tell) = watch::channel(offer(active.told()));
    let (_serves, serves) = watch::channel(true);
    let teller = Teller {
        line: Line {
            channel: Channel::new(keys, 0, addresses),
            service: Service::Voicemail,
            seat: 1,
        },
        own: 0,
        book: to_tell,
        disk: folder(&active),
        behind: Behind::default(),
    };
    let to = (1, Service::Voicemail);
    tokio::spawn(talk_while_active(teller, serves, Behind::default(), to));
    let mut placed = async || {
        timeout(Duration::from_secs(20), lamps.recv())
            .await
            .unwrap()
    };
    let is_it = |stale: Option<Stale>| matches!(stale, Some(Stale::One(name)) if name == "default/100".into());
    assert!(is_it(placed().await));
    assert_eq!(standby.messages(), [format!("msg0000 {long}")]);
    active.remove("msg0000");
    active.leave("msg0000", "second");
    book.send_replace(offer(active.told()));
    assert!(is_it(placed().await));
    assert_eq!(standby.messages(), ["msg0000 second"]);
    assert_eq!(standby.kept(), [""; 0]);
    role.send_replace(true);
    active.leave("msg0001", "third");
    book.send_replace(offer(active.told()));
    let more = timeout(Duration::from_millis(500), lamps.recv()).await;
    assert!(more.is_err(), "a node that serves takes nothing");
}
