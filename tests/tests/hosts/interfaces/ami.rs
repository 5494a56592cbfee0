//! The AMI hub in front of a real Asterisk: third-party clients, everyday manager actions, action files and transactions. The
//! checks share one Asterisk, since it takes longer to start than they take to run.

use std::fs;
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use pbx_tests::ami::client::{Client, action_text};
use pbx_tests::ami::{
    AmiEndpoint, AmiHubFixture, DIRECT, HTTP, HUB, SECRET, TLS, crash, differential,
    third_party_clients, transact,
};
use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::run_in;
use pbx_tests::progress::output_of;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn ami_clients_stay_connected_through_failover() {
    let hosts = BareHosts::start_with(pbx_tests::bare_hosts::settings("amihub")).unwrap();
    let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let standby = (0..hosts.count()).find(|host| *host != first).unwrap();
    let endpoint = AmiEndpoint {
        address: std::net::SocketAddrV4::new(hosts.host(standby).address, 5038),
        ..HUB
    };
    let connect = || {
        run_in(&hosts.host(standby).path(), || {
            Client::connect_with(endpoint, "system")
        })
    };
    let mut client = connect().unwrap().unwrap();
    let mut listener = connect().unwrap().unwrap();
    // Nobody wants this event, so the hub turns its class off.
    request_ok(&mut client, "Setvar", &[("Variable", "A"), ("Value", "1")]);
    request_ok(&mut client, "Ping", &[]);
    request_ok(&mut listener, "Events", &[("EventMask", "call,dialplan")]);
    let _calls = pbx_tests::bare_hosts::begin_calls(&hosts, first, 1).unwrap();
    listener
        .wait_event(&["Event: Newexten", "Application: Wait"])
        .unwrap();
    // The standby's hub forwards to the active's Asterisk. This AstDB family is not replicated.
    request_ok(
        &mut client,
        "DBPut",
        &[("Family", "dundi"), ("Key", "node"), ("Val", "first")],
    );
    hosts.kill_asterisk(first).unwrap();
    let ended = listener
        .wait_event(&["Event: Hangup", "Cause: 41"])
        .unwrap();
    assert!(ended.contains("Priority: 2\r\n"), "{ended}");
    client
        .wait_event(&["Event: PbxHaAsterisk", "Status: Lost"])
        .unwrap();
    let response = client
        .request("DBGet", &[("Family", "dundi"), ("Key", "node")])
        .unwrap();
    assert!(response.contains("Database entry not found"), "{response}");
    let second = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    assert_ne!(first, second);
    request_ok(&mut client, "Ping", &[]);
}

fn client(fixture: &AmiHubFixture, events: &str) -> Client {
    let client = fixture.run(|| Client::connect_with(HUB, events));
    client.unwrap().unwrap()
}

fn request_ok(client: &mut Client, action: &str, headers: &[(&str, &str)]) -> String {
    let answer = client.request(action, headers).unwrap();
    assert!(
        answer.starts_with("Response: Success"),
        "{action} {headers:?}: {answer}"
    );
    answer
}

/// Originates a Local call to `extension` and returns the name of its `;2` channel, which runs the dialplan.
fn call(client: &mut Client, listener: &mut Client, extension: &str) -> String {
    let channel = format!("Local/{extension}@default/n");
    let headers = [
        ("Channel", channel.as_str()),
        ("Application", "Wait"),
        ("Data", "600"),
        ("Async", "true"),
    ];
    request_ok(client, "Originate", &headers);
    let marks = [
        format!("Channel: Local/{extension}@default-"),
        ";2\r\n".to_owned(),
    ];
    let parts = ["Event: Newstate", "ChannelState: 6", &marks[0], &marks[1]];
    let event = listener.wait_event(&parts).unwrap();
    let channel = event
        .lines()
        .find_map(|line| line.strip_prefix("Channel: "));
    channel.unwrap().to_owned()
}

fn is_at_extension(client: &mut Client, channel: &str, exten: &str) -> bool {
    let status = request_ok(client, "Status", &[("Channel", channel)]);
    status.contains(&format!("Exten: {exten}\r\n"))
}

fn redirect(client: &mut Client, channel: &str, exten: &str) {
    let to = [
        ("Channel", channel),
        ("Context", "default"),
        ("Exten", exten),
        ("Priority", "1"),
    ];
    request_ok(client, "Redirect", &to);
}

