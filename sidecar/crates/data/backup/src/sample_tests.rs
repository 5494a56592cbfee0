//! Backups of released versions, and the report of a restore.

use pbx_replication::for_backups::audio_on_disk;
use pbx_replication::for_backups::uncopied::FIRST_BOOT;
use pbx_testkit::samples::{assert_has_lines, assert_round_trip, assert_serializes};

use super::archive_reader::{ArchiveFile, Item};
use super::format::{EntryKind, KeyLine, LeftOutFile, Manifest, RegistrationLine, entry_kind};
use super::forward::{Answer, Request};
use super::report::{Origin, Part, RestoreCounts, RestoreReport, SkippedItem};
use super::staged_archive::{Scope, StagedArchive};
use super::{archive_reader, identity, start};

#[test]
fn fields() {
    assert_round_trip::<Manifest>(include_str!("samples/0.1.0/manifest.json"));
    assert_round_trip::<KeyLine>(include_str!("samples/0.1.0/astdb.jsonl"));
    assert_round_trip::<RegistrationLine>(include_str!("samples/0.1.0/registrations.jsonl"));
}

fn for_each_file(archive: &[u8], mut visit: impl FnMut(&ArchiveFile)) {
    let read = archive_reader::read(archive, |item| {
        if let Item::File(file, _) = item {
            visit(file);
        }
        Ok(std::ops::ControlFlow::Continue(()))
    });
    read.unwrap();
}

#[test]
fn archive() {
    let sample = &include_bytes!("samples/0.1.0/backup.tar.gz")[..];
    for_each_file(sample, |file| {
        assert_ne!(
            entry_kind(file.path).unwrap(),
            EntryKind::Foreign,
            "{file:?}"
        );
    });
    let stage = StagedArchive::read(sample, Err(""), Scope::All).unwrap();
    assert_eq!((stage.keys.len(), stage.registrations.len()), (3, 1));
}

#[test]
fn archive_with_a_service() {
    let sample = &include_bytes!("samples/0.3.0/backup-with-services.tar.gz")[..];
    let mut kinds = (0, 0);
    for_each_file(sample, |file| {
        let kind = entry_kind(file.path).unwrap();
        kinds.0 += usize::from(kind == EntryKind::Service);
        kinds.1 += usize::from(kind == EntryKind::Foreign);
    });
    assert_eq!(kinds, (1, 0));
}

#[test]
fn restore_report() {
    let counts = RestoreCounts {
        restored: 1,
        present: 2,
        left: 3,
    };
    let archive = Origin {
        left_out: Vec::new(),
        cluster: "office".into(),
        node: "office-0".into(),
        created_at: "2026-01-02T03:04:05Z".parse().unwrap(),
    };
    let report = RestoreReport {
        deleted_keys: 0,
        archive,
        messages: counts,
        greetings: counts,
        files: counts,
        keys: counts,
        registrations: counts,
        left: vec![SkippedItem {
            what: "a".into(),
            why: "b".into(),
            part: None,
        }],
        damage: None,
        is_incomplete: false,
        left_unnamed: 4,
    };
    assert_serializes(include_str!("samples/0.1.0/restore-report.json"), &report);
    let report = RestoreReport {
        deleted_keys: 5,
        ..report
    };
    assert_serializes(include_str!("samples/0.4.0/restore-report.json"), &report);
    let left = [Part::Configuration, Part::Service].map(|part| SkippedItem {
        what: "a".into(),
        why: "b".into(),
        part: Some(part),
    });
    let report = RestoreReport {
        left: left.into(),
        damage: Some("c".into()),
        is_incomplete: true,
        ..report
    };
    assert_serializes(include_str!("samples/0.5.0/restore-report.json"), &report);
    let mut report = report;
    report.archive.left_out = vec!["monitor".into()];
    assert_serializes(include_str!("samples/0.6.0/restore-report.json"), &report);
}

#[test]
fn fields_of_0_2_0() {
    assert_round_trip::<LeftOutFile>(include_str!("samples/0.2.0/left-out.jsonl"));
    assert_round_trip::<Request>(include_str!("samples/0.2.0/request.json"));
    assert_round_trip::<Answer>(include_str!("samples/0.2.0/answers.jsonl"));
}

#[test]
fn manifest_of_a_stored_archive_has_the_identity() {
    let sample = include_str!("samples/0.4.0/manifest.json");
    assert_round_trip::<Manifest>(sample);
    let manifest: Manifest = serde_json::from_str(sample).unwrap();
    assert_eq!(manifest.identity.as_deref(), Some("410d2f3f782f1252"));
}

#[test]
fn manifest_with_modes_and_gaps() {
    assert_round_trip::<Manifest>(include_str!("samples/0.5.0/manifest.json"));
}

/// The files are empty, so their names are all of their format.
#[test]
fn names_of_the_identity_and_of_markers() {
    let constants = [
        format!("key of the identity: {}", identity::KEY),
        format!("unfinished start: {}", start::MARKER),
        format!("audio on disk: {}", audio_on_disk::SIGN),
        format!("first boot: {FIRST_BOOT}"),
        format!("last backup: {}", identity::LAST_BACKUP),
        format!("started from: {}", identity::STARTED_FROM),
        format!("restoring: {}", identity::RESTORING),
        format!("unrestored: {}", identity::UNRESTORED),
    ];
    assert_has_lines(include_str!("samples/0.4.0/constants.txt"), &constants);
    assert_has_lines(include_str!("samples/0.5.0/constants.txt"), &constants);
}
