//! Three bare hosts with floating addresses: checks the outage that a client sees under each fault, and that two nodes never answer at once.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use pbx_crds::cluster::FailoverSpec;
use pbx_tests::bare_hosts::{VIP, VIP6, check_file};
use pbx_tests::cluster::freeze::Freezer;
use pbx_tests::cluster::wait_until;
use pbx_tests::failover::ours::Ours;
use pbx_tests::failover::{Contender, Fault, Run, clients, measure};
use pbx_tests::images::Profile;
use pbx_tests::neighbours::{claim, wait_answered, who_has};
use pbx_tests::netns::{HOST_LINK, Host};
use pbx_tests::packages;
use pbx_tests::progress::output_of;

use crate::SOON;

const PATIENCE: Duration = Duration::from_secs(30);
/// More lenient than the benchmark, to allow for a busy machine.
const KILL_MS: f64 = 300.0;
/// A node that cannot receive keeps sending until it gives up its bid, so the others' votes last one more deadtime.
const DEAF_MS: f64 = 2.0 * DETECTED_MS;
const LONG: Duration = Duration::from_secs(3);
const DETECTED_MS: f64 = 1200.0;

fn start(name: &str) -> Ours {
    Ours::start(name, FailoverSpec::default(), Profile::Local).unwrap()
}

fn suffer(ours: &mut Ours, fault: Fault) -> Run {
    let run = measure(ours, fault).unwrap();
    println!("{fault:?}: {run:?}");
    assert_eq!(run.by_two, 0, "two nodes answered under {fault:?}: {run:?}");
    run
}

#[test]
fn a_node_that_stood_still_answers_nothing_once_its_authority_is_over() {
    let mut ours = start("flPause");
    let short = suffer(
        &mut ours,
        Fault::Pause(Freezer::Unified, Duration::from_millis(200)),
    );
    assert!(!short.has_moved, "{short:?}");
    for fault in [
        Fault::Pause(Freezer::Unified, LONG),
        Fault::Pause(Freezer::Old, LONG),
        Fault::Stop(LONG),
    ] {
        let long = suffer(&mut ours, fault);
        assert!(long.has_moved, "{long:?}");
    }
}

#[test]
fn an_emptied_rule_set_is_mended_and_another_holder_of_the_address_is_told() {
    let mut ours = start("flOther");
    ours.wait_whole().unwrap();
    let hosts = ours.hosts();
    let active = hosts.actives()[0];
    output_of(hosts.host(active).command("nft").args(["flush", "ruleset"])).unwrap();
    wait_until("the rules to be back", SOON, || {
        let rules = output_of(hosts.host(active).command("nft").args(["list", "ruleset"]))?;
        Ok(rules.contains(&format!("ip daddr {VIP} jump gate")))
    })
    .unwrap();
    // Give a client the address too. The active's next announcement would reveal it, but the client's own ARP request is detected at once.
    let (client, _) = clients(ours.lan());
    let floating = format!("{VIP}/32");
    output_of(
        client
            .command("ip")
            .args(["addr", "add", &floating, "dev", HOST_LINK]),
    )
    .unwrap();
    let asked = ours.lan().hosts()[active].address.to_string();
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
        &asked,
    ]);
    output_of(&mut arping).ok();
    wait_until("the other holder to be told", SOON, || {
        let problem = hosts.report(active)?.problem;
        Ok(problem.is_some_and(|problem| problem.reason == "AddressConflict"))
    })
    .unwrap();
}

/// Shorter than the 8 s or more that a phone needs to correct a wrong neighbour entry by itself.
const TOLD_AGAIN: Duration = Duration::from_secs(6);

/// Time for a promotion's address announcements to end; they would mask the behaviour under test.
const QUIET: Duration = Duration::from_secs(8);

/// The kernel's duplicate address detection takes up to two seconds.
const SEARCHED: Duration = Duration::from_secs(2);

/// Runs `ip` on a host with space-separated arguments.
fn ip(host: &Host, arguments: &str) {
    output_of(host.command("ip").args(arguments.split(' '))).unwrap();
}

fn hardware_text(host: &Host) -> String {
    host.hardware().map(|byte| format!("{byte:02x}")).join(":")
}

/// Re-adds the address without `nodad` while `stranger` holds it, so that duplicate address detection fails.
fn put_there_as_duplicate(host: &Host, stranger: &Host, address: IpAddr) {
    let place = format!("{address}/64 dev {HOST_LINK}");
    ip(stranger, &format!("addr add {place} nodad"));
    let batch = std::env::temp_dir().join(format!("pbxha-anew-{}", host.namespace));
    std::fs::write(&batch, format!("addr del {place}\naddr add {place}\n")).unwrap();
    // Retry, since the sidecar may win the race and restore the address first.
    let is_there = (0..20).any(|_| {
        let mut again = host.command("ip");
        output_of(again.arg("-batch").arg(&batch)).is_ok()
    });
    assert!(is_there, "the sidecar is always quicker");
    std::fs::remove_file(&batch).unwrap();
    std::thread::sleep(SEARCHED);
    ip(stranger, &format!("addr del {place}"));
}

/// Flushes a standby's rules and points the phone's ARP entry at it, as can happen when an unfenced standby answers ARP. Returns
/// once the rules are back, since until then the standby itself would answer.
fn empty_rules(standby: &Host, phone: &Host) {
    standby.nft("flush ruleset").unwrap();
    let learned = hardware_text(standby);
    let wrong = format!("neigh replace {VIP} lladdr {learned} dev {HOST_LINK} nud reachable");
    ip(phone, &wrong);
    wait_until("the rules to be back", SOON, || {
        let rules = output_of(standby.command("nft").args(["list", "ruleset"]))?;
        Ok(rules.contains(&format!("ip daddr {VIP} jump gate")))
    })
    .unwrap();
}

