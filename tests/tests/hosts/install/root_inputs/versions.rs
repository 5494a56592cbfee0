//! `pbxctl versions`, while Asterisk's user exchanges a file or a folder for a link. It needs no sidecar.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::thread;

use pbx_crds::managed_dir::{MANIFEST, VERSIONS};
use pbx_tests::programs;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::{Map, json};

/// A disk takes many seconds for so many files.
const IN_MEMORY: &str = "/dev/shm";

/// Writes a sidecar's file and version 1 into `scratch`. Returns the version's folder.
fn prepare(scratch: &Path, names: &[String]) -> PathBuf {
    let file = json!({"cluster": "office", "node": "a", "nodes": [], "heartbeat": {"keyFile": scratch.join("key")},
        "asterisk": {"managedDir": scratch, "voicemailDir": scratch.join("var/spool/asterisk/voicemail")}});
    fs::write(scratch.join("sidecar.yaml"), file.to_string()).unwrap();
    let folder = scratch.join(&VERSIONS[1..]).join("1-a");
    let mut entries = Map::new();
    for name in names {
        let path = folder.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "of Asterisk").unwrap();
        entries.insert(name.clone(), json!({"digest": "0"}));
    }
    let manifest = json!({"number": 1, "node": "a", "savedAt": "2026-12-01T08:00:00Z", "changed": [], "entries": entries});
    fs::write(folder.join(MANIFEST), manifest.to_string()).unwrap();
    folder
}

/// Runs `versions 1 --to`, and `meanwhile` again and again.
fn fetch(scratch: &Path, to: &Path, mut meanwhile: impl FnMut()) -> Output {
    let mut pbxctl = Command::new(programs::folder().unwrap().join("pbxctl"));
    pbxctl.arg("--config").arg(scratch.join("sidecar.yaml"));
    pbxctl.args(["versions", "1", "--to"]).arg(to);
    let running = thread::spawn(move || pbxctl.output().unwrap());
    while !running.is_finished() {
        meanwhile();
        thread::sleep(std::time::Duration::from_micros(200));
    }
    running.join().unwrap()
}

fn exchange(one: &Path, other: &Path) -> rustix::io::Result<()> {
    renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)
}

#[test]
fn file_that_becomes_a_link_is_not_read() {
    let scratch = tempfile::tempdir_in(IN_MEMORY).unwrap();
    let scratch = scratch.path();
    // A check of each folder above it takes a millisecond.
    let name = "d/".repeat(150) + "file";
    let file = prepare(scratch, std::slice::from_ref(&name)).join(&name);
    fs::write(scratch.join("key"), "of root").unwrap();
    symlink(scratch.join("key"), scratch.join("link")).unwrap();
    let mut fetched = 0;
    for turn in 0..30 {
        let to = scratch.join(turn.to_string());
        let ended = fetch(scratch, &to, || {
            exchange(&file, &scratch.join("link")).unwrap();
        });
        if ended.status.success() {
            assert_eq!(fs::read_to_string(to.join(&name)).unwrap(), "of Asterisk");
            fetched += 1;
        }
    }
    assert!(fetched > 0);
}

#[test]
fn folder_that_becomes_a_link_is_not_written_through() {
    let scratch = tempfile::tempdir_in(IN_MEMORY).unwrap();
    let [to, link, of_root] = ["to", "link", "of-root"].map(|it| scratch.path().join(it));
    let names: Vec<_> = (0..3000).map(|it| it.to_string()).collect();
    prepare(scratch.path(), &names);
    fs::create_dir(&of_root).unwrap();
    symlink(&of_root, &link).unwrap();
    let ended = fetch(scratch.path(), &to, || {
        if to.join("0").exists() && link.is_symlink() {
            exchange(&to, &link).unwrap();
        }
    });
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(fs::read_dir(of_root).unwrap().count(), 0);
}
