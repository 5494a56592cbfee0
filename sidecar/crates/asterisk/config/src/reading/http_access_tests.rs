//! Which rules are found in the files, and what follows for the sidecar.

use super::*;

const OFFICE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
const ONLY_OFFICE: &str = "deny=0.0.0.0/0\npermit=10.0.0.0/8\n";
const ONLY_LOOPBACK: &str = "deny=0.0.0.0/0\npermit=127.0.0.1\n";

fn files(list: &[(&str, &str)]) -> Files {
    let files = list.iter();
    files
        .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()))
        .collect()
}

fn http(path: &str, rules: &str) -> String {
    format!("[general]\nenabled=yes\n[{path}]\ntype=restriction\n{rules}")
}

fn doors(yaml: &str) -> Doors {
    Doors::of(&serde_yaml::from_str(yaml).unwrap())
}

#[test]
fn every_restriction_whose_text_begins_the_path_has_to_admit() {
    let text = "[general]\r\nenabled=yes\r\nprefix=pbx\r\n[closed](!)\r\ntype=Restriction\r\ndeny=0.0.0.0/0\r\n\
        [/pbx/ari](closed)\r\n#include office.conf\r\n[/pbx/ari/chan](closed)\r\n[/pbx/ws]\r\ntype=other\r\ndeny=0.0.0.0/0\r\n";
    let list = [("http.conf", text), ("office.conf", "permit=10.0.0.0/8\n")];
    let access = HttpAccess::read(&files(&list));
    for (path, from_office, from_loopback) in [
        ("/pbx/ari/bridges", true, false),
        ("/pbx/arid", true, false),
        ("/pbx/ari/channels", false, false),
        ("/PBX/Ari/bridges", true, false),
        ("/pbx/ari/%63hannels", false, false),
        ("/pbx/ari/Channels", true, false),
        ("/ari/channels", true, true),
        ("/pbx/ws", true, true),
    ] {
        let found = [OFFICE, LOOPBACK].map(|client| access.admits(path, client));
        assert_eq!(found, [from_office, from_loopback], "{path}");
    }
    let paths = ["/PBX/Ari/x", "/pbx/ari", "/pbx/arid", "/ari/x"];
    let found = paths.map(|path| access.below_ari(path));
    assert_eq!(found, [Some("/x"), Some(""), None, None]);
}

#[test]
fn users_that_cannot_be_seen_are_not_taken_for_unrestricted() {
    let own = "[pbx-ha]\ntype=user\n#include \"/run/c/ari-secret.conf\"\n";
    let exec = ("asterisk.conf", "[options]\nexecincludes=yes\n#exec x\n");
    let users = |list: &[_]| HttpAccess::read(&files(list)).users;
    for text in [own, "#exec x\n"] {
        assert!(matches!(users(&[("ari.conf", text)]), AriUsers::Listed(_)));
    }
    for list in [
        &[("ari.conf", "#exec x\n"), exec][..],
        &[(
            "ari.conf",
            "[a]\ntype=user\n#tryinclude /srv/ari-secret.conf\n",
        )],
        &[("ari.conf", "[a\n")],
        &[("extconfig.conf", "[settings]\nari.conf=odbc,x\n")],
        &[("sorcery.conf", "[res_ari]\nuser=realtime,ari_users\n")],
    ] {
        assert!(matches!(users(list), AriUsers::Unreadable(_)), "{list:?}");
    }
}

#[test]
fn the_server_becomes_private_only_for_paths_that_the_sidecar_needs() {
    let loopback = "{webrtc: {listen: '0.0.0.0:1'}, addressRules: Loopback}";
    for (path, rules, yaml, expected) in [
        ("/ari", ONLY_OFFICE, "{}", true),
        ("/ari/channels", ONLY_OFFICE, "{}", true),
        ("/", ONLY_OFFICE, loopback, true),
        ("/ari", "acl=database\n", "{}", true),
        ("/ari", "acl=database\n", loopback, false),
        ("/ari", ONLY_LOOPBACK, "{ari: {}}", false),
        ("/ws", ONLY_OFFICE, "{ari: {}}", false),
        ("/ws", ONLY_OFFICE, "{webrtc: {listen: '0.0.0.0:1'}}", true),
        (
            "/ws",
            ONLY_LOOPBACK,
            "{webrtc: {listen: '0.0.0.0:1'}}",
            true,
        ),
        ("/ws", ONLY_OFFICE, loopback, false),
        (
            "/metrics",
            ONLY_OFFICE,
            "{webrtc: {listen: '0.0.0.0:1'}}",
            false,
        ),
        (
            "/metrics",
            ONLY_OFFICE,
            "{webrtc: {listen: '0.0.0.0:1', paths: [/metrics]}}",
            true,
        ),
    ] {
        let access = HttpAccess::read(&files(&[("http.conf", &http(path, rules))]));
        let found = access.shuts_out_sidecar(&doors(yaml));
        assert_eq!(found, expected, "{path} {rules} {yaml}");
    }
}

#[test]
fn a_private_server_keeps_its_rules_and_the_owners_port() {
    let mut files = files(&[("http.conf", &http("/", ONLY_OFFICE))]);
    let before = HttpAccess::read(&files);
    let warnings = private_http::overlay(&mut files, "/run/c".as_ref()).unwrap();
    assert_eq!(warnings, [""; 0]);
    let expected = HttpAccess {
        is_private: true,
        ..before
    };
    assert_eq!(HttpAccess::read(&files), expected);
}

#[test]
fn rules_for_loopback_are_named_where_a_door_applies_them() {
    let users = format!("[desk]\ntype=user\n{ONLY_LOOPBACK}[bot]\ntype=user\nacl=database\n");
    let list = [
        ("http.conf", &*http("/ari", ONLY_LOOPBACK)),
        ("ari.conf", &users),
    ];
    let access = HttpAccess::read(&files(&list));
    let places = |yaml| {
        let warnings = access.warnings(&doors(yaml));
        let place = |it: &String| it.split(": ").next().unwrap().to_owned();
        warnings.iter().map(place).collect::<Vec<_>>()
    };
    for yaml in [
        "{ari: {}}",
        "{webrtc: {listen: '0.0.0.0:1', paths: [/ari/channels]}}",
    ] {
        assert_eq!(places(yaml), ["http.conf:3", "ari.conf:1", "ari.conf:7"]);
    }
    for yaml in [
        "{}",
        "{webrtc: {listen: '0.0.0.0:1'}}",
        "{ari: {}, addressRules: Loopback}",
    ] {
        assert_eq!(places(yaml), [""; 0], "{yaml}");
    }
}
