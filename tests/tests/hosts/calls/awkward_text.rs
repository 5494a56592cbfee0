//! Seeded texts full of Asterisk's syntax go through a takeover and through each encoder, and are read back from a real Asterisk. `PBX_SEED` chooses
//! other texts.

use std::fmt::Write as _;

use pbx_crds::calls::CallsSpec;
use pbx_syntax::arguments::{argument, escape, mset_assignment, originate_assignment};
use pbx_syntax::cli_word;
use pbx_testkit::ami_client::Client;
use pbx_tests::bare_hosts::PBX;
use pbx_tests::call::{Call, Caller};
use pbx_tests::cluster::wait_until;
use pbx_tests::spool::spool;
use sha2::{Digest as _, Sha256};

use super::fixture::{RecoveringPbx, TIMEOUT};

#[rustfmt::skip]
const PIECES: [&str; 24] = [
    ",", ",", "\"", "\\", "\\", "(", ")", "(a,b)", "[", "]", "=", "&", ":", "?", ";", "|", "'", " ", "\t", "ü", "a", "${EPOCH}", "^{EPOCH}", "$[1+1]",
];
const TEXTS: usize = 40;
/// As many as a channel keeps.
const RECORDINGS: usize = 8;
/// The sidecar's stand-in for the byte LF.
const LINE_END: char = '\u{10ff0a}';
const CHANNELS: [&str; 2] = ["PJSIP/anonymous-", "PJSIP/100-"];

/// A channel or none, a variable, a function or a key of AstDB, and the value that it must have.
type Expected = (String, String, String);

fn texts() -> Vec<String> {
    let seed = std::env::var("PBX_SEED").unwrap_or_default();
    let drawn = (1..TEXTS).map(|index| {
        let bytes = Sha256::digest(format!("{seed} {index}"));
        let bytes = bytes.iter().take(1 + index % 8);
        bytes
            .map(|byte| PIECES[usize::from(*byte) % PIECES.len()])
            .collect()
    });
    ["Smith.wav,,touch was-run #".into()]
        .into_iter()
        .chain(drawn)
        .collect()
}

/// Both channels get each text in a variable, and the caller's in a Gosub frame too. Both write to a function whose argument looks like a second one.
fn dialplan(texts: &[String]) -> String {
    let mut dialplan = "[default]
exten => probe,1,Answer()
 same => n,Wait(20)
exten => 10,1,Gosub(assign,s,1(caller))
[assign]
exten => s,1,Set(CDR(a),SHARED(forged)=1)
"
    .to_owned();
    for (index, text) in texts.iter().enumerate() {
        write!(dialplan, " same => n,Set(V{index}=${{URIDECODE(").unwrap();
        text.bytes()
            .for_each(|byte| write!(dialplan, "%{byte:02X}").unwrap());
        writeln!(
            dialplan,
            ")}})\n same => n,Set(LOCAL(L{index})=${{V{index}}})"
        )
        .unwrap();
    }
    dialplan
        + " same => n,GotoIf(${ARGC}?dial)\n same => n,Return()\n same => n(dial),Dial(PJSIP/100,20,U(assign))\n"
}

fn send(client: &mut Client, action: &str, headers: &[(&str, &str)]) -> String {
    let answer = client.request(action, headers).unwrap();
    assert!(
        answer.starts_with("Response: Success"),
        "{headers:?}: {answer}"
    );
    answer
}

fn has_value(client: &mut Client, channel: &str, name: &str, value: &str) -> bool {
    let (header, answer) = match name.strip_prefix("/text/") {
        Some(key) => (
            "Val",
            send(client, "DBGet", &[("Family", "text"), ("Key", key)]),
        ),
        None => (
            "Value",
            send(
                client,
                "Getvar",
                &[("Channel", channel), ("Variable", name)],
            ),
        ),
    };
    answer.contains(&format!("\r\n{header}: {value}\r\n"))
}

fn global(name: String, value: &str) -> Expected {
    (String::new(), name, value.to_owned())
}

