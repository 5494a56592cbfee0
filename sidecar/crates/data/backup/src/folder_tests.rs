//! Tests of folders, links and the trash, from one node's disk through an archive to another's.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use futures::StreamExt as _;
use pbx_crds::copied_folders::{CALL_FILES, VOICEMAIL};
use pbx_replication::trash::{Selection, Trash};
use tempfile::TempDir;

use super::archive_reader::ArchiveError;
use super::archive_writer::{ArchiveWriter, ChunkSender};
use super::entry::{Entry, EntryBody};
use super::folder_export;
use super::folder_import::FolderImport;
use super::folders::Folder;
use super::folders::{Folders, parse_include};
use super::format::{Manifest, SPOOL_DIR};
use super::from_trash::write_items;
use super::report::{RestoreCounts, RestoreReport};
use super::staged_archive::{Scope, StagedArchive, Targets};
use super::tests::MANIFEST;
use crate::voicemail::export;
use crate::voicemail::import::Staging;

const MOH: &str = "/var/lib/asterisk/moh";
const MONITOR: &str = "/var/spool/asterisk/monitor";
const AGI: &str = "/var/lib/asterisk/agi-bin";

fn archive(fill: impl FnOnce(&mut ArchiveWriter) -> io::Result<()> + Send) -> Vec<u8> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().build().unwrap();
    let (sender, chunks) = runtime.block_on(async { ChunkSender::new() });
    let manifest = Manifest::read(MANIFEST.as_bytes()).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || sender.write_archive(&manifest, fill));
        let chunks = chunks.into_stream().map(Result::unwrap);
        runtime.block_on(chunks.collect::<Vec<_>>()).concat()
    })
}

fn counts(counts: RestoreCounts) -> [usize; 3] {
    [counts.restored, counts.present, counts.left]
}

fn left(report: &RestoreReport) -> Vec<&str> {
    let mut names: Vec<&str> = report.left.iter().map(|item| &*item.what).collect();
    names.sort_unstable();
    names
}

/// A node's file system.
struct Node(TempDir);

impl Node {
    fn new() -> Self {
        let node = Self(tempfile::tempdir().unwrap());
        fs::create_dir_all(node.path(SPOOL_DIR)).unwrap();
        node
    }

    fn path(&self, seen_as: &str) -> PathBuf {
        self.0.path().join(&seen_as[1..])
    }

    fn prepare(&self, seen_as: &str) -> PathBuf {
        let path = self.path(seen_as);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    fn write(&self, seen_as: &str, text: &str) {
        fs::write(self.prepare(seen_as), text).unwrap();
    }

    fn link(&self, seen_as: &str, target: impl AsRef<Path>) {
        symlink(target, self.prepare(seen_as)).unwrap();
    }

    fn read(&self, seen_as: &str) -> String {
        let path = self.path(seen_as);
        match fs::read_link(&path) {
            Ok(target) => format!("-> {}", target.display()),
            Err(_) => fs::read_to_string(path).unwrap_or_else(|_| "missing".into()),
        }
    }

    fn folders(&self) -> Folders {
        Folders::below(self.0.path(), self.path(SPOOL_DIR), &[AGI.into()])
    }

    fn save(&self, include: &str) -> Vec<u8> {
        let include = parse_include(include).unwrap_or_default();
        archive(|writer| {
            export::save(&self.path(VOICEMAIL), |entry| writer.add_entry(entry))?;
            let folders = self.folders().select(&include).unwrap().into_iter();
            let (large, small): (Vec<_>, Vec<_>) = folders.partition(Folder::is_large);
            folder_export::for_each_entry(&small, |entry| writer.add_entry(entry))?;
            writer.begin_large_folders()?;
            folder_export::for_each_entry(&large, |entry| writer.add_entry(entry))
        })
    }

    fn stage(&self, archive: &[u8], replaces: bool) -> StagedArchive {
        self.stage_part(archive, replaces, Scope::All).unwrap()
    }

    fn stage_part(
        &self,
        archive: &[u8],
        replaces: bool,
        scope: Scope,
    ) -> Result<StagedArchive, ArchiveError> {
        let targets = Targets {
            voicemail: Staging::begin(self.path(VOICEMAIL)).unwrap(),
            folders: FolderImport::begin(&self.folders().replicated, replaces).unwrap(),
        };
        StagedArchive::read(archive, Ok(targets), scope)
    }

    fn restore(&self, archive: &[u8], replaces: bool) -> RestoreReport {
        self.stage(archive, replaces)
            .commit_files(replaces, || true)
    }
}

#[test]
fn small_folders_are_saved_by_default_and_the_others_are_named() {
    let (old, new) = (Node::new(), Node::new());
    let (announcement, script) = (
        "/var/lib/asterisk/sounds/en/custom/a.wav",
        format!("{AGI}/b"),
    );
    let recording = format!("{MONITOR}/2026/c.wav");
    for path in [
        announcement,
        &script,
        &recording,
        "/var/spool/asterisk/meetme/d.wav",
    ] {
        old.write(path, path);
    }
    old.write(&format!("{}/a", pbx_replication::trash::FOLDER), "deleted");
    fs::set_permissions(old.path(&script), Permissions::from_mode(0o750)).unwrap();
    let left_out = old.folders().left_out(&old.folders().select(&[]).unwrap());
    let left_out: Vec<&str> = left_out.iter().map(|folder| &*folder.what).collect();
    assert_eq!(left_out, [MONITOR, "/var/spool/asterisk/meetme"]);

    assert_eq!(counts(new.restore(&old.save(""), false).files), [2, 0, 0]);
    assert_eq!(new.read(announcement), announcement);
    let mode = new.path(&script).metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o750);
    assert_eq!(new.read(&recording), "missing");
    for include in ["monitor", "all", MONITOR] {
        let report = Node::new().restore(&old.save(include), false);
        assert_eq!(counts(report.files), [3, 0, 0], "{include}");
    }
    let report = new.restore(&old.save("sounds,meetme"), false);
    assert_eq!(counts(report.files), [0, 2, 1]);
    assert_eq!(left(&report), ["further folders (1 files)"]);
}

