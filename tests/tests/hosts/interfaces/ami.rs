//! The AMI hub in front of a real Asterisk: third-party clients, everyday manager actions, action files and transactions. The
//! checks share one Asterisk, since it takes longer to start than they take to run.

use std::fs;
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use pbx_tests::ami::client::{Client, action_text};
use pbx_tests::ami::{DIRECT, Door, HTTP, HUB, SECRET, Stand, TLS, crash, others, same, transact};
use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::care;
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::run_in;
use pbx_tests::progress::output_of;

const PATIENCE: Duration = Duration::from_secs(20);

#[test]
fn the_hub_does_all_that_asterisks_manager_does() {
    let mut stand = Stand::start("amidoor").unwrap();
    calls_are_made_moved_recorded_and_ended(&stand);
    states_lists_and_commands_are_told(&stand);
    an_originate_that_waits_blocks_nobody(&stand);
    an_agi_uses_the_hub(&stand);
    action_files_are_done_in_order_and_answered(&stand);
    a_transaction_knows_its_channel(&stand);
    a_call_is_known_while_it_rings_and_by_what_it_failed(&stand);
    a_lacking_user_and_a_wrong_field_are_named(&stand);
    tls_and_the_unix_socket_lead_to_the_same_hub(&stand);
    bad_input_is_answered_and_costs_nobody_else(&stand);
    fail2ban_finds_a_failed_login(&stand);
    programs_see_no_difference(&stand);
    clients_of_others_work_unmodified(&stand);
    queued_actions_survive_a_kill(&mut stand);
    a_repeated_transaction_is_one_even_over_a_kill(&mut stand);
}

