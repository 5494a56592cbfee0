//! Networks that drop or delay packets, and services that set a machine's network up again.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::Trait::{
    Instant, OnActive, OnAll, OnKubernetes, OnOthers, OnPlain, OnServers, OpensFence,
    OutlastsLimit, OutlastsReboot, Slight, StopsCopies, StopsDns, StopsNode, StopsVote, Visible,
};
use super::impairment::{ActiveImpairment, Impairment};
use super::{
    Trouble, by_dropping, by_scripts, disks, kubernetes, on_all, on_others, port_scan, together,
};
use crate::clock::Moment;
use crate::netns::command_in;
use crate::progress::output_of;
use crate::site::{Heal, Servers, Site, only};

const BOND_FAILOVER: Duration = Duration::from_millis(200);
/// Of a switch that has rebooted, within what docs/suspension.md allows.
const PORT_SPREAD: Duration = Duration::from_millis(4500);
/// All that nodes send each other.
const PEERS: &[&str] = &["meta l4proto { tcp, udp } th dport 6940", "tcp sport 6940"];

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("partition", &[StopsNode, StopsVote, StopsCopies, Visible], |site, node| drop_packets(site, node, &["input", "output"], PEERS)),
    Trouble::new("partition-in", &[StopsNode, StopsVote, StopsCopies, Visible], |site, node| drop_packets(site, node, &["input"], PEERS)),
    Trouble::new("partition-out", &[StopsNode, StopsVote, StopsCopies, Visible], |site, node| drop_packets(site, node, &["output"], PEERS)),
    Trouble::new("block-heartbeats", &[StopsNode, StopsVote, StopsCopies, Visible], |site, node| drop_packets(site, node, &["input"], &["udp dport 6940"])),
    Trouble::new("block-streams", &[StopsCopies, Visible], |site, node| drop_packets(site, node, &["input"], &["tcp dport 6940", "tcp sport 6940"])),
    Trouble::new("block-reports", &[OnKubernetes], |site, node| drop_packets(site, node, &["input"], &["ip saddr & 0.0.0.255 != 0.0.0.1 tcp dport 8081"])),
    Trouble::new("packet-loss", &[OnPlain, Slight], |site, node| drop_packets(site, node, &["input"], &["iifname != lo numgen random mod 20 0"])),
    Trouble::new("delay", &[OnServers, Slight], |site, node| impair(site, node, Impairment::Distance(Duration::from_millis(40)))),
    Trouble::new("port-scan", &[Instant, Slight], port_scan::scan),
    Trouble::new("link-down", &[OnPlain, StopsDns, StopsNode, StopsVote, StopsCopies, Visible], cut_link),
    Trouble::new("all-links-down", &[OnPlain, OnActive, OnAll, StopsDns, StopsNode, StopsVote, StopsCopies, Visible], |site, node| on_all(site, node, cut_link)),
    Trouble::new("bond-fails-over", &[OnServers, OnPlain, Instant, StopsVote], lose_carrier),
    Trouble::new("switch-reboots", &[OnServers, OnPlain, OnActive, OnAll, OutlastsReboot, StopsDns, StopsNode, StopsVote, StopsCopies, Visible], reboot_switch),
    Trouble::new("switch-port-drops-again", &[OnServers, OnPlain, OnActive, OnAll, OutlastsReboot, StopsDns, StopsNode, StopsVote, StopsCopies, Visible], reboot_switch_with_second_drop),
    Trouble::new("voter-reboots-with-switch", &[OnServers, OnPlain, OnActive, OnAll, OutlastsReboot, StopsDns, StopsNode, StopsVote, StopsCopies, Visible], reboot_switch_and_voter),
    Trouble::new("share-behind-switch", &[OnServers, OnPlain, OnActive, OnAll, OutlastsReboot, StopsDns, StopsNode, StopsVote, StopsCopies, Visible], reboot_switch_with_share),
    Trouble::new("others-away", &[OnActive, OnOthers, StopsDns, StopsNode, StopsVote, StopsCopies, Visible], leave_alone),
    Trouble::new("long-outage", &[OnActive, OnOthers, OutlastsLimit, StopsDns, StopsNode, StopsVote, StopsCopies, Visible], leave_alone),
    Trouble::new("dns-silent", &[OnPlain, OnAll, StopsDns], |site, node| on_all(site, node, |site, node| drop_packets(site, node, &["input"], &["udp sport 53"]))),
    Trouble::new("restart-firewall", &[OnServers, OnPlain, Instant, OpensFence], |site, node| by_scripts(site, node, "systemctl restart nftables", "")),
    Trouble::new("restart-networkd", &[OnServers, OnPlain, Instant], restart_networkd),
    Trouble::new("restart-network", &[OnServers, OnPlain, StopsDns, Instant, StopsNode, StopsVote], |site, node| remove_address(site, node, "flush")),
    Trouble::new("readd-address", &[OnServers, OnPlain, StopsDns, StopsNode, StopsVote, StopsCopies], |site, node| remove_address(site, node, "delete OWN")),
];

