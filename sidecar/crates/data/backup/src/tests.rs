//! Tests of reading archives: valid ones however packed, and invalid ones.

use std::io::Write as _;
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use proptest::prelude::*;
use tar::{Builder, EntryType, Header};

use super::archive_reader::ArchiveError;
use super::folder_import::FolderImport;
use super::staged_archive::{Scope, StagedArchive, Targets};
use crate::voicemail::import::Staging;

pub const MANIFEST: &str = r#"{"format":1,"version":"0.1.0","cluster":"office","node":"office-0","role":"active","createdAt":"2026-12-01T08:00:00Z","counts":{"keys":2},"leftOut":[]}"#;
const KEYS: &str = "{\"key\":\"/CF/100\",\"value\":\"200\"}\n{\"key\":\"/DND/1\",\"value\":\"\"}\n";
const REGISTRATIONS: &str = "{\"contact\":\"100;@5d\",\"expiresAt\":\"2026-12-01T09:00:00Z\",\"fields\":{\"uri\":\"sip:a@b\"}}\n";
const MESSAGE: &str = "voicemail/default/100/INBOX/msg0000.txt";

/// The entries of every backup.
const ALL_ENTRIES: [(&str, &str); 6] = [
    ("manifest.json", MANIFEST),
    ("configuration/pjsip.conf", "[100]\n"),
    ("astdb/0000.jsonl", KEYS),
    ("registrations/0000.jsonl", REGISTRATIONS),
    (MESSAGE, "msg_id=1\n"),
    ("voicemail/default/100/INBOX/msg0000.wav", "sound"),
];

fn header(kind: EntryType, bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(bytes);
    header.set_mode(0o644);
    header.set_mtime(7);
    header.set_cksum();
    header
}

fn packed(fill: impl FnOnce(&mut Builder<GzEncoder<Vec<u8>>>)) -> Vec<u8> {
    let mut tar = Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    fill(&mut tar);
    tar.into_inner().unwrap().finish().unwrap()
}

fn archive(files: &[(&str, &str)]) -> Vec<u8> {
    packed(|tar| {
        for (path, text) in files {
            let mut header = header(EntryType::Regular, text.len() as u64);
            tar.append_data(&mut header, path, text.as_bytes()).unwrap();
        }
    })
}

const TERABYTE: u64 = 1 << 40;

/// The data held in memory, and the restored messages.
#[derive(Debug, PartialEq)]
struct Contents {
    keys: usize,
    registrations: usize,
    messages: usize,
}

fn read(bytes: &[u8]) -> Result<Contents, ArchiveError> {
    let spool = tempfile::tempdir().unwrap();
    let targets = Targets {
        voicemail: Staging::begin(spool.path().join("voicemail")).unwrap(),
        folders: FolderImport::begin(&[], false).unwrap(),
    };
    let mut stage = StagedArchive::read(bytes, Ok(targets), Scope::All)?;
    let report = stage.commit_files(false, || true);
    Ok(Contents {
        keys: stage.keys.len(),
        registrations: stage.registrations.len(),
        messages: report.messages.restored,
    })
}

fn all_contents() -> Contents {
    Contents {
        keys: 2,
        registrations: 1,
        messages: 1,
    }
}

/// Why these bytes are refused.
fn refusal(bytes: &[u8]) -> String {
    let error = read(bytes).expect_err("it is refused");
    assert!(error.is_invalid_archive());
    pbx_crds::error_chain::chain(&error)
}

#[test]
fn a_backup_is_read_in_any_order() {
    assert_eq!(read(&archive(&ALL_ENTRIES)).unwrap(), all_contents());
    let mut reversed = ALL_ENTRIES;
    reversed.reverse();
    assert_eq!(read(&archive(&reversed)).unwrap(), all_contents());
}

