//! Three bare hosts with floating addresses: checks the outage that a client sees under each fault, and that two nodes never answer at once.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use pbx_crds::cluster::FailoverSpec;
use pbx_tests::bare_hosts::{BareHosts, VIP, VIP6, check_file, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::failover::pbx_ha::PbxHa;
use pbx_tests::failover::{Fault, HaSystem, Run, clients, measure};
use pbx_tests::neighbours::{claim, wait_answered, who_has};
use pbx_tests::netns::{HOST_LINK, Host};
use pbx_tests::packages;
use pbx_tests::progress::output_of;
use pbx_tests::troubles::{self, freeze::Freezer};

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// More lenient than the benchmark, to allow for a busy machine.
const MAX_KILL_GAP_MS: f64 = 300.0;
/// A node that cannot receive keeps sending until it gives up its bid, so the others' votes last one more deadtime.
const MAX_INBOUND_LOSS_GAP_MS: f64 = 2.0 * MAX_DETECTION_GAP_MS;
const LONG_FREEZE: Duration = Duration::from_secs(3);
const MAX_DETECTION_GAP_MS: f64 = 1200.0;

fn start(name: &str) -> PbxHa {
    PbxHa::start(name, FailoverSpec::default()).unwrap()
}

fn inject_fault(system: &mut PbxHa, fault: Fault) -> Run {
    let run = measure(system, fault).unwrap();
    println!("{fault:?}: {run:?}");
    assert_eq!(run.by_two, 0, "two nodes answered under {fault:?}: {run:?}");
    assert_no_conflict(system.hosts());
    run
}

/// A conflict raises a critical alert, and a successor's announcements are no reason for one.
fn assert_no_conflict(hosts: &BareHosts) {
    let none = ["pbxha_address_conflicts_total 0"];
    hosts.wait_metrics(&none, SHORT_TIMEOUT).unwrap();
}

#[test]
fn flushed_nftables_rules_are_restored_and_vip_conflict_is_reported() {
    let mut system = start("flOther");
    system.wait_healthy().unwrap();
    let hosts = system.hosts();
    let active = hosts.actives()[0];
    output_of(hosts.host(active).command("nft").args(["flush", "ruleset"])).unwrap();
    wait_until("the rules to be back", SHORT_TIMEOUT, || {
        let rules = output_of(hosts.host(active).command("nft").args(["list", "ruleset"]))?;
        Ok(rules.contains(&format!("ip daddr {VIP} jump gate")))
    })
    .unwrap();
    // Give a client the address too. The active's next announcement would reveal it, but the client's own ARP request is detected at once.
    let (client, _) = clients(system.lan());
    let vip = format!("{VIP}/32");
    output_of(
        client
            .command("ip")
            .args(["addr", "add", &vip, "dev", HOST_LINK]),
    )
    .unwrap();
    let active_address = system.lan().hosts()[active].address.to_string();
    packages::ensure(&[packages::ARPING]).unwrap();
    let mut arping = client.command("arping");
    arping.args([
        "-c",
        "1",
        "-w",
        "1",
        "-s",
        &VIP.to_string(),
        "-I",
        HOST_LINK,
        &active_address,
    ]);
    wait_until("the address conflict to be reported", SHORT_TIMEOUT, || {
        // For some seconds after its boot a peer says that its fence was missing, which explains a new claimant away.
        output_of(&mut arping).ok();
        let alerted = r#"pbxha_problem{reason="AddressConflict"}"#;
        let problem = hosts.report(active)?.problem;
        Ok(problem.is_some_and(|it| it.reason == "AddressConflict")
            && hosts.metric(active, alerted).is_ok())
    })
    .unwrap();
}

/// Shorter than the 8 s or more that a phone needs to correct a wrong neighbour entry by itself.
const REANNOUNCE_TIMEOUT: Duration = Duration::from_secs(6);

/// Time for a promotion's address announcements to end; they would mask the behaviour under test.
const ANNOUNCEMENT_TIME: Duration = Duration::from_secs(8);

/// The kernel's duplicate address detection takes up to two seconds.
const DAD_TIME: Duration = Duration::from_secs(2);

/// Runs `ip` on a host with space-separated arguments.
fn ip(host: &Host, arguments: &str) {
    output_of(host.command("ip").args(arguments.split(' '))).unwrap();
}

fn format_mac(host: &Host) -> String {
    host.mac().map(|byte| format!("{byte:02x}")).join(":")
}

/// Re-adds the address without `nodad` while `other_host` holds it, so that duplicate address detection fails.
fn provoke_dad_failure(host: &Host, other_host: &Host, address: IpAddr) {
    let address_args = format!("{address}/64 dev {HOST_LINK}");
    ip(other_host, &format!("addr add {address_args} nodad"));
    let batch = std::env::temp_dir().join(format!("pbxha-anew-{}", host.namespace));
    std::fs::write(
        &batch,
        format!("addr del {address_args}\naddr add {address_args}\n"),
    )
    .unwrap();
    // Retry, since the sidecar may win the race and restore the address first.
    let is_there = (0..20).any(|_| {
        let mut again = host.command("ip");
        output_of(again.arg("-batch").arg(&batch)).is_ok()
    });
    assert!(is_there, "the sidecar is always quicker");
    std::fs::remove_file(&batch).unwrap();
    std::thread::sleep(DAD_TIME);
    ip(other_host, &format!("addr del {address_args}"));
}

/// Flushes a standby's rules and points the phone's ARP entry at it, as can happen when an unfenced standby answers ARP. Returns
/// once the rules are back, since until then the standby itself would answer.
fn flush_rules(standby: &Host, phone: &Host) {
    standby.nft("flush ruleset").unwrap();
    let learned = format_mac(standby);
    let wrong = format!("neigh replace {VIP} lladdr {learned} dev {HOST_LINK} nud reachable");
    ip(phone, &wrong);
    wait_until("the rules to be back", SHORT_TIMEOUT, || {
        let rules = output_of(standby.command("nft").args(["list", "ruleset"]))?;
        Ok(rules.contains(&format!("ip daddr {VIP} jump gate")))
    })
    .unwrap();
}

#[test]
fn invalid_vips_are_rejected_with_all_errors_and_exit_code_2() {
    let (code, output) = check_file(
        "cluster: office\nnode: a\nnodes: [{name: a, address: '192.0.2.1:1'}, {name: b, address: '192.0.2.2:1'}, {name: c, address: '192.0.2.3:1'}]\n\
         heartbeat: {keyFile: /nonexistent}\nasterisk: {userDirs: []}\n\
         network: {vip: [{address: 192.0.2.1/24, interface: eth0}, {address: 192.0.2.50, interface: lo}]}\n",
    )
    .unwrap();
    assert_eq!(code, 2, "{output}");
    for path in [
        "network.vip[0].address: 192.0.2.1 is where heartbeats go",
        "network.vip[1].address",
        "network.vip[1].interface",
        "heartbeat.keyFile",
    ] {
        assert!(output.contains(path), "{path} is not in: {output}");
    }
}

mod timing {
    use super::*;

    #[test]
    fn vip_moves_on_node_failure_and_two_nodes_never_answer() {
        let mut system = start("flMove");
        let kill = inject_fault(&mut system, Fault::Kill);
        assert!(kill.has_moved && kill.gap_ms < MAX_KILL_GAP_MS, "{kill:?}");
        let crash = inject_fault(&mut system, Fault::Crash);
        assert!(
            crash.has_moved && crash.gap_ms < MAX_DETECTION_GAP_MS,
            "{crash:?}"
        );
        let partition = inject_fault(&mut system, Fault::Partition);
        assert!(
            partition.has_moved && partition.gap_ms < MAX_DETECTION_GAP_MS,
            "{partition:?}"
        );
        let deaf = inject_fault(&mut system, Fault::Deaf);
        assert!(
            deaf.has_moved && deaf.gap_ms < MAX_INBOUND_LOSS_GAP_MS,
            "{deaf:?}"
        );
        let mute = inject_fault(&mut system, Fault::Mute);
        assert!(
            mute.has_moved && mute.gap_ms < MAX_DETECTION_GAP_MS,
            "{mute:?}"
        );
    }
}

mod extended {
    use super::*;

    mod timing {
        use super::*;

        /// A stall of the machine beside the short freeze would move the role.
        #[test]
        fn frozen_node_does_not_answer_after_its_authority_expires() {
            let mut system = start("flPause");
            let short = inject_fault(
                &mut system,
                Fault::Pause(Freezer::Unified, Duration::from_millis(200)),
            );
            assert!(!short.has_moved, "{short:?}");
            for fault in [
                Fault::Pause(Freezer::Unified, LONG_FREEZE),
                Fault::Pause(Freezer::Old, LONG_FREEZE),
                Fault::Stop(LONG_FREEZE),
            ] {
                let long = inject_fault(&mut system, fault);
                assert!(long.has_moved, "{long:?}");
            }
        }

        #[test]
        fn heartbeat_port_flood_causes_no_failover() {
            let mut system = start("flFlood");
            let run = inject_fault(&mut system, Fault::Flood);
            assert!(!run.has_moved && run.gap_ms < MAX_KILL_GAP_MS, "{run:?}");
        }

        /// nftables has one lock per host. Loading a large rule set, as kube-proxy and firewalls do, holds it for seconds.
        #[test]
        fn slow_foreign_nftables_load_does_not_interrupt_service() {
            let mut system = start("flRules");
            let run = inject_fault(&mut system, Fault::Rules);
            assert!(!run.has_moved && run.gap_ms < MAX_KILL_GAP_MS, "{run:?}");
        }
    }

    #[test]
    fn suspended_node_does_not_take_its_successor_for_a_foreign_machine() {
        let mut system = start("flHeir");
        system.wait_healthy().unwrap();
        let hosts = system.hosts();
        let active = hosts.actives()[0];
        let _blocked = troubles::begin("block-heartbeats", hosts, active).unwrap();
        wait_for_other(hosts, active, WAIT_TIMEOUT).unwrap();
        std::thread::sleep(ANNOUNCEMENT_TIME);
        let problem = hosts.report(active).unwrap().problem.unwrap();
        assert_eq!(problem.reason, "Suspended");
        assert!(!problem.message.contains("claim"), "{problem:?}");
        assert_no_conflict(hosts);
    }

    #[test]
    fn node_without_the_vip_subnet_becomes_unready() {
        let mut system = start("flLink");
        system.wait_healthy().unwrap();
        let hosts = system.hosts();
        let standby = (0..hosts.count())
            .find(|index| !hosts.actives().contains(index))
            .unwrap();
        let own = format!("{}/24", hosts.host(standby).address);
        // Swap the /24 for a /32, so that heartbeats continue but the floating address is in none of the host's subnets.
        output_of(hosts.host(standby).command("ip").args([
            "addr",
            "add",
            &own.replace("/24", "/32"),
            "dev",
            HOST_LINK,
        ]))
        .unwrap();
        output_of(hosts.host(standby).command("ip").args([
            "route",
            "replace",
            "198.18.65.0/24",
            "dev",
            HOST_LINK,
        ]))
        .unwrap();
        output_of(
            hosts
                .host(standby)
                .command("ip")
                .args(["addr", "del", &own, "dev", HOST_LINK]),
        )
        .unwrap();
        wait_until("the node to say why it cannot serve", WAIT_TIMEOUT, || {
            let report = hosts.report(standby)?;
            let reason = report.problem.map(|problem| problem.reason.to_string());
            Ok(!report.ready && reason.as_deref() == Some("AddressNotOnLink"))
        })
        .unwrap();
    }

    /// Interference with a floating address by other machines, tools and links, while no node fails.
    #[test]
    fn vip_stays_reachable_despite_arp_and_ndp_interference() {
        let mut system = start("flNeigh");
        let vip6: IpAddr = VIP6.parse().unwrap();
        let (phone, other_host) = clients(system.lan());
        let (phone, other_host) = (phone.clone(), other_host.clone());
        ip(
            &phone,
            &format!("addr add fd00:65::f1/64 dev {HOST_LINK} nodad"),
        );
        system.wait_healthy().unwrap();
        let hosts = system.hosts();
        let active = hosts.actives()[0];
        let standby = (active + 1) % hosts.count();
        std::thread::sleep(ANNOUNCEMENT_TIME);
        let mut lost = Vec::new();
        let mut check_reachable = |address: IpAddr, when: &'static str| {
            let took = wait_answered(&phone, address, REANNOUNCE_TIMEOUT);
            println!("{when}: {address} answers after {:?}", took.as_ref().ok());
            if took.is_err() {
                lost.push((when, address));
            }
        };

        for address in [VIP.into(), vip6] {
            check_reachable(address, "nothing happened");
            claim(&other_host, address).unwrap();
            check_reachable(address, "another host claimed it once");
        }
        let problem = hosts.report(active).unwrap().problem.unwrap();
        assert_eq!(problem.reason, "AddressConflict");
        assert!(
            problem.message.contains(&format_mac(&other_host)),
            "{problem:?}"
        );

        provoke_dad_failure(hosts.host(active), &other_host, vip6);
        ip(&phone, &format!("neigh flush dev {HOST_LINK}"));
        check_reachable(vip6, "duplicate address detection failed");

        // Add a second link to the same network; by default Linux answers ARP on all links.
        let second = Ipv4Addr::new(198, 18, 65, 101);
        system.lan().add_second_link(standby, second).unwrap();
        let found = who_has(&phone, VIP, Duration::from_secs(1)).unwrap();

        flush_rules(hosts.host(standby), &phone);
        check_reachable(VIP.into(), "a standby's rules were emptied");
        // No address may stay unreachable, and only the active may answer ARP.
        let expected = [hosts.host(active).mac()];
        assert_eq!((lost, Vec::from_iter(found)), (vec![], expected.to_vec()));
        assert_eq!(hosts.actives(), [active]);
    }
}
