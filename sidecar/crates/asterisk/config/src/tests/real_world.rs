//! Real-world files: how the sidecar builds them, and what Asterisk then reads.

use super::*;
use crate::reading::sources;
use crate::reading::tree::{OnUnresolved, Tree};

/// The settings that Asterisk reads in a section of the active's copy; the last value of a name counts.
fn effective(snapshot: &Snapshot, file: &str, section: &str, name: &str) -> Option<String> {
    let files = sources::read_dir(&snapshot.path.join("active")).unwrap();
    let tree = Tree::load(&files, file, OnUnresolved::Fail).unwrap();
    let mut sections = tree.sections.iter();
    let first = sections.find(|known| known.name == section && !known.is_template)?;
    first.values(name).last().map(str::to_owned)
}

fn with(name: &str, text: impl AsRef<[u8]>) -> Fixture {
    let fixture = Fixture::new();
    fixture.write(&format!("user/{name}"), text);
    fixture
}

fn build_error(fixture: &Fixture) -> ConfigError {
    fixture.build_with(Trunks::ActiveOnly).unwrap_err()
}

#[test]
fn directories_template_has_no_effect() {
    let sample = "[directories](!)\nastetcdir => /etc/asterisk\nastmoddir => /nonexistent/modules\n\n[options]\nverbose = 3\n";
    let fixture = with("asterisk.conf", sample);
    let snapshot = fixture.build();
    let directory = |name| effective(&snapshot, "asterisk.conf", "directories", name);
    assert_eq!(directory("astmoddir"), None);
    assert_eq!(directory("astrundir").as_deref(), Some("/run/asterisk"));
    let verbose = effective(&snapshot, "asterisk.conf", "options", "verbose");
    assert_eq!(verbose.as_deref(), Some("3"));
}

#[test]
fn directories_without_which_asterisk_does_not_start_are_the_images() {
    let fixture = Fixture::new();
    let modules = fixture.path("usr/lib/modules");
    fixture.write("usr/lib/modules/app_dial.so", "");
    fixture.write(
        "etc/asterisk.conf",
        "[directories]\nastmoddir => /opt/modules\n",
    );
    let astmoddir = |users: &str| {
        fixture.write("user/asterisk.conf", users);
        effective(
            &fixture.build(),
            "asterisk.conf",
            "directories",
            "astmoddir",
        )
    };
    assert_eq!(astmoddir("[options]\n").as_deref(), Some("/opt/modules"));
    let lacking = "[directories]\nastmoddir => /nonexistent\nastagidir => /srv/agi\n";
    assert_eq!(astmoddir(lacking).as_deref(), Some("/opt/modules"));
    let message = fixture.build().problem_with(&[]).unwrap().message;
    assert!(message.contains("astmoddir => /nonexistent"), "{message}");
    let seen = format!("[directories]\nastmoddir => {}\n", modules.display());
    assert_eq!(astmoddir(&seen).as_deref(), modules.to_str());
}

#[test]
fn options_that_end_asterisk_or_hide_it_from_its_guard_are_undone() {
    let options = "[options]\nrunuser = asterisk\nrungroup = asterisk\nalwaysfork = yes\nconsole = yes\nmaxcalls = 5\n";
    let fixture = with("asterisk.conf", options);
    let snapshot = fixture.build();
    let option = |name| effective(&snapshot, "asterisk.conf", "options", name).unwrap();
    assert_eq!(option("alwaysfork"), "no");
    assert_eq!(option("console"), "no");
    assert_eq!(option("maxcalls"), "5");
}

#[test]
fn mailboxes_are_locked_as_the_sidecar_locks_them() {
    let fixture = with("asterisk.conf", "[options]\nLockMode = Flock\n");
    let mode = effective(&fixture.build(), "asterisk.conf", "options", "lockmode");
    assert_eq!(mode.as_deref(), Some("lockfile"));
}

#[test]
fn type_value_is_case_sensitive_but_its_name_is_not() {
    let pjsip = "[udp]\ntype=transport\n[trunk]\ntype=Registration\nserver_uri=sip:a\n[other]\nType = registration\nserver_uri=sip:b\n";
    let fixture = with("pjsip.conf", pjsip);
    let snapshot = fixture.build();
    assert_eq!(snapshot.trunks.registrations, ["other"]);
    let delay = |section| effective(&snapshot, "pjsip.conf", section, "max_random_initial_delay");
    assert_eq!(delay("other").as_deref(), Some("0"));
    assert_eq!(delay("trunk"), None);
}