/// As a `NetworkPolicy` does it: the answers on the node's own connections pass.
#[rustfmt::skip]
pub(super) const VARIANTS: &[Trouble] = &[
    Trouble::new("block-peer-port", &[StopsNode, StopsVote, StopsCopies, Visible], |site, node| drop_packets(site, node, &["input"], &PEERS[..1])),
];

fn drop_packets<'a>(
    site: &'a dyn Site,
    node: usize,
    hooks: &[&str],
    matches: &[&str],
) -> Result<Heal<'a>> {
    let table = add_rules(&site.namespace(node)?, hooks, matches)?;
    Ok(Box::new(move || {
        remove_rules(&site.namespace(node)?, &table)
    }))
}

/// The same on a host that is no node.
pub(super) fn drop_in<'a>(
    namespace: PathBuf,
    hooks: &[&str],
    matches: &[&str],
) -> Result<Heal<'a>> {
    let table = add_rules(&namespace, hooks, matches)?;
    Ok(Box::new(move || remove_rules(&namespace, &table)))
}

/// Returns their table.
fn add_rules(namespace: &Path, hooks: &[&str], matches: &[&str]) -> Result<String> {
    let table = format!("table inet trouble{}", Moment::now().0);
    let rules = matches.join(" drop; ");
    let chains: Vec<_> = hooks
        .iter()
        .map(|hook| {
            format!("chain {hook} {{ type filter hook {hook} priority 0; {rules} drop; }};")
        })
        .collect();
    output_of(command_in(namespace, "nft").arg(format!("{table} {{ {} }}", chains.concat())))?;
    Ok(table)
}

/// The rules may have gone with their pod, or with a reboot.
fn remove_rules(namespace: &Path, table: &str) -> Result<()> {
    output_of(command_in(namespace, "nft").arg(format!("add {table}; delete {table}"))).map(drop)
}

fn cut_link(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let machine = site.machine(node)?;
    let mut cut = Some(Cut::begin(machine.path()));
    machine.cut()?;
    Ok(Box::new(move || {
        drop(cut.take());
        if Cut::lasts(&machine.path()) {
            return Ok(());
        }
        machine.heal()
    }))
}

/// One trouble's cut of a machine's link. The link stays down until the last is healed, since the judge counts on the length of each.
struct Cut(PathBuf);

impl Cut {
    fn begin(machine: PathBuf) -> Self {
        Self::all().push(machine.clone());
        Self(machine)
    }

    fn lasts(machine: &Path) -> bool {
        Self::all().iter().any(|it| it == machine)
    }

    fn all() -> MutexGuard<'static, Vec<PathBuf>> {
        static ALL: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
        ALL.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        let mut all = Self::all();
        if let Some(index) = all.iter().position(|it| *it == self.0) {
            all.swap_remove(index);
        }
    }
}

fn lose_carrier(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let mut heal = cut_link(site, node)?;
    sleep(BOND_FAILOVER);
    heal().map(by_dropping)
}