#[test]
fn an_archive_that_a_person_repacked_is_read() {
    let folder = tempfile::tempdir().unwrap();
    let unpacked = folder.path().join("office backup");
    let long = format!("voicemail/{}/100/INBOX/msg0000", "long".repeat(40));
    let (text, audio) = (format!("{long}.txt"), format!("{long}.wav"));
    let more = [(&*text, "msg_id=2\n"), (&*audio, "sound")];
    for (path, text) in ALL_ENTRIES.iter().chain(&more) {
        let path = unpacked.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    for format in ["gnu", "pax"] {
        for arguments in [
            ["-C", unpacked.to_str().unwrap(), "."],
            ["-C", folder.path().to_str().unwrap(), "office backup"],
        ] {
            let mut tar = Command::new("tar");
            tar.args(["-cz", "--format", format]).args(arguments);
            let packed = tar.output().unwrap();
            let found = read(&packed.stdout).unwrap();
            assert_eq!((found.keys, found.registrations), (2, 1), "{format}");
            assert_eq!(found.messages, 2, "{format}");
        }
    }
}

#[test]
fn links_devices_and_escaping_paths_are_refused_by_name() {
    let with = |kind: EntryType, path: &str| {
        packed(|tar| {
            let mut header = header(kind, 0);
            header.set_link_name("/etc/passwd").ok();
            // As no honest tar would write it.
            let name = &mut header.as_old_mut().name;
            name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_cksum();
            tar.append(&header, &[][..]).unwrap();
        })
    };
    for (kind, path, why) in [
        (EntryType::Symlink, "astdb/0000.jsonl", "is a link"),
        (EntryType::Link, MESSAGE, "is a link"),
        (EntryType::Char, "astdb/0000.jsonl", "is a device"),
        (EntryType::Block, "a", "is a device"),
        (EntryType::Fifo, "voicemail/a/b/c", "is a pipe"),
        (EntryType::GNUSparse, MESSAGE, "holes"),
        (EntryType::new(b'?'), "a", "unknown kind"),
        (EntryType::Regular, "../../etc/cron.d/x", "leads out"),
        (EntryType::Regular, "/etc/passwd", "leads out"),
        (EntryType::Regular, "voicemail/../../x/y", "leads out"),
    ] {
        let message = refusal(&with(kind, path));
        assert!(message.contains(path) && message.contains(why), "{message}");
    }
}

#[test]
fn a_file_that_is_no_backup_is_refused_with_a_remedy() {
    let manifest = MANIFEST.replace(
        "\"format\":1,\"version\":\"0.1.0\"",
        "\"format\":2,\"version\":\"2.0.0\"",
    );
    let unfinished = (
        "astdb/0000.jsonl",
        "{\"key\":\"/CF/1\",\"value\":\"\"}\n{\"key\":",
    );
    let plain = ALL_ENTRIES.map(|(_, text)| text).concat();
    for (bytes, why) in [
        (Vec::new(), "no archive in gzip's format"),
        (plain.into_bytes(), "no archive in gzip's format"),
        (archive(&[]), "no manifest.json"),
        (archive(&ALL_ENTRIES[1..]), "no manifest.json"),
        (archive(&[("manifest.json", "{}")]), "manifest.json is not"),
        (
            archive(&[("manifest.json", &manifest)]),
            "restore it with pbx-ha 2.0.0",
        ),
        (
            archive(&[ALL_ENTRIES[0], unfinished]),
            "astdb/0000.jsonl, line 2,",
        ),
    ] {
        let message = refusal(&bytes);
        assert!(message.contains(why), "{message}");
    }
}

#[test]
fn truncated_archive_is_refused_at_any_length() {
    let complete = archive(&ALL_ENTRIES);
    for length in 0..complete.len() {
        let message = refusal(&complete[..length]);
        let is_named = message.contains("ends in the middle") || length < 2;
        assert!(is_named, "{length}: {message}");
    }
}

/// The declared size is enough to refuse it: the content is never read or kept in memory.
#[test]
fn decompression_bomb_is_refused_before_unpacking() {
    let with = |kind: EntryType, path: &str, bytes: u64| {
        let mut tar = Vec::new();
        let mut header = header(kind, bytes);
        header.set_path(path).unwrap();
        header.set_cksum();
        tar.extend(header.as_bytes());
        tar.extend(vec![b'x'; 1 << 20]);
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&tar).unwrap();
        gzip.finish().unwrap()
    };
    for (kind, path, bytes) in [
        (EntryType::Regular, "astdb/0000.jsonl", 5 << 20),
        (EntryType::Regular, "manifest.json", 1 << 30),
        (EntryType::Regular, "film.mkv", 1 << 30),
        (EntryType::GNULongName, "a", TERABYTE),
        (EntryType::GNULongLink, "a", TERABYTE),
        (EntryType::XHeader, "a", TERABYTE),
        (EntryType::XGlobalHeader, "a", TERABYTE),
    ] {
        let message = refusal(&with(kind, path, bytes));
        assert!(message.contains("too much"), "{path}: {message}");
    }
    // Only the disk limits what is replicated.
    let error = read(&with(EntryType::Regular, MESSAGE, TERABYTE << 20)).unwrap_err();
    assert!(error.to_string().contains("would be left free"), "{error}");
    for (path, bytes) in [(MESSAGE, 300 << 20), ("spool/monitor/a.wav", TERABYTE)] {
        let message = refusal(&with(EntryType::Regular, path, bytes));
        assert!(message.contains("ends in the middle"), "{path}: {message}");
    }
}

proptest! {
    /// The checksum covers all data: damage is either refused or harmless.
    #[test]
    fn corrupt_archive_is_refused_or_unaffected(
        changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4)
    ) {
        let mut bytes = archive(&ALL_ENTRIES);
        for (index, value) in changes {
            let at = index.index(bytes.len());
            bytes[at] = value;
        }
        if let Ok(found) = read(&bytes) {
            prop_assert_eq!(found, all_contents());
        }
    }

    /// Without the checksum's protection, reading must still terminate and not panic.
    #[test]
    fn arbitrary_tar_bytes_never_panic_or_hang(
        changes in proptest::collection::vec((0_usize..4096, any::<u8>()), 0..20)
    ) {
        let mut tar = Vec::new();
        std::io::Read::read_to_end(&mut flate2::read::GzDecoder::new(&archive(&ALL_ENTRIES)[..]), &mut tar).unwrap();
        for (at, value) in changes {
            tar[at] = value;
        }
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&tar).unwrap();
        let _ = read(&gzip.finish().unwrap());
    }
}

mod extended {
    use super::*;

    #[test]
    fn keys_are_limited_by_their_number_and_not_by_their_size() {
        let with = |value_bytes: usize, lines: usize, pages: usize| {
            let line = format!(
                "{{\"key\":\"/a/b\",\"value\":\"{}\"}}\n",
                "x".repeat(value_bytes)
            );
            let page = line.repeat(lines);
            let mut files = vec![("astdb/0000.jsonl", &*page); pages];
            files.push(ALL_ENTRIES[0]);
            archive(&files)
        };
        assert_eq!(read(&with(128 << 10, 26, 10)).unwrap().keys, 260);
        assert!(refusal(&with(0, 101_000, 1)).contains("too much"));
    }
}