fn check_call_control(fixture: &AmiHubFixture) {
    let (mut client, mut listener) = (client(fixture, "off"), client(fixture, "call"));
    let caller = call(&mut client, &mut listener, "hold");
    let on = ("Channel", caller.as_str());
    // Redirect the call to music, to another extension and into a conference.
    for exten in ["music", "away", "meet"] {
        redirect(&mut client, &caller, exten);
        wait_until(exten, WAIT_TIMEOUT, || {
            Ok(is_at_extension(&mut client, &caller, exten))
        })
        .unwrap();
    }
    let listed = || ("Conference", "room");
    wait_until("the conference", WAIT_TIMEOUT, || {
        Ok(client
            .request("ConfbridgeList", &[listed()])?
            .contains(&caller))
    })
    .unwrap();
    let second = call(&mut client, &mut listener, "meet");
    // Asterisk lists a member before it has entered the bridge, and a kick at that moment has no effect.
    listener
        .wait_event(&["Event: BridgeEnter", &format!("Channel: {second}\r\n")])
        .unwrap();
    wait_until("two in the conference", WAIT_TIMEOUT, || {
        let list = client.request("ConfbridgeList", &[listed()])?;
        Ok(list.contains(&caller) && list.contains(&second))
    })
    .unwrap();
    // Kick a single member. Asterisk 22 has ConfBridge instead of MeetMe.
    request_ok(
        &mut client,
        "ConfbridgeKick",
        &[listed(), ("Channel", &second)],
    );
    wait_until("one in the conference", WAIT_TIMEOUT, || {
        let list = client.request("ConfbridgeList", &[listed()])?;
        Ok(list.contains(&caller) && !list.contains(&second))
    })
    .unwrap();
    // A live call out to another channel, by way of the dialplan, and back.
    redirect(&mut client, &caller, "out");
    listener
        .wait_event(&["Event: DialEnd", "DestChannel: Local/away@default-"])
        .unwrap();
    redirect(&mut client, &caller, "hold");
    wait_until("back", WAIT_TIMEOUT, || {
        Ok(is_at_extension(&mut client, &caller, "hold"))
    })
    .unwrap();
    let file = "/tmp/own-name.wav";
    request_ok(&mut client, "MixMonitor", &[on, ("File", file)]);
    let recording = fixture.root().join(&file[1..]);
    wait_until("a recording", WAIT_TIMEOUT, || Ok(recording.exists())).unwrap();
    request_ok(&mut client, "StopMixMonitor", &[on]);
    request_ok(&mut client, "Hangup", &[on]);
    listener
        .wait_event(&["Event: Hangup", &format!("Channel: {caller}\r\n")])
        .unwrap();
}

fn check_status_actions(fixture: &AmiHubFixture) {
    let mut client = client(fixture, "off");
    let mailbox = request_ok(&mut client, "MailboxStatus", &[("Mailbox", "100@default")]);
    assert!(mailbox.contains("Waiting: 0"), "{mailbox}");
    let count = request_ok(&mut client, "MailboxCount", &[("Mailbox", "100@default")]);
    assert!(count.contains("NewMessages: 0"), "{count}");
    let extension = request_ok(
        &mut client,
        "ExtensionState",
        &[("Context", "default"), ("Exten", "100")],
    );
    assert!(extension.contains("Hint: Custom:lamp"), "{extension}");
    let queue = request_ok(&mut client, "QueueStatus", &[("Queue", "support")]);
    assert!(queue.contains("Event: QueueMember"), "{queue}");
    let peers = request_ok(&mut client, "IAXpeerlist", &[]);
    assert!(peers.contains("ObjectName: branch"), "{peers}");
    let command = request_ok(&mut client, "Command", &[("Command", "core show channels")]);
    assert!(command.contains("active channels"), "{command}");
    let (calls, hold) = (
        100,
        [
            ("Channel", "Local/hold@default"),
            ("Application", "Wait"),
            ("Data", "600"),
            ("Async", "true"),
        ],
    );
    for _ in 0..calls {
        request_ok(&mut client, "Originate", &hold);
    }
    wait_until("a hundred calls", WAIT_TIMEOUT, || {
        let status = client.request("Status", &[])?;
        Ok(status.matches("Event: Status\r\n").count() >= 2 * calls
            && status.lines().count() > 2000)
    })
    .unwrap();
    request_ok(&mut client, "Hangup", &[("Channel", "/^Local/")]);
}

