//! Whole builds on a real file system: precedence, snapshots, the switch. What each file means is
//! tested beside its code.

use std::fs;
use std::path::Path;

use super::*;

mod alike;
mod as_asterisk_reads;
mod parcels;

const USER: &str = "[trunk]\ntype=registration\nserver_uri=sip:a\n\n[100]\ntype=endpoint\n";

struct World(tempfile::TempDir);

impl World {
    fn new() -> Self {
        let world = Self(tempfile::tempdir().unwrap());
        for dir in ["etc", "user", "out"] {
            fs::create_dir(world.path(dir)).unwrap();
        }
        world.write("etc/pjsip.conf", "; sample\n");
        world.write("etc/rtp.conf", "[general]\nrtpstart=10000\n");
        world.write("user/pjsip.conf", USER);
        world
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn build(&self) -> Snapshot {
        self.build_with(Trunks::ActiveOnly).unwrap()
    }

    fn build_with(&self, trunks: Trunks) -> Result<Snapshot, ConfigError> {
        build(&Inputs {
            defaults_dir: self.path("etc"),
            user_dirs: vec![self.path("user")],
            out_dir: self.path("out"),
            trunks,
            quick_registration: true,
            has_webrtc: false,
        })
    }
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap()
}

#[test]
fn the_link_leads_to_the_standby_or_the_active_copy() {
    let world = World::new();
    let snapshot = world.build();
    assert!(
        !snapshot.config_dir.exists(),
        "building alone changes nothing for Asterisk"
    );
    set_trunks(&snapshot, false).unwrap();
    assert!(!read(&snapshot.config_dir, "pjsip.conf").contains("type=registration"));
    assert!(read(&snapshot.config_dir, "pjsip.conf").contains("[100]\ntype=endpoint"));
    set_trunks(&snapshot, true).unwrap();
    set_trunks(&snapshot, true).unwrap();
    assert!(read(&snapshot.config_dir, "pjsip.conf").starts_with(USER));
    assert_eq!(
        read(&snapshot.config_dir, "rtp.conf"),
        "[general]\nrtpstart=10000\n"
    );
    assert_eq!(snapshot.trunks.registrations, ["trunk"]);
}

#[test]
fn files_that_do_not_differ_are_one_file_and_those_that_do_differ_in_size() {
    use std::os::unix::fs::MetadataExt as _;
    let snapshot = World::new().build_and_keep();
    let metadata =
        |variant: &str, name: &str| fs::metadata(snapshot.1.path.join(variant).join(name)).unwrap();
    assert_eq!(
        metadata("active", "rtp.conf").ino(),
        metadata("standby", "rtp.conf").ino()
    );
    // Asterisk tells a changed file by time and size, and the times may be equal.
    assert_ne!(
        metadata("active", "pjsip.conf").len(),
        metadata("standby", "pjsip.conf").len()
    );
}

impl World {
    fn build_and_keep(self) -> (Self, Snapshot) {
        let snapshot = self.build();
        (self, snapshot)
    }
}

#[test]
fn a_func_odbc_conf_that_is_supplied_later_needs_no_start() {
    let world = World::new();
    let without = world.build();
    set_trunks(&without, true).unwrap();
    world.write("user/func_odbc.conf", "[ONE]\nreadsql=SELECT 1\n");
    assert_eq!(needs_start(&without, &world.build()).unwrap(), None);
}

#[test]
fn the_hash_is_of_the_inputs_and_not_of_the_secret() {
    let world = World::new();
    let first = world.build();
    let secret = ami_secret(&world.path("out")).unwrap();
    fs::remove_file(world.path("out/ami-secret.conf")).unwrap();
    assert_eq!(world.build(), first);
    assert_ne!(ami_secret(&world.path("out")).unwrap(), secret);
    world.write("user/extensions.conf", "[default]\n");
    assert_ne!(world.build().hash, first.hash);
}

#[test]
fn nodes_with_equal_inputs_agree_on_the_hash_wherever_they_keep_their_snapshots() {
    let (one, other) = (World::new(), World::new());
    assert_eq!(one.build().hash, other.build().hash);
}

#[test]
fn the_one_in_use_the_one_before_and_the_newest_are_kept() {
    let world = World::new();
    let with = |number: usize| {
        world.write("user/extensions.conf", format!("[default{number}]\n"));
        world.build()
    };
    let before = with(0);
    set_trunks(&before, true).unwrap();
    let on_trial = with(1);
    set_trunks(&on_trial, false).unwrap();
    let later: Vec<_> = (2..6).map(with).collect();
    assert!(before.path.exists(), "a refused one gives way to it");
    assert!(on_trial.path.exists() && later[3].path.exists());
    assert!(later[..3].iter().all(|old| !old.path.exists()));
    assert!(
        set_trunks(&later[0], true).is_err(),
        "Asterisk would read nothing"
    );
    set_trunks(&before, true).unwrap();
    assert!(read(&before.config_dir, "extensions.conf").contains("default0"));
}

#[test]
fn asterisks_own_edits_stay_while_it_reads_them_and_are_gone_when_the_files_come_back() {
    let world = World::new();
    world.write("user/voicemail.conf", "100 => 1234\n");
    let first = world.build();
    set_trunks(&first, false).unwrap();
    fs::write(first.config_dir.join("voicemail.conf"), "100 => 9876\n").unwrap();
    assert_eq!(world.build(), first);
    set_trunks(&first, true).unwrap();
    assert_eq!(read(&first.config_dir, "voicemail.conf"), "100 => 9876\n");

    world.write("user/extensions.conf", "[default]\n");
    let second = world.build();
    assert_eq!(read(&second.path, "active/voicemail.conf"), "100 => 1234\n");
    set_trunks(&second, true).unwrap();
    fs::remove_file(world.path("user/extensions.conf")).unwrap();
    assert_eq!(world.build(), first);
    assert_eq!(read(&first.path, "active/voicemail.conf"), "100 => 1234\n");
}

/// A pod's sidecar may use 256 MiB beside its volumes: this is a quarter of the largest configuration.
#[test]
fn a_large_configuration_is_built_within_the_memory_of_the_sidecar() {
    let world = World::new();
    let endpoint = |number: u32| {
        format!(
            "[{number}](phone)\nauth = {number}\naors = {number}\ncallerid = \"Somebody of office {number}\" <{number}>\n\
             mailboxes = {number}@default\nset_var = CDR(accountcode)={number}\n\n"
        )
    };
    let endpoints: String = (100_000..126_000).map(endpoint).collect();
    let text = format!("[phone](!)\ntype = endpoint\ncontext = default\n{endpoints}");
    world.write("user/pjsip.conf", &text);
    let used = allocation_counter::measure(|| {
        world.build();
    });
    assert!(used.bytes_max < 60 << 20, "{} MiB", used.bytes_max >> 20);
}

#[test]
fn a_build_that_was_interrupted_is_no_hindrance() {
    let world = World::new();
    let snapshot = world.build();
    fs::rename(
        &snapshot.path,
        world.path(&format!("out/.{}.partial", snapshot.hash)),
    )
    .unwrap();
    let of_another = world.path("out/.0123456789ab.partial");
    fs::create_dir(&of_another).unwrap();
    assert_eq!(world.build(), snapshot);
    assert!(snapshot.path.join("active/pjsip.conf").exists());
    assert!(!of_another.exists(), "it would take the room of others");
}
