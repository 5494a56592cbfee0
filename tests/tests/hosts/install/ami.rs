//! Who reaches AMI on servers that `init` and `join` have set up (docs/ami.md).

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use pbx_tests::cluster::wait_until;
use pbx_tests::systemd_server::TIMEOUT;

use super::office::{INIT, PLAIN, PackagedServers};

const FILE: &str = "/etc/pbx-ha/sidecar.yaml";
const FIRST: &str = "198.18.169.1/5038";
const JOINED: &str = "198.18.169.2/5038";
const FLOATING: &str = "198.18.169.50/5038";
const LOOPBACK: &str = "127.0.0.1/5038";
/// The machine that is no server.
const OUTSIDE: usize = 3;
const FIREWALL: &str = "nft 'table inet own { chain input { type filter hook input priority 0; tcp dport 5038 ip saddr 192.0.2.9 drop; }; }'";
const LOGIN: &str = r"printf 'Action: Login\r\nUsername: crm\r\nSecret: s\r\nEvents: off\r\n\r\n'";

/// Writes manager.conf with these lines of `[general]`.
fn manager_conf(general: &str) -> String {
    format!(
        r"printf '[general]\nenabled=yes\n{general}\n[crm]\nsecret=s\nread=all\nwrite=all\n' > /etc/asterisk/manager.conf"
    )
}

fn start(name: &str, script: &str) -> (PackagedServers, String) {
    let office = PackagedServers::boot(name);
    let first = &office.servers[0];
    first.run(&format!("{PLAIN}\n{script}")).unwrap();
    let said = office.form_cluster();
    (office, said)
}

fn apply(office: &PackagedServers, general: &str) {
    let script = format!("{}; pbxctl apply --no-trial", manager_conf(general));
    office.servers[0].run(&script).unwrap();
}

fn bash(office: &PackagedServers, from: usize, script: &str) -> Command {
    let mut command = office.lan.hosts()[from].command("bash");
    command.args(["-ec", script]).stderr(Stdio::null());
    command
}

/// `place` is `ADDRESS/PORT`.
fn logs_in(office: &PackagedServers, from: usize, place: &str) -> bool {
    let script = format!(
        r#"timeout 9 bash -ec "exec 3<> /dev/tcp/{place}; {LOGIN} >&3; head -n 2 <&3" | grep -q Success"#
    );
    bash(office, from, &script).status().unwrap().success()
}

fn wait_for_login(office: &PackagedServers, from: usize, place: &str, is_expected: bool) {
    let what = format!("a login of host {from} at {place} to be {is_expected}");
    wait_until(&what, TIMEOUT, || {
        Ok(logs_in(office, from, place) == is_expected)
    })
    .unwrap();
}

