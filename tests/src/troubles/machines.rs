//! Machines that lose their power, reboot, or are replaced.

use anyhow::{Result, ensure};

use super::Trait::{
    EndsAsterisk, Instant, LosesDisk, LosesRecord, OnActive, OnAll, OnOthers, OnPlain, OnServers,
    Planned, StopsCopies, StopsNode, StopsVote, Visible,
};
use super::{Trouble, on_all, on_others};
use crate::site::{Heal, OfficeSite as _, Servers, Site, only};

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("power-off", &[OnPlain, StopsNode, StopsVote, StopsCopies, Visible, EndsAsterisk, LosesRecord], power_off),
    Trouble::new("all-off", &[OnPlain, OnAll, StopsNode, StopsVote, Visible, EndsAsterisk, LosesRecord], |site, node| on_all(site, node, power_off)),
    Trouble::new("others-off", &[OnServers, OnActive, OnOthers, StopsNode, StopsVote, StopsCopies, Visible, EndsAsterisk, LosesRecord], |site, node| on_others(site, node, power_off)),
    Trouble::new("reboot", &[OnServers, OnPlain, Instant, Planned, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], reboot),
    Trouble::new("replace-server", &[OnServers, StopsNode, StopsVote, StopsCopies, LosesDisk, Visible, EndsAsterisk, LosesRecord], replace),
];

fn power_off(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    site.power_off(node)
}

fn reboot(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let servers = only::<Servers>(site)?;
    servers.all[node].run(&format!("systemctl stop {}", servers.units(node)))?;
    site.power_off(node)
}

pub(super) fn replace(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let servers = only::<Servers>(site)?;
    ensure!(
        node < servers.asterisks(),
        "a voter has no other of its kind to be copied from"
    );
    servers.all[node].power_off()?;
    Ok(Box::new(move || servers.replace(node)))
}
