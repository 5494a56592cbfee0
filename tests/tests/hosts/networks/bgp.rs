//! A routed address that BIRD announces from the active's site.

use std::time::Duration;

use pbx_tests::cluster::wait_until;
use pbx_tests::neighbours::who_has;
use pbx_tests::networks::bgp::{Routed, settings};
use pbx_tests::networks::{Fault, NODES, PUBLIC};

use super::assert_moved;
use crate::SHORT_TIMEOUT;

fn wait_announced_by(network: &Routed, node: usize) {
    wait_until("the active's route alone", SHORT_TIMEOUT, || {
        Ok(network.announcing()? == [node])
    })
    .unwrap();
}

#[test]
fn route_follows_the_role_and_neighbours_learn_nothing_of_the_address() {
    let mut network = Routed::start(&settings("bgp")).unwrap();
    let outcome = network.call_through(Fault::Kill).unwrap();
    assert_moved(&outcome);
    wait_announced_by(&network, outcome.to);
    let hosts = &network.sites.hosts;
    let metric = 16_000_000 - hosts.report(outcome.to).unwrap().epoch;
    let route = network.ask_router("show route all").unwrap();
    assert!(route.contains(&format!("BGP.med: {metric}")), "{route}");

    let neighbour = hosts.host(NODES.len() + outcome.to);
    let answers = who_has(neighbour, PUBLIC, Duration::from_millis(300)).unwrap();
    assert!(answers.is_empty(), "{answers:?}");
    // The active has to ask for its neighbour in order to answer from the address.
    let forget = format!("neigh flush to {}", neighbour.address);
    hosts.host(outcome.to).ip(&forget).unwrap();
    assert_eq!(network.sites.answering().unwrap(), [outcome.to]);
    assert_eq!(
        neighbour
            .ip(&format!("neigh show to {PUBLIC}"))
            .unwrap()
            .trim(),
        ""
    );
}

mod extended {
    use pbx_tests::networks::Daemon;
    use rustix::process::Signal;

    use super::*;

    #[test]
    fn call_goes_on_and_the_old_route_goes_when_a_pod_a_machine_or_a_site_is_lost() {
        let mut network = Routed::start(&settings("bgpOff")).unwrap();
        for fault in [Fault::PodKilled, Fault::MachineOff, Fault::SiteCutOff] {
            let outcome = network.call_through(fault).unwrap();
            assert_moved(&outcome);
            wait_announced_by(&network, outcome.to);
            if fault == Fault::PodKilled {
                let sessions = network.ask_router("show protocols").unwrap();
                assert_eq!(sessions.matches("Established").count(), 2, "{sessions}");
            }
            network.repair(fault, outcome.from).unwrap();
        }
    }

    #[test]
    fn route_stays_through_restarts_of_asterisk_and_sidecar_and_goes_with_the_service() {
        let mut settings = settings("bgpStay");
        settings.sections += "failover: {restartInPlace: true}\n";
        let mut network = Routed::start(&settings).unwrap();
        let active = network.sites.wait_healthy().unwrap();
        let host = network.sites.hosts.host(active).clone();
        let mut monitor = host.command("ip");
        let monitor =
            Daemon::start("bgpStay-routes", monitor.args(["-4", "monitor", "route"])).unwrap();

        let outcome = network.call_through(Fault::Kill).unwrap();
        assert_eq!((outcome.call.lost, outcome.to), (None, active));
        let sidecar = network.sites.hosts.sidecar(active).unwrap();
        sidecar.signal(Signal::KILL).unwrap();
        // Longer than a route lasts that nobody renews.
        std::thread::sleep(Duration::from_secs(7));
        assert_eq!(network.sites.hosts.actives(), [active]);
        let changes = monitor.log_tail();
        assert!(!changes.contains("Deleted"), "{changes}");

        network.sites.hosts.shut_down(active).unwrap();
        wait_announced_by(&network, 1 - active);
        assert!(monitor.log_tail().contains("Deleted blackhole"));
        assert!(!host.ip("link show").unwrap().contains("pbxha0"));
    }
}
