//! Machines that lose their power, reboot, or are replaced.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::Trait::{
    EndsAsterisk, Forces, Instant, LosesDisk, LosesRecord, OnActive, OnAll, OnOthers, OnPlain,
    OnServers, OutlastsAlert, Planned, StopsCopies, StopsNode, StopsVote, Visible,
};
use super::{Trouble, by_scripts, on_all, on_others};
use crate::cluster::wait_until;
use crate::site::{Heal, OfficeSite as _, Servers, Site, only};

/// The verb refuses while a vote for the silent active lasts.
const FORCE_TIMEOUT: Duration = Duration::from_secs(15);

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("power-off", &[OnPlain, StopsNode, StopsVote, StopsCopies, Visible, EndsAsterisk, LosesRecord], power_off),
    Trouble::new("all-off", &[OnPlain, OnAll, StopsNode, StopsVote, Visible, EndsAsterisk, LosesRecord], |site, node| on_all(site, node, power_off)),
    Trouble::new("others-off", &[OnServers, OnActive, OnOthers, StopsNode, StopsVote, StopsCopies, Visible, EndsAsterisk, LosesRecord], |site, node| on_others(site, node, power_off)),
    Trouble::new("long-power-cut", &[OnPlain, OnAll, OutlastsAlert, StopsNode, StopsVote, Visible, EndsAsterisk, LosesRecord], |site, node| on_all(site, node, power_off)),
    Trouble::new("last-active", &[OnServers, OnActive, OnOthers, Forces, StopsNode, StopsVote, StopsCopies, Visible, EndsAsterisk, LosesRecord], force),
    Trouble::new("last-standby", &[OnServers, OnActive, OnAll, OnPlain, Forces, StopsNode, StopsVote, StopsCopies, Visible, EndsAsterisk, LosesRecord], force_standby),
    Trouble::new("reboot", &[OnServers, OnPlain, Instant, Planned, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], reboot),
    Trouble::new("replace-server", &[OnServers, StopsNode, StopsVote, StopsCopies, LosesDisk, Visible, EndsAsterisk, LosesRecord], replace),
    Trouble::new("booted-copy", &[OnServers, Planned, StopsNode, StopsVote, StopsCopies, Visible, EndsAsterisk], boot_copy),
];

fn power_off(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    site.power_off(node)
}

/// A refusal shows as an outage that nothing excuses.
fn force(site: &dyn Site, last: usize) -> Result<Heal<'_>> {
    let heal = on_others(site, last, power_off)?;
    let is_forced = || Ok(site.ctl(last, "force --yes")?.code == 0);
    wait_until("the verb force", FORCE_TIMEOUT, is_forced).ok();
    Ok(heal)
}

fn force_standby(site: &dyn Site, active: usize) -> Result<Heal<'_>> {
    if site.nodes() == 1 {
        return power_off(site, active);
    }
    force(site, usize::from(active == 0))
}

fn reboot(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let servers = only::<Servers>(site)?;
    servers.all[node].run(&format!("systemctl stop {}", servers.units(node)))?;
    site.power_off(node)
}

/// The server stops, and runs again with the next one's name at an address that no node has, as a booted copy of that one's disk does.
fn boot_copy(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    const FILE: &str = "/etc/pbx-ha/sidecar.yaml";
    const DATA: &str = "/var/spool/asterisk /var/lib/asterisk";
    let hide_data =
        format!("for it in {DATA}; do mount -t tmpfs copy $it; chown asterisk: $it; done");
    let servers = only::<Servers>(site)?;
    ensure!(node < servers.asterisks(), "a voter has no Asterisk");
    let original = site.name((node + 1) % servers.asterisks());
    let (units, address) = (servers.units(node), site.machine(node)?.address);
    let edit = format!("s/^node: .*/node: {original}/; s/{address}:/198.51.100.9:/");
    by_scripts(
        site,
        node,
        &format!(
            "systemctl stop {units}; sed -i.own '{edit}' {FILE}; {hide_data}; systemctl start {units}"
        ),
        // Another trouble may have replaced the server meanwhile.
        &format!(
            "test -e {FILE}.own || exit 0; systemctl stop {units}; mv {FILE}.own {FILE}; umount {DATA}; systemctl start {units}"
        ),
    )
}

pub(super) fn replace(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let servers = only::<Servers>(site)?;
    ensure!(node < servers.asterisks(), "a voter has no data to lose");
    servers.all[node].power_off()?;
    Ok(Box::new(move || servers.replace(node)))
}