/// The first line of the answer to that user's request for its transactions. `place` is `ADDRESS/PORT`.
fn by_http(office: &PackagedServers, from: usize, place: &str) -> String {
    let script = format!(
        r"exec 3<> /dev/tcp/{place}; printf 'GET /v1/ami/actions HTTP/1.1\r\nHost: {}\r\nAuthorization: Basic Y3JtOnM=\r\n\r\n' >&3; timeout 9 head -n 1 <&3",
        place.replace('/', ":")
    );
    let output = bash(office, from, &script).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

/// A client that has logged in, and runs until its connection ends.
fn session(office: &PackagedServers, from: usize, place: &str) -> Child {
    let script = format!("exec 3<> /dev/tcp/{place}; {LOGIN} >&3; exec cat <&3");
    let mut command = bash(office, from, &script);
    let mut client = command.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(client.stdout.as_mut().unwrap()).lines();
    let mut lines = lines.map_while(Result::ok);
    assert!(lines.any(|line| line.contains("Success")));
    client
}

fn wait_for_end(client: &mut Child) {
    wait_until("the session's end", TIMEOUT, || {
        Ok(client.try_wait()?.is_some())
    })
    .unwrap();
}

/// Replaces the line `ami` of a server's sidecar file.
fn set_door(office: &PackagedServers, at: usize, line: &str) {
    let script = format!(
        r"sed -i -e '/^  ami:/d' -e '/^doors:/a\  {line}' {FILE}; systemctl reload pbx-ha-sidecar"
    );
    office.servers[at].run(&script).unwrap();
}

mod extended {
    use super::*;

    #[test]
    fn joined_server_offers_ami_to_other_machines_only_at_its_owners_word() {
        let (office, said) = start(
            "amiJoin",
            &format!("{FIREWALL}; {}", manager_conf("bindaddr=0.0.0.0")),
        );
        wait_for_login(&office, 1, LOOPBACK, true);
        assert!(!logs_in(&office, OUTSIDE, JOINED));
        assert!(logs_in(&office, OUTSIDE, FIRST) && logs_in(&office, OUTSIDE, FLOATING));
        for text in ["stay at 0.0.0.0:5038 on a", "ami: {anyBindaddr: true}"] {
            assert!(said.contains(text), "{said}");
        }

        office.wait_status("on b: other machines do not reach AMI here");
        office.servers[2].run("pbxctl switchover --yes").unwrap();
        office.wait_healthy(1);
        assert!(!logs_in(&office, OUTSIDE, JOINED) && !logs_in(&office, OUTSIDE, FLOATING));
        assert!(logs_in(&office, OUTSIDE, FIRST));
        set_door(&office, 1, "ami: {anyBindaddr: true}");
        wait_for_login(&office, OUTSIDE, FLOATING, true);
        office.wait(2, "pbxctl status");
    }

    #[test]
    fn init_asks_at_a_terminal_and_a_yes_opens_ami_on_all_servers() {
        let office = PackagedServers::boot("amiAsk");
        let (first, conf) = (&office.servers[0], manager_conf("bindaddr=0.0.0.0"));
        first.run(&format!("{PLAIN}\n{FIREWALL}; {conf}")).unwrap();
        let init = INIT.replace(" --yes", "");
        let typed = format!("printf 'y\\ny\\n' | script -qec '{init}' /dev/null");
        let said = first.run(&typed).unwrap();
        assert_eq!(said.matches("Only the firewall of a").count(), 1, "{said}");
        office.join_others();
        wait_for_login(&office, OUTSIDE, JOINED, true);
    }

    #[test]
    fn hub_follows_manager_conf_and_ends_the_sessions_that_it_shuts_out() {
        let management = "ip address add 198.18.170.1/24 dev lo";
        let script = format!("{management}; {}", manager_conf("bindaddr=198.18.170.1"));
        let (office, _) = start("amiEdit", &script);
        for place in [FIRST, JOINED, FLOATING] {
            assert!(!logs_in(&office, OUTSIDE, place), "{place}");
        }
        wait_for_login(&office, 1, LOOPBACK, true);
        assert!(!logs_in(&office, OUTSIDE, JOINED));
        assert!(logs_in(&office, 0, "198.18.170.1/5038"));
        let mut local = session(&office, 0, LOOPBACK);

        apply(&office, "bindaddr=198.18.169.50");
        wait_for_login(&office, OUTSIDE, FLOATING, true);
        assert!(!logs_in(&office, OUTSIDE, FIRST));
        apply(&office, "bindaddr=::");
        wait_for_login(&office, OUTSIDE, FIRST, true);
        let mut remote = session(&office, OUTSIDE, FIRST);
        apply(&office, "bindaddr=127.0.0.1");
        wait_for_end(&mut remote);
        assert!(!logs_in(&office, OUTSIDE, FIRST));
        assert!(local.try_wait().unwrap().is_none());

        // Files that are refused open nothing and close nothing, also after a new start.
        let broken = "echo '#include missing.conf' >> /etc/asterisk/extensions.conf";
        let script = format!("{broken}; {}; pbxctl apply", manager_conf("bindaddr=::"));
        assert!(office.refusal(0, &script).contains("refused"));
        assert!(!logs_in(&office, OUTSIDE, FIRST));
        assert!(local.try_wait().unwrap().is_none());
        office.servers[0]
            .run("systemctl reload pbx-ha-sidecar")
            .unwrap();
        wait_for_end(&mut local);
        wait_for_login(&office, 0, LOOPBACK, true);
        assert!(!logs_in(&office, OUTSIDE, FIRST));
        let mended = "sed -i /missing.conf/d /etc/asterisk/extensions.conf";
        office.servers[0].run(mended).unwrap();

        let mut local = session(&office, 0, LOOPBACK);
        apply(&office, r"bindaddr=127.0.0.1\nport=5040");
        wait_for_end(&mut local);
        wait_for_login(&office, 0, "127.0.0.1/5040", true);
        office.wait(2, "pbxctl status");

        apply(&office, "enabled=no");
        for at in [0, 1] {
            office.wait(at, "! ss -Hlnt | grep -E ':50(38|40) '");
        }
    }

    #[test]
    fn http_port_does_not_lead_other_machines_around_manager_conf() {
        let (office, _) = start("amiHttp", &manager_conf("bindaddr=127.0.0.1"));
        // As 0.5.0 has written it.
        set_door(&office, 1, r#"ami: {listen: "127.0.0.1:5038"}"#);
        for at in [0, 1] {
            // That setting would refuse all without TLS.
            let open = format!(
                "sed -i '/requireToken/s/true/false/' {FILE}; systemctl reload pbx-ha-sidecar"
            );
            office.servers[at].run(&open).unwrap();
            wait_for_login(&office, at, LOOPBACK, true);
            let answer = by_http(&office, at, "127.0.0.1/8081");
            assert!(answer.contains(" 200 "), "{answer}");
            let answer = by_http(&office, OUTSIDE, &format!("198.18.169.{}/8081", at + 1));
            assert!(answer.contains(" 403 "), "{answer}");
        }
    }

    #[test]
    fn listen_that_is_wider_than_manager_conf_is_a_problem_until_its_line_is_removed() {
        let (office, _) = start("amiWide", &manager_conf("bindaddr=0.0.0.0"));
        // As 0.5.0 has written it.
        let line = r#"ami: {listen: "0.0.0.0:5038"}"#;
        set_door(&office, 1, line);
        wait_for_login(&office, OUTSIDE, JOINED, true);
        office.wait(2, "pbxctl status");
        apply(&office, "bindaddr=127.0.0.1");
        office.wait_status("on b: AMI is open at 0.0.0.0:5038");
        assert!(office.status().contains(line), "{}", office.status());
        set_door(&office, 1, "# removed");
        wait_for_login(&office, 1, LOOPBACK, true);
        assert!(!logs_in(&office, OUTSIDE, JOINED));
        office.wait(2, "pbxctl status");
    }

    #[test]
    fn stock_jail_of_fail2ban_finds_a_failed_login_on_the_server_that_was_reached() {
        let package = pbx_tests::clients::debian("fail2ban").unwrap();
        let jails = fs::read_to_string(package.join("etc/fail2ban/jail.conf")).unwrap();
        let mut jail = jails.lines().skip_while(|line| *line != "[asterisk]");
        let log = jail.find_map(|line| line.strip_prefix("logpath")).unwrap();
        let log = log.trim_start_matches([' ', '=']);
        let name = log.strip_prefix("/var/log/asterisk/").unwrap();
        let logger =
            format!(r"printf '[logfiles]\n{name} => notice,warning,error\n' > logger.conf");
        let script = format!("{logger}; {}", manager_conf("bindaddr=0.0.0.0"));
        let (office, _) = start("amiBan", &script);
        set_door(&office, 1, r#"ami: {listen: "198.18.169.2:5038"}"#);
        // The second name must not pass for a line about another address.
        let names = ["crm", "x: 198.18.169.9 failed to authenticate"];
        for (server, place) in office.servers.iter().zip([FIRST, JOINED]) {
            wait_for_login(&office, OUTSIDE, place, true);
            for name in names {
                let login = LOGIN
                    .replace("crm", name)
                    .replace("Secret: s", "Secret: wrong");
                let script = format!(
                    "exec 3<> /dev/tcp/{place}; {login} >&3; timeout 9 cat <&3 | grep -q failed"
                );
                assert!(bash(&office, OUTSIDE, &script).status().unwrap().success());
            }
            let expected = format!("{}\n", office.lan.hosts()[OUTSIDE].address).repeat(names.len());
            // As a copy, since the program resolves links, and the server's root is one.
            let copy = tempfile::NamedTempFile::new().unwrap();
            wait_until("both failed logins in the log", TIMEOUT, || {
                fs::write(&copy, fs::read(server.path(log)?)?)?;
                let mut check = Command::new(package.join("usr/bin/fail2ban-regex"));
                check.env("PYTHONPATH", package.join("usr/lib/python3/dist-packages"));
                check.args(["--out", "ip"]).arg(copy.path());
                check.arg(package.join("etc/fail2ban/filter.d/asterisk.conf"));
                Ok(check.output()?.stdout == expected.as_bytes())
            })
            .unwrap();
        }
    }
}
