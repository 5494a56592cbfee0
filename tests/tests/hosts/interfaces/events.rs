//! SysAdm's events, Droonga's system.status, HTTP's events and actions, on three hosts with a real Asterisk each: unmodified
//! clients from `PyPI` and npm, through a switchover and a failover.

use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, TOKEN};
use pbx_tests::certificate::{SelfSigned, self_signed};
use pbx_tests::clients::{Subscriber, asset, node, output_lines, python};
use pbx_tests::cluster::wait_until;
use pbx_tests::interfaces::client_load::impact::failover_ms;
use pbx_tests::linux_ha;
use pbx_tests::progress::output_of;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

#[test]
fn unmodified_clients_see_a_switchover_and_a_failover() {
    // Installs `socat`.
    linux_ha::ensure().unwrap();
    let hosts = BareHosts::start("doors", 3).unwrap();
    let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let watcher = hosts_other_than(&hosts, first)[0];
    let sysadm = start_sysadm(&hosts, watcher, "sysadm", 40);
    let events = start_events(&hosts, watcher);
    wait_peer_reports(&hosts, watcher);

    check_invalid_actions_are_rejected(&hosts, first);
    // Send the request to a standby; the active carries it out.
    let (status, begun) = post(&hosts, watcher, "switchover", Some(TOKEN), "");
    assert_eq!(status, 202, "{begun}");
    wait_until("another active", SHORT_TIMEOUT, || {
        let actives = hosts.actives();
        Ok(actives.len() == 1 && actives[0] != first)
    })
    .unwrap();
    let second = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    check_droonga_status(&hosts, second);

    let survivor = hosts_other_than(&hosts, second)[0];
    hosts.kill_asterisk(second).unwrap();
    wait_until("a third active", SHORT_TIMEOUT, || {
        Ok(hosts.actives().iter().any(|index| *index != second))
    })
    .unwrap();
    let third = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    check_droonga_status(&hosts, third);
    check_fluentd_loggers(&hosts, survivor);
    check_sysadm_client(&hosts, survivor);
    check_sysadm_events(&lines_of(sysadm));
    check_event_stream(events, third);
    check_sysadm_bridge(&hosts, watcher, survivor);
    check_fenced_host_is_not_elected(&hosts, third);
}

fn start_stalled_clients(hosts: &BareHosts, index: usize, count: u32) -> Child {
    let [interpreter, script] = python("crowd.py").unwrap();
    let address = hosts.host(index).address.to_string();
    let mut client = hosts.host(index).command(&interpreter.to_string_lossy());
    client
        .arg(script)
        .args([&address, "8081", TOKEN, &count.to_string()]);
    let mut stalled = client
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    let output = stalled.stdout.as_mut().unwrap();
    BufReader::new(output).read_line(&mut line).unwrap();
    assert_eq!(line, "ready\n");
    stalled
}

/// A fenced active hands over and stays ineligible until unfenced, even across a sidecar restart.
fn check_fenced_host_is_not_elected(hosts: &BareHosts, fenced: usize) {
    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let (status, begun) = post(hosts, fenced, "fence", Some(TOKEN), "");
    assert_eq!(status, 202, "{begun}");
    let is_out = || {
        let report = hosts.report(fenced)?;
        let reason = report.problem.map(|problem| problem.reason.to_string());
        Ok(!report.ready && reason.as_deref() == Some("Fenced"))
    };
    wait_until("the fenced host to be out", WAIT_TIMEOUT, is_out).unwrap();
    hosts.sidecar(fenced).unwrap().signal(Signal::KILL).unwrap();
    let is_back = || Ok(hosts.report(fenced).is_ok());
    wait_until("its sidecar", WAIT_TIMEOUT, is_back).unwrap();
    wait_until("the fenced host to be out", WAIT_TIMEOUT, is_out).unwrap();
    let (status, refused) = post(hosts, fenced, "start", Some(TOKEN), "");
    assert_eq!(status, 409, "{refused}");

    let active = hosts.actives()[0];
    hosts.kill_asterisk(active).unwrap();
    let successor = hosts_other_than(hosts, fenced).into_iter();
    let successor: Vec<usize> = successor.filter(|index| *index != active).collect();
    wait_until("the other one", WAIT_TIMEOUT, || {
        Ok(hosts.actives() == successor)
    })
    .unwrap();
    let (status, begun) = post(hosts, fenced, "unfence", Some(TOKEN), "");
    assert_eq!(status, 202, "{begun}");
    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    assert_eq!(hosts.actives(), successor);
}

