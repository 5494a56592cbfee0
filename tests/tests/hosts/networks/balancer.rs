//! A load balancer that follows the health URL, and what waits until it has brought the traffic.

use std::thread;
use std::time::Duration;

use pbx_tests::bare_hosts::{phone_section, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::networks::balancer::{Balanced, settings};
use pbx_tests::networks::{DIALPLAN, Fault, PUBLIC_SIP, Sites, SitesSettings};
use pbx_tests::phone::Phone;
use pbx_tests::provider::Provider;

use super::assert_moved;
use crate::SHORT_TIMEOUT;

/// The first server on the internet is the provider. Asterisk would otherwise put off its first REGISTER by up to 10 s.
const TRUNK: &str = "[trunk]\ntype=auth\nusername=office\npassword=secret\n\
    [trunk]\ntype=registration\noutbound_auth=trunk\nserver_uri=sip:198.51.100.4\nclient_uri=sip:office@198.51.100.4\n\
    retry_interval=2\nmax_random_initial_delay=0\n";
/// How long the balancer is kept from following: a successor that did not wait would have sent its requests by then.
const DELAY: Duration = Duration::from_secs(2);

fn with_trunk_and_blf(name: &str) -> SitesSettings {
    let mut settings = settings(name, true).unwrap();
    settings.pjsip += &(phone_section("100", "") + TRUNK);
    let dialplan = format!("{DIALPLAN}exten => door,hint,Custom:door\n");
    settings.files.push(("extensions.conf".into(), dialplan));
    settings
}

fn is_pending(sites: &Sites, node: usize) -> anyhow::Result<bool> {
    let problem = sites.hosts.report(node)?.problem;
    Ok(problem.is_some_and(|problem| problem.reason == "TrafficPending"))
}

/// Alone, since the role stays only if Asterisk has booted again within 10 s.
mod timing {
    use super::*;

    #[test]
    fn first_kill_restarts_in_place_and_after_the_second_all_waits_for_the_balancer() {
        let mut network = Balanced::start(&with_trunk_and_blf("balance")).unwrap();
        let [provider, desk] = network.sites.internet.servers().map(Clone::clone);
        let provider = Provider::start(&provider).unwrap();

        let first = network.call_through(Fault::Kill).unwrap();
        assert_eq!((&first.call.lost, first.dual), (&None, 0));
        assert_eq!(first.to, first.from);

        let Balanced {
            sites,
            balancer,
            phones,
        } = &mut network;
        let desk = Phone::start(&desk.path(), desk.address, "100").unwrap();
        desk.subscribe(PUBLIC_SIP, "door").unwrap();
        wait_until("a NOTIFY and a registration", SHORT_TIMEOUT, || {
            let trunks = sites.hosts.console(first.to, "pjsip show registrations")?;
            Ok(desk.notify_count("") > 0 && trunks.contains(" Registered"))
        })
        .unwrap();
        let replicated = ["pbxha_subscriptions 1"];
        sites
            .hosts
            .wait_metrics(&replicated, SHORT_TIMEOUT)
            .unwrap();
        let requests = || [provider.requests(), desk.notify_count("")];
        let before = requests();
        balancer.pause().unwrap();
        let second = sites.call_through_with(phones, Fault::Kill, |sites, old| {
            let successor = wait_for_other(&sites.hosts, old, SHORT_TIMEOUT)?;
            wait_until("TrafficPending", SHORT_TIMEOUT, || {
                is_pending(sites, successor)
            })?;
            thread::sleep(DELAY);
            assert!(is_pending(sites, successor)?);
            assert_eq!(requests(), before, "REGISTER and NOTIFY");
            balancer.resume()
        });
        let second = second.unwrap();
        assert_moved(&second);
        wait_until("the trunk and the subscription", SHORT_TIMEOUT, || {
            let trunks = sites.hosts.console(second.to, "pjsip show registrations")?;
            Ok(desk.notify_count("") > before[1] && trunks.contains(" Registered"))
        })
        .unwrap();
        assert!(!is_pending(sites, second.to).unwrap());
        let history = sites.hosts.report(second.to).unwrap().ledger.history();
        let traffic_ms = history[0].traffic_ms.unwrap();
        assert!(traffic_ms >= i64::try_from(DELAY.as_millis()).unwrap());
    }
}

mod extended {
    use super::*;

    #[test]
    fn call_goes_on_when_a_machine_is_off_or_a_site_is_cut_off() {
        let mut network = Balanced::start(&settings("balOff", true).unwrap()).unwrap();
        for fault in [Fault::MachineOff, Fault::SiteCutOff] {
            assert_moved(&network.call_through(fault).unwrap());
        }
    }
}
