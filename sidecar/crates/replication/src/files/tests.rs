//! Two nodes' folders, and what is replicated from one to the other.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pbx_crds::copies::CopyLevel;
use pbx_peer::stream::{Dialer, Listeners, Routes, Service, StreamKey};
use pbx_support::clock::now;
use prometheus_client::registry::Registry;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch as watch_channel;

use super::inotify::Inotify;
use super::listing::{FileEntry, FileVersion, FolderFiles};
use super::receiver::FileReceiver;
use super::sender::FileSender;
use super::store::{FilesError, Root, Store};
use crate::disk::{DiskThread, KEPT_DIR, RawPath};
use crate::link::PeerLink;
use crate::metrics::ReplicationMetrics;
use crate::status::{DataKind, ProgressReporter};
use crate::transfer::{PeerLag, replicate_while_active};

pub fn file(name: &str, bytes: u64) -> FileEntry {
    let state = FileVersion {
        bytes,
        ..FileVersion::default()
    };
    let name = name.into();
    FileEntry { name, state }
}

/// The files of a folder.
pub fn names(files: &[(&str, u64)]) -> FolderFiles {
    let files = files.iter().map(|(name, bytes)| file(name, *bytes));
    files.map(|file| (file.name, file.state)).collect()
}

/// A node's spool, with one folder that is replicated.
struct Node {
    spool: TempDir,
    store: Store,
}

impl Node {
    fn new(is_active: bool) -> Self {
        let spool = tempfile::tempdir().unwrap();
        let root = Root {
            name: "/spool/monitor".into(),
            path: spool.path().join("monitor"),
        };
        let mut store = Store::new(vec![root], Inotify::new().ok());
        store.on_role_change(is_active);
        Self { spool, store }
    }

    fn path(&self, relative: impl AsRef<Path>) -> PathBuf {
        self.spool.path().join("monitor").join(relative)
    }