#[test]
fn a_name_in_latin_1_is_registered_like_others() {
    let pjsip = b"[B\xfcro]\ntype=registration\nserver_uri=sip:a\n";
    let fixture = with("pjsip.conf", pjsip);
    let snapshot = fixture.build();
    let read = fs::read(snapshot.path.join("active/pjsip.conf")).unwrap();
    let addition = b"[B\xfcro](+^type$=^registration$)\nmax_random_initial_delay = 0\n";
    assert!(
        read.ends_with(addition),
        "{}",
        String::from_utf8_lossy(&read)
    );
    let standbys = fs::read(snapshot.path.join("standby/pjsip.conf")).unwrap();
    assert!(!standbys.contains(&b'\xfc'));
}

#[test]
fn names_that_asterisk_cuts_or_that_hold_a_semicolon_are_added_to() {
    let long = "x".repeat(100);
    let pjsip = format!("[{long}]\ntype=registration\n[a\\;b]\ntype=registration\n");
    let fixture = with("pjsip.conf", pjsip);
    let snapshot = fixture.build();
    assert_eq!(snapshot.trunks.registrations, [&long[..79], "a;b"]);
    let delay = |section| effective(&snapshot, "pjsip.conf", section, "max_random_initial_delay");
    assert_eq!(delay(&long[..79]).as_deref(), Some("0"));
    assert_eq!(delay("a;b").as_deref(), Some("0"));
}

#[test]
fn the_global_section_needs_no_type_and_there_is_one() {
    let fixture = with("pjsip.conf", "[global]\nuser_agent=office\n");
    let snapshot = fixture.build();
    let quick = effective(
        &snapshot,
        "pjsip.conf",
        "global",
        "max_initial_qualify_time",
    );
    assert_eq!(quick.as_deref(), Some("1"));
    let text = read(&snapshot.path, "active/pjsip.conf");
    assert!(!text.contains("pbx-ha-global"), "{text}");
}

#[test]
fn utf_16_is_named_in_whatever_file() {
    let utf_16 = |text: &str, mark: &[u8]| {
        let units = text.encode_utf16().flat_map(u16::to_le_bytes);
        mark.iter().copied().chain(units).collect::<Vec<u8>>()
    };
    for (name, mark) in [
        ("extensions.conf", &b"\xff\xfe"[..]),
        ("pjsip.conf", &b""[..]),
    ] {
        let error = build_error(&with(name, utf_16("[default]\n", mark)));
        assert_eq!(error.reason(), "ConfigNotText");
        let message = error.to_string();
        assert!(
            message.contains(name) && message.contains("UTF-8"),
            "{message}"
        );
    }
}

#[test]
fn line_ends_of_old_macs_are_named() {
    let error = build_error(&with(
        "extensions.conf",
        "[default]\rexten => 1,1,Answer()\r",
    ));
    assert_eq!(error.reason(), "ConfigNotText");
    assert!(
        error
            .to_string()
            .starts_with("extensions.conf has line ends")
    );
}

#[test]
fn a_byte_order_mark_and_windows_line_ends_change_nothing() {
    let fixture = with("asterisk.conf", "\u{feff}[options]\r\nmaxcalls = 5\r\n");
    fixture.write("user/pjsip.conf", "#include p_*.conf\r\n");
    fixture.write("user/p_1.conf", "\u{feff}[a]\r\ntype=endpoint\r\n");
    fixture.write("user/p_2.conf", "\u{feff}[b]\r\ntype=registration\r\n");
    let snapshot = fixture.build();
    let maxcalls = effective(&snapshot, "asterisk.conf", "options", "maxcalls");
    assert_eq!(maxcalls.as_deref(), Some("5"));
    assert_eq!(snapshot.trunks.registrations, ["b"]);
    // Asterisk skips the byte-order mark only in the first file of a pattern.
    assert!(read(&snapshot.path, "active/p_2.conf").starts_with("[b]"));
    assert!(read(&snapshot.path, "active/asterisk.conf").contains("\n[options]"));
}