fn reboot_switch(site: &dyn Site, active: usize) -> Result<Heal<'_>> {
    let (mut late, mut others) = (
        cut_link(site, active)?,
        on_others(site, active, cut_link).ok(),
    );
    Ok(Box::new(move || {
        others.iter_mut().try_for_each(|heal| heal())?;
        sleep(PORT_SPREAD);
        late()
    }))
}

/// The active's port forwards for long enough that Asterisk is resumed, and for good only as the last one.
fn reboot_switch_with_second_drop(site: &dyn Site, active: usize) -> Result<Heal<'_>> {
    const MOMENT: Duration = Duration::from_millis(500);
    let mut first = on_all(site, active, cut_link)?;
    Ok(Box::new(move || {
        first()?;
        sleep(MOMENT);
        let mut again = cut_link(site, active)?;
        sleep(PORT_SPREAD.saturating_sub(MOMENT));
        again()
    }))
}

/// The standby's port forwards last, and only the standby can attest that no other node has served.
fn reboot_switch_and_voter(site: &dyn Site, active: usize) -> Result<Heal<'_>> {
    if site.nodes() == 1 {
        return reboot_switch(site, active);
    }
    let (standby, voter) = (usize::from(active == 0), if active == 2 { 1 } else { 2 });
    let (mut late, mut first) = (cut_link(site, standby)?, cut_link(site, active)?);
    let mut boot = Some(site.power_off(voter)?);
    Ok(Box::new(move || {
        boot.take().map_or(Ok(()), |mut boot| boot())?;
        first()?;
        sleep(PORT_SPREAD);
        late()
    }))
}

/// The office begins a recording about once a second.
fn reboot_switch_with_share(site: &dyn Site, active: usize) -> Result<Heal<'_>> {
    let share = disks::stall_recordings(site, active)?;
    sleep(Duration::from_secs(2));
    together([Ok(share), on_all(site, active, cut_link)])
}

/// Phones still reach the node, and no other vote does.
fn leave_alone(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    together([
        kubernetes::cut_api(site, node),
        on_others(site, node, cut_link),
    ])
}

fn impair(site: &dyn Site, node: usize, impairment: Impairment) -> Result<Heal<'_>> {
    let lan = &only::<Servers>(site)?.lan;
    let mut begun = Some(ActiveImpairment::begin_at(
        lan,
        site.nodes(),
        &lan.hosts()[node..=node],
        impairment,
    )?);
    Ok(Box::new(move || {
        begun.take().map_or(Ok(()), ActiveImpairment::end)
    }))
}

/// A network manager that restarts removes all addresses; a lapsed DHCP lease only the machine's own.
fn remove_address<'a>(site: &'a dyn Site, node: usize, verb: &str) -> Result<Heal<'a>> {
    let own = format!("{}/24", site.machine(node)?.address);
    let remove = format!("ip -4 address {} dev eth0", verb.replace("OWN", &own));
    by_scripts(
        site,
        node,
        &remove,
        &format!("ip address replace {own} dev eth0"),
    )
}

/// It removes the addresses that its files do not name. Afterwards it is stopped, or it would undo other troubles.
fn restart_networkd(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let own = site.machine(node)?.address;
    let restart = format!(
        "mkdir -p /run/systemd/network
        printf '[Match]\\nName=eth0\\n[Network]\\nAddress={own}/24\\nLinkLocalAddressing=no\\n' > /run/systemd/network/eth0.network
        systemctl restart systemd-networkd
        /usr/lib/systemd/systemd-networkd-wait-online --timeout=5"
    );
    by_scripts(site, node, &restart, "systemctl stop systemd-networkd")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_that_two_troubles_have_cut_stays_down_until_both_are_healed() {
        let (one, other) = (Path::new("one"), Path::new("other"));
        let [first, second, _third] = [one, one, other].map(|it| Cut::begin(it.into()));
        drop(second);
        assert!(Cut::lasts(one));
        drop(first);
        assert!(!Cut::lasts(one) && Cut::lasts(other));
    }
}