#[test]
fn no_name_leads_to_other_folders() {
    for names in [
        "",
        "monitor,",
        "..",
        "a/b",
        "voicemail",
        "outgoing",
        ".x",
        "a b",
        "pbx-ha-trash",
    ] {
        assert_eq!(parse_include(names), None, "{names}");
    }
    let node = Node::new();
    node.write("/etc/a", "");
    for name in ["/etc", "/", "/var/spool/asterisk/monitor/..", "etc"] {
        assert_eq!(node.folders().select(&[name.into()]), Err(name.into()));
    }
}

#[test]
fn a_changed_file_is_replaced_only_on_request() {
    let (old, new, music) = (Node::new(), Node::new(), format!("{MOH}/a.wav"));
    old.write(&music, "old");
    new.write(&music, "new");
    assert_eq!(left(&new.restore(&old.save(""), false)), [&music]);
    assert_eq!(new.read(&music), "new");
    assert_eq!(counts(new.restore(&old.save(""), true).files), [1, 0, 0]);
    assert_eq!(new.read(&music), "old");
    assert_eq!(fs::read_dir(new.path(MOH)).unwrap().count(), 1);
}

#[test]
fn call_records_written_since_the_backup_are_never_replaced() {
    let (node, segment) = (
        Node::new(),
        "/var/spool/asterisk/call-records/2026-12-01/a.v1",
    );
    node.write(segment, "first\n");
    let archive = node.save("all");
    node.write(segment, "first\nsecond\n");
    assert_eq!(counts(node.restore(&archive, true).files), [0, 1, 0]);
    assert_eq!(node.read(segment), "first\nsecond\n");
}

#[test]
fn links_come_back_as_links() {
    let (old, new) = (Node::new(), Node::new());
    old.write("/etc/secret", "secret");
    old.write(&format!("{VOICEMAIL}/default/100/unavail.wav"), "hello");
    let links = [
        (format!("{MOH}/out"), old.path("/etc").display().to_string()),
        (format!("{MOH}/long"), "./long//".repeat(30)),
        (format!("{MOH}/untidy"), "./a//b".into()),
        (
            format!("{VOICEMAIL}/default/100/busy.wav"),
            "unavail.wav".into(),
        ),
        (
            format!("{VOICEMAIL}/device/100"),
            format!("{VOICEMAIL}/default/100"),
        ),
        (format!("{VOICEMAIL}/device/101"), "../default/100".into()),
    ];
    for (path, target) in &links {
        old.link(path, target);
    }
    let report = new.restore(&old.save(""), false);
    assert_eq!(
        [report.files, report.greetings].map(counts),
        [[5, 0, 0], [2, 0, 0]]
    );
    for (path, target) in &links {
        assert_eq!(new.read(path), format!("-> {target}"));
    }
    assert_eq!(counts(new.restore(&old.save(""), false).files), [0, 5, 0]);
}