#[test]
fn files_mapped_to_a_database_are_detected() {
    let moved = |line: &str| with("extconfig.conf", format!("[settings]\n{line}\n"));
    for (line, name) in [
        ("pjsip.conf => odbc,asterisk,ast_config", "pjsip.conf"),
        ("manager.conf => pgsql,asterisk", "manager.conf"),
        ("global => sqlite3,asterisk", "global"),
    ] {
        let message = build_error(&moved(line)).to_string();
        assert!(message.starts_with("extconfig.conf takes"), "{message}");
        assert!(message.contains(name), "{message}");
    }
    for line in [
        "queues => odbc,asterisk",
        "pjsip.conf => odbc",
        "pjsip.conf => odbc,asterisk,table,2",
        ";pjsip.conf => odbc,asterisk",
    ] {
        moved(line).build();
    }
    let fixture = moved("pjsip.conf => odbc,asterisk");
    fixture.write("user/pjsip.conf", "[udp]\ntype=transport\n");
    let untouched = fixture.build_with(Trunks::Untouched).unwrap();
    assert_eq!(untouched.transports, []);
    let problem = untouched.problem_with(&[]).unwrap();
    assert!(problem.message.contains("from odbc"), "{}", problem.message);
}

#[test]
fn files_below_etc_asterisk_are_those_of_the_user() {
    let fixture = with(
        "pjsip.conf",
        "#include \"/etc/asterisk/trunks.conf\"\n[tls]\ntype=transport\ncert_file=/etc/asterisk/tls.crt\nca_list_file=/etc/asterisk/image.pem\n",
    );
    fixture.write("user/trunks.conf", "[t1]\ntype=registration\n");
    fixture.write("user/tls.crt", "certificate");
    fixture.write("user/check.agi", "#!/bin/sh\n. /etc/asterisk/check.agi\n");
    fixture.write(
        "user/extensions.conf",
        "#tryinclude </etc/asterisk/more.conf>\n[a]\nexten => 1,1,AGI(/etc/asterisk/check.agi,/srv/etc/asterisk/check.agi)\n same => n,AGI(/etc/asterisk/${EXTEN}.agi)\n",
    );
    let snapshot = fixture.build();
    assert_eq!(snapshot.trunks.registrations, ["t1"]);
    let config_dir = snapshot.config_dir.display();
    let pjsip = read(&snapshot.path, "active/pjsip.conf");
    assert!(pjsip.starts_with("#include \"trunks.conf\"\n"), "{pjsip}");
    assert!(pjsip.contains(&format!(
        "\ncert_file={config_dir}/tls.crt\nca_list_file=/etc/asterisk/image.pem\n"
    )));
    let expected = format!(
        "#tryinclude <more.conf>\n[a]\nexten => 1,1,AGI({config_dir}/check.agi,/srv/etc/asterisk/check.agi)\n same => n,AGI({config_dir}/${{EXTEN}}.agi)\n"
    );
    assert_eq!(read(&snapshot.path, "active/extensions.conf"), expected);
    let mode = |name: &str| {
        use std::os::unix::fs::PermissionsExt as _;
        let metadata = fs::metadata(snapshot.path.join("active").join(name)).unwrap();
        metadata.permissions().mode() & 0o111
    };
    assert_eq!((mode("check.agi"), mode("tls.crt")), (0o110, 0));
}

#[test]
fn image_folders_are_included_and_missing_folders_get_a_hint() {
    let fixture = with(
        "http.conf",
        "[general]\nenabled=yes\n#include http.d/*.conf\n",
    );
    fixture.write("etc/http.d/a.conf", "bindport=8080\n");
    let snapshot = fixture.build();
    let port = effective(&snapshot, "http.conf", "general", "bindport");
    assert_eq!(port.as_deref(), Some("8080"));
    let message = build_error(&with("pjsip.conf", "\n#include PJSIP/*.conf\n")).to_string();
    assert!(
        message.starts_with("pjsip.conf:2 includes PJSIP/*.conf"),
        "{message}"
    );
    assert!(message.contains("folder: PJSIP}"), "{message}");
}

#[test]
fn exec_does_what_asterisk_lets_it_do() {
    let text = "[udp]\ntype=transport\n#exec /usr/local/bin/phones\n";
    let fixture = with("pjsip.conf", text);
    assert_eq!(
        fixture.build().transports.len(),
        1,
        "by default it is passed over"
    );
    fixture.write("user/asterisk.conf", "[options]\nexecincludes = yes\n");
    let message = build_error(&fixture).to_string();
    assert!(
        message.contains("pjsip.conf:3") && message.contains("Untouched"),
        "{message}"
    );
    let untouched = fixture.build_with(Trunks::Untouched).unwrap();
    assert_eq!(untouched.transports.len(), 1);
}
