//! The spools of an active and its standby of a released version. `waiting` and the retry of `busy` are due in 2036, and `talking` is in its call.

use std::ffi::OsStr;
use std::process::Command;
use std::time::{Duration, SystemTime};

use pbx_testkit::samples::assert_has_lines;
use tempfile::TempDir;

use super::decision::{CallFile, Phase, Reason, Step};
use super::folders::Folders;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/call_files/samples/0.4.0");
const NAMES: [&str; 3] = ["busy.call", "talking.call", "waiting.call"];

/// Just after the samples were written.
fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_887_750)
}

/// The crate `tar` would drop the fractions of the times, which stand for the files' texts.
fn unpack(name: &str) -> (TempDir, Folders, [CallFile; 3]) {
    let spool = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "--warning=no-timestamp", "-xzf"]);
    tar.arg(format!("{SAMPLES}/{name}.tar.gz"));
    assert!(tar.arg("-C").arg(spool.path()).status().unwrap().success());
    let mut folders = Folders::new(spool.path().into());
    let listing = folders.list(now(), true).unwrap();
    assert_eq!(listing.keys().collect::<Vec<_>>(), NAMES);
    let files = NAMES.map(|name| CallFile {
        is_indexed: true,
        ..listing[OsStr::new(name)].0
    });
    (spool, folders, files)
}

#[test]
fn upgraded_active_knows_its_copies_and_places_no_call_twice() {
    let (_spool, folders, files) = unpack("active");
    assert_eq!(folders.claimant().as_deref(), Some("pbx-b"));
    let [busy, _, waiting] = files;
    for file in [busy, waiting] {
        assert_eq!(file.own, Some(file.original.unwrap().modified));
        assert_eq!(file.own, Some(file.copy.unwrap().modified));
    }
    let steps = |phase| files.map(|file| file.next_step(phase, now()));
    assert_eq!(steps(Phase::Serving), [None; 3]);
    assert_eq!(
        steps(Phase::Starting),
        [None, Some(Step::SetAside(Reason::InDoubt)), None]
    );
}

#[test]
fn promoted_standby_places_the_waiting_calls_and_not_the_one_in_doubt() {
    let (_spool, _, files) = unpack("standby");
    assert_eq!(
        files.map(|file| file.next_step(Phase::Serving, now()).unwrap()),
        [
            Step::Install,
            Step::SetAside(Reason::InDoubt),
            Step::Install
        ]
    );
}

#[test]
fn folders_of_what_is_set_aside() {
    let (_spool, folders, files) = unpack("standby");
    let mut found = Vec::new();
    for ((name, file), reason) in NAMES.into_iter().zip(files).zip(Reason::ALL) {
        let step = Step::SetAside(reason);
        folders.apply(name.as_ref(), &file, step).unwrap();
        let folder = folders.set_aside(reason).unwrap();
        found.push(format!("{reason:?}: {}", folder.display()));
    }
    assert_has_lines(include_str!("samples/0.4.0/set-aside.txt"), &found);
}
