//! Two folders, and what is replicated from one to the other.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pbx_peer::stream::{Dialer, Listeners, Routes, Service, StreamKey};
use prometheus_client::registry::Registry;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::mwi::MwiRefresh;
use super::receiver::MailboxReceiver;
use super::sender::MailboxSender;
use super::store::{Mailboxes, Store, StoreError};
use crate::disk::{DiskThread, KEPT_DIR, has_marker, write_marker};
use crate::link::PeerLink;
use crate::metrics::ReplicationMetrics;
use crate::status::{DataKind, ProgressReporter};
use crate::transfer::{PeerLag, replicate_while_active};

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

    fn path(&self, relative: &str) -> PathBuf {
        self.spool.path().join("voicemail").join(relative)
    }

    fn write(&self, relative: &str, text: &str) {
        write(&self.path(relative), text);
    }

    /// A message is its text and its audio.
    fn leave_message(&self, name: &str, text: &str) {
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
    fn publish(&mut self) -> Mailboxes {
        while self.store.scan(true, UNIX_EPOCH).is_unfinished {}
        self.store.published()
    }

    /// Texts of all messages, by name.
    fn messages(&self) -> Vec<String> {
        texts(&self.path(INBOX))
    }

    fn kept(&self) -> Vec<String> {
        let times = fs::read_dir(self.path(KEPT_DIR)).into_iter().flatten();
        let folders = times.map(|time| time.unwrap().path().join(INBOX));
        folders.flat_map(|folder| texts(&folder)).collect()
    }
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Each with its own audio file beside it.
fn texts(folder: &Path) -> Vec<String> {
    let files = fs::read_dir(folder).into_iter().flatten();
    let paths = files.map(|file| file.unwrap().path());
    let mut texts: Vec<PathBuf> = paths
        .filter(|path| path.extension().unwrap() == "txt")
        .collect();
    texts.sort();
    let text = |path: &PathBuf| {
        let text = fs::read_to_string(path).unwrap();
        let audio = fs::read_to_string(path.with_extension("wav")).unwrap();
        assert_eq!(audio, format!("sound of {text}"), "a message is complete");
        format!("{} {text}", path.file_stem().unwrap().display())
    };
    texts.iter().map(text).collect()
}

/// Simulates a stream. Returns the number of contents sent.
fn replicate(active: &mut Node, standby: &mut Node) -> usize {
    let mut sent = 0;
    for mailbox in active.publish().values() {
        for index in standby.store.missing_files(mailbox).unwrap() {
            let file = &mailbox.files[index];
            let mut content = standby.store.begin_file(file).unwrap();
            content
                .write(&active.store.read_chunk(&mailbox.name, file, 0, 1 << 20))
                .unwrap();
            standby.store.finish_file(content).unwrap();
            sent += 1;
        }
        standby.store.apply(mailbox).unwrap();
    }
    sent
}

#[test]
fn mailbox_is_replicated_once() {
    let (mut active, mut standby) = (Node::new(), Node::new());
    active.leave_message("msg0000", "first");
    active.leave_message("msg0001", "second");
    active.write("default/100/unavail.wav", "hello");
    active.write("default/100/tmp/Ab12", "half a message");
    assert_eq!(replicate(&mut active, &mut standby), 5);
    assert_eq!(standby.messages(), ["msg0000 first", "msg0001 second"]);
    assert!(standby.path("default/100/unavail.wav").exists());
    assert!(!standby.path("default/100/tmp").exists());
    assert_eq!(standby.store.message_count(), 2);
    let modified = |node: &Node| {
        fs::metadata(node.path("default/100/unavail.wav"))
            .unwrap()
            .modified()
            .unwrap()
    };
    assert_eq!(modified(&active), modified(&standby));
    assert_eq!(
        replicate(&mut active, &mut standby),
        0,
        "nothing is sent twice"
    );
}

#[test]
fn a_deleted_message_is_gone_and_the_renumbered_one_is_not_sent() {
    let (mut active, mut standby) = (Node::new(), Node::new());
    active.leave_message("msg0000", "first");
    active.leave_message("msg0001", "second");
    replicate(&mut active, &mut standby);
    active.remove("msg0000");
    active.rename("msg0001", "msg0000");
    assert_eq!(replicate(&mut active, &mut standby), 0);
    assert_eq!(standby.messages(), ["msg0000 second"]);
    assert_eq!(standby.kept(), [""; 0]);
}

#[test]
fn message_unknown_to_successor_is_set_aside() {
    let (mut successor, mut returning) = (Node::new(), Node::new());
    returning.leave_message("msg0000", "left just before the crash");
    successor.leave_message("msg0000", "left after it");
    assert_eq!(replicate(&mut successor, &mut returning), 2);
    assert_eq!(returning.messages(), ["msg0000 left after it"]);
    assert_eq!(returning.kept(), ["msg0000 left just before the crash"]);
    let empty = Node::new();
    fs::create_dir_all(empty.path("default/100")).unwrap();
    successor = empty;
    replicate(&mut successor, &mut returning);
    assert_eq!(
        returning.kept().len(),
        2,
        "an empty folder deletes nothing either"
    );
}

#[test]
fn successor_propagates_previous_actives_deletions() {
    let (mut first, mut second, mut away) = (Node::new(), Node::new(), Node::new());
    first.leave_message("msg0000", "deleted while one node was away");
    replicate(&mut first, &mut second);
    replicate(&mut first, &mut away);
    first.remove("msg0000");
    replicate(&mut first, &mut second);
    replicate(&mut second, &mut away);
    assert_eq!(away.messages(), [""; 0]);
    assert_eq!(away.kept(), [""; 0]);
}

#[test]
fn a_change_while_another_node_served_is_no_deletion() {
    let (mut node, mut other) = (Node::new(), Node::new());
    node.leave_message("msg0000", "first");
    replicate(&mut node, &mut other);
    node.store.scan(false, UNIX_EPOCH);
    node.remove("msg0000");
    replicate(&mut node, &mut other);
    assert_eq!(other.kept(), ["msg0000 first"]);
}

#[test]
fn symbolic_links_are_not_followed() {
    let (mut active, mut standby, elsewhere) = (Node::new(), Node::new(), Node::new());
    elsewhere.leave_message("msg0000", "not voicemail");
    active.leave_message("msg0000", "first");
    symlink(elsewhere.path("default"), active.path("device")).unwrap();
    symlink(elsewhere.path("default/100"), active.path("default/200")).unwrap();
    symlink(elsewhere.path(INBOX), active.path("default/100/Old")).unwrap();
    let file = format!("{INBOX}/msg0000.txt");
    symlink(elsewhere.path(&file), active.path("default/100/greet.wav")).unwrap();
    assert_eq!(replicate(&mut active, &mut standby), 2);
    fs::remove_dir_all(standby.path("default")).unwrap();
    symlink(elsewhere.path("default"), standby.path("default")).unwrap();
    active.leave_message("msg0000", "changed");
    let published = active.publish();
    let mailbox = published.values().next().unwrap();
    let applied = standby
        .store
        .missing_files(mailbox)
        .map(drop)
        .and_then(|()| standby.store.apply(mailbox).map(drop));
    assert!(
        matches!(applied, Err(StoreError::Disk { .. })),
        "{applied:?}"
    );
    assert_eq!(elsewhere.messages(), ["msg0000 not voicemail"]);
}

#[test]
fn only_stale_locks_are_removed() {
    let mut node = Node::new();
    node.leave_message("msg0000", "first");
    let lock = node.path(&format!("{INBOX}/.lock"));
    fs::write(&lock, "").unwrap();
    node.store.scan(true, UNIX_EPOCH);
    assert!(lock.exists());
    node.store
        .scan(false, SystemTime::now() + Duration::from_millis(20));
    assert!(!lock.exists());
}

#[test]
fn shared_volume_is_detected() {
    let (one, other) = (Node::new(), Node::new());
    let has = |node: &Node, marker| has_marker(&node.store.root, 2, marker);
    write_marker(&one.store.root, 2, "1234").unwrap();
    assert!(has(&one, "1234"));
    assert!(!has(&one, "1235") && !has(&other, "1234"));
}

/// An active in seat 0, and the folder of its peer in seat 1, over a real stream.
#[tokio::test]
async fn a_message_and_its_deletion_go_over_the_stream() {
    let (mut active, standby) = (Node::new(), Node::new());
    let long = "x".repeat(300_000);
    active.leave_message("msg0000", &long);
    let folder = |node: &Node| DiskThread::start("voicemail", Store::new(node.path(""))).unwrap();
    let mut routes = Routes::default();
    let (role, is_active) = watch::channel(false);
    let (mwi_refresh, mut mwi_rx) = mpsc::channel(8);
    let offer = |mailboxes| super::Offer {
        mailboxes,
        is_complete: true,
    };
    let receiver = MailboxReceiver {
        progress: ProgressReporter::new(&watch::Sender::default(), DataKind::Voicemail),
        disk: folder(&standby),
        is_active,
        mwi_refresh,
        metrics: ReplicationMetrics::new(&mut Registry::default()).voicemail,
    };
    tokio::spawn(receiver.run(routes.subscribe(Service::Voicemail)));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (_keys, keys) = watch::channel(vec![StreamKey::new([7; 32])]);
    let listeners = Listeners::new(keys.clone(), 1, routes, |_| {});
    tokio::spawn(async move { listeners.serve(listener).await });
    let (_addresses, addresses) = watch::channel(vec![vec![], vec![address]]);
    let (mailboxes, offer_rx) = watch::channel(offer(active.publish()));
    let (_active_tx, active_rx) = watch::channel(true);
    let sender = MailboxSender {
        link: PeerLink {
            dialer: Dialer::new(keys, 0, addresses),
            service: Service::Voicemail,
            seat: 1,
        },
        own_seat: 0,
        offer: offer_rx,
        disk: folder(&active),
        lag: PeerLag::default(),
    };
    let to = (1, Service::Voicemail);
    tokio::spawn(replicate_while_active(
        sender,
        active_rx,
        PeerLag::default(),
        to,
    ));
    let mut applied = async || {
        timeout(Duration::from_secs(20), mwi_rx.recv())
            .await
            .unwrap()
    };
    let is_expected_mailbox = |mwi_refresh: Option<MwiRefresh>| matches!(mwi_refresh, Some(MwiRefresh::Mailbox(name)) if name == "default/100".into());
    assert!(is_expected_mailbox(applied().await));
    assert_eq!(standby.messages(), [format!("msg0000 {long}")]);
    active.remove("msg0000");
    active.leave_message("msg0000", "second");
    mailboxes.send_replace(offer(active.publish()));
    assert!(is_expected_mailbox(applied().await));
    assert_eq!(standby.messages(), ["msg0000 second"]);
    assert_eq!(standby.kept(), [""; 0]);
    role.send_replace(true);
    active.leave_message("msg0001", "third");
    mailboxes.send_replace(offer(active.publish()));
    let more = timeout(Duration::from_millis(500), mwi_rx.recv()).await;
    assert!(more.is_err(), "a node that serves takes nothing");
}
