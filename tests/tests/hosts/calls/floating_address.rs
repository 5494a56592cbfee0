//! Calls with Asterisk bound to the floating address alone, as the manual has it: where their audio leaves from, and trunks after a move.

use std::net::IpAddr;
use std::time::Duration;

use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, PBX, VIP, VIP6, phone_section, wait_for_other,
};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::phone::Phone;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
const DIALPLAN: &str = "[default]\nexten => echo,1,Answer()\n same => n,Echo()\nexten => _[a-z].,1,Dial(PJSIP/${EXTEN},5)\n";
const NAT: &str = "force_rport=yes\nrtp_symmetric=yes\nrewrite_contact=yes\n";

/// The first client is the trunks' provider, and the second calls.
fn start(name: &str, bind: &str, more: &str, files: &[(&str, &str)]) -> BareHosts {
    let pjsip = format!(
        "[udp]\ntype=transport\nbind={bind}\n{}{more}",
        phone_section("caller", NAT)
    );
    let all = [("pjsip.conf", &*pjsip), ("extensions.conf", DIALPLAN)];
    let all = all.iter().chain(files);
    BareHosts::start_with(BareSettings {
        clients: 2,
        has_vip: true,
        files: all
            .map(|(name, text)| ((*name).into(), (*text).into()))
            .collect(),
        ..BareSettings::plain(name, 3)
    })
    .unwrap()
}

fn call(hosts: &BareHosts, extension: &str) -> anyhow::Result<Call> {
    let caller = hosts.host(4);
    Call::begin_with_audio(&caller.path(), caller.address, PBX, extension)
}

fn switch_over(hosts: &BareHosts, active: usize) -> usize {
    hosts.request_switchover(active, "any").unwrap();
    wait_for_other(hosts, active, WAIT_TIMEOUT).unwrap()
}

fn wait_warning(hosts: &BareHosts, words: &str) {
    wait_until(words, WAIT_TIMEOUT, || {
        let problem = hosts.report(0).ok().and_then(|report| report.problem);
        Ok(problem.is_some_and(|one| one.reason == "ConfigIgnored" && one.message.contains(words)))
    })
    .unwrap();
}

#[test]
fn phone_that_accepts_only_the_floating_address_has_audio() {
    let hosts = start("faRtp", &PBX.to_string(), "", &[]);
    // As a home router: only the address that the phone sends to may answer.
    let filter = format!(
        "add table ip home; add chain ip home in {{ type filter hook input priority 0; }}; add rule ip home in ip saddr != {VIP} drop"
    );
    hosts.host(4).nft(&filter).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let echo = call(&hosts, "echo").unwrap();
    wait_until("audio", SHORT_TIMEOUT, || {
        Ok(echo.take_audio_gap().is_some())
    })
    .unwrap();
    assert_eq!(hosts.report(active).unwrap().problem, None);
}

/// Qualified rarely, so that the next request does not come within the test.
fn trunk_aor(name: &str) -> String {
    format!(
        "[{name}]\ntype=aor\ncontact=sip:198.18.65.4\nqualify_frequency=3600\nqualify_timeout=0.5\n"
    )
}

const TRUNK: &str = "[trunk]\ntype=endpoint\nallow=!all,ulaw\ndirect_media=no\naors=trunk\n";

/// Starts the provider, and returns once a standby would have found the trunks unreachable.
fn start_provider(hosts: &BareHosts) -> (Phone, usize) {
    let provider = hosts.phone().unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    std::thread::sleep(Duration::from_secs(2));
    (provider, active)
}

mod extended {
    use super::*;

    #[test]
    fn endpoint_that_may_use_either_floating_address_is_reported() {
        let six = format!("[six]\ntype=transport\nbind=[{VIP6}]:5060\n");
        let hosts = start("faDual", &PBX.to_string(), &six, &[]);
        wait_warning(&hosts, "endpoints caller send RTP");
    }

    /// A second configuration file stands for a database: the standby's copy cannot turn qualifying off in either.
    #[test]
    fn trunk_that_the_standby_found_unreachable_is_asked_at_the_promotion() {
        let sorcery = "[res_pjsip]\naor=config,aors.conf\n";
        let files = [
            ("sorcery.conf", sorcery),
            ("aors.conf", &trunk_aor("trunk")),
        ];
        let hosts = start("faStore", &PBX.to_string(), TRUNK, &files);
        let (_provider, active) = start_provider(&hosts);
        let standby = usize::from(active == 0);
        wait_until("the trunk to be unreachable", WAIT_TIMEOUT, || {
            let contacts = hosts.console(standby, "pjsip show contacts")?;
            Ok(contacts.contains(" Unavail "))
        })
        .unwrap();
        hosts
            .request_switchover(active, &format!("pbx-{standby}"))
            .unwrap();
        wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        wait_until("a call to the trunk", SHORT_TIMEOUT, || {
            Ok(call(&hosts, "trunk").is_ok())
        })
        .unwrap();
    }

    #[test]
    fn trunks_can_be_called_at_the_promotion_and_are_qualified_later() {
        let wizard = "[wizard]\ntype=wizard\nremote_hosts=198.18.65.4\naor/qualify_frequency=3600\naor/qualify_timeout=0.5\n\
                  endpoint/allow=!all,ulaw\nendpoint/direct_media=no\n";
        let trunk = trunk_aor("trunk") + TRUNK;
        let files = [("pjsip_wizard.conf", wizard)];
        let hosts = start("faTrunk", &PBX.to_string(), &trunk, &files);
        let (provider, active) = start_provider(&hosts);
        let successor = switch_over(&hosts, active);
        for name in ["trunk", "wizard"] {
            call(&hosts, name).unwrap().hang_up().unwrap();
        }
        wait_until("both trunks to be qualified", WAIT_TIMEOUT, || {
            let contacts = hosts.console(successor, "pjsip show contacts")?;
            Ok(contacts.matches(" Avail ").count() == 2)
        })
        .unwrap();
        assert_eq!(provider.take_options_senders(), [IpAddr::from(VIP)].into());
    }

    #[test]
    fn transport_on_all_addresses_is_reported_with_its_cure() {
        let hosts = start("faAny", "0.0.0.0:5060", "", &[]);
        wait_warning(&hosts, &format!("set bind={PBX}"));
    }
}
