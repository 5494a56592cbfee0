//! Data at an awkward moment: wake-up calls that fall due, a payment that is being booked, a move during a first copy, and a store of backups that is away.

use std::fs;
use std::net::SocketAddrV4;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};

use super::Trait::{
    EndsAsterisk, EndsPod, Instant, LosesDisk, LosesRecord, MovesRole, OnActive, OnAll, OnServers,
    Planned, StopsBackups, StopsCopies, StopsNode, StopsVote,
};
use super::{Trouble, administrators, kubernetes, machines, networks};
use crate::call::Call;
use crate::clock::now_ms;
use crate::cluster::wait_until;
use crate::office::setup::STORE_PORT;
use crate::progress::output_of;
use crate::site::{Heal, OfficeSite, Pods, Program, SPOOL, Servers, Site, only, path_of};
use crate::wake_up::{KEPT, Sleeper, set_aside};

/// After the order, in seconds. A second trouble begins within five.
const WAKE_UPS: [u64; 5] = [4, 5, 6, 8, 12];
const COPY_TIMEOUT: Duration = Duration::from_secs(3);
/// A payer waits this long for a recovery.
const PAYMENT_TIME: Duration = Duration::from_secs(10);
const BALLAST_FILES: usize = 1500;

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("call-files", &[OnActive, Planned], order_wake_up_calls),
    Trouble::new("slow-payment", &[OnServers, OnActive, Planned], pay_slowly),
    Trouble::new("move-during-first-copy", &[Instant, MovesRole, LosesDisk, EndsPod, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], move_to_new_node),
    Trouble::new("store-away", &[OnAll, StopsBackups], |site, _| networks::drop_in(office(site)?.network().outside.path(), &["input"], &[&format!("tcp dport {STORE_PORT}")])),
];

fn office(site: &dyn Site) -> Result<&dyn OfficeSite> {
    let servers = only::<Servers>(site).map(|it| it as &dyn OfficeSite);
    servers.or_else(|_| only::<Pods>(site).map(|it| it as &dyn OfficeSite))
}

fn spool(site: &dyn Site, node: usize) -> Result<PathBuf> {
    Ok(path_of(&Program::Asterisk.one(site, node)?, SPOOL))
}

fn spools(site: &dyn Site) -> Result<Vec<PathBuf>> {
    let nodes = 0..office(site)?.asterisks();
    nodes.map(|node| spool(site, node)).collect()
}

/// It is healed once each call was placed once, or was set aside, which the administrator then clears.
fn order_wake_up_calls(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let sleeper = Sleeper::start(&office(site)?.network().outside)?;
    let (all, began) = (spools(site)?, (SystemTime::now(), now_ms()));
    let names = WAKE_UPS.map(|after| format!("w{}-{after}", began.1));
    for (name, after) in names.iter().zip(WAKE_UPS) {
        let due = began.0 + Duration::from_secs(after);
        sleeper.order(&all[node], name, due, "")?;
    }
    let cancelled = format!("w{}-cancelled", began.1);
    sleeper.order(
        &all[node],
        &cancelled,
        began.0 + Duration::from_secs(11),
        "",
    )?;
    // What no other node has may be lost with its node, as any data.
    let has_copy = |spool: &PathBuf, name| spool.join("call-files").join(name).exists();
    let is_copied = || all.iter().all(|it| names.iter().all(|n| has_copy(it, n)));
    let must_ring = wait_until("the copies", COPY_TIMEOUT, || Ok(is_copied())).is_ok();
    let mut find = std::process::Command::new("find");
    output_of(
        find.arg(all[node].join("outgoing"))
            .args(["-name", &cancelled, "-delete"]),
    )?;
    let is_gone = || !all.iter().any(|it| has_copy(it, &cancelled));
    let is_cancelled = wait_until("the cancellation", COPY_TIMEOUT, || Ok(is_gone())).is_ok();
    let mut kept = Vec::new();
    Ok(Box::new(move || {
        let all = spools(site)?;
        ensure!(
            !is_cancelled || sleeper.calls(&cancelled) == 0,
            "a cancelled call has rung"
        );
        for name in names.iter().chain([&cancelled]) {
            for spool in &all {
                if let Some(reason) = set_aside(spool, name) {
                    fs::remove_file(spool.join(KEPT).join(reason).join(name))?;
                    kept.push(name.clone());
                }
            }
        }
        for name in &names {
            let (calls, is_kept) = (sleeper.calls(name), kept.contains(name));
            let is_left = |spool: &PathBuf| {
                let places = ["outgoing", "outgoing/.pbx-ha/held", "call-files"];
                places.iter().any(|it| spool.join(it).join(name).exists())
            };
            ensure!(!all.iter().any(is_left), "the call file {name} still waits");
            ensure!(calls <= 1, "{name} was woken {calls} times");
            ensure!(calls == 1 || is_kept || !must_ring, "{name} was not woken");
        }
        Ok(())
    }))
}

