//! The spools of an active and its standby of a released version. `waiting` and the retry of `busy` are due in 2036, and `talking` is in its call.

use std::ffi::OsStr;
use std::process::Command;
use std::time::{Duration, SystemTime};

use pbx_support::fs;
use pbx_testkit::samples::assert_has_lines;
use tempfile::TempDir;

use super::decision::{Phase, Reason, Step};
use super::decision_tests::context;
use super::folders::Folders;
use super::round::Spool as _;
use super::state::CallFile;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/call_files/samples");
const NAMES: [&str; 3] = ["busy.call", "talking.call", "waiting.call"];

/// A release, and a Unix time just after its samples were written.
#[derive(Clone, Copy)]
struct Release(&'static str, u64);

const V0_4: Release = Release("0.4.0", 1_798_887_750);
const V0_5: Release = Release("0.5.0", 1_799_104_320);
const V0_6: Release = Release("0.6.0", 1_799_504_196);

impl Release {
    fn now(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.1)
    }
}

/// The crate `tar` would drop the fractions of the times, which stand for the files' texts.
fn unpack(release: Release, name: &str) -> (TempDir, Folders, [CallFile; 3]) {
    let spool = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "--warning=no-timestamp", "-xzf"]);
    tar.arg(format!("{SAMPLES}/{}/{name}.tar.gz", release.0));
    assert!(tar.arg("-C").arg(spool.path()).status().unwrap().success());
    let mut folders = Folders::new(spool.path().into());
    let listing = folders.list(release.now(), true).unwrap();
    assert_eq!(listing.keys().collect::<Vec<_>>(), NAMES);
    let files = NAMES.map(|name| CallFile {
        is_indexed: true,
        ..listing[OsStr::new(name)].0
    });
    (spool, folders, files)
}

#[test]
fn upgraded_active_knows_its_copies_and_places_no_call_twice() {
    assert_active_knows_its_copies(V0_4, "pbx-b");
    assert_active_knows_its_copies(V0_5, "pbx-a");
    assert_active_knows_its_copies(V0_6, "pbx-a");
}

fn assert_active_knows_its_copies(release: Release, node: &str) {
    let (_spool, folders, files) = unpack(release, "active");
    assert_eq!(folders.claimant().as_deref(), Some(node));
    let [busy, _, waiting] = files;
    for file in [busy, waiting] {
        assert_eq!(file.paired, Some(file.original.unwrap().version));
        assert_eq!(file.paired, Some(file.copy.unwrap().version));
    }
    let steps = |phase| files.map(|file| context(phase).next_step(&file, release.now()));
    assert_eq!(steps(Phase::Serving), [None; 3]);
    assert_eq!(
        steps(Phase::Starting),
        [None, Some(Step::SetAside(Reason::InDoubt)), None]
    );
}

#[test]
fn promoted_standby_places_the_waiting_calls_and_not_the_one_in_doubt() {
    for release in [V0_4, V0_5, V0_6] {
        let (_spool, _, files) = unpack(release, "standby");
        assert_eq!(
            files.map(|file| context(Phase::Serving)
                .next_step(&file, release.now())
                .unwrap()),
            [
                Step::Install,
                Step::SetAside(Reason::InDoubt),
                Step::Install
            ]
        );
    }
}

#[test]
fn folders_of_what_is_set_aside() {
    let (_spool, mut folders, files) = unpack(V0_4, "standby");
    let mut found = Vec::new();
    for ((name, file), reason) in NAMES.into_iter().zip(files).zip(Reason::ALL) {
        let step = Step::SetAside(reason);
        folders.apply(name.as_ref(), &file, step).unwrap();
        let folder = folders.set_aside(reason).unwrap();
        found.push(format!("{reason:?}: {}", folder.display()));
    }
    assert_has_lines(include_str!("samples/0.4.0/set-aside.txt"), &found);
}

fn step_of_waiting(folders: &mut Folders) -> Option<Step> {
    let (mut file, _) = folders.list(V0_4.now(), true).unwrap()[OsStr::new("waiting.call")];
    file.is_indexed = true;
    let step = context(Phase::Serving).next_step(&file, V0_4.now())?;
    folders.apply("waiting.call".as_ref(), &file, step).unwrap();
    Some(step)
}

#[test]
fn emptying_outgoing_cancels_a_call_of_the_earlier_release() {
    let (spool, mut folders, _) = unpack(V0_4, "active");
    fs::remove_dir_all(spool.path().join("outgoing")).unwrap();
    assert_eq!(step_of_waiting(&mut folders), Some(Step::Finish));
}

#[test]
fn a_file_that_a_power_cut_has_left_empty_is_made_again() {
    let (spool, mut folders, _) = unpack(V0_4, "standby");
    let paths = ["outgoing", "call-files"].map(|it| spool.path().join(it).join("waiting.call"));
    let text = fs::read(&paths[1]).unwrap();
    let mut settle = || {
        std::iter::from_fn(|| step_of_waiting(&mut folders))
            .take(3)
            .count()
    };
    assert_eq!(settle(), 2);
    for path in paths {
        let time = fs::metadata(&path).unwrap().modified().unwrap();
        fs::remove_file(&path).unwrap();
        fs::create_new(&path).unwrap().set_modified(time).unwrap();
        assert!(settle() < 3);
        assert_eq!(fs::read(&path).unwrap(), text);
    }
}

#[test]
fn a_file_that_is_set_aside_replaces_no_earlier_one() {
    let (spool, mut folders, [_, _, waiting]) = unpack(V0_4, "active");
    for file in [
        waiting,
        CallFile {
            original: None,
            ..waiting
        },
    ] {
        folders
            .apply(
                "waiting.call".as_ref(),
                &file,
                Step::SetAside(Reason::Overdue),
            )
            .unwrap();
    }
    let kept = spool
        .path()
        .join(folders.set_aside(Reason::Overdue).unwrap());
    assert!(kept.join("waiting.call").exists() && kept.join("waiting.call.2").exists());
}
