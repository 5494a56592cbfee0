//! Faults on three bare hosts with a floating address.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pbx_tests::bare_hosts::{BareSettings, Release, VIP};
use pbx_tests::failover::clients;
use pbx_tests::faults::on_hosts::{FaultContext, Steps};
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
        steps(kill_asterisk, BRIEF_FAULT, no_op),
        Goal {
            most_moves: 1,
            ..NO_FAILOVER
        },
    ),
    fault(
        "sidecar_killed",
        "`kill -9` of the active's sidecar",
        steps(kill_sidecar, BRIEF_FAULT, no_op),
        NO_FAILOVER,
    ),
    fault(
        "host_off",
        "the active host loses its power",
        steps(
            |scene| scene.hosts.crash(scene.active),
            LONG_FAULT,
            |scene| scene.hosts.boot(scene.active),
        ),
        USUAL.must_be_reported(),
    ),
    fault(
        "cable_pulled",
        "the active host's cable is pulled",
        steps(
            |scene| scene.hosts.host(scene.active).cut(),
            LONG_FAULT,
            |scene| scene.hosts.host(scene.active).heal(),
        ),
        USUAL.must_be_reported(),
    ),
    fault(
        "host_frozen",
        "everything on the active host stands still for 3 s",
        steps(
            |scene| signal_all(scene, Signal::STOP),
            BRIEF_FAULT,
            |scene| signal_all(scene, Signal::CONT),
        ),
        USUAL,
    ),
    fault(
        "all_off",
        "all hosts lose their power, and boot 12 s later: nobody serves until they have, and a host that boots waits until what it voted for before has ended",
        steps(cut_power, LONG_FAULT, restore_power),
        Goal {
            most_ms: BOOTED_MS,
            most_untrue_ms: BOOTED_MS,
            ..USUAL.must_be_reported()
        },
    ),
    fault(
        "run_full",
        "the memory file system of the active's sidecar is full, then its Asterisk is killed",
        steps(fill_run_folder, BRIEF_FAULT, empty_run_folder),
        USUAL,
    ),
    fault(
        "address_claimed",
        "another machine claims the floating address once, and is gone",
        steps(claim_once, LONG_FAULT, no_op),
        Goal {
            most_moves: 0,
            ..USUAL
        },
    ),
    fault(
        "active_guard_dead",
        "the guard of the active's Asterisk is dead for good",
        steps(
            |scene| scene.hosts.kill_guard(scene.active),
            LONG_FAULT,
            |scene| scene.hosts.revive_guard(scene.active),
        ),
        USUAL.must_be_reported(),
    ),
    fault(
        "guards_in_turn",
        "the guard of a standby's Asterisk is restarted, then that of the active's",
        steps(restart_guards, LONG_FAULT, no_op),
        USUAL,
    ),
    fault(
        "same_fault",
        "something ends every Asterisk that serves, three times in a row: the third time the role stays, and Asterisk boots",
        steps(fail_thrice, LONG_FAULT, no_op),
        Goal {
            most_ms: BOOT_MS,
            most_moves: 2,
            ..USUAL.must_be_reported()
        },
    ),
    fault(
        "network_restarted",
        "networking is restarted on the active host: its addresses are gone for 8 s; then it is given the role again",
        steps(restart_network, LONG_FAULT, give_role_back),
        Goal {
            most_moves: 2,
            ..USUAL
        },
    ),
    fault(
        "standby_guard_dead",
        "the guard of a standby's Asterisk is dead for good, then the active host loses its power",
        steps(
            lose_active_beside_dead_guard,
            LONG_FAULT,
            revive_guard_and_boot,
        ),
        USUAL.must_be_reported(),
    ),
    fault(
        "rules_flushed",
        "a standby's nftables rules are flushed, while a phone asks who has the address",
        steps(flush_rules, LONG_FAULT, no_op),
        Goal {
            most_moves: 0,
            ..USUAL
        },
    ),
    fault(
        "second_link",
        "a standby has a second link to the same network, and a phone asks who has the address",
        steps(add_link, LONG_FAULT, remove_link),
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
            ..steps(no_op, LONG_FAULT, no_op)
        }),
        goal: NO_FAILOVER,
    },
    Fault {
        name: "upgrade",
        what: "upgrade from a development build before 0.1.0, host by host: the standbys, then a planned move, then the old active",
        steps: plan::Steps::Hosts(Steps {
            prepare: Some(|settings| settings.release = Release::First),
            ..steps(upgrade_hosts, BRIEF_FAULT, no_op)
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

const fn steps(
    inflict: fn(&mut FaultContext) -> Result<()>,
    lasts: Duration,
    heal: fn(&mut FaultContext) -> Result<()>,
) -> Steps {
    Steps {
        prepare: None,
        inject: inflict,
        lasts,
        heal,
    }
}

/// A no-op step, for faults that need no action at that point.
#[allow(clippy::unnecessary_wraps, reason = "as every other step of a fault")]
fn no_op(_: &mut FaultContext) -> Result<()> {
    Ok(())
}

fn allow_one_login(settings: &mut BareSettings) {
    let manager = "[general]\nenabled = yes\nallowmultiplelogin = no\n";
    settings.files.push(("manager.conf".into(), manager.into()));
}

fn ip(host: &Host, arguments: &[&str]) -> Result<String> {
    output_of(host.command("ip").args(arguments))
}

fn restart_network(scene: &mut FaultContext) -> Result<()> {
    scene.hosts.restart_networking(scene.active, READDRESSED)
}

/// Moves the role back: the defects of an Asterisk started without its addresses show only when it serves.
fn give_role_back(scene: &mut FaultContext) -> Result<()> {
    let active = scene.hosts.wait_healthy(RETURNED)?;
    if active != scene.active {
        let successor = scene.hosts.report(scene.active)?.node;
        scene
            .hosts
            .request_switchover(active, &format!("{successor} Immediate"))?;
        std::thread::sleep(BRIEF_FAULT);
    }
    Ok(())
}

fn upgrade_hosts(scene: &mut FaultContext) -> Result<()> {
    let old = scene.active;
    for index in (0..scene.hosts.count()).filter(|index| *index != old) {
        scene.hosts.upgrade(index)?;
        scene.hosts.wait_healthy(RETURNED)?;
    }
    let successor = scene.hosts.report(scene.standby)?.node;
    scene
        .hosts
        .request_switchover(old, &format!("{successor} Immediate"))?;
    std::thread::sleep(BRIEF_FAULT);
    scene.hosts.upgrade(old)
}

fn kill_asterisk(scene: &mut FaultContext) -> Result<()> {
    scene.hosts.kill_asterisk(scene.active)
}

fn kill_sidecar(scene: &mut FaultContext) -> Result<()> {
    scene.hosts.sidecar(scene.active)?.signal(Signal::KILL)
}

fn signal_all(scene: &mut FaultContext, signal: Signal) -> Result<()> {
    let processes = scene.hosts.all_processes(scene.active)?;
    processes.iter().try_for_each(|one| one.signal(signal))
}

fn cut_power(scene: &mut FaultContext) -> Result<()> {
    (0..scene.hosts.count()).try_for_each(|index| scene.hosts.crash(index))
}

fn restore_power(scene: &mut FaultContext) -> Result<()> {
    (0..scene.hosts.count()).try_for_each(|index| scene.hosts.boot(index))
}

fn fill_run_folder(scene: &mut FaultContext) -> Result<()> {
    let path = scene.hosts.folder(scene.active).join(FILLER);
    let mut file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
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
    scene.hosts.kill_asterisk(scene.active)
}

fn empty_run_folder(scene: &mut FaultContext) -> Result<()> {
    let path = scene.hosts.folder(scene.active).join(FILLER);
    fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))
}

fn claim_once(scene: &mut FaultContext) -> Result<()> {
    let (_, other_client) = clients(scene.hosts.lan());
    claim(other_client, VIP.into())
}

fn restart_guards(scene: &mut FaultContext) -> Result<()> {
    for index in [scene.standby, scene.active] {
        scene.hosts.kill_guard(index)?;
        scene.hosts.revive_guard(index)?;
        std::thread::sleep(LONG_FAULT);
    }
    Ok(())
}

fn fail_thrice(scene: &mut FaultContext) -> Result<()> {
    for _ in 0..3 {
        let active = scene.hosts.wait_healthy(RETURNED)?;
        scene.hosts.asterisk(active)?.signal(Signal::SEGV)?;
        std::thread::sleep(BRIEF_FAULT);
    }
    Ok(())
}

fn lose_active_beside_dead_guard(scene: &mut FaultContext) -> Result<()> {
    scene.hosts.kill_guard(scene.standby)?;
    std::thread::sleep(LONG_FAULT);
    scene.hosts.crash(scene.active)
}

fn revive_guard_and_boot(scene: &mut FaultContext) -> Result<()> {
    scene.hosts.revive_guard(scene.standby)?;
    scene.hosts.boot(scene.active)
}

fn flush_rules(scene: &mut FaultContext) -> Result<()> {
    let standby = scene.hosts.host(scene.standby);
    learn_anew(scene, || {
        output_of(standby.command("nft").args(["flush", "ruleset"])).map(drop)
    })
}

fn add_link(scene: &mut FaultContext) -> Result<()> {
    let standby = scene.hosts.host(scene.standby);
    let machine = |arguments: &[&str]| {
        let mut ip = std::process::Command::new("ip");
        output_of(ip.args(arguments)).map(drop)
    };
    let inside = ["peer", "name", SECOND_LINK, "netns", &standby.namespace];
    let add = ["link", "add", SECOND_PORT, "type", "veth"];
    machine(&[&add[..], &inside].concat())?;
    let bridge = scene.hosts.lan().bridge();
    machine(&["link", "set", SECOND_PORT, "master", bridge, "up"])?;
    ip(standby, &["link", "set", SECOND_LINK, "up"])?;
    learn_anew(scene, || Ok(()))
}

fn remove_link(scene: &mut FaultContext) -> Result<()> {
    let standby = scene.hosts.host(scene.standby);
    ip(standby, &["link", "del", SECOND_LINK]).map(drop)
}

/// Flushes the phone's ARP entry right after the fault, until it points to a host other than the active or the tries run out.
fn learn_anew(scene: &FaultContext, fault: impl Fn() -> Result<()>) -> Result<()> {
    let (phone, _) = clients(scene.hosts.lan());
    let active = scene.hosts.host(scene.active).mac();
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
