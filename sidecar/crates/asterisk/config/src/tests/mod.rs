//! Complete builds on a real file system: precedence, snapshots, the switch. What each file means is
//! tested beside its code.

use std::fs;
use std::path::Path;

use super::*;

mod bundles;
mod differential;
mod real_world;
mod secrets;
mod values;

const USER: &str = "[trunk]\ntype=registration\nserver_uri=sip:a\n\n[100]\ntype=endpoint\n";

struct Fixture(tempfile::TempDir);

impl Fixture {
    fn new() -> Self {
        let fixture = Self(tempfile::tempdir().unwrap());
        for dir in ["etc", "user", "out"] {
            fs::create_dir(fixture.path(dir)).unwrap();
        }
        fixture.write("etc/pjsip.conf", "; sample\n");
        fixture.write("etc/rtp.conf", "[general]\nrtpstart=10000\n");
        fixture.write("user/pjsip.conf", USER);
        fixture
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
        build(&BuildInputs {
            trunks,
            ..self.inputs()
        })
    }

    fn inputs(&self) -> BuildInputs {
        BuildInputs {
            managed: None,
            defaults_dir: self.path("etc"),
            user_dirs: vec![self.path("user")],
            out_dir: self.path("out"),
            trunks: Trunks::ActiveOnly,
            quick_registration: true,
            recovers_calls: false,
            has_hub_users: false,
            doors: crate::Doors::default(),
            has_voicemail_folder: true,
            is_in_pod: false,
            vips: Vec::new(),
            values: Values::new(),
            own_address: None,
        }
    }
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap()
}

#[test]
fn a_pod_refuses_a_password_from_the_environment_but_takes_a_configuration_that_has_served() {
    // With a placeholder the receiver builds the files again.
    for user in ["100", "$(PBXHA_NODE)"] {
        let fixture = Fixture::new();
        let auth = format!("[100]\ntype=auth\nusername={user}\npassword=${{ENV(PW)}}\n");
        fixture.write("user/pjsip.conf", auth);
        let mut inputs = BuildInputs {
            values: Values::from([("NODE".into(), "a".into())]),
            ..fixture.inputs()
        };
        let served = pack(&build(&inputs).unwrap()).unwrap();
        inputs.is_in_pod = true;
        let refusal = build(&inputs).unwrap_err().to_string();
        assert!(refusal.starts_with("pjsip.conf:4: "), "{refusal}");
        unpack(&served, &inputs).unwrap();
    }
}

#[test]
fn the_include_of_the_secret_does_not_count_as_a_reader_of_dialplan_events() {
    let fixture = Fixture::new();
    let inputs = BuildInputs {
        recovers_calls: false,
        ..fixture.inputs()
    };
    let manager = read(&build(&inputs).unwrap().path, "active/manager.conf");
    assert!(manager.ends_with("= Newexten,VarSet\n"), "{manager}");
}

#[test]
fn the_link_leads_to_the_standby_or_the_active_copy() {
    let fixture = Fixture::new();
    let snapshot = fixture.build();
    assert!(
        !snapshot.config_dir.exists(),
        "building alone changes nothing for Asterisk"
    );
    activate(&snapshot, false).unwrap();
    assert!(!read(&snapshot.config_dir, "pjsip.conf").contains("type=registration"));
    assert!(read(&snapshot.config_dir, "pjsip.conf").contains("[100]\ntype=endpoint"));
    activate(&snapshot, true).unwrap();
    activate(&snapshot, true).unwrap();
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
    let snapshot = Fixture::new().build_and_keep();
    let metadata =
        |variant: &str, name: &str| fs::metadata(snapshot.1.path.join(variant).join(name)).unwrap();
    assert_eq!(
        metadata("active", "rtp.conf").ino(),
        metadata("standby", "rtp.conf").ino()
    );
    // Asterisk detects a changed file by time and size, and the times may be equal.
    assert_ne!(
        metadata("active", "pjsip.conf").len(),
        metadata("standby", "pjsip.conf").len()
    );
}

impl Fixture {
    fn build_and_keep(self) -> (Self, Snapshot) {
        let snapshot = self.build();
        (self, snapshot)
    }
}

#[test]
fn a_func_odbc_conf_that_is_supplied_later_needs_no_start() {
    let fixture = Fixture::new();
    let without = fixture.build();
    activate(&without, true).unwrap();
    fixture.write("user/func_odbc.conf", "[ONE]\nreadsql=SELECT 1\n");
    assert_eq!(
        need_of(&without, &fixture.build()).unwrap(),
        ChangeNeed::Reload
    );
}

#[test]
fn the_hash_is_of_the_inputs_and_not_of_the_secret() {
    let fixture = Fixture::new();
    let first = fixture.build();
    let secret = ami_secret(&fixture.path("out")).unwrap();
    fs::remove_file(fixture.path("out/ami-secret.conf")).unwrap();
    assert_eq!(fixture.build(), first);
    assert_ne!(ami_secret(&fixture.path("out")).unwrap(), secret);
    fixture.write("user/extensions.conf", "[default]\n");
    assert_ne!(fixture.build().hash, first.hash);
}

#[test]
fn nodes_with_equal_inputs_agree_on_the_hash_wherever_they_keep_their_snapshots() {
    let (one, other) = (Fixture::new(), Fixture::new());
    assert_eq!(one.build().hash, other.build().hash);
}