#[test]
fn nothing_is_written_through_a_link() {
    let node = Node::new();
    node.write("/etc/a", "kept");
    node.link(&format!("{MOH}/present"), node.path("/etc"));
    node.link(&format!("{MOH}/file"), node.path("/etc/a"));
    node.write("/content", "written");
    let archive = archive(|writer| {
        for (link, file) in [
            (format!("{MOH}/staged"), "/a"),
            (format!("{MOH}/twice"), ""),
            (format!("{VOICEMAIL}/default/100/Old"), "/a"),
            (format!("{VOICEMAIL}/other"), ""),
        ] {
            let target = if link.ends_with("twice") {
                "/etc/a"
            } else {
                "/etc"
            };
            let body = EntryBody::Link(node.path(target));
            writer.add_entry(Entry {
                path: link.clone().into(),
                body,
            })?;
            if link.starts_with(MOH) {
                writer.add_entry(
                    Entry::open(&node.path("/content"), (link + file).into()).unwrap(),
                )?;
            }
        }
        [
            format!("{MOH}/present/a"),
            format!("{MOH}/file"),
            format!("{VOICEMAIL}/other/100/a"),
        ]
        .into_iter()
        .try_for_each(|path| {
            writer.add_entry(Entry::open(&node.path("/content"), path.into()).unwrap())
        })
    });
    let report = node.restore(&archive, true);
    assert_eq!(
        left(&report),
        [
            &format!("{MOH}/present/a"),
            &format!("{MOH}/staged/a"),
            "other"
        ]
    );
    assert_eq!(node.read("/etc/a"), "kept");
    assert_eq!(fs::read_dir(node.path("/etc")).unwrap().count(), 1);
    assert_eq!(node.read(&format!("{MOH}/file")), "written");
}

#[test]
fn folders_contexts_and_mailboxes_may_be_links_to_another_disk() {
    let nodes = [Node::new(), Node::new()];
    let linked = [
        MOH.into(),
        format!("{VOICEMAIL}/sales"),
        format!("{VOICEMAIL}/default/100"),
    ];
    let disks = nodes.each_ref().map(|node| {
        linked.each_ref().map(|folder| {
            let disk = tempfile::tempdir_in("/dev/shm").unwrap();
            // This node's Asterisk has another root folder, where an absolute target means something else.
            let up = "../".repeat(node.path(folder).iter().count());
            node.link(folder, format!("{up}{}", disk.path().display()));
            disk
        })
    });
    let files = ["a.wav", "200/unavail.wav", "INBOX/msg0000.txt"];
    for (folder, file) in linked.iter().zip(files) {
        nodes[0].write(&format!("{folder}/{file}"), file);
    }
    let report = nodes[1].restore(&nodes[0].save(""), false);
    assert_eq!(left(&report), [""; 0]);
    for (disk, file) in disks[1].iter().zip(files) {
        assert_eq!(fs::read_to_string(disk.path().join(file)).unwrap(), file);
    }
}

#[test]
fn what_cannot_be_read_is_named_and_the_rest_is_saved() {
    let (old, new) = (Node::new(), Node::new());
    let mailbox = format!("{VOICEMAIL}/default/100");
    let [good, bad] =
        ["good", "bad"].map(|name| [MOH, &mailbox].map(|it| format!("{it}/{name}.wav")));
    for path in good.iter().chain(&bad) {
        old.write(path, "sound");
    }
    for path in &bad {
        fs::set_permissions(old.path(path), Permissions::from_mode(0o000)).unwrap();
    }
    old.link(&format!("{VOICEMAIL}/default/101"), old.path("/unmounted"));
    let archive = std::thread::scope(|scope| {
        let as_user = scope.spawn(|| {
            // Root reads everything. This changes only this thread, and those that it starts.
            let _ = rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(65534));
            old.save("")
        });
        as_user.join().unwrap()
    });
    let report = new.restore(&archive, false);
    assert_eq!(
        left(&report),
        [&bad[0], &bad[1], &format!("{VOICEMAIL}/default/101")]
    );
    assert_eq!(good.map(|path| new.read(&path)), ["sound"; 2]);
}

