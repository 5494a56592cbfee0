//! Faults on three bare hosts with a floating address.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::time::Duration;

use super::measure::on_hosts::{FaultContext, Steps};
use anyhow::{Context, Result, ensure};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, Release, VIP};
use pbx_tests::failover::clients;
use pbx_tests::neighbours::claim;
use pbx_tests::netns::Host;
use pbx_tests::progress::output_of;
use rustix::process::Signal;

use super::plan::{self, Fault, Goal, NO_FAILOVER, USUAL};

const BRIEF_FAULT: Duration = Duration::from_secs(3);
const LONG_FAULT: Duration = Duration::from_secs(12);
/// Time for a host to regain its address.
const READDRESSED: Duration = Duration::from_secs(8);
/// Several tries, because it is random which host's ARP reply arrives first.
const TRIES: usize = 8;
const ANSWERED: Duration = Duration::from_millis(300);
/// A standby's link that is not in the sidecar's configuration, and its end on the switch.
const SECOND_LINK: &str = "eth2";
const SECOND_PORT: &str = "faults-2nd";
const RETURNED: Duration = Duration::from_mins(1);
/// The hosts are off for [`LONG_FAULT`]; then a host's votes from before may last for 5 s, and Asterisk boots.
const BOOTED_MS: f64 = 25_000.0;
/// Time to boot on a busy machine and to find that no better option exists.
const BOOT_MS: f64 = 4000.0;
const FILLER: &str = "filler";

pub(super) const FAULTS: [Fault; 17] = [
    fault(
        "asterisk_killed",
        "`kill -9` of the active's Asterisk",
        Steps::new(|scene| scene.on_active("kill-asterisk"), BRIEF_FAULT),
        Goal {
            most_moves: 1,
            ..NO_FAILOVER
        },
    ),
    fault(
        "sidecar_killed",
        "`kill -9` of the active's sidecar",
        Steps::new(|scene| scene.on_active("kill-sidecar"), BRIEF_FAULT),
        NO_FAILOVER,
    ),
    fault(
        "host_off",
        "the active host loses its power",
        Steps::new(|scene| scene.on_active("power-off"), LONG_FAULT),
        USUAL.must_be_reported(),
    ),
    fault(
        "cable_pulled",
        "the active host's cable is pulled",
        Steps::new(|scene| scene.on_active("link-down"), LONG_FAULT),
        USUAL.must_be_reported(),
    ),
    fault(
        "host_frozen",
        "everything on the active host stands still for 3 s",
        Steps::new(|scene| scene.on_active("freeze-all"), BRIEF_FAULT),
        USUAL,
    ),
    fault(
        "all_off",
        "all hosts lose their power, and boot 12 s later: nobody serves until they have, and a host that boots waits until what it voted for before has ended",
        Steps::new(cut_power, LONG_FAULT),
        Goal {
            most_ms: BOOTED_MS,
            most_untrue_ms: BOOTED_MS,
            ..USUAL.must_be_reported()
        },
    ),
    fault(
        "run_full",
        "the memory file system of the active's sidecar is full, then its Asterisk is killed",
        Steps::new(fill_run_folder, BRIEF_FAULT),
        USUAL,
    ),
    fault(
        "address_claimed",
        "another machine claims the floating address once, and is gone",
        Steps::new(claim_once, LONG_FAULT),
        Goal {
            most_moves: 0,
            ..USUAL
        },
    ),
    fault(
        "active_guard_dead",
        "the guard of the active's Asterisk is dead for good",
        Steps::new(|scene| lose_guard(scene, scene.active), LONG_FAULT),
        USUAL.must_be_reported(),
    ),
    fault(
        "guards_in_turn",
        "the guard of a standby's Asterisk is restarted, then that of the active's",
        Steps::new(restart_guards, LONG_FAULT),
        USUAL,
    ),
    fault(
        "same_fault",
        "something ends every Asterisk that serves, three times in a row: the third time the role stays, and Asterisk boots",
        Steps::new(fail_thrice, LONG_FAULT),
        Goal {
            most_ms: BOOT_MS,
            most_moves: 2,
            ..USUAL.must_be_reported()
        },
    ),
    fault(
        "network_restarted",
        "networking is restarted on the active host: its addresses are gone for 8 s; then it is given the role again",
        Steps::new(restart_network, LONG_FAULT),
        Goal {
            most_moves: 2,
            ..USUAL
        },
    ),
    fault(
        "standby_guard_dead",
        "the guard of a standby's Asterisk is dead for good, then the active host loses its power",
        Steps::new(lose_active_beside_dead_guard, LONG_FAULT),
        USUAL.must_be_reported(),
    ),
    fault(
        "rules_flushed",
        "a standby's nftables rules are flushed, while a phone asks who has the address",
        Steps::new(flush_rules, LONG_FAULT),
        Goal {
            most_moves: 0,
            ..USUAL
        },
    ),
    fault(
        "second_link",
        "a standby has a second link to the same network, and a phone asks who has the address",
        Steps::new(add_link, LONG_FAULT),
        Goal {
            most_moves: 0,
            ..USUAL
        },
    ),
    Fault {
        name: "one_login",
        what: "`allowmultiplelogin = no` in manager.conf",
        steps: plan::Steps::Hosts(Steps {
            prepare: Some(allow_one_login),
            ..Steps::new(|_| Ok(()), LONG_FAULT)
        }),
        goal: NO_FAILOVER,
    },
    Fault {
        name: "upgrade",
        what: "upgrade from 0.6.0, host by host: the standbys, then a planned move, then the old active",
        steps: plan::Steps::Hosts(Steps {
            prepare: Some(|settings| settings.release = Release::V0_6),
            ..Steps::new(upgrade_hosts, BRIEF_FAULT)
        }),
        goal: Goal {
            most_moves: 1,
            ..NO_FAILOVER
        },
    },
];