/// A caller's dialplan waits in a request. It is healed once the call is over, unless the request was sent twice.
fn pay_slowly(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let (office, all, number) = (office(site)?, spools(site)?, format!("8{}", now_ms()));
    let (payer, pbx) = (
        &office.network().desk,
        SocketAddrV4::new(office.address(), 5060),
    );
    let mut call = Call::begin(&payer.path(), payer.address, pbx, &number)?;
    let caller = thread::spawn(move || {
        call.accept_reinvites(PAYMENT_TIME);
        // The dialplan or a takeover has usually ended it.
        drop(call.hang_up());
    });
    let bookings = format!("monitor/payment-{number}");
    // A node that has this file was connected after the request began.
    let is_known = |spool: &PathBuf| spool.join(format!("{bookings}.pending")).exists();
    let is_known = wait_until("the copies", COPY_TIMEOUT, || Ok(all.iter().all(is_known))).is_ok();
    if !is_known {
        eprintln!("the payment {number} is not checked: a node was behind when it began");
    }
    if !is_known {
        eprintln!(
            "the bookings of {number} are not counted: a standby may not know of the request"
        );
    }
    Ok(Box::new(move || {
        ensure!(caller.is_finished(), "the payer still calls");
        for spool in spools(site)?.iter().filter(|_| is_known) {
            let text = fs::read_to_string(spool.join(&bookings)).unwrap_or_default();
            let count = text.lines().count();
            ensure!(count <= 1, "the payment {number} was booked {count} times");
        }
        Ok(())
    }))
}

/// The node gets an empty disk, and the role as soon as it can take it. It is healed once all nodes have the same files.
fn move_to_new_node(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let status = site.ctl(node, "status -o json")?.json()?;
    let active = (0..site.nodes()).find(|it| status["active"] == site.name(*it));
    let folder = format!("monitor/ballast-{}", now_ms());
    let ballast = spool(site, active.context("no node is active")?)?.join(&folder);
    fs::create_dir(&ballast)?;
    let owner = fs::metadata(ballast.with_file_name(""))?.uid();
    chown(&ballast, Some(owner), None)?;
    for number in 0..BALLAST_FILES {
        fs::write(ballast.join(number.to_string()), vec![1; number + 1])?;
    }
    // The disk that is replaced may be the active's, and must not have the only copy.
    wait_until("the files on a second node", Duration::from_mins(1), || {
        let all = spools(site)?.into_iter().map(|it| it.join(&folder));
        let counts = all.map(|it| fs::read_dir(it).map_or(0, Iterator::count));
        Ok(active != Some(node) || counts.filter(|it| *it == BALLAST_FILES).count() > 1)
    })?;
    let mut replace = Some(if only::<Servers>(site).is_ok() {
        machines::replace(site, node)?
    } else {
        kubernetes::delete_claim(site, node)?
    });
    let mut has_moved = false;
    Ok(Box::new(move || {
        replace.as_mut().map_or(Ok(()), |heal| heal())?;
        replace = None;
        let name = site.name(node);
        if !has_moved && site.ctl(node, "status -o json")?.json()?["active"] != name {
            administrators::succeed(site, node, &format!("switchover {name}"))?;
        }
        has_moved = true;
        let all = spools(site)?.into_iter().map(|it| it.join(&folder));
        let counts: Vec<_> = all
            .map(|it| fs::read_dir(it).map_or(0, Iterator::count))
            .collect();
        ensure!(
            counts.iter().all(|count| *count == counts[0]),
            "the nodes have {counts:?} files of {folder}"
        );
        Ok(())
    }))
}
