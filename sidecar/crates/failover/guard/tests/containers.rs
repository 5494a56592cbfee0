//! The modes around Asterisk: `sidecar`, `install`, `seed`, and the command line.

#![allow(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod support;

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use pbx_guard::boot_now_ns;
use rustix::process::{Pid, Signal};
use support::{MS, TIMEOUT, died_at_ns, kill, serialize_test};

/// A guard in sidecar mode; killed with its child when the test ends.
struct Supervisor(Child);

impl Supervisor {
    fn start(command: &[&str]) -> Self {
        let guard = guard()
            .args(["sidecar", "--"])
            .args(command)
            .spawn()
            .unwrap();
        Self(guard)
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    fn exit_code(&mut self) -> Option<i32> {
        let begin = Instant::now();
        while begin.elapsed() < TIMEOUT {
            if let Some(status) = self.0.try_wait().unwrap() {
                return status.code();
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        panic!("the guard does not exit");
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn guard() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pbx-guard"));
    command.stdin(Stdio::null()).stderr(Stdio::null());
    command
}

/// Waits until the file has this many lines and returns them.
fn lines(path: &Path, count: usize) -> Vec<String> {
    let begin = Instant::now();
    loop {
        let text = fs::read_to_string(path).unwrap_or_default();
        if text.lines().count() >= count && text.ends_with('\n') {
            return text.lines().map(str::to_owned).collect();
        }
        assert!(
            begin.elapsed() < TIMEOUT,
            "expected {count} lines, have {text:?}"
        );
        std::thread::sleep(Duration::from_micros(200));
    }
}

#[test]
fn a_killed_sidecar_runs_again_within_50_ms() {
    let _alone = serialize_test();
    let directory = tempfile::tempdir().unwrap();
    let pids = directory.path().join("pids");
    let script = format!("echo $$ >> {}; exec sleep 60", pids.display());
    let _supervisor = Supervisor::start(&["sh", "-c", &script]);
    let mut all_ms: Vec<u64> = Vec::new();
    for starts in 1..=5 {
        let pid: i32 = lines(&pids, starts)[starts - 1].parse().unwrap();
        let killed_at = boot_now_ns();
        kill(Pid::from_raw(pid).unwrap(), Signal::KILL);
        lines(&pids, starts + 1);
        all_ms.push((boot_now_ns() - killed_at) / MS);
    }
    // A busy machine may hold up one of them.
    all_ms.sort_unstable();
    assert!(all_ms[2] < 50 && all_ms[4] < 1000, "{all_ms:?} ms");
}

#[test]
fn a_sidecar_that_refuses_its_configuration_is_not_restarted() {
    let _alone = serialize_test();
    let mut supervisor = Supervisor::start(&["sh", "-c", "exit 2"]);
    assert_eq!(supervisor.exit_code(), Some(2));
    let mut supervisor = Supervisor::start(&["/nowhere/pbx-sidecar"]);
    assert_eq!(supervisor.exit_code(), Some(2));
}

#[test]
fn sigterm_is_forwarded_and_the_status_returned() {
    let _alone = serialize_test();
    let directory = tempfile::tempdir().unwrap();
    let started = directory.path().join("started");
    let script = format!(
        "trap 'exit 5' TERM; echo up > {}; while :; do sleep 0.01; done",
        started.display()
    );
    let mut supervisor = Supervisor::start(&["sh", "-c", &script]);
    lines(&started, 1);
    kill(supervisor.pid(), Signal::TERM);
    assert_eq!(supervisor.exit_code(), Some(5));
}

#[test]
fn a_sidecar_killed_by_the_forwarded_signal_is_reported_as_by_a_shell() {
    let _alone = serialize_test();
    let directory = tempfile::tempdir().unwrap();
    let started = directory.path().join("started");
    let script = format!("echo up > {}; exec sleep 60", started.display());
    let mut supervisor = Supervisor::start(&["sh", "-c", &script]);
    lines(&started, 1);
    kill(supervisor.pid(), Signal::TERM);
    assert_eq!(supervisor.exit_code(), Some(143));
}

#[test]
fn the_sidecar_dies_with_its_guard() {
    let _alone = serialize_test();
    let directory = tempfile::tempdir().unwrap();
    let pids = directory.path().join("pids");
    let script = format!("echo $$ > {}; exec sleep 60", pids.display());
    let supervisor = Supervisor::start(&["sh", "-c", &script]);
    let pid = Pid::from_raw(lines(&pids, 1)[0].parse().unwrap()).unwrap();
    drop(supervisor);
    assert!(died_at_ns(pid, TIMEOUT).is_some());
}

#[test]
fn install_replaces_an_older_binary() {
    let directory = tempfile::tempdir().unwrap();
    let installed = directory.path().join("pbx-guard");
    fs::write(&installed, "older").unwrap();
    assert!(
        guard()
            .arg("install")
            .arg(directory.path())
            .status()
            .unwrap()
            .success()
    );
    let binary = fs::read(env!("CARGO_BIN_EXE_pbx-guard")).unwrap();
    assert!(fs::read(&installed).unwrap() == binary);
    assert_eq!(
        fs::metadata(&installed).unwrap().permissions().mode() & 0o7777,
        0o755
    );
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn install_into_a_missing_directory_fails() {
    let status = guard()
        .args(["install", "/nowhere/at/all"])
        .status()
        .unwrap();
    assert_eq!(status.code(), Some(1));
}

#[test]
fn seed_copies_a_tree_once() {
    let directory = tempfile::tempdir().unwrap();
    let (source, volume) = (
        directory.path().join("image"),
        directory.path().join("volume"),
    );
    fs::create_dir_all(source.join("sounds/en")).unwrap();
    fs::write(source.join("sounds/en/hello.gsm"), "hello").unwrap();
    fs::write(source.join("script"), "#!").unwrap();
    fs::set_permissions(source.join("script"), Permissions::from_mode(0o750)).unwrap();
    symlink("sounds/en", source.join("link")).unwrap();
    fs::set_permissions(source.join("sounds"), Permissions::from_mode(0o555)).unwrap();
    // A fresh file system's lost+found does not count as content.
    fs::create_dir_all(volume.join("lost+found")).unwrap();

    assert_eq!(seed(&source, &volume), Some(0));
    assert_eq!(
        fs::read_to_string(volume.join("sounds/en/hello.gsm")).unwrap(),
        "hello"
    );
    assert_eq!(
        fs::read_link(volume.join("link")).unwrap(),
        Path::new("sounds/en")
    );
    let mode = |name: &str| {
        fs::metadata(volume.join(name))
            .unwrap()
            .permissions()
            .mode()
            & 0o7777
    };
    assert_eq!((mode("script"), mode("sounds")), (0o750, 0o555));

    fs::write(volume.join("script"), "changed by the user").unwrap();
    assert_eq!(seed(&source, &volume), Some(0));
    assert_eq!(
        fs::read_to_string(volume.join("script")).unwrap(),
        "changed by the user"
    );
}

/// The sidecar starts before the seeding container, and makes its index and the replicated folders at once.
#[test]
fn a_volume_into_which_the_sidecar_has_written_is_seeded() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    for folder in ["image/moh", "volume/moh", "volume/pbx-ha-index"] {
        fs::create_dir_all(path(folder)).unwrap();
    }
    for file in ["image/moh/a", "image/moh/b", "volume/moh/b"] {
        fs::write(path(file), file).unwrap();
    }
    assert_eq!(seed(&path("image"), &path("volume")), Some(0));
    let texts =
        ["volume/moh/a", "volume/moh/b"].map(|file| fs::read_to_string(path(file)).unwrap());
    assert_eq!(texts, ["image/moh/a", "volume/moh/b"]);
}

#[test]
fn an_interrupted_seeding_is_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let (source, volume) = (
        directory.path().join("image"),
        directory.path().join("volume"),
    );
    fs::create_dir_all(source.join("sounds")).unwrap();
    fs::write(source.join("sounds/a"), "whole").unwrap();
    fs::create_dir_all(volume.join("sounds")).unwrap();
    fs::write(volume.join("sounds/a"), "ha").unwrap();
    fs::write(volume.join(".pbx-guard-seeding"), "").unwrap();
    assert_eq!(seed(&source, &volume), Some(0));
    assert_eq!(
        fs::read_to_string(volume.join("sounds/a")).unwrap(),
        "whole"
    );
    assert!(!volume.join(".pbx-guard-seeding").exists());
}

#[test]
fn a_file_that_cannot_be_copied_is_left_out() {
    let directory = tempfile::tempdir().unwrap();
    let (source, volume) = (
        directory.path().join("image"),
        directory.path().join("volume"),
    );
    fs::create_dir(&source).unwrap();
    fs::write(source.join("file"), "read").unwrap();
    // A socket stands for what is unreadable: root reads every file.
    let _socket = std::os::unix::net::UnixListener::bind(source.join("socket")).unwrap();
    assert_eq!(seed(&source, &volume), Some(0));
    assert!(volume.join("file").exists() && !volume.join("socket").exists());
    assert_eq!(pbx_guard::seed::not_copied::read(&volume), None);
}

#[test]
fn a_file_that_the_user_may_not_read_fails_a_seeding_of_all() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::create_dir_all(path("image/keys")).unwrap();
    fs::write(path("image/keys/own.key"), "").unwrap();
    for (name, mode) in [("", 0o777), ("image/keys/own.key", 0)] {
        fs::set_permissions(path(name), Permissions::from_mode(mode)).unwrap();
    }
    // Root reads every file, and another user may not reach the build's folder.
    let install = guard().arg("install").arg(path("")).status().unwrap();
    assert!(install.success());
    let mut command = Command::new(path("pbx-guard"));
    if rustix::process::geteuid().is_root() {
        command.uid(65534).gid(65534);
    }
    command.arg("seed").args(["image", "volume"].map(path));
    let output = command.env("PBXHA_SEED_ALL", "true").output().unwrap();
    let log = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success(), "{log}");
    assert!(log.contains("own.key of the image: add the group"), "{log}");
}

#[test]
fn a_missing_source_leaves_an_empty_volume() {
    let directory = tempfile::tempdir().unwrap();
    let volume = directory.path().join("volume");
    assert_eq!(seed(Path::new("/nowhere/at/all"), &volume), Some(0));
    assert_eq!(fs::read_dir(&volume).unwrap().count(), 0);
}

/// A persistent volume that [`Upgraded::seed`] seeds again from a changed image.
struct Upgraded {
    _directory: tempfile::TempDir,
    image: PathBuf,
    volume: PathBuf,
}

impl Upgraded {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (image, volume) = (
            directory.path().join("image"),
            directory.path().join("volume"),
        );
        fs::create_dir_all(image.join("sounds")).unwrap();
        for name in ["old", "changed", "removed"] {
            fs::write(image.join("sounds").join(name), "first").unwrap();
        }
        fs::set_permissions(image.join("sounds"), Permissions::from_mode(0o555)).unwrap();
        let upgraded = Self {
            _directory: directory,
            image,
            volume,
        };
        upgraded.seed();
        upgraded
    }