/// Writes a key of AstDB by the CLI, and a dial group, which a standby gets by a function.
fn store(client: &mut Client, index: usize, text: &str) -> [Expected; 2] {
    let value = format!("{text}{LINE_END}");
    let command = format!("database put text {index} {}", cli_word(&value));
    send(client, "Command", &[("Command", &command)]);
    let name = format!("{index}{}", text.replace([',', '&'], ""));
    let group = format!("DIALGROUP({})", escape(&name));
    send(
        client,
        "Setvar",
        &[("Variable", &group), ("Value", &escape(&name))],
    );
    [
        global(format!("/text/{index}"), &value),
        global(format!("DIALGROUP({name})"), &name),
    ]
}

/// Uses the text in the name and the value of both kinds of assignment, and without escapes, to see that Asterisk splits it as the sidecar does.
fn assign(client: &mut Client, index: usize, text: &str) -> [Expected; 3] {
    let [first, second] =
        ["o", "m"].map(|kind| format!("GLOBAL({kind}{index}{}z)", text.replace('=', "")));
    let third = format!("GLOBAL(s{index})");
    let headers = [
        ("Channel", "Local/probe@default/n"),
        ("Variable", &originate_assignment(&first, text)),
        ("Application", "MSet"),
        (
            "Data",
            &format!("{},{third}={text}", mset_assignment(&second, text)),
        ),
    ];
    send(client, "Originate", &headers);
    [
        global(first, text),
        global(second, text),
        global(third, &argument(text, 0)),
    ]
}

#[test]
fn awkward_texts_come_back_unchanged_and_none_is_run() {
    let texts = texts();
    let office = RecoveringPbx::start(
        "awkward",
        CallsSpec::default(),
        &[("extensions.conf", &dialplan(&texts))],
    );
    let (mut client, mut expected) = (office.client(), Vec::new());
    for (index, text) in texts.iter().enumerate() {
        expected.extend(store(&mut client, index, text));
    }
    let caller = Caller {
        name: format!("\"A{LINE_END}Variable: FORGED=1\" "),
        ..Caller::default()
    };
    let host = office.hosts.host(office.hosts.count() + 2);
    let mut call = Call::begin_as(caller, &host.path(), host.address, PBX, "10").unwrap();
    let mut files = Vec::new();
    for (start, names) in CHANNELS.into_iter().zip(texts.chunks(RECORDINGS)) {
        let channel = office.channel(start);
        for name in names {
            let name = format!("{name}{}", files.len());
            send(
                &mut client,
                "MixMonitor",
                &[
                    ("Channel", &channel),
                    ("File", &escape(&format!("{name}.sln"))),
                ],
            );
            files.push(format!("{name}.part2.sln"));
        }
    }
    let keys = format!("pbxha_astdb_keys {}", expected.len());
    office
        .hosts
        .wait_metrics(&[&keys, "pbxha_astdb_lag_seconds 0.0"], TIMEOUT)
        .unwrap();

    office.fail_over(&mut [&mut call], 1);
    let mut client = office.client();
    let [caller, partner] = CHANNELS.map(|start| office.channel(start));
    for (channel, name, value) in [
        (&caller, "CALLERID(name)", "A?Variable: FORGED=1"),
        (&caller, "FORGED", ""),
        (&caller, "SHARED(forged)", ""),
        (&partner, "SHARED(forged)", ""),
    ] {
        expected.push((channel.clone(), name.into(), value.into()));
    }
    for (index, text) in texts.iter().enumerate() {
        for (channel, kind) in [(&caller, 'V'), (&caller, 'L'), (&partner, 'V')] {
            expected.push((channel.clone(), format!("{kind}{index}"), text.clone()));
        }
        expected.extend(assign(&mut client, index, text));
    }
    let folder = spool(&office.hosts, office.active()).join("monitor");
    let waited = wait_until("all texts", TIMEOUT / 4, || {
        files.retain(|file| !folder.join(file).exists());
        expected.retain(|(channel, name, value)| !has_value(&mut client, channel, name, value));
        Ok(files.is_empty() && expected.is_empty())
    });
    assert!(
        waited.is_ok(),
        "missing files: {files:?}\nother values than: {expected:?}"
    );
}
