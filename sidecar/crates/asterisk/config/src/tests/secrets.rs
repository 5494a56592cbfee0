//! Placeholders whose values are files.

use super::*;
use crate::reading::parser::{self, Statement};

const AUTH: &str = "[100]\ntype=auth\npassword=$(PBXHA_PW);comment\n";

fn built(file: &str, text: &str, value: impl AsRef<[u8]>) -> Result<String, String> {
    let fixture = Fixture::new();
    fixture.write(&format!("user/{file}"), text);
    fixture.write("user/secrets/PW", value);
    let snapshot = build(&fixture.inputs()).map_err(|error| error.to_string())?;
    let lines = parser::parse(read(&snapshot.path, &format!("active/{file}")).as_bytes());
    match &lines[2].statement {
        Statement::Variable { value, .. } => Ok(value.to_string()),
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn thousands_of_values_beside_a_thousand_files_are_built_and_packed_and_one_file_more_is_refused() {
    let fixture = Fixture::new();
    let auth = |n| format!("[{n}]\ntype=auth\npassword=$(PBXHA_PHONE_{n})\n");
    fixture.write("user/pjsip.conf", (0..5000).map(auth).collect::<String>());
    // The last ones are not used.
    for n in 0..5100 {
        fixture.write(&format!("user/PHONE_{n}"), format!("made-up-{n}\n"));
    }
    for n in 1..FILES_LIMIT {
        fixture.write(&format!("user/{n}.conf"), "");
    }
    let snapshot = fixture.build();
    assert!(read(&snapshot.path, "active/pjsip.conf").contains("password=made-up-4999\n"));
    assert!(!snapshot.path.join("active/PHONE_5099").exists());
    pack(&snapshot).unwrap();

    fixture.write("user/more.conf", "");
    // As `check -f` has it.
    let without_image = BuildInputs {
        defaults_dir: fixture.path("empty"),
        ..fixture.inputs()
    };
    fs::create_dir(&without_image.defaults_dir).unwrap();
    for inputs in [fixture.inputs(), without_image] {
        assert_eq!(build(&inputs).unwrap_err().reason(), "TooManyConfigFiles");
    }
}

#[test]
fn a_value_stays_text_however_its_file_was_saved() {
    for value in [
        "a;b",
        ";--",
        "#exec reboot",
        ">x",
        "x\\",
        "\\;",
        "[x](!)",
        "${A} $[1]",
        "Zoë, \"x\"",
    ] {
        for saved in [
            value.to_owned(),
            format!("{value}\n"),
            format!("\u{feff}{value}\r\n"),
        ] {
            assert_eq!(built("pjsip.conf", AUTH, saved).as_deref(), Ok(value));
        }
    }
    let part = "[default]\n\n100 => $(PBXHA_PW),Ada\n";
    assert_eq!(built("voicemail.conf", part, "4711").unwrap(), "4711,Ada");
}

#[test]
fn what_asterisk_would_read_otherwise_is_refused_by_its_place_and_without_the_value() {
    let long = "hunter2".repeat(300);
    for (file, text, value, cause) in [
        ("pjsip.conf", AUTH, "hunter2\n#exec reboot", "several lines"),
        ("pjsip.conf", AUTH, "hunter2 ", "blank"),
        ("pjsip.conf", AUTH, "hunter2\u{a0}", "blank"),
        ("pjsip.conf", AUTH, "\n", "is empty"),
        ("pjsip.conf", AUTH, &long, "more than"),
        (
            "pjsip.conf",
            AUTH,
            "hunter2$(PBXHA_NODE)",
            "placeholder itself",
        ),
        (
            "pjsip.conf",
            "\n\n$(PBXHA_PW)\n",
            "#exec hunter2",
            "behind the =",
        ),
        (
            "pjsip.conf",
            "\n\n#exec $(PBXHA_PW)\n",
            "hunter2",
            "behind the =",
        ),
        (
            "pjsip.conf",
            "[a]\n\n$(PBXHA_PW)=1\n",
            "hunter2",
            "behind the =",
        ),
        (
            "pjsip.conf",
            "[a]\n\nb=$(PBXHA_OTHER)\n",
            "hunter2",
            "add the key OTHER",
        ),
        (
            "voicemail.conf",
            "[a]\n\n1=$(PBXHA_PW),Ada\n",
            "hunter2,x",
            "a setting of its own",
        ),
        (
            "extensions.conf",
            "[globals]\n\nA=$(PBXHA_PW)\n",
            "${hunter2}",
            "would evaluate",
        ),
    ] {
        let error = built(file, text, value).unwrap_err();
        assert!(
            error.starts_with(&format!("{file}:3: ")) && error.contains(cause),
            "{error}"
        );
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_changed_value_is_a_changed_configuration_that_a_peer_gets_whole() {
    let (fixture, peer) = (Fixture::new(), Fixture::new());
    fixture.write("user/pjsip.conf", format!("{AUTH}username=$(PBXHA_NODE)\n"));
    let inputs = |of: &Fixture, node: &str| BuildInputs {
        values: Values::from([("NODE".into(), node.into())]),
        ..of.inputs()
    };
    let [first, second] = ["one", "two"].map(|value| {
        fixture.write("user/PW", value);
        build(&inputs(&fixture, "a")).unwrap()
    });
    assert_ne!(first.hash, second.hash);
    let copy = unpack(&pack(&second).unwrap(), &inputs(&peer, "b")).unwrap();
    assert_eq!(copy.hash, second.hash);
    assert!(read(&copy.path, "active/pjsip.conf").contains("password=two;comment\nusername=b\n"));
}

#[test]
fn asterisks_complaint_keeps_its_place_and_loses_the_value() {
    let fixture = Fixture::new();
    fixture.write(
        "user/pjsip.conf",
        "[100]\ntype=aor\nmax_contacts=$(PBXHA_PW)\nx=$(PBXHA_PIN)\n",
    );
    fixture.write("user/PW", "hunter;two");
    fixture.write("user/PIN", "3");
    let snapshot = fixture.build();
    let line = "[Jan  1 10:00:00] ERROR[3] config_options.c: Error parsing max_contacts=hunter;two at line 3 of pjsip.conf\n";
    fixture.write("out/asterisk.log", line);
    let report = LoadReport::read(&snapshot, &fixture.inputs().user_dirs, None, true);
    assert_eq!(
        report.messages(),
        ["pjsip.conf:3: Error parsing max_contacts=(secret)"]
    );
}

#[test]
fn a_pin_that_is_changed_by_phone_replaces_no_placeholder() {
    let fixture = Fixture::new();
    fixture.write(
        "user/voicemail.conf",
        "[default]\n1 => $(PBXHA_PIN),Ada\n2 => 4711,Bob\n",
    );
    let is_written =
        |mailbox: &str| with_pin(&fixture.path("user"), mailbox.as_ref(), "9753").is_some();
    assert_eq!(["default/1", "default/2"].map(is_written), [false, true]);
}

#[test]
fn a_check_quotes_no_value() {
    let fixture = Fixture::new();
    fixture.write("user/pjsip.conf", "[100]\ntype=$(PBXHA_PW)\n");
    fixture.write("user/PW", "hunter2");
    let checked = preflight(&fixture.inputs(), None);
    let loaded = LoadReport::read(&fixture.build(), &[], None, true);
    let shown = format!("{checked:?} {:?}", loaded.messages());
    assert!(
        shown.contains("(secret)") && !shown.contains("hunter2"),
        "{shown}"
    );
}
