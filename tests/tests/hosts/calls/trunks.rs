//! Trunks that register with a password, as their provider sees them.

use std::time::Duration;

use pbx_crds::health::HealthLevel;
use pbx_tests::bare_hosts::{BareHosts, settings, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::provider::Provider;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// The provider runs on the first client address, after the three hosts.
const TRUNK: &str = "[itsp]\ntype=registration\nserver_uri=sip:198.18.65.4\nclient_uri=sip:office@198.18.65.4\noutbound_auth=itsp\n\
                     [itsp]\ntype=auth\nusername=office\npassword=secret\n";

fn start(name: &str) -> (BareHosts, Provider, usize) {
    let mut settings = settings(name);
    settings.files.push(("phones.conf".into(), TRUNK.into()));
    let hosts = BareHosts::start_with(settings).unwrap();
    let provider = Provider::start(hosts.host(3)).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    wait_registered(&hosts, &provider, active);
    (hosts, provider, active)
}

fn wait_registered(hosts: &BareHosts, provider: &Provider, active: usize) {
    wait_until("the active alone to be registered", WAIT_TIMEOUT, || {
        Ok(provider.knows_only(hosts.host(active))
            && hosts
                .console(active, "pjsip show registrations")?
                .contains(" Registered"))
    })
    .unwrap();
}

#[test]
fn switchover_leaves_no_stale_binding_at_the_provider() {
    let (hosts, provider, active) = start("trunk");
    hosts.request_switchover(active, "any Immediate").unwrap();
    let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
    wait_registered(&hosts, &provider, successor);
    wait_until("good health", WAIT_TIMEOUT, || {
        Ok(hosts.report(successor)?.health.level == HealthLevel::Good)
    })
    .unwrap();
    let history = hosts.report(successor).unwrap().ledger.history();
    assert_eq!(history[0].calls_before, Some(0), "known to have no calls");
}

mod extended {
    use super::*;

    /// Standbys do not load outbound registrations, so the sidecar checks them, except for what only PJSIP's parser finds.
    #[test]
    fn invalid_outbound_registration_is_refused_by_a_standby_or_by_the_active() {
        let (hosts, provider, active) = start("badtrunk");
        let standbys: Vec<usize> = (0..hosts.count())
            .filter(|index| *index != active)
            .collect();
        let second = "[second]\ntype=registration\nserver_uri=sip:198.18.65.4\nclient_uri=sip:a@";
        for (line, reporters, words) in [
            ("b\nserver_url=x", standbys.clone(), "no option server_url"),
            (
                "b\n[itsp](+type=registration)\nexpiration=60s",
                standbys,
                "[itsp], since expiration",
            ),
            ("[::1", vec![active], "registrations second"),
        ] {
            for index in 0..hosts.count() {
                let invalid = format!("{TRUNK}{second}{line}\n");
                hosts.write_file(index, "phones.conf", &invalid).unwrap();
            }
            wait_until(words, WAIT_TIMEOUT, || {
                let mut problems = reporters
                    .iter()
                    .filter_map(|index| hosts.report(*index).ok()?.problem);
                Ok(problems
                    .any(|one| one.reason == "ConfigRejected" && one.message.contains(words)))
            })
            .unwrap();
        }
        wait_registered(&hosts, &provider, active);
    }
}
