//! Files with placeholders on hosts that have different values, and no floating address.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use pbx_crds::report::Report;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, phone_section};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::HOST_LINK;
use pbx_tests::packages;
use pbx_tests::progress::output_of;
use rustix::process::Signal;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const HOSTS: u8 = 3;
const TRANSPORT: &str = "[udp]\ntype=transport\nbind=$(PBXHA_ADDRESS):5060 ; was $(PBXHA_OLD)\n";
const DIALPLAN: &str =
    "[globals]\nTRUNK=$(PBXHA_TRUNK)\n[default]\nexten => echo,1,Answer()\n same => n,Echo()\n";

/// A host's second address, at which it serves.
fn address(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 65, 101 + u8::try_from(index).unwrap())
}

fn start() -> BareHosts {
    packages::ensure(&[packages::FENCE]).unwrap();
    let entries = (0..usize::from(HOSTS)).map(|index| {
        let (own, address) = (index + 1, address(index));
        format!("- {{subnet: 198.18.65.{own}/32, values: {{ADDRESS: {address}, TRUNK: 'sip:site{index};lr'}}}}\n")
    });
    let sections = format!(
        "network: {{fence: {{ports: [{{port: 5060}}, {{port: 10000, endPort: 20000}}]}}}}\nnodeValues:\n{}",
        entries.collect::<Vec<_>>().concat()
    );
    let pjsip = format!("{TRANSPORT}{}", phone_section("caller", ""));
    let hosts = BareHosts::start_with(BareSettings {
        clients: 1,
        sections: vec![sections; usize::from(HOSTS)],
        files: vec![
            ("pjsip.conf".into(), pjsip),
            ("extensions.conf".into(), DIALPLAN.into()),
        ],
        ..BareSettings::plain("values", HOSTS)
    })
    .unwrap();
    for index in 0..hosts.count() {
        let second = format!("{}/24", address(index));
        let add = ["addr", "add", &second, "dev", HOST_LINK];
        output_of(hosts.host(index).command("ip").args(add)).unwrap();
    }
    hosts
}

fn rename_site(hosts: &BareHosts, index: usize, site: &str) {
    let path = hosts.folder(index).join("sidecar.yaml");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(path, text.replace(&format!("site{index}"), site)).unwrap();
}

fn wait_site(hosts: &BareHosts, index: usize, site: &str, hash: &str) {
    wait_until(&format!("{site} on host {index}"), WAIT_TIMEOUT, || {
        let globals = hosts.console(index, "dialplan show globals");
        let has_hash = |report: Report| report.config_hash.as_deref() == Some(hash);
        Ok(
            globals.is_ok_and(|globals| globals.contains(&format!("TRUNK=sip:{site};lr\n")))
                && hosts.report(index).is_ok_and(has_hash),
        )
    })
    .unwrap();
}

fn assert_problem(hosts: &BareHosts, index: usize, reason: &str, words: &str) {
    let problem = hosts.report(index).unwrap().problem.unwrap();
    assert!(
        problem.reason == reason && problem.message.contains(words),
        "{problem:?}"
    );
}

#[test]
fn each_host_runs_the_same_configuration_with_its_own_values() {
    let hosts = start();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let hash = hosts.report(active).unwrap().config_hash.unwrap();
    for index in 0..hosts.count() {
        wait_site(&hosts, index, &format!("site{index}"), &hash);
    }
    assert_problem(
        &hosts,
        active,
        "PortsNotFenced",
        "port: 10000, endPort: 20001}",
    );

    // As a home router: only the address that the phone sends to may answer.
    let (phone, pbx) = (hosts.host(hosts.count()), address(active));
    let filter = format!(
        "add table ip home; add chain ip home in {{ type filter hook input priority 0; }}; add rule ip home in ip saddr != {pbx} drop"
    );
    phone.nft(&filter).unwrap();
    let pbx = SocketAddrV4::new(pbx, 5060);
    let echo = Call::begin_with_audio(&phone.path(), phone.address, pbx, "echo").unwrap();
    wait_until("audio", WAIT_TIMEOUT, || {
        Ok(echo.take_audio_gap().is_some())
    })
    .unwrap();

    // A value changes while Asterisk runs on, as by `systemctl reload`.
    rename_site(&hosts, active, "changed");
    hosts.sidecar(active).unwrap().signal(Signal::KILL).unwrap();
    wait_site(&hosts, active, "changed", &hash);

    // A host that boots with a broken file gets a peer's configuration, which it has never built with these values.
    let standby = (active + 1) % hosts.count();
    hosts.crash(standby).unwrap();
    rename_site(&hosts, standby, "booted");
    let broken = DIALPLAN.replace("PBXHA_TRUNK", "PBXHA_TRUNC");
    hosts
        .write_file(standby, "extensions.conf", &broken)
        .unwrap();
    hosts.boot(standby).unwrap();
    wait_site(&hosts, standby, "booted", &hash);
    assert_problem(
        &hosts,
        standby,
        "ConfigRejected",
        "extensions.conf:2: $(PBXHA_TRUNC) has no value",
    );
}
