//! Heartbeat's client interface and HAAst's socket on three hosts with a real Asterisk each: unmodified clients, through a
//! switchover and the death of a host.

use std::io::Read;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use pbx_crds::cluster::FailoverSpec;
use pbx_tests::bare_hosts::{BareHosts, BareSettings};
use pbx_tests::cluster::wait_until;
use pbx_tests::linux_ha::{
    self, API_TEST, Client, HB_STANDBY, IPFAIL, ask_haast, compile_c_client, exit_code_and_stdout,
    with_socket,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Moves the role with `ipfail`, by telling the active's instance from another host that its connectivity is worse, and then with
/// the administrator's `hb_standby`.
fn check_ipfail_and_hb_standby(hosts: &BareHosts) {
    let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let mut command = hosts.host(first).command("unshare");
    with_socket(&mut command, &hosts.heartbeat_folder(first), &[IPFAIL]);
    let mut ipfail = command.spawn().unwrap();
    let mut other = client(hosts, (first + 1) % 3, "ipfail");
    wait_until("ipfail", WAIT_TIMEOUT, || {
        other.send_command(&format!("client pbx-{first} ipfail"))?;
        Ok(other.expect("there")? == "there online")
    })
    .unwrap();
    other
        .send_command(&format!("type pbx-{first} you_are_dead"))
        .unwrap();
    wait_until("ipfail's move", WAIT_TIMEOUT, || {
        Ok(has_moved(hosts, first))
    })
    .unwrap();
    // `timeout` forwards the signal.
    kill_process(Pid::from_child(&ipfail), Signal::TERM).unwrap();
    ipfail.wait().unwrap();

    let second = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let mut command = hosts.host(second).command("unshare");
    with_socket(&mut command, &hosts.heartbeat_folder(second), &[HB_STANDBY]);
    let text = exit_code_and_stdout(command.env("HA_FIFO", "/run/heartbeat/fifo")).unwrap();
    assert_eq!(text.0, 0, "{text:?}");
    wait_until("hb_standby's move", WAIT_TIMEOUT, || {
        Ok(has_moved(hosts, second))
    })
    .unwrap();
}

fn has_moved(hosts: &BareHosts, from: usize) -> bool {
    let actives = hosts.actives();
    actives.len() == 1 && actives[0] != from
}

/// Debian's own test program; it never ends by itself.
fn start_api_test(hosts: &BareHosts, index: usize) -> Child {
    let mut command = hosts.host(index).command("unshare");
    with_socket(&mut command, &hosts.heartbeat_folder(index), &[API_TEST]);
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    // api_test exercises the whole API once at startup; read past that output.
    let waiting = read_stderr_until(&mut child, "Waiting for messages");
    assert!(
        waiting.contains("Current resource status: none"),
        "{waiting}"
    );
    child
}

fn check_api_test_output(mut api_test: Child, dead: usize) {
    for state in ["dead", "active"] {
        let expected = format!("Status update: Node pbx-{dead} now has status {state}");
        let text = read_stderr_until(&mut api_test, &expected);
        assert!(!text.contains("ERROR"), "{text}");
    }
    // `timeout` forwards the signal.
    kill_process(Pid::from_child(&api_test), Signal::TERM).unwrap();
    api_test.wait().unwrap();
}

/// Reads a child's stderr up to `end`. The child's time limit bounds the wait.
fn read_stderr_until(child: &mut Child, end: &str) -> String {
    let output = child.stderr.as_mut().unwrap();
    let (mut text, mut byte) = (Vec::new(), [0]);
    while !text.ends_with(end.as_bytes()) {
        let read = output.read(&mut byte).unwrap();
        assert!(read > 0, "no {end:?} in {}", String::from_utf8_lossy(&text));
        text.push(byte[0]);
    }
    String::from_utf8(text).unwrap()
}

fn cl_status(hosts: &BareHosts, index: usize, arguments: &[&str]) -> (i32, String) {
    let mut command = hosts.host(index).command("unshare");
    let client = [&["cl_status"], arguments].concat();
    with_socket(&mut command, &hosts.heartbeat_folder(index), &client);
    exit_code_and_stdout(&mut command).unwrap()
}

fn client(hosts: &BareHosts, index: usize, name: &str) -> Client {
    let mut command = hosts.host(index).command("unshare");
    let program = compile_c_client().unwrap();
    let client = [program.to_str().unwrap(), name];
    with_socket(&mut command, &hosts.heartbeat_folder(index), &client);
    Client::start(&mut command).unwrap()
}

fn check_cl_status_roles(hosts: &BareHosts, active: usize, standby: usize) {
    for index in 0..3 {
        let name = format!("pbx-{index}");
        let status = cl_status(hosts, standby, &["nodestatus", &name]);
        assert_eq!(status, (0, "active".into()), "{name} lives");
    }
    assert_eq!(cl_status(hosts, active, &["rscstatus"]), (0, "all".into()));
    assert_eq!(
        cl_status(hosts, standby, &["rscstatus"]),
        (0, "none".into())
    );
    let parameter = cl_status(hosts, active, &["hbparameter", "-p", "deadtime"]);
    assert_eq!(parameter, (0, "300ms".into()));
}

fn status(hosts: &BareHosts, index: usize) -> Value {
    let answer = ask_haast(&hosts.haast_socket(index), &[]).unwrap();
    assert_eq!(answer["result"], "ok", "{answer}");
    answer["values"].clone()
}

fn check_haast_status(hosts: &BareHosts, active: usize, standby: usize) {
    // A peer's own report comes over a stream that may still be opening.
    wait_until("remote data", Duration::from_secs(10), || {
        Ok(status(hosts, standby)["remote data available"] == "1")
    })
    .unwrap();
    let shown = status(hosts, standby);
    assert_eq!(shown.as_object().unwrap().len(), 51);
    for (key, value) in [
        ("local haast state formatted", "Standby"),
        ("local asterisk state formatted", "Started"),
        ("remote haast state formatted", "Active"),
        ("remote asterisk connection state formatted", "Logged in"),
        ("local to remote peerlink connection state formatted", "Up"),
        ("remote to local peerlink connection state formatted", "Up"),
    ] {
        assert_eq!(shown[key], value, "{key}");
    }
    assert_eq!(shown["remote peer name"], format!("pbx-{active}"));
}

fn check_cluster_messages(clients: &mut [Client]) {
    for number in 0..20 {
        clients[0]
            .send_command(&format!("cluster {number}"))
            .unwrap();
    }
    clients[2].send_command("node pbx-1 only for you").unwrap();
    for client in &mut *clients {
        for number in 0..20 {
            let text = format!("text pbx-0 phones: {number}");
            client.expect(&text).unwrap();
        }
    }
    clients[1].send_command("client pbx-2 phones").unwrap();
    assert_eq!(clients[1].expect("there").unwrap(), "there online");
    let only = "text pbx-2 phones: only for you";
    if !clients[1].seen().iter().any(|line| line == only) {
        clients[1].expect(only).unwrap();
    }
}

mod timing {
    use super::*;

    #[test]
    fn heartbeat_and_haast_clients_see_switchover_and_node_crash() {
        linux_ha::ensure().unwrap();
        let failover = "{keepalive: 50ms, warntime: 150ms, deadtime: 300ms}";
        let failover: FailoverSpec = serde_yaml::from_str(failover).unwrap();
        let hosts = BareHosts::start_with(BareSettings {
            failover,
            ..BareSettings::plain("linuxha", 3)
        })
        .unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = (active + 1) % 3;
        check_cl_status_roles(&hosts, active, standby);
        check_haast_status(&hosts, active, standby);

        let mut clients: Vec<Client> = (0..3).map(|host| client(&hosts, host, "phones")).collect();
        check_cluster_messages(&mut clients);

        // Send the request to the standby that is to become active.
        let answer = ask_haast(&hosts.haast_socket(standby), &["promote"]).unwrap();
        assert_eq!(answer["result"], "ok", "{answer}");
        wait_until("the switchover", Duration::from_secs(5), || {
            Ok(hosts.actives() == [standby])
        })
        .unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        check_cl_status_roles(&hosts, standby, active);
        let shown = status(&hosts, standby);
        assert_eq!(
            shown["local previous fail over cause formatted"],
            "Switchover requested"
        );
        assert_eq!(shown["local previous haast state formatted"], "Standby");

        let watching = active;
        let api_test = start_api_test(&hosts, watching);
        let died_at = Instant::now();
        hosts.crash(standby).unwrap();
        let dead = format!("node pbx-{standby} dead");
        let (seen_at, _) = clients[watching].expect_at(&dead).unwrap();
        let took = seen_at.duration_since(died_at);
        println!("the dead node was reported after {took:?}, deadtime 300 ms");
        assert!(
            (250..1000).contains(&took.as_millis()),
            "reported after {took:?}"
        );
        let status_of_dead = ["nodestatus", &format!("pbx-{standby}")];
        assert_eq!(
            cl_status(&hosts, watching, &status_of_dead),
            (1, "dead".into())
        );
        hosts.boot(standby).unwrap();
        let back = format!("node pbx-{standby} active");
        clients[watching].expect(&back).unwrap();
        check_api_test_output(api_test, standby);
        drop(clients);
        check_ipfail_and_hb_standby(&hosts);
    }
}