fn check_synchronous_originate_blocks_no_client(fixture: &AmiHubFixture) {
    let (mut waiting, mut other) = (client(fixture, "off"), client(fixture, "off"));
    let slow = action_text(
        "Originate",
        &[
            ("Channel", "Local/ring@default"),
            ("Application", "Wait"),
            ("Data", "1"),
            ("Timeout", "3000"),
        ],
    );
    waiting.write(slow.as_bytes()).unwrap();
    let started_at = Instant::now();
    for _ in 0..10 {
        request_ok(&mut other, "Ping", &[]);
        request_ok(&mut new_client(fixture), "Ping", &[]);
    }
    assert!(
        started_at.elapsed() < Duration::from_secs(2),
        "{:?}",
        started_at.elapsed()
    );
    let answer = waiting.message().unwrap();
    assert_eq!(
        answer,
        "Response: Error\r\nActionID: own\r\nMessage: Originate failed\r\n\r\n"
    );
}

fn new_client(fixture: &AmiHubFixture) -> Client {
    client(fixture, "off")
}

fn check_agi_client(fixture: &AmiHubFixture) {
    let (mut client, mut listener) = (client(fixture, "off"), client(fixture, "user"));
    let headers = [
        ("Channel", "Local/agi@default"),
        ("Application", "Wait"),
        ("Data", "600"),
        ("Async", "true"),
    ];
    request_ok(&mut client, "Originate", &headers);
    let event = listener.wait_event(&["UserEvent: FromAgi"]).unwrap();
    let channel = event
        .lines()
        .find_map(|line| line.strip_prefix("Channel: "))
        .unwrap();
    wait_until("the AGI's variable", WAIT_TIMEOUT, || {
        let answer = client.request(
            "Getvar",
            &[("Channel", channel), ("Variable", "HUB_ANSWERED")],
        )?;
        Ok(answer.contains("Value: yes"))
    })
    .unwrap();
}

fn check_action_files(fixture: &AmiHubFixture) {
    let move_in = |name: &str, text: &str| {
        let half = fixture.spool().join(format!("{name}.half"));
        fs::write(&half, text).unwrap();
        fs::rename(half, fixture.spool().join(name)).unwrap();
    };
    move_in(
        "sample.action",
        "\u{feff}# called by cron\nAction: Originate\nChannel: Local/hold@default\nApplication: Wait\nData: 1\n\n; and then\nAction: DBPut\nFamily: f\nKey: k\nVal: v\n\nAction: DBGet\nFamily: f\nKey: k\n",
    );
    move_in("bad.action", "Action: Ping\nno header\n");
    let out = |name: &str| fs::read_to_string(fixture.spool().join(name));
    wait_until("the answers", WAIT_TIMEOUT, || {
        Ok(out("sampleaction.out").is_ok() && out("badaction.out").is_ok())
    })
    .unwrap();
    let answer = out("sampleaction.out").unwrap();
    let at = |part: &str| {
        answer
            .find(part)
            .unwrap_or_else(|| panic!("no {part} in {answer}"))
    };
    assert!(
        at("Event: OriginateResponse") < at("Updated database")
            && at("Updated database") < at("Val: v")
    );
    assert!(
        out("badaction.out")
            .unwrap()
            .contains("Line 2 is no header")
    );
    assert!(
        !fixture.spool().join("sample.action").exists()
            && !fixture.spool().join("bad.action").exists()
    );
}

fn check_transaction_reports_channel(fixture: &AmiHubFixture) {
    let body = r#"{"action": "Originate", "headers": {"Channel": "Local/hold@default", "Application": "Wait", "Data": 1}}"#;
    let record = transact::transact(fixture, body).unwrap();
    assert_eq!(record["state"], "done", "{record}");
    assert!(
        record["channel"]
            .as_str()
            .unwrap()
            .starts_with("Local/hold@default-")
    );
    assert_ne!(record["uniqueid"].as_str().unwrap(), "");
    let failed = transact::transact(
        fixture,
        r#"{"action": "Hangup", "headers": {"Channel": "none"}}"#,
    )
    .unwrap();
    assert_eq!(
        (failed["state"].as_str(), failed["error"].as_str()),
        (Some("failed"), Some("No such channel"))
    );
}