fn hosts_other_than(hosts: &BareHosts, index: usize) -> Vec<usize> {
    (0..hosts.count()).filter(|other| *other != index).collect()
}

fn wait_peer_reports(hosts: &BareHosts, index: usize) {
    wait_until("reports of all peers", SHORT_TIMEOUT, || {
        let cluster = cluster_event(hosts, index);
        let nodes = cluster["nodes"].as_array().unwrap();
        Ok(nodes.len() == 3 && nodes.iter().all(|node| node["ready"] == true))
    })
    .unwrap();
}

/// The first event of the stream: the cluster as the host knows it.
fn cluster_event(hosts: &BareHosts, index: usize) -> Value {
    let mut curl = hosts.host(index).command("curl");
    curl.args(["-sN", "--max-time", "0.5", &url(hosts, index, "/v1/events")]);
    let text = String::from_utf8(curl.output().unwrap().stdout).unwrap();
    data_of(&text, "cluster").first().cloned().unwrap()
}

fn data_of(stream: &str, name: &str) -> Vec<Value> {
    let blocks = stream.split("\n\n");
    let named = blocks.filter(|block| block.starts_with(&format!("event: {name}\n")));
    let data = named.filter_map(|block| block.split_once("data: "));
    data.filter_map(|(_, json)| serde_json::from_str(json).ok())
        .collect()
}

fn url(hosts: &BareHosts, index: usize, path: &str) -> String {
    format!("http://{}:8081{path}", hosts.host(index).address)
}

fn post(
    hosts: &BareHosts,
    index: usize,
    action: &str,
    token: Option<&str>,
    body: &str,
) -> (u16, Value) {
    let mut curl = hosts.host(index).command("curl");
    curl.args(["-s", "-X", "POST", "-w", "\n%{http_code}", "-d", body]);
    if let Some(token) = token {
        curl.args(["-H", &format!("Authorization: Bearer {token}")]);
    }
    curl.arg(url(hosts, index, &format!("/v1/actions/{action}")));
    let text = output_of(&mut curl).unwrap();
    let (body, status) = text.trim().rsplit_once('\n').unwrap();
    (status.parse().unwrap(), serde_json::from_str(body).unwrap())
}

fn check_invalid_actions_are_rejected(hosts: &BareHosts, active: usize) {
    let epoch = hosts.report(active).unwrap().epoch;
    for (token, action, body, expected) in [
        (None, "demote", "", (401, "Unauthorized")),
        (Some("wrong"), "demote", "", (401, "Unauthorized")),
        (Some(TOKEN), "explode", "", (404, "NoSuchAction")),
        (Some(TOKEN), "switchover", "{", (400, "BadBody")),
        (
            Some(TOKEN),
            "demote",
            "{\"to\": \"pbx-0\"}",
            (400, "BadBody"),
        ),
        (
            Some(TOKEN),
            "switchover",
            "{\"to\": \"nobody\"}",
            (404, "NoSuchNode"),
        ),
        (Some(TOKEN), "promote", "", (409, "NotPossible")),
    ] {
        let (status, problem) = post(hosts, active, action, token, body);
        assert_eq!((status, problem["reason"].as_str().unwrap()), expected);
    }
    assert_eq!(hosts.report(active).unwrap().epoch, epoch, "nothing moved");
}

fn start_sysadm(hosts: &BareHosts, index: usize, path: &str, seconds: u32) -> Subscriber {
    let [interpreter, script] = python("sysadm.py").unwrap();
    let url = format!("ws://{}:8081/{path}", hosts.host(index).address);
    let mut client = hosts.host(index).command(&interpreter.to_string_lossy());
    client.arg(script).args([&url, TOKEN, &seconds.to_string()]);
    Subscriber::start(&mut client).unwrap()
}