#[test]
fn clients_of_the_hub_stay_and_reach_the_new_active() {
    let hosts = BareHosts::start_with(care::settings("amihub")).unwrap();
    let first = hosts.wait_whole(PATIENCE).unwrap();
    let standby = (0..hosts.count()).find(|host| *host != first).unwrap();
    let door = Door {
        address: std::net::SocketAddrV4::new(hosts.host(standby).address, 5038),
        ..HUB
    };
    let connect = || {
        run_in(&hosts.host(standby).path(), || {
            Client::connect_with(door, "system")
        })
    };
    let mut client = connect().unwrap().unwrap();
    let mut listener = connect().unwrap().unwrap();
    ok(&mut listener, "Events", &[("EventMask", "call,dialplan")]);
    let _calls = care::begin_calls(&hosts, first, 1).unwrap();
    listener
        .wait_event(&["Event: Newexten", "Application: Wait"])
        .unwrap();
    // The standby's hub forwards to the active's Asterisk. This AstDB family is not replicated.
    ok(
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
    let asked = client
        .ask("DBGet", &[("Family", "dundi"), ("Key", "node")])
        .unwrap();
    assert!(asked.contains("Database entry not found"), "{asked}");
    let second = hosts.wait_whole(PATIENCE).unwrap();
    assert_ne!(first, second);
    ok(&mut client, "Ping", &[]);
}

fn client(stand: &Stand, events: &str) -> Client {
    let client = stand.run(|| Client::connect_with(HUB, events));
    client.unwrap().unwrap()
}

fn ok(client: &mut Client, action: &str, headers: &[(&str, &str)]) -> String {
    let answer = client.ask(action, headers).unwrap();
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
    ok(client, "Originate", &headers);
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

fn is_in(client: &mut Client, channel: &str, exten: &str) -> bool {
    let status = ok(client, "Status", &[("Channel", channel)]);
    status.contains(&format!("Exten: {exten}\r\n"))
}

fn redirect(client: &mut Client, channel: &str, exten: &str) {
    let to = [
        ("Channel", channel),
        ("Context", "default"),
        ("Exten", exten),
        ("Priority", "1"),
    ];
    ok(client, "Redirect", &to);
}

fn calls_are_made_moved_recorded_and_ended(stand: &Stand) {
    let (mut client, mut listener) = (client(stand, "off"), client(stand, "call"));
    let caller = call(&mut client, &mut listener, "hold");
    let on = ("Channel", caller.as_str());
    // Redirect the call to music, to another extension and into a conference.
    for exten in ["music", "away", "meet"] {
        redirect(&mut client, &caller, exten);
        wait_until(exten, PATIENCE, || Ok(is_in(&mut client, &caller, exten))).unwrap();
    }
    let listed = || ("Conference", "room");
    wait_until("the conference", PATIENCE, || {
        Ok(client.ask("ConfbridgeList", &[listed()])?.contains(&caller))
    })
    .unwrap();
    let second = call(&mut client, &mut listener, "meet");
    // Asterisk lists a member before it has entered the bridge, and a kick at that moment has no effect.
    listener
        .wait_event(&["Event: BridgeEnter", &format!("Channel: {second}\r\n")])
        .unwrap();
    wait_until("two in the conference", PATIENCE, || {
        let list = client.ask("ConfbridgeList", &[listed()])?;
        Ok(list.contains(&caller) && list.contains(&second))
    })
    .unwrap();
    // Kick a single member. Asterisk 22 has ConfBridge instead of MeetMe.
    ok(
        &mut client,
        "ConfbridgeKick",
        &[listed(), ("Channel", &second)],
    );
    wait_until("one in the conference", PATIENCE, || {
        let list = client.ask("ConfbridgeList", &[listed()])?;
        Ok(list.contains(&caller) && !list.contains(&second))
    })
    .unwrap();
    // A live call out to another channel, by way of the dialplan, and back.
    redirect(&mut client, &caller, "out");
    listener
        .wait_event(&["Event: DialEnd", "DestChannel: Local/away@default-"])
        .unwrap();
    redirect(&mut client, &caller, "hold");
    wait_until("back", PATIENCE, || Ok(is_in(&mut client, &caller, "hold"))).unwrap();
    let file = "/tmp/own-name.wav";
    ok(&mut client, "MixMonitor", &[on, ("File", file)]);
    let recording = stand.root().join(&file[1..]);
    wait_until("a recording", PATIENCE, || Ok(recording.exists())).unwrap();
    ok(&mut client, "StopMixMonitor", &[on]);
    ok(&mut client, "Hangup", &[on]);
    listener
        .wait_event(&["Event: Hangup", &format!("Channel: {caller}\r\n")])
        .unwrap();
}

fn states_lists_and_commands_are_told(stand: &Stand) {
    let mut client = client(stand, "off");
    let mailbox = ok(&mut client, "MailboxStatus", &[("Mailbox", "100@default")]);
    assert!(mailbox.contains("Waiting: 0"), "{mailbox}");
    let count = ok(&mut client, "MailboxCount", &[("Mailbox", "100@default")]);
    assert!(count.contains("NewMessages: 0"), "{count}");
    let extension = ok(
        &mut client,
        "ExtensionState",
        &[("Context", "default"), ("Exten", "100")],
    );
    assert!(extension.contains("Hint: Custom:lamp"), "{extension}");
    let queue = ok(&mut client, "QueueStatus", &[("Queue", "support")]);
    assert!(queue.contains("Event: QueueMember"), "{queue}");
    let peers = ok(&mut client, "IAXpeerlist", &[]);
    assert!(peers.contains("ObjectName: branch"), "{peers}");
    let command = ok(&mut client, "Command", &[("Command", "core show channels")]);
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
        ok(&mut client, "Originate", &hold);
    }
    wait_until("a hundred calls", PATIENCE, || {
        let status = client.ask("Status", &[])?;
        Ok(status.matches("Event: Status\r\n").count() >= 2 * calls
            && status.lines().count() > 2000)
    })
    .unwrap();
    ok(&mut client, "Hangup", &[("Channel", "/^Local/")]);
}

fn an_originate_that_waits_blocks_nobody(stand: &Stand) {
    let (mut waiting, mut other) = (client(stand, "off"), client(stand, "off"));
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
        ok(&mut other, "Ping", &[]);
        ok(&mut waiting_peer(stand), "Ping", &[]);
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

fn waiting_peer(stand: &Stand) -> Client {
    client(stand, "off")
}

fn an_agi_uses_the_hub(stand: &Stand) {
    let (mut client, mut listener) = (client(stand, "off"), client(stand, "user"));
    let headers = [
        ("Channel", "Local/agi@default"),
        ("Application", "Wait"),
        ("Data", "600"),
        ("Async", "true"),
    ];
    ok(&mut client, "Originate", &headers);
    let event = listener.wait_event(&["UserEvent: FromAgi"]).unwrap();
    let channel = event
        .lines()
        .find_map(|line| line.strip_prefix("Channel: "))
        .unwrap();
    wait_until("the AGI's variable", PATIENCE, || {
        let answer = client.ask(
            "Getvar",
            &[("Channel", channel), ("Variable", "HUB_ANSWERED")],
        )?;
        Ok(answer.contains("Value: yes"))
    })
    .unwrap();
}

fn action_files_are_done_in_order_and_answered(stand: &Stand) {
    let move_in = |name: &str, text: &str| {
        let half = stand.spool().join(format!("{name}.half"));
        fs::write(&half, text).unwrap();
        fs::rename(half, stand.spool().join(name)).unwrap();
    };
    move_in(
        "sample.action",
        "\u{feff}# called by cron\nAction: Originate\nChannel: Local/hold@default\nApplication: Wait\nData: 1\n\n; and then\nAction: DBPut\nFamily: f\nKey: k\nVal: v\n\nAction: DBGet\nFamily: f\nKey: k\n",
    );
    move_in("bad.action", "Action: Ping\nno header\n");
    let out = |name: &str| fs::read_to_string(stand.spool().join(name));
    wait_until("the answers", PATIENCE, || {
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
        !stand.spool().join("sample.action").exists() && !stand.spool().join("bad.action").exists()
    );
}

fn a_transaction_knows_its_channel(stand: &Stand) {
    let body = r#"{"action": "Originate", "headers": {"Channel": "Local/hold@default", "Application": "Wait", "Data": 1}}"#;
    let record = transact::transact(stand, body).unwrap();
    assert_eq!(record["state"], "done", "{record}");
    assert!(
        record["channel"]
            .as_str()
            .unwrap()
            .starts_with("Local/hold@default-")
    );
    assert!(!record["uniqueid"].as_str().unwrap().is_empty());
    let failed = transact::transact(
        stand,
        r#"{"action": "Hangup", "headers": {"Channel": "none"}}"#,
    )
    .unwrap();
    assert_eq!(
        (failed["state"].as_str(), failed["error"].as_str()),
        (Some("failed"), Some("No such channel"))
    );
}

fn a_call_is_known_while_it_rings_and_by_what_it_failed(stand: &Stand) {
    let call = |extension: &str| {
        format!(
            r#"{{"action": "Originate", "headers": {{"Channel": "Local/{extension}@default", "Application": "Wait", "Data": 1, "Timeout": 3000}}}}"#
        )
    };
    let (_, taken) = transact::hand_in(stand, &call("ring"), None).unwrap();
    let place = format!("/{}", taken["id"]);
    wait_until("the call's channel", PATIENCE, || {
        let record = transact::ask(stand, &place)?;
        let channel = record["channel"].as_str().unwrap_or_default();
        Ok(record["state"] == "sent"
            && record["uniqueid"].is_string()
            && channel.starts_with("Local/ring@default-"))
    })
    .unwrap();
    let unanswered = transact::ask(stand, &format!("{place}?wait=30")).unwrap();
    assert_eq!(unanswered["error"], "3: nobody answered");
    let busy = transact::transact(stand, &call("busy")).unwrap();
    assert_eq!(busy["error"], "5: busy");
    let failed = transact::ask(stand, "?state=failed&action=Originate&limit=2").unwrap();
    assert_eq!(
        (&failed[0]["id"], &failed[1]["id"]),
        (&busy["id"], &taken["id"])
    );
}

fn a_lacking_user_and_a_wrong_field_are_named(stand: &Stand) {
    let file = |user: &str, field: &str| {
        format!(
            "asterisk: {{address: '{}', user: {user}, secretFile: {}}}\nhub: {{{field}: ['127.0.0.1:5099']}}\nhttp: 127.0.0.1:8098\n",
            DIRECT.address,
            stand.spool().with_file_name("secret").display()
        )
    };
    let mut wrong = stand.hub_with(&file("hub", "listenOn")).unwrap();
    let ended = wrong.env("RUST_BACKTRACE", "1").output().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(
        said.contains("unknown field `listenOn`") && said.lines().count() == 1,
        "{said}"
    );
    let mut lacking = stand.hub_with(&file("calls", "listen")).unwrap();
    let mut lacking = lacking.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(lacking.stderr.take().unwrap()).lines();
    let line = log.find(|line| {
        line.as_ref()
            .is_ok_and(|line| line.contains("user calls of manager.conf"))
    });
    let readiness = |port: u16| {
        output_of(stand.command("curl").args([
            "-sS",
            "-m",
            "5",
            &format!("http://127.0.0.1:{port}/readyz"),
        ]))
    };
    let told = wait_until("/readyz to name the user", PATIENCE, || {
        Ok(readiness(8098)?.contains("user calls of manager.conf"))
    });
    lacking.kill().unwrap();
    lacking.wait().unwrap();
    told.unwrap();
    assert_eq!(readiness(HTTP.port()).unwrap(), "ok\n");
    assert!(line.unwrap().unwrap().contains("read = all"));
}

fn tls_and_the_unix_socket_lead_to_the_same_hub(stand: &Stand) {
    let dialogue = format!(
        "Action: Login\r\nUsername: {}\r\nSecret: {SECRET}\r\nEvents: off\r\n\r\nAction: Ping\r\n\r\n",
        HUB.user
    );
    let mut tls = stand.command("openssl");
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
    let mut socket = UnixStream::connect(stand.socket()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(dialogue.as_bytes()).unwrap();
    read_pong(socket);
}

/// Reads until a Pong; panics if the stream ends first.
fn read_pong(stream: impl Read) {
    let lines = BufReader::new(stream).lines();
    assert!(lines.map(Result::unwrap).any(|line| line == "Ping: Pong"));
}

fn bad_input_is_answered_and_costs_nobody_else(stand: &Stand) {
    let mut client = client(stand, "off");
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
        ok(&mut client, "Ping", &[]);
    }
}

fn programs_see_no_difference(stand: &Stand) {
    for (by_asterisk, by_the_hub) in same::answers(stand).unwrap() {
        assert_eq!(by_asterisk, by_the_hub);
    }
    for (by_asterisk, by_the_hub) in same::events(stand).unwrap() {
        assert!(!by_asterisk.is_empty());
        assert_eq!(by_asterisk, by_the_hub);
    }
}

fn clients_of_others_work_unmodified(stand: &Stand) {
    let all = others::run(stand).unwrap();
    assert_eq!(all.len(), 8);
    for told in all {
        assert_eq!(told.by_asterisk, told.by_the_hub, "{}", told.program);
        for part in ["ping Pong", "list 12000 /same/key11999", "logoff"] {
            assert!(told.by_the_hub.contains(part), "{told:?}");
        }
    }
}

fn queued_actions_survive_a_kill(stand: &mut Stand) {
    let seen = crash::measure(stand, 200, 3).unwrap();
    assert_eq!((seen.wrong, seen.failed), (0, 0), "{seen:?}");
    assert!(seen.done > 0 && seen.unknown > 0, "{seen:?}");
}

fn a_repeated_transaction_is_one_even_over_a_kill(stand: &mut Stand) {
    let body = r#"{"action": "UserEvent", "headers": {"UserEvent": "Repeated"}}"#;
    let mut listener = stand
        .run(|| Client::connect_with(DIRECT, "user"))
        .unwrap()
        .unwrap();
    let (status, first) = transact::hand_in(stand, body, Some("own")).unwrap();
    assert_eq!(status, 202, "{first}");
    listener.wait_event(&["UserEvent: Repeated"]).unwrap();
    transact::ask(stand, &format!("/{}?wait=30", first["id"])).unwrap();
    stand.kill_hub().unwrap();
    stand.start_hub().unwrap();
    stand.wait_ready(HUB, "the hub").unwrap();
    let (status, again) = transact::hand_in(stand, body, Some("own")).unwrap();
    assert_eq!((status, &again["id"]), (200, &first["id"]), "{again}");
    let other = r#"{"action": "UserEvent", "headers": {"UserEvent": "Other"}}"#;
    assert_eq!(transact::hand_in(stand, other, Some("own")).unwrap().0, 422);
    // The next event must come from the next action, which shows that the repeat was not executed.
    transact::transact(stand, other).unwrap();
    let event = listener.wait_event(&["Event: UserEvent"]).unwrap();
    assert!(event.contains("UserEvent: Other"), "{event}");
}

/// Debian's fail2ban with its own filter, on the hub's real log.
fn fail2ban_finds_a_failed_login(stand: &Stand) {
    let stranger = Door {
        user: "stranger",
        ..HUB
    };
    assert!(stand.run(|| Client::connect(stranger).is_err()).unwrap());
    wait_until("the line in the log", PATIENCE, || {
        Ok(stand.hub_log().contains("'stranger'"))
    })
    .unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    fs::write(&log, stand.hub_log()).unwrap();
    let package = pbx_tests::clients::debian("fail2ban").unwrap();
    let mut check = stand.command(&package.join("usr/bin/fail2ban-regex").to_string_lossy());
    check.env("PYTHONPATH", package.join("usr/lib/python3/dist-packages"));
    check
        .args(["--out", "ip"])
        .arg(log.path())
        .arg(package.join("etc/fail2ban/filter.d/asterisk.conf"));
    let banned = output_of(&mut check).unwrap();
    assert_eq!(banned.lines().last(), Some(&*HUB.address.ip().to_string()));
}