#[test]
fn a_file_that_shrinks_while_it_is_saved_is_not_restored() {
    let (old, new) = (Node::new(), Node::new());
    let [shrunk, whole] = ["a", "b"].map(|name| format!("{MOH}/{name}.wav"));
    let archive = archive(|writer| {
        for path in [&shrunk, &whole] {
            old.write(path, "sound");
            let entry = Entry::open(&old.path(path), path.into()).unwrap();
            File::create(old.path(&shrunk))?;
            writer.add_entry(entry)?;
        }
        Ok(())
    });
    assert_eq!(left(&new.restore(&archive, false)), [&shrunk]);
    assert_eq!([new.read(&shrunk), new.read(&whole)], ["missing", "sound"]);
}

#[test]
fn the_trash_gives_back_every_message_and_the_last_version_of_the_rest() {
    let (standby, active) = (Node::new(), Node::new());
    let trash = Trash::in_folder(standby.0.path());
    let (inbox, recording) = (
        format!("{VOICEMAIL}/default/100/INBOX"),
        format!("{MONITOR}/a.wav"),
    );
    // The first was restored, and deleted again.
    for version in ["first", "first", "second"] {
        let file = |path: String| {
            standby.write(&path, &format!("msg_id={version}"));
            (standby.path(&path), PathBuf::from(path))
        };
        let message = ["txt", "wav"].map(|kind| file(format!("{inbox}/msg0000.{kind}")));
        trash.discard_files(&message).unwrap();
        trash.discard_files(&[file(recording.clone())]).unwrap();
        trash.discard_keys(&[("/CF/100".into(), version.into())]);
    }
    let archive = archive(|writer| {
        write_items(
            &trash,
            &Selection::default(),
            &standby.path(VOICEMAIL),
            writer,
        )
    });
    let mut staged = active.stage(&archive, false);
    assert_eq!(left(&staged.commit_files(false, || true)), [""; 0]);
    assert_eq!(active.read(&format!("{inbox}/msg0000.wav")), "msg_id=first");
    assert_eq!(
        active.read(&format!("{inbox}/msg0001.wav")),
        "msg_id=second"
    );
    assert_eq!(active.read(&recording), "msg_id=second");
    let values: Vec<&str> = staged.keys.iter().map(|line| &*line.value).collect();
    assert_eq!(values, ["second"]);
}

#[test]
fn every_replicated_file_of_voicemail_comes_back() {
    let (old, new) = (Node::new(), Node::new());
    let files = [
        "README",
        "default/notes.txt",
        "default/100/msgs.wav",
        "default/100/msg0000.wav",
        "default/100/Old/2025/msg0000.wav",
    ];
    let files = files.map(|name| format!("{VOICEMAIL}/{name}"));
    for path in &files {
        old.write(path, path);
    }
    let [one, other] =
        ["busy", "unavail"].map(|name| format!("{VOICEMAIL}/default/100/{name}.wav"));
    old.write(&one, "hello");
    fs::hard_link(old.path(&one), old.path(&other)).unwrap();
    assert_eq!(left(&new.restore(&old.save(""), false)), [""; 0]);
    assert_eq!(files.clone().map(|path| new.read(&path)), files);
    assert_eq!([new.read(&one), new.read(&other)], ["hello"; 2]);
}

#[test]
fn the_longest_values_come_back_from_the_trash() {
    let node = Node::new();
    let trash = Trash::in_folder(node.0.path());
    let key = |number| (format!("/Queue/{number}"), "x".repeat(128 << 10));
    trash.discard_keys(&(0..33).map(key).collect::<Vec<_>>());
    let archive =
        archive(|writer| write_items(&trash, &Selection::default(), &node.path(VOICEMAIL), writer));
    assert_eq!(node.stage(&archive, false).keys.len(), 33);
}

#[test]
fn announcements_of_all_languages_are_saved_and_other_new_sounds_are_named() {
    let (old, new) = (Node::new(), Node::new());
    let sound = |name| format!("/var/lib/asterisk/sounds/{name}");
    old.write(&sound("de/stock.gsm"), "stock");
    old.write("/var/lib/asterisk/pbx-ha-first-boot", "");
    std::thread::sleep(std::time::Duration::from_millis(50));
    for name in ["de/custom/a", "en/custom/b", "custom/c", "de/ivr/d"] {
        old.write(&sound(name), name);
    }
    old.write(&format!("{CALL_FILES}/wake-up"), "Channel: PJSIP/100");
    assert_eq!(
        counts(new.restore(&old.save("all"), false).files),
        [3, 0, 0]
    );
    assert_eq!(new.read(&sound("de/custom/a")), "de/custom/a");
    let left_out = old.folders().left_out(&old.folders().select(&[]).unwrap());
    let left_out: Vec<&str> = left_out.iter().map(|folder| &*folder.what).collect();
    assert_eq!(left_out, [sound("de/ivr")]);
}