/// Interference with a floating address by other machines, tools and links, while no node fails.
#[test]
fn a_phone_finds_the_active_again_whatever_others_say_of_its_address() {
    let mut ours = start("flNeigh");
    let six: IpAddr = VIP6.parse().unwrap();
    let (phone, stranger) = clients(ours.lan());
    let (phone, stranger) = (phone.clone(), stranger.clone());
    ip(
        &phone,
        &format!("addr add fd00:65::f1/64 dev {HOST_LINK} nodad"),
    );
    ours.wait_whole().unwrap();
    let hosts = ours.hosts();
    let active = hosts.actives()[0];
    let standby = (active + 1) % hosts.count();
    std::thread::sleep(QUIET);
    let mut lost = Vec::new();
    let mut ask = |address: IpAddr, when: &'static str| {
        let took = wait_answered(&phone, address, TOLD_AGAIN);
        println!("{when}: {address} answers after {:?}", took.as_ref().ok());
        if took.is_err() {
            lost.push((when, address));
        }
    };

    for address in [VIP.into(), six] {
        ask(address, "nothing happened");
        claim(&stranger, address).unwrap();
        ask(address, "a stranger claimed it once");
    }
    let problem = hosts.report(active).unwrap().problem.unwrap();
    assert_eq!(problem.reason, "AddressConflict");
    assert!(
        problem.message.contains(&hardware_text(&stranger)),
        "{problem:?}"
    );

    put_there_as_duplicate(hosts.host(active), &stranger, six);
    ip(&phone, &format!("neigh flush dev {HOST_LINK}"));
    ask(six, "it was there, and not used");

    // Add a second link to the same network; by default Linux answers ARP on all links.
    let second = Ipv4Addr::new(198, 18, 65, 101);
    ours.lan().join_again(standby, second).unwrap();
    let found = who_has(&phone, VIP, Duration::from_secs(1)).unwrap();

    empty_rules(hosts.host(standby), &phone);
    ask(VIP.into(), "a standby's rules were emptied");
    // No address may stay unreachable, and only the active may answer ARP.
    let expected = [hosts.host(active).hardware()];
    assert_eq!((lost, Vec::from_iter(found)), (vec![], expected.to_vec()));
    assert_eq!(hosts.actives(), [active]);
}

#[test]
fn a_link_that_is_gone_makes_a_node_unready_and_the_role_is_given_up() {
    let mut ours = start("flLink");
    ours.wait_whole().unwrap();
    let hosts = ours.hosts();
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
    wait_until("the node to say why it cannot serve", PATIENCE, || {
        let report = hosts.report(standby)?;
        let reason = report.problem.map(|problem| problem.reason);
        Ok(!report.ready && reason.as_deref() == Some("AddressNotOnLink"))
    })
    .unwrap();
}

#[test]
fn broken_addresses_are_refused_with_every_problem_and_exit_code_2() {
    let (code, said) = check_file(
        "cluster: office\nnode: a\nnodes: [{name: a, address: '192.0.2.1:1'}, {name: b, address: '192.0.2.2:1'}, {name: c, address: '192.0.2.3:1'}]\n\
         heartbeat: {keyFile: /nonexistent}\nasterisk: {userDirs: []}\n\
         network: {vip: [{address: 192.0.2.1/24, interface: eth0}, {address: 192.0.2.50, interface: lo}]}\n",
    )
    .unwrap();
    assert_eq!(code, 2, "{said}");
    for path in [
        "network.vip[0].address: 192.0.2.1 is where heartbeats go",
        "network.vip[1].address",
        "network.vip[1].interface",
        "heartbeat.keyFile",
    ] {
        assert!(said.contains(path), "{path} is not in: {said}");
    }
}

mod timing {
    use super::*;

    #[test]
    fn the_address_moves_when_its_node_fails_and_two_never_answer() {
        let mut ours = start("flMove");
        let kill = suffer(&mut ours, Fault::Kill);
        assert!(kill.has_moved && kill.gap_ms < KILL_MS, "{kill:?}");
        let crash = suffer(&mut ours, Fault::Crash);
        assert!(crash.has_moved && crash.gap_ms < DETECTED_MS, "{crash:?}");
        let partition = suffer(&mut ours, Fault::Partition);
        assert!(
            partition.has_moved && partition.gap_ms < DETECTED_MS,
            "{partition:?}"
        );
        let deaf = suffer(&mut ours, Fault::Deaf);
        assert!(deaf.has_moved && deaf.gap_ms < DEAF_MS, "{deaf:?}");
        let mute = suffer(&mut ours, Fault::Mute);
        assert!(mute.has_moved && mute.gap_ms < DETECTED_MS, "{mute:?}");
    }

    /// nftables has one lock per host. Loading a large rule set, as kube-proxy and firewalls do, holds it for seconds.
    #[test]
    fn rules_of_others_that_take_seconds_to_load_hold_up_no_service() {
        let mut ours = start("flRules");
        let run = suffer(&mut ours, Fault::Rules);
        assert!(!run.has_moved && run.gap_ms < KILL_MS, "{run:?}");
    }

    #[test]
    fn a_stranger_who_floods_the_heartbeat_port_moves_no_role() {
        let mut ours = start("flFlood");
        let run = suffer(&mut ours, Fault::Flood);
        assert!(!run.has_moved && run.gap_ms < KILL_MS, "{run:?}");
    }
}