fn check_originate_progress_and_failure_reason(fixture: &AmiHubFixture) {
    let call = |extension: &str| {
        format!(
            r#"{{"action": "Originate", "headers": {{"Channel": "Local/{extension}@default", "Application": "Wait", "Data": 1, "Timeout": 3000}}}}"#
        )
    };
    let (_, taken) = transact::submit(fixture, &call("ring"), None).unwrap();
    let path = format!("/{}", taken["id"]);
    wait_until("the call's channel", WAIT_TIMEOUT, || {
        let record = transact::ask(fixture, &path)?;
        let channel = record["channel"].as_str().unwrap_or_default();
        Ok(record["state"] == "sent"
            && record["uniqueid"].is_string()
            && channel.starts_with("Local/ring@default-"))
    })
    .unwrap();
    let unanswered = transact::ask(fixture, &format!("{path}?wait=30")).unwrap();
    assert_eq!(unanswered["error"], "3: nobody answered");
    let busy = transact::transact(fixture, &call("busy")).unwrap();
    assert_eq!(busy["error"], "5: busy");
    let failed = transact::ask(fixture, "?state=failed&action=Originate&limit=2").unwrap();
    assert_eq!(
        (&failed[0]["id"], &failed[1]["id"]),
        (&busy["id"], &taken["id"])
    );
}

fn check_configuration_errors(fixture: &AmiHubFixture) {
    let file = |user: &str, field: &str| {
        format!(
            "asterisk: {{address: '{}', user: {user}, secretFile: {}}}\nhub: {{{field}: ['127.0.0.1:5099']}}\nhttp: 127.0.0.1:8098\n",
            DIRECT.address,
            fixture.spool().with_file_name("secret").display()
        )
    };
    let mut wrong = fixture.hub_with(&file("hub", "listenOn")).unwrap();
    let ended = wrong.env("RUST_BACKTRACE", "1").output().unwrap();
    let stderr = String::from_utf8(ended.stderr).unwrap();
    assert!(
        stderr.contains("unknown field `listenOn`") && stderr.lines().count() == 1,
        "{stderr}"
    );
    let mut underprivileged = fixture.hub_with(&file("calls", "listen")).unwrap();
    let mut underprivileged = underprivileged.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(underprivileged.stderr.take().unwrap()).lines();
    let line = log.find(|line| {
        line.as_ref()
            .is_ok_and(|line| line.contains("user calls of manager.conf"))
    });
    let readiness = |port: u16| {
        output_of(fixture.command("curl").args([
            "-sS",
            "-m",
            "5",
            &format!("http://127.0.0.1:{port}/readyz"),
        ]))
    };
    let reported = wait_until("/readyz to name the user", WAIT_TIMEOUT, || {
        Ok(readiness(8098)?.contains("user calls of manager.conf"))
    });
    underprivileged.kill().unwrap();
    underprivileged.wait().unwrap();
    reported.unwrap();
    assert_eq!(readiness(HTTP.port()).unwrap(), "ok\n");
    assert!(line.unwrap().unwrap().contains("read = all"));
}

fn check_tls_and_unix_socket(fixture: &AmiHubFixture) {
    let dialogue = format!(
        "Action: Login\r\nUsername: {}\r\nSecret: {SECRET}\r\nEvents: off\r\n\r\nAction: Ping\r\n\r\n",
        HUB.user
    );
    let mut tls = fixture.command("openssl");
    tls.args(["s_client", "-quiet", "-connect", &TLS.to_string()]);
    tls.stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut tls = tls.spawn().unwrap();
    tls.stdin
        .as_mut()
        .unwrap()
        .write_all(dialogue.as_bytes())
        .unwrap();
    read_pong(tls.stdout.take().unwrap());
    tls.kill().unwrap();
    tls.wait().unwrap();
    let mut socket = UnixStream::connect(fixture.socket()).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket.write_all(dialogue.as_bytes()).unwrap();
    read_pong(socket);
}

/// Reads until a Pong; panics if the stream ends first.
fn read_pong(stream: impl Read) {
    let lines = BufReader::new(stream).lines();
    assert!(lines.map(Result::unwrap).any(|line| line == "Ping: Pong"));
}

fn check_malformed_actions(fixture: &AmiHubFixture) {
    let mut client = client(fixture, "off");
    let long = "x".repeat(1_000_000);
    for (headers, why) in [
        (format!("X: {long}"), "longer than 1000 bytes"),
        (["A: b"; 128].join("\r\n"), "more than 127 headers"),
        (
            "Command: core show uptime\rAction: Logoff".to_owned(),
            "carriage return",
        ),
    ] {
        client
            .write(format!("Action: Ping\r\nActionID: own\r\n{headers}\r\n\r\n").as_bytes())
            .unwrap();
        let answer = client.message().unwrap();
        assert!(
            answer.starts_with("Response: Error\r\nActionID: own\r\n") && answer.contains(why),
            "{answer}"
        );
        request_ok(&mut client, "Ping", &[]);
    }
}