    fn write(&self, relative: &str, text: &str) {
        let path = self.path(relative);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// All files and what is in them, without the sidecar's own.
    fn files(&self) -> Vec<(String, String)> {
        files_in(&self.path(""), &["pbx-ha-"])
    }

    /// The files that were set aside, without the times in their paths.
    fn kept(&self) -> Vec<(String, String)> {
        let times = fs::read_dir(self.path(KEPT_DIR)).into_iter().flatten();
        times
            .flat_map(|time| files_in(&time.unwrap().path(), &[]))
            .collect()
    }
}

fn files_in(root: &Path, without: &[&str]) -> Vec<(String, String)> {
    let (mut files, mut folders) = (Vec::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten() {
            let path = entry.unwrap().path();
            let name = path.strip_prefix(root).unwrap().display().to_string();
            if without.iter().any(|own| name.starts_with(own)) {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else {
                files.push((
                    name,
                    String::from_utf8_lossy(&fs::read(path).unwrap()).into(),
                ));
            }
        }
    }
    files.sort();
    files
}

fn pairs(files: &[(&str, &str)]) -> Vec<(String, String)> {
    let pair = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
    files.iter().map(pair).collect()
}

/// Simulates a stream to a new peer. Returns the number of files sent.
fn replicate(active: &mut Node, standby: &mut Node) -> Result<usize, FilesError> {
    active.store.scan();
    let mut position = active.store.index.cursor(vec!["/spool/monitor".into()]);
    standby.store.accepted_folders(&[], 0, "");
    let mut sent = 0;
    while let Some(listing) = active.store.index.next(&mut position) {
        for (index, has_basis) in standby.store.apply_listing(&listing)?.files {
            let file = &listing.files[index];
            let mut outgoing = active.store.open_outgoing(&listing.folder, file).unwrap();
            let mut incoming =
                standby
                    .store
                    .begin_incoming(listing.folder.clone(), file.clone(), has_basis)?;
            while outgoing.has_more() {
                let signature = incoming.signature();
                incoming.write(&outgoing.next_chunk(&signature).unwrap())?;
            }
            standby
                .store
                .commit(incoming, &outgoing.finish().unwrap())?;
            sent += 1;
        }
    }
    Ok(sent)
}

#[test]
fn files_are_replicated_once() {
    let (mut active, mut standby) = (Node::new(true), Node::new(false));
    active.write("a.wav", "first");
    active.write("2026/12/b.wav", "second");
    active.write("empty", "");
    let odd = Path::new(std::ffi::OsStr::from_bytes(b"B\xfcro.wav"));
    fs::write(active.path(odd), "in Latin-1").unwrap();
    assert_eq!(replicate(&mut active, &mut standby).unwrap(), 4);
    assert_eq!(standby.files(), active.files());
    let modified = |node: &Node| fs::metadata(node.path(odd)).unwrap().modified().unwrap();
    assert_eq!(modified(&active), modified(&standby));
    assert_eq!(standby.store.index.count(), 4);
    assert_eq!(replicate(&mut active, &mut standby).unwrap(), 0);
    active.write("a.wav", "first, and more");
    assert_eq!(replicate(&mut active, &mut standby).unwrap(), 1);
    assert_eq!(standby.files(), active.files());
    assert_eq!(standby.kept(), []);
}

#[test]
fn a_deleted_file_and_a_deleted_folder_are_gone() {
    let (mut active, mut standby) = (Node::new(true), Node::new(false));
    active.write("a.wav", "first");
    active.write("2025/b.wav", "second");
    active.write("c.wav", "third");
    replicate(&mut active, &mut standby).unwrap();
    // Two scans: one by inotify, one without it.
    fs::remove_file(active.path("a.wav")).unwrap();
    assert!(!active.store.process_inotify_events());
    fs::remove_dir_all(active.path("2025")).unwrap();
    assert_eq!(replicate(&mut active, &mut standby).unwrap(), 0);
    assert_eq!(standby.files(), pairs(&[("c.wav", "third")]));
    assert_eq!(standby.kept(), []);
    assert!(!standby.path("2025").exists());
}

#[test]
fn files_unknown_to_successor_are_kept() {
    let (mut successor, mut returning) = (Node::new(true), Node::new(true));
    returning.write("a.wav", "recorded just before the crash");
    returning.write("greeting.wav", "old");
    returning.write("same.wav", "same");
    let running = returning.path("cut.wav");
    let mut recorder = fs::File::create(&running).unwrap();
    std::io::Write::write_all(&mut recorder, b"half a").unwrap();
    returning.store.scan();
    assert_eq!(returning.store.index.count(), 3, "one is being written");
    returning.store.on_asterisk_exit();
    drop(recorder);
    returning.store.on_role_change(false);
    successor.write("greeting.wav", "new");
    successor.write("same.wav", "same");
    replicate(&mut successor, &mut returning).unwrap();
    let all = [
        ("a.wav", "recorded just before the crash"),
        ("greeting.wav", "new"),
        ("same.wav", "same"),
    ];
    assert_eq!(returning.files(), pairs(&all));
    let mut kept = returning.kept();
    kept.sort();
    let aside = [("cut.wav", "half a"), ("greeting.wav", "old")];
    assert_eq!(kept, pairs(&aside));
    let times = fs::read_dir(returning.path(KEPT_DIR)).unwrap();
    let cut_off = times
        .map(|time| time.unwrap().path())
        .find(|path| path.to_string_lossy().ends_with("-cut-off"));
    assert!(cut_off.unwrap().join("cut.wav").exists());
    // A volume that is missing at the successor.
    fs::remove_dir_all(successor.path("")).unwrap();
    replicate(&mut successor, &mut returning).unwrap();
    assert_eq!(returning.files().len(), 3);
}

#[test]
fn file_is_listed_only_after_its_writer_closes_it() {
    let mut active = Node::new(true);
    active.store.scan();
    let recorder = fs::File::create(active.path("a.wav")).unwrap();
    assert!(!active.store.process_inotify_events());
    assert_eq!(active.store.index.count(), 0);
    drop(recorder);
    assert!(!active.store.process_inotify_events());
    assert_eq!(active.store.index.count(), 1);
}

#[test]
fn symbolic_links_are_not_followed() {
    let (mut active, mut standby, elsewhere) =
        (Node::new(true), Node::new(false), Node::new(false));
    elsewhere.write("secret", "x");
    active.write("2026/a.wav", "first");
    symlink(elsewhere.path(""), active.path("folder")).unwrap();
    symlink(elsewhere.path("secret"), active.path("file")).unwrap();
    assert_eq!(replicate(&mut active, &mut standby).unwrap(), 1);
    fs::remove_dir_all(standby.path("2026")).unwrap();
    symlink(elsewhere.path(""), standby.path("2026")).unwrap();
    let result = replicate(&mut active, &mut standby);
    assert!(matches!(result, Err(FilesError::Disk(_))), "{result:?}");
    assert_eq!(elsewhere.files(), pairs(&[("secret", "x")]));
}

#[test]
fn a_peer_reaches_no_other_folder() {
    let mut standby = Node::new(false);
    for folder in ["/etc", "/spool/monitor/../x", "/spool/monitorx"] {
        let result = standby
            .store
            .begin_incoming(folder.into(), file("a", 1), false);
        assert!(
            matches!(result, Err(FilesError::UnknownFolder(_))),
            "{folder}"
        );
    }
    for name in ["../a", "/a", "a/b", ""] {
        let folder = RawPath::from("/spool/monitor");
        let result = standby.store.begin_incoming(folder, file(name, 1), false);
        assert!(matches!(result, Err(FilesError::InvalidPath)), "{name}");
    }
    assert_eq!(standby.store.accepted_folders(&["/etc".into()], 0, ""), []);
}

/// An active in seat 0, and the folder of its peer in seat 1, over a real stream.
#[tokio::test]
async fn files_changes_and_deletions_go_over_the_stream() {
    let (active, standby) = (Node::new(true), Node::new(false));
    let long = "0123456789".repeat(40_000);
    active.write("a.wav", &long);
    active.write("b.wav", "second");
    let disk = |node: Node| (DiskThread::start("files", node.store).unwrap(), node.spool);
    let ((to, to_spool), (from, from_spool)) = (disk(standby), disk(active));
    let mut routes = Routes::default();
    let metrics = ReplicationMetrics::new(&mut Registry::default()).files;
    let replication = watch_channel::Sender::default();
    let receiver = FileReceiver {
        progress: ProgressReporter::new(&replication, DataKind::Files),
        disk: to,
        metrics: metrics.clone(),
    };
    tokio::spawn(receiver.run(routes.subscribe(Service::Files)));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (_keys, keys) = watch_channel::channel(vec![StreamKey::new([7; 32])]);
    let listeners = Listeners::new(keys.clone(), 1, routes, |_| {});
    tokio::spawn(async move { listeners.serve(listener).await });
    let (_addresses, addresses) = watch_channel::channel(vec![vec![], vec![address]]);
    let (scans, scans_rx) = watch_channel::channel(0);
    let (_active_tx, is_active) = watch_channel::channel(true);
    let lag = PeerLag::default();
    let sender = FileSender {
        link: PeerLink {
            dialer: Dialer::new(keys, 0, addresses),
            service: Service::Files,
            seat: 1,
        },
        own_seat: 0,
        scans: scans_rx,
        disk: from.clone(),
        lag: lag.clone(),
        metrics: metrics.clone(),
        is_old_release: false,
    };
    let to = (1, Service::Files);
    tokio::spawn(replicate_while_active(sender, is_active, lag, to));
    // The epoch is raised while the stream opens, so the index is empty until the next scan.
    scans.send_replace(1);
    tokio::task::yield_now().await;
    scans.send_replace(0);
    tokio::time::sleep(Duration::from_millis(300)).await;
    let level = replication.borrow().status(now())[DataKind::Files as usize].level;
    assert_eq!(level, CopyLevel::CatchingUp);
    let files = |spool: &TempDir| files_in(&spool.path().join("monitor"), &["pbx-ha-"]);
    let wait_until_synced = async || {
        from.run(Store::scan).await;
        scans.send_modify(|scans| *scans += 1);
        for _ in 0..400 {
            if files(&to_spool) == files(&from_spool) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        panic!("{:?}", files(&to_spool).iter().map(|(name, _)| name));
    };
    wait_until_synced().await;
    assert!(metrics.sent.get() < 100_000, "it is compressed");
    let path = |name: &str| from_spool.path().join("monitor").join(name);
    let sent = metrics.sent.get();
    fs::write(path("a.wav"), format!("{long}and more")).unwrap();
    fs::remove_file(path("b.wav")).unwrap();
    wait_until_synced().await;
    assert!(
        metrics.sent.get() - sent < 1000,
        "only what changed is sent"
    );
    assert_eq!(
        files_in(&to_spool.path().join("monitor").join(KEPT_DIR), &[]),
        []
    );
}