    fn seed(&self) {
        let status = guard()
            .env("PBXHA_LASTING_VOLUME", &self.volume)
            .arg("seed")
            .args([&self.image, &self.volume])
            .status();
        assert!(status.unwrap().success());
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.image.join("sounds").join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.volume.join("sounds").join(name)).ok()
    }
}

#[test]
fn a_persistent_volume_follows_the_image_and_keeps_user_changes() {
    let upgraded = Upgraded::new();
    assert_eq!(upgraded.read("old").unwrap(), "first");
    let sounds = upgraded.volume.join("sounds");
    // Only root writes into a read-only folder.
    let set_mode = |mode| {
        for folder in [&sounds, &upgraded.image.join("sounds")] {
            fs::set_permissions(folder, fs::Permissions::from_mode(mode)).unwrap();
        }
    };
    assert_eq!(
        fs::metadata(&sounds).unwrap().permissions().mode() & 0o777,
        0o555
    );
    set_mode(0o755);
    fs::write(sounds.join("changed"), "by a person").unwrap();
    fs::write(sounds.join("recorded"), "by a person").unwrap();
    fs::remove_file(sounds.join("removed")).unwrap();
    fs::write(upgraded.volume.join("astdb.sqlite3"), "by Asterisk").unwrap();
    for name in ["old", "changed", "removed", "new", "recorded"] {
        upgraded.write(name, "second");
    }
    set_mode(0o555);
    // The second time there is nothing to do.
    for _ in 0..2 {
        upgraded.seed();
        let found =
            ["old", "changed", "removed", "new", "recorded"].map(|name| upgraded.read(name));
        let expected = [
            Some("second"),
            Some("by a person"),
            None,
            Some("second"),
            Some("by a person"),
        ];
        assert_eq!(found, expected.map(|text| text.map(str::to_owned)));
    }
    let mode = fs::metadata(&sounds).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o555);
    let database = fs::read_to_string(upgraded.volume.join("astdb.sqlite3"));
    assert_eq!(database.unwrap(), "by Asterisk");
}