#[test]
fn audio_of_messages_in_a_database_comes_back_under_its_number() {
    let old = Node::new();
    let audio = format!("{VOICEMAIL}/default/100/INBOX/msg0003.wav");
    old.write(&audio, "sound");
    pbx_replication::for_backups::audio_on_disk::set(&old.path(VOICEMAIL), true);
    let (backup, trash) = (old.save(""), Trash::in_folder(old.0.path()));
    let file = (old.path(&audio), PathBuf::from(&audio));
    trash.discard_files(&[file]).unwrap();
    let (all, voicemail) = (Selection::default(), old.path(VOICEMAIL));
    for archive in [
        backup,
        archive(|writer| write_items(&trash, &all, &voicemail, writer)),
    ] {
        let new = Node::new();
        let report = new.restore(&archive, false);
        assert_eq!(
            (counts(report.messages), left(&report)),
            ([1, 0, 0], vec![])
        );
        assert_eq!(new.read(&audio), "sound");
    }
}

const MESSAGE: &str = "/var/spool/asterisk/voicemail/default/100/INBOX/msg0000.txt";

/// An archive of a message and of five recordings that gzip cannot shrink.
fn with_recordings() -> Vec<u8> {
    let (old, mut random) = (Node::new(), fastrand::Rng::with_seed(1));
    old.write(MESSAGE, "[message]\n");
    old.write(&MESSAGE.replace(".txt", ".wav"), "audio");
    for number in 1..=5 {
        let noise: Vec<u8> = std::iter::repeat_with(|| random.u8(..))
            .take(300_000)
            .collect();
        fs::write(
            old.prepare(&format!("{MONITOR}/{number} {}.wav", "ü".repeat(60))),
            noise,
        )
        .unwrap();
    }
    old.save("monitor")
}

#[test]
fn a_wrong_bit_or_a_cut_among_the_recordings_costs_no_voicemail() {
    let whole = with_recordings();
    let mut flipped = whole.clone();
    flipped[whole.len() - 450_000] ^= 4;
    for (damaged, files) in [
        (&flipped[..], 3..=4),
        (&whole[..whole.len() - 450_000], 3..=3),
    ] {
        let new = Node::new();
        assert!(new.stage_part(damaged, false, Scope::All).is_err());
        let mut staged = new.stage_part(damaged, false, Scope::Salvage).unwrap();
        let report = staged.commit_files(false, || true);
        assert!(
            report.damage.is_some() && report.files.left == 1,
            "{report:?}"
        );
        assert_eq!(report.messages.restored, 1);
        assert!(files.contains(&report.files.restored), "{report:?}");
        assert_eq!(
            fs::read_dir(new.path(MONITOR)).unwrap().count(),
            report.files.restored
        );
    }
}

#[test]
fn a_start_takes_the_small_data_first_and_the_large_folders_bring_no_message_back() {
    let (whole, new) = (with_recordings(), Node::new());
    let restore = |archive, scope| {
        let mut staged = new.stage_part(archive, false, scope).unwrap();
        let report = staged.commit_files(false, || true);
        assert!(staged.has_large_folders && report.damage.is_none());
        [report.messages.restored, report.files.restored]
    };
    assert_eq!(restore(&whole[..100_000], Scope::SmallData), [1, 0]);
    fs::remove_dir_all(new.path(VOICEMAIL)).unwrap();
    assert_eq!(restore(&whole, Scope::LargeFolders), [0, 5]);
}

#[test]
fn recordings_that_are_converted_or_moved_during_a_backup_are_in_it() {
    let node = Node::new();
    let path = |name: &str| format!("{MONITOR}/{name}");
    for number in 0..20 {
        node.write(&path(&format!("new/{number}.wav")), "wav");
    }
    let (folders, mut stems) = (
        node.folders().select(&["monitor".into()]).unwrap(),
        Vec::new(),
    );
    let visited = folder_export::for_each_entry(&folders, |entry| {
        if stems.is_empty() {
            for number in 0..20 {
                node.write(&path(&format!("{number}.mp3")), "mp3");
                fs::remove_file(node.path(&path(&format!("new/{number}.wav")))).unwrap();
            }
        }
        stems.push(entry.path.file_stem().unwrap().to_owned());
        Ok::<_, ()>(())
    });
    visited.unwrap();
    stems.sort();
    stems.dedup();
    assert_eq!(stems.len(), 20);
}