fn check_hub_matches_asterisk(fixture: &AmiHubFixture) {
    for (by_asterisk, by_the_hub) in differential::answers(fixture).unwrap() {
        assert_eq!(by_asterisk, by_the_hub);
    }
    for (by_asterisk, by_the_hub) in differential::events(fixture).unwrap() {
        assert_ne!(by_asterisk, "");
        assert_eq!(by_asterisk, by_the_hub);
    }
}

fn check_third_party_clients(fixture: &AmiHubFixture) {
    let all = third_party_clients::run(fixture).unwrap();
    assert_eq!(all.len(), 8);
    for output in all {
        assert_eq!(output.by_asterisk, output.by_the_hub, "{}", output.program);
        for part in ["ping Pong", "list 12000 /same/key11999", "logoff"] {
            assert!(output.by_the_hub.contains(part), "{output:?}");
        }
    }
}

fn check_queued_actions_survive_kill(fixture: &mut AmiHubFixture) {
    let seen = crash::measure(fixture, 200, 3).unwrap();
    assert_eq!((seen.wrong, seen.failed), (0, 0), "{seen:?}");
    assert!(seen.done > 0 && seen.unknown > 0, "{seen:?}");
}

fn check_idempotency_across_kill(fixture: &mut AmiHubFixture) {
    let body = r#"{"action": "UserEvent", "headers": {"UserEvent": "Repeated"}}"#;
    let mut listener = fixture
        .run(|| Client::connect_with(DIRECT, "user"))
        .unwrap()
        .unwrap();
    let (status, first) = transact::submit(fixture, body, Some("own")).unwrap();
    assert_eq!(status, 202, "{first}");
    listener.wait_event(&["UserEvent: Repeated"]).unwrap();
    transact::ask(fixture, &format!("/{}?wait=30", first["id"])).unwrap();
    fixture.kill_hub().unwrap();
    fixture.start_hub().unwrap();
    fixture.wait_ready(HUB, "the hub").unwrap();
    let (status, again) = transact::submit(fixture, body, Some("own")).unwrap();
    assert_eq!((status, &again["id"]), (200, &first["id"]), "{again}");
    let other = r#"{"action": "UserEvent", "headers": {"UserEvent": "Other"}}"#;
    assert_eq!(
        transact::submit(fixture, other, Some("own")).unwrap().0,
        422
    );
    // The next event must come from the next action, which shows that the repeat was not executed.
    transact::transact(fixture, other).unwrap();
    let event = listener.wait_event(&["Event: UserEvent"]).unwrap();
    assert!(event.contains("UserEvent: Other"), "{event}");
}

/// Debian's fail2ban with its own filter, on the hub's real log.
fn check_fail2ban_matches_failed_login(fixture: &AmiHubFixture) {
    let unknown_user = AmiEndpoint {
        user: "stranger",
        ..HUB
    };
    assert!(
        fixture
            .run(|| Client::connect(unknown_user).is_err())
            .unwrap()
    );
    wait_until("the line in the log", WAIT_TIMEOUT, || {
        Ok(fixture.hub_log().contains("'stranger'"))
    })
    .unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    fs::write(&log, fixture.hub_log()).unwrap();
    let package = pbx_tests::clients::debian("fail2ban").unwrap();
    let mut check = fixture.command(&package.join("usr/bin/fail2ban-regex").to_string_lossy());
    check.env("PYTHONPATH", package.join("usr/lib/python3/dist-packages"));
    check
        .args(["--out", "ip"])
        .arg(log.path())
        .arg(package.join("etc/fail2ban/filter.d/asterisk.conf"));
    let banned = output_of(&mut check).unwrap();
    assert_eq!(banned.lines().last(), Some(&*HUB.address.ip().to_string()));
}

mod extended {
    use super::*;

    #[test]
    fn ami_hub_behaves_like_asterisk_manager() {
        let mut fixture = AmiHubFixture::start("amidoor").unwrap();
        check_call_control(&fixture);
        check_status_actions(&fixture);
        check_synchronous_originate_blocks_no_client(&fixture);
        check_agi_client(&fixture);
        check_action_files(&fixture);
        check_transaction_reports_channel(&fixture);
        check_originate_progress_and_failure_reason(&fixture);
        check_configuration_errors(&fixture);
        check_tls_and_unix_socket(&fixture);
        check_malformed_actions(&fixture);
        check_fail2ban_matches_failed_login(&fixture);
        check_hub_matches_asterisk(&fixture);
        check_third_party_clients(&fixture);
        check_queued_actions_survive_kill(&mut fixture);
        check_idempotency_across_kill(&mut fixture);
    }
}