#[test]
fn an_interrupted_seeding_of_a_persistent_volume_is_repeated() {
    let upgraded = Upgraded::new();
    // As a loss of power leaves it: the new ledger is there, a file is half written.
    let ledger = upgraded.volume.join(".pbx-guard-seeded");
    fs::rename(&ledger, upgraded.volume.join(".pbx-guard-seeding")).unwrap();
    fs::write(upgraded.volume.join("sounds/old"), "fi").unwrap();
    upgraded.seed();
    assert_eq!(upgraded.read("old").unwrap(), "first");
    assert!(ledger.exists());
    fs::write(upgraded.volume.join("sounds/old"), "by a person").unwrap();
    upgraded.seed();
    assert_eq!(upgraded.read("old").unwrap(), "by a person");
}

fn seed(source: &Path, volume: &Path) -> Option<i32> {
    guard()
        .arg("seed")
        .args([source, volume])
        .status()
        .unwrap()
        .code()
}

#[test]
fn a_wrong_command_line_exits_with_2() {
    for arguments in [&[][..], &["pbx"], &["sidecar", "--"], &["seed", "/a"]] {
        assert_eq!(
            guard().args(arguments).status().unwrap().code(),
            Some(2),
            "{arguments:?}"
        );
    }
}

#[test]
fn a_leash_without_a_guard_ends() {
    let status = guard()
        .args(["leash", "--", "sleep", "60"])
        .status()
        .unwrap();
    assert_eq!(status.code(), Some(1));
}