#[test]
fn room_is_made_for_a_third_snapshot_and_never_by_a_held_one() {
    let fixture = Fixture::new();
    let with = |number: usize| {
        fixture.write("user/extensions.conf", format!("[default{number}]\n"));
        fixture.build()
    };
    let all = [0, 1, 2, 3].map(with);
    let [before, linked, held, _] = &all;
    activate(before, true).unwrap();
    activate(linked, false).unwrap();
    let left_by = |held: &[&Snapshot]| {
        prune(&fixture.path("out"), held).unwrap();
        all.each_ref().map(|it| it.path.exists())
    };
    assert_eq!(left_by(&[before, held]), [true, true, true, false]);
    assert_eq!(left_by(&[linked, held]), [false, true, true, false]);
    assert!(
        activate(before, true).is_err(),
        "Asterisk would read nothing"
    );
    activate(held, true).unwrap();
    assert_eq!(left_by(&[held]), [false, true, true, false]);
}

#[test]
fn asterisks_own_edits_stay_while_it_reads_them_and_are_gone_when_the_files_come_back() {
    let fixture = Fixture::new();
    fixture.write("user/voicemail.conf", "100 => 1234\n");
    let first = fixture.build();
    activate(&first, false).unwrap();
    fs::write(first.config_dir.join("voicemail.conf"), "100 => 9876\n").unwrap();
    assert_eq!(fixture.build(), first);
    activate(&first, true).unwrap();
    assert_eq!(read(&first.config_dir, "voicemail.conf"), "100 => 9876\n");

    fixture.write("user/extensions.conf", "[default]\n");
    let second = fixture.build();
    assert_eq!(read(&second.path, "active/voicemail.conf"), "100 => 1234\n");
    activate(&second, true).unwrap();
    fs::remove_file(fixture.path("user/extensions.conf")).unwrap();
    assert_eq!(fixture.build(), first);
    assert_eq!(read(&first.path, "active/voicemail.conf"), "100 => 1234\n");
}

/// A pod's sidecar may use 256 MiB beside its volumes: this is a quarter of the largest configuration.
#[test]
fn a_large_configuration_is_built_within_the_memory_of_the_sidecar() {
    let fixture = Fixture::new();
    let endpoint = |number: u32| {
        format!(
            "[{number}](phone)\nauth = {number}\naors = {number}\ncallerid = \"Somebody of office {number}\" <{number}>\n\
             mailboxes = {number}@default\nset_var = CDR(accountcode)={number}\n\n"
        )
    };
    let endpoints: String = (100_000..126_000).map(endpoint).collect();
    let text = format!("[phone](!)\ntype = endpoint\ncontext = default\n{endpoints}");
    fixture.write("user/pjsip.conf", &text);
    let used = allocation_counter::measure(|| {
        fixture.build();
    });
    assert!(used.bytes_max < 60 << 20, "{} MiB", used.bytes_max >> 20);
}

#[test]
fn leftovers_of_an_interrupted_build_are_removed() {
    let fixture = Fixture::new();
    let snapshot = fixture.build();
    fs::rename(
        &snapshot.path,
        fixture.path(&format!("out/.{}.partial", snapshot.hash)),
    )
    .unwrap();
    let of_another = fixture.path("out/.0123456789ab.partial");
    fs::create_dir(&of_another).unwrap();
    prune(&fixture.path("out"), &[]).unwrap();
    assert_eq!(fixture.build(), snapshot);
    assert!(snapshot.path.join("active/pjsip.conf").exists());
    assert!(!of_another.exists(), "it would take the room of others");
}

#[test]
fn files_written_into_a_snapshot_are_named_and_not_packed() {
    let fixture = Fixture::new();
    let snapshot = fixture.build();
    activate(&snapshot, true).unwrap();
    let [active, _] = snapshot.copies();
    let found = [".lock", "new.conf", "rtp.conf"].map(|name| active.join(name));
    let problem = |snapshot: &Snapshot| {
        snapshot.overwritten("pbx-a", found.iter().map(PathBuf::as_path), &[].into())
    };
    assert_eq!(problem(&snapshot), None);
    for path in &found {
        fs::write(path, "[general]\n").unwrap();
    }
    fs::remove_file(active.join("http.conf")).unwrap();
    // As after a restart of the sidecar.
    let message = problem(&fixture.build()).unwrap().message;
    assert!(
        message.starts_with("http.conf, new.conf, rtp.conf changed in"),
        "{message}"
    );
    assert_eq!(pack(&snapshot).unwrap_err().reason(), "ConfigOverwritten");
}

#[test]
fn doing_without_a_trial_gives_up_no_listener() {
    let fixture = Fixture::new();
    fixture.write("user/pjsip.conf", "[udp]\ntype=transport\nbind=0.0.0.0\n");
    let before = fixture.build();
    fixture.write("user/pjsip.conf", "");
    let hash = fixture.build().hash;
    for (word, is_refused) in [(" no-trial", true), ("", false)] {
        fixture.write("user/pbx-ha-accept", format!("{hash}{word}\n"));
        assert_eq!(
            fixture.build().listener_loss(&before, None).is_some(),
            is_refused
        );
    }
}