fn start_events(hosts: &BareHosts, index: usize) -> Child {
    let mut curl = hosts.host(index).command("curl");
    curl.args(["-sN", &url(hosts, index, "/v1/events")]);
    curl.stdout(Stdio::piped()).spawn().unwrap()
}

fn lines_of(client: Subscriber) -> Vec<Value> {
    let text = client.finish().unwrap();
    println!("{text}");
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn check_sysadm_events(texts: &[Value]) {
    let error = |text: &Value| text["args"]["code"].as_u64();
    assert_eq!(
        (error(&texts[0]), &texts[0]["id"]),
        (Some(401), &json!("before"))
    );
    assert_eq!(error(&texts[1]), Some(400));
    assert_eq!(
        (&texts[2]["name"], &texts[2]["id"]),
        (&json!("response"), &json!("auth"))
    );
    assert_eq!(texts[3]["id"], "sampleID");
    assert_eq!(texts.last().unwrap()["id"], "last");
    let events = &texts[4..texts.len() - 1];
    let of = |name: &str| -> Vec<&Value> {
        let named = events.iter().filter(|event| event["name"] == name);
        named.map(|event| &event["args"]).collect()
    };
    assert!(events.iter().all(|event| event["id"] == "none"));
    assert!(!of("life_preserver").is_empty(), "the last event at once");
    let state = of("system_state");
    let pools = state[0]["zpools"].as_object().unwrap();
    assert!(
        pools
            .values()
            .all(|pool| pool.as_object().unwrap().len() == 10)
    );
    let dispatched: Vec<_> = of("dispatcher");
    let plain = dispatched
        .iter()
        .filter(|args| args["event_system"].is_null());
    let plain: Vec<_> = plain.collect();
    let states: Vec<_> = plain
        .iter()
        .map(|args| args["state"].as_str().unwrap())
        .collect();
    assert_eq!(states, ["pending", "running", "finished"]);
    assert_eq!(plain[2]["return_codes/switchover"], "0", "{}", plain[2]);
    let class = dispatched
        .iter()
        .find(|args| args["event_system"] == "pbxha/switchover");
    assert_eq!(
        class.unwrap()["process_details"]["cmd_list"],
        json!(["switchover"])
    );
}

fn check_event_stream(mut events: Child, active: usize) {
    events.kill().unwrap();
    let output = events.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let clusters = data_of(&text, "cluster");
    assert_eq!(clusters.last().unwrap()["active"], format!("pbx-{active}"));
    assert!(data_of(&text, "job").len() >= 3, "{text}");
}

/// Checks that every host reports `active` as the node in service.
fn check_droonga_status(hosts: &BareHosts, active: usize) {
    for index in 0..hosts.count() {
        for path in ["/droonga/system/status", "/droonga/system/status/"] {
            let mut curl = hosts.host(index).command("curl");
            curl.args(["-s", &url(hosts, index, path)]);
            let body: Value = serde_json::from_str(&output_of(&mut curl).unwrap()).unwrap();
            check_status(hosts, &body, index, active);
        }
    }
}

fn check_status(hosts: &BareHosts, body: &Value, reporter: usize, active: usize) {
    let identifier = |index: usize| format!("{}:10031/droonga", hosts.host(index).address);
    for index in 0..hosts.count() {
        let expected = if index == active {
            "active"
        } else {
            "inactive"
        };
        assert_eq!(
            body["nodes"][identifier(index)]["status"],
            expected,
            "{body}"
        );
    }
    let reply = body["reporter"].as_str().unwrap();
    assert!(
        reply.ends_with(&format!(" @ {}", identifier(reporter))),
        "{reply}"
    );
}

fn check_fluentd_loggers(hosts: &BareHosts, index: usize) {
    let active = hosts.actives()[0];
    let address = hosts.host(index).address.to_string();
    let [interpreter, script] = python("ask_droonga.py").unwrap();
    for own in [&address, &as_host_name(hosts.host(index).address)] {
        let mut client = hosts.host(index).command(&interpreter.to_string_lossy());
        let lines = output_lines(client.arg(&script).args([&address, "10031", own])).unwrap();
        let reply: Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!(reply["tag"], "client.message");
        assert_eq!(reply["record"]["type"], "system.status.result");
        assert_eq!(reply["record"]["inReplyTo"], "request-1");
        check_status(hosts, &reply["record"]["body"], index, active);
    }

    let [script, packages] = node("ask_droonga.js").unwrap();
    let mut client = hosts.host(index).command("node");
    client.env("NODE_PATH", packages).arg(script);
    let lines = output_lines(client.args([&address, "10031", &address])).unwrap();
    let last: Value = serde_json::from_str(lines.last().unwrap()).unwrap();
    assert_eq!(last["seen"], json!(["Message", "Forward", "PackedForward"]));

    let [script, packages] = node("log_with_ack.js").unwrap();
    let mut client = hosts.host(index).command("node");
    client.env("NODE_PATH", packages).arg(script);
    let lines = output_lines(client.args([&address, "10031"])).unwrap();
    assert_eq!(lines.len(), 4, "{lines:?}");
}

/// Writes `address` in the three-part form, which is not an IP literal but which the system resolver accepts: a host name that needs no DNS.
fn as_host_name(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("{a}.{b}.{}", u16::from_be_bytes([c, d]))
}

/// Serves SysAdm's own client on its usual ports, with TLS terminated in front of the sidecar.
fn check_sysadm_client(hosts: &BareHosts, index: usize) {
    let [interpreter, script] = python("sysadm_own.py").unwrap();
    let address = hosts.host(index).address;
    let talk = |port: u16, password: &str| {
        let mut client = hosts.host(index).command(&interpreter.to_string_lossy());
        client.arg(&script);
        let lines =
            output_lines(client.args([&format!("wss://{address}:{port}"), password, "1"])).unwrap();
        let steps = lines.iter().map(|line| {
            let step: Value = serde_json::from_str(line).unwrap();
            (
                step["step"].as_str().unwrap().to_owned(),
                step["told"].clone(),
            )
        });
        steps.collect::<Vec<_>>()
    };
    let files = self_signed(&hosts.folder(index), address.into()).unwrap();
    let mut tls = [12150, 12149].map(|port| start_tls_proxy(hosts, index, port, &files));
    let steps = talk(12150, TOKEN);
    assert_eq!(steps[0], ("identify".into(), json!("server")));
    assert_eq!(steps[1], ("auth".into(), json!("response")));
    for (subject, priority) in [
        ("system-state", "0 - Information"),
        ("life-preserver", "2 - Information"),
    ] {
        let event = steps.iter().find(|(step, _)| step == subject);
        let (_, args) = event.unwrap_or_else(|| panic!("no {subject} in {steps:?}"));
        assert_eq!(args["priority"], priority, "{args}");
    }
    assert_eq!(talk(12150, "wrong")[1], ("auth".into(), json!("error")));
    // Client certificates do not authenticate here, and these hosts require a token.
    let steps = talk(12149, TOKEN);
    assert_eq!(steps[0], ("identify".into(), json!("bridge")));
    assert_eq!(steps[1], ("auth".into(), json!("error")));
    for tls in &mut tls {
        tls.kill().unwrap();
        tls.wait().unwrap();
    }
}

/// Terminates TLS on a host's `port` and forwards to the sidecar's HTTP port.
fn start_tls_proxy(hosts: &BareHosts, index: usize, port: u16, files: &SelfSigned) -> Child {
    let address = hosts.host(index).address;
    let (certificate, key) = (files.certificate.display(), files.key.display());
    let mut socat = hosts.host(index).command("socat");
    // Time out idle connections, so that socat's child processes exit.
    socat.args([
        "-T60".into(),
        format!("OPENSSL-LISTEN:{port},reuseaddr,fork,verify=0,cert={certificate},key={key}"),
    ]);
    socat.arg(format!("TCP:{address}:8081")).spawn().unwrap()
}

fn check_sysadm_bridge(hosts: &BareHosts, bridge: usize, remote: usize) {
    let [interpreter, script] = python("bridge.py").unwrap();
    let url = format!("ws://{}:8081/sysadm/bridge", hosts.host(bridge).address);
    let name = format!("pbx-{remote}");
    let mut client: Command = hosts.host(bridge).command(&interpreter.to_string_lossy());
    let lines = output_lines(client.arg(script).args([&*url, TOKEN, &*name, "2"])).unwrap();
    let connections: Value = serde_json::from_str(&lines[0]).unwrap();
    assert_eq!(connections["id"], "");
    let known = &connections["args"]["available_connections"];
    assert_eq!(known, &json!(["pbx-0", "pbx-1", "pbx-2"]));
    let relayed: Vec<&String> = lines[1..].iter().collect();
    let prefix = format!("{name}|");
    assert!(
        relayed.iter().all(|line| line.starts_with(&prefix)),
        "{lines:?}"
    );
    assert!(
        relayed.iter().any(|line| line.contains("\"system_state\"")),
        "{lines:?}"
    );
}

mod extended {
    use super::*;

    mod fluentd {
        use super::*;

        #[test]
        fn real_fluentd_gets_each_chunk_acknowledged() {
            let program = std::env::var("FLUENTD").expect("FLUENTD names an installed fluentd");
            let hosts = BareHosts::start("fluentd", 3).unwrap();
            let mut fluentd = hosts
                .host(hosts.wait_healthy(WAIT_TIMEOUT).unwrap())
                .command("timeout");
            fluentd
                .args(["12", &program, "--no-supervisor", "-vv", "-c"])
                .arg(asset("fluentd.conf"));
            let output = fluentd.output().unwrap();
            let log = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(
                log.matches("chunk purged").count() >= 3
                    && !log.contains("regard it as unavailable")
                    && !log.contains("are different"),
                "{log}"
            );
        }
    }

    mod timing {
        use super::*;

        #[test]
        fn stalled_clients_do_not_slow_failover_and_use_bounded_memory() {
            const STALLED_CLIENTS: u32 = 100;
            /// A few time slices of the scheduler.
            const NOISE_MS: f64 = 10.0;
            let hosts = BareHosts::start("crowd", 3).unwrap();
            // Take the minimum of several runs: a busy machine only ever adds time, and a crowd that delays a failover does so each time.
            let fastest_ms = || {
                let runs = (0..3).map(|_| failover_ms(&hosts).unwrap());
                runs.fold(f64::INFINITY, f64::min)
            };
            let baseline_ms = fastest_ms();
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let memory_kib =
                |index: usize| hosts.sidecar(index).unwrap().memory_kib("VmRSS").unwrap();
            let before: Vec<f64> = (0..hosts.count()).map(memory_kib).collect();
            let stalled_groups: Vec<Child> = (0..hosts.count())
                .map(|index| start_stalled_clients(&hosts, index, STALLED_CLIENTS))
                .collect();
            let loaded_ms = fastest_ms();
            println!("failover in {baseline_ms:.1} ms without a crowd, {loaded_ms:.1} ms with one");
            // The noise grows with the load, as the baseline does.
            assert!(loaded_ms < 2.0 * baseline_ms + NOISE_MS);
            let third = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            for (index, before) in before.into_iter().enumerate() {
                let grown = memory_kib(index) - before;
                println!(
                    "{grown} KiB for {STALLED_CLIENTS} stalled websockets and as many half requests"
                );
                assert!(
                    grown < f64::from(2 * STALLED_CLIENTS * 64),
                    "64 KiB for each stalled client"
                );
            }
            for mut stalled in stalled_groups {
                drop(stalled.stdin.take());
                assert!(stalled.wait().unwrap().success());
            }
            assert_eq!(hosts.actives(), [third]);
        }
    }
}