const fn fault(name: &'static str, what: &'static str, steps: Steps, goal: Goal) -> Fault {
    Fault {
        name,
        what,
        steps: plan::Steps::Hosts(steps),
        goal,
    }
}

fn allow_one_login(settings: &mut BareSettings) {
    let manager = "[general]\nenabled = yes\nallowmultiplelogin = no\n";
    settings.files.push(("manager.conf".into(), manager.into()));
}

fn ip(host: &Host, arguments: &[&str]) -> Result<String> {
    output_of(host.command("ip").args(arguments))
}

fn restart_network(scene: &FaultContext) -> Result<()> {
    let (hosts, old) = (scene.site, scene.active);
    scene.troubles.on_heal(move || give_role_back(hosts, old));
    hosts.restart_networking(old, READDRESSED)
}

/// Moves the role back: the defects of an Asterisk started without its addresses show only when it serves.
fn give_role_back(hosts: &BareHosts, old: usize) -> Result<()> {
    let active = hosts.wait_healthy(RETURNED)?;
    if active != old {
        let successor = hosts.report(old)?.node;
        hosts.request_switchover(active, &format!("{successor} Immediate"))?;
        std::thread::sleep(BRIEF_FAULT);
    }
    Ok(())
}

fn upgrade_hosts(scene: &FaultContext) -> Result<()> {
    let old = scene.active;
    for index in (0..scene.site.count()).filter(|index| *index != old) {
        scene.site.upgrade(index)?;
        scene.site.wait_healthy(RETURNED)?;
    }
    let successor = scene.site.report(scene.standbys[0])?.node;
    scene
        .site
        .request_switchover(old, &format!("{successor} Immediate"))?;
    std::thread::sleep(BRIEF_FAULT);
    scene.site.upgrade(old)
}

fn cut_power(scene: &FaultContext) -> Result<()> {
    (0..scene.site.count()).try_for_each(|index| scene.troubles.begin("power-off", index))
}

fn fill_run_folder(scene: &FaultContext) -> Result<()> {
    let path = scene.site.folder(scene.active).join(FILLER);
    let mut file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
    let filler = path.clone();
    scene
        .troubles
        .on_heal(move || fs::remove_file(&filler).context("remove the filler"));
    let block = vec![0; 1 << 20];
    let full = loop {
        if let Err(error) = file.write_all(&block) {
            break error;
        }
    };
    ensure!(
        full.kind() == ErrorKind::StorageFull,
        "fill {}: {full}",
        path.display()
    );
    scene.on_active("kill-asterisk")
}

fn claim_once(scene: &FaultContext) -> Result<()> {
    let (_, other_client) = clients(scene.site.lan());
    claim(other_client, VIP.into())
}

fn restart_guards(scene: &FaultContext) -> Result<()> {
    for index in [scene.standbys[0], scene.active] {
        scene.site.kill_guard(index)?;
        scene.site.revive_guard(index)?;
        std::thread::sleep(LONG_FAULT);
    }
    Ok(())
}

fn fail_thrice(scene: &FaultContext) -> Result<()> {
    for _ in 0..3 {
        let active = scene.site.wait_healthy(RETURNED)?;
        scene.site.asterisk(active)?.signal(Signal::SEGV)?;
        std::thread::sleep(BRIEF_FAULT);
    }
    Ok(())
}

fn lose_active_beside_dead_guard(scene: &FaultContext) -> Result<()> {
    lose_guard(scene, scene.standbys[0])?;
    std::thread::sleep(LONG_FAULT);
    scene.on_active("power-off")
}

/// No systemd restarts the guard of a bare host, so it stays dead until the healing.
fn lose_guard(scene: &FaultContext, node: usize) -> Result<()> {
    let hosts = scene.site;
    scene.troubles.on_heal(move || hosts.revive_guard(node));
    hosts.kill_guard(node)
}

fn flush_rules(scene: &FaultContext) -> Result<()> {
    learn_anew(scene, || {
        let standby = scene.site.host(scene.standbys[0]);
        standby.nft("flush ruleset").map(drop)
    })
}

fn add_link(scene: &FaultContext) -> Result<()> {
    let standby = scene.site.host(scene.standbys[0]);
    scene
        .troubles
        .on_heal(move || ip(standby, &["link", "del", SECOND_LINK]).map(drop));
    let machine = |arguments: &[&str]| {
        let mut ip = std::process::Command::new("ip");
        output_of(ip.args(arguments)).map(drop)
    };
    let inside = ["peer", "name", SECOND_LINK, "netns", &standby.namespace];
    let add = ["link", "add", SECOND_PORT, "type", "veth"];
    machine(&[&add[..], &inside].concat())?;
    let bridge = scene.site.lan().bridge();
    machine(&["link", "set", SECOND_PORT, "master", bridge, "up"])?;
    ip(standby, &["link", "set", SECOND_LINK, "up"])?;
    learn_anew(scene, || Ok(()))
}

/// Flushes the phone's ARP entry right after the fault, until it points to a host other than the active or the tries run out.
fn learn_anew(scene: &FaultContext, fault: impl Fn() -> Result<()>) -> Result<()> {
    let (phone, _) = clients(scene.site.lan());
    let active = scene.site.host(scene.active).mac();
    let active = active.map(|byte| format!("{byte:02x}")).join(":");
    let address = VIP.to_string();
    for _ in 0..TRIES {
        fault()?;
        ip(phone, &["neigh", "flush", "to", &address])?;
        std::thread::sleep(ANSWERED);
        let known = ip(phone, &["neigh", "show", &address])?;
        if known.contains("lladdr") && !known.contains(&active) {
            break;
        }
    }
    Ok(())
}
