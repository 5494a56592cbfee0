//! Trunks that register with a password, as their provider sees them.

use std::time::Duration;

use pbx_crds::health::HealthLevel;
use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::care::{settings, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::provider::Provider;

const PATIENCE: Duration = Duration::from_secs(40);
/// The provider runs on the first client address, after the three hosts.
const TRUNK: &str = "[itsp]\ntype=registration\nserver_uri=sip:198.18.65.4\nclient_uri=sip:office@198.18.65.4\noutbound_auth=itsp\n\
                     [itsp]\ntype=auth\nusername=office\npassword=secret\n";

fn start(name: &str) -> (BareHosts, Provider, usize) {
    let mut settings = settings(name);
    settings.files.push(("phones.conf".into(), TRUNK.into()));
    let hosts = BareHosts::start_with(settings).unwrap();
    let provider = Provider::start(hosts.host(3)).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    wait_registered(&hosts, &provider, active);
    (hosts, provider, active)
}

fn wait_registered(hosts: &BareHosts, provider: &Provider, active: usize) {
    wait_until("the active alone to be registered", PATIENCE, || {
        Ok(provider.knows_only(hosts.host(active))
            && hosts
                .console(active, "pjsip show registrations")?
                .contains(" Registered"))
    })
    .unwrap();
}

#[test]
fn a_planned_move_leaves_the_provider_no_old_binding() {
    let (hosts, provider, active) = start("trunk");
    hosts.ask_for(active, "any Immediate").unwrap();
    let heir = wait_for_other(&hosts, active, PATIENCE).unwrap();
    wait_registered(&hosts, &provider, heir);
    wait_until("good health", PATIENCE, || {
        Ok(hosts.report(heir)?.health.level == HealthLevel::Good)
    })
    .unwrap();
}

/// Standbys do not load outbound registrations, so a trial cannot catch this error.
#[test]
fn a_registration_that_asterisk_leaves_out_is_named_by_the_active() {
    let (hosts, provider, active) = start("badtrunk");
    for index in 0..hosts.count() {
        let misspelt = format!("{TRUNK}[second]\ntype=registration\nserver_url=sip:198.18.65.4\n");
        hosts.write_file(index, "phones.conf", &misspelt).unwrap();
    }
    wait_until("the registration to be named", PATIENCE, || {
        let problem = hosts.report(active)?.problem;
        Ok(problem.is_some_and(|told| {
            told.reason == "ConfigRejected" && told.message.contains("registrations second")
        }))
    })
    .unwrap();
    wait_registered(&hosts, &provider, active);
}
