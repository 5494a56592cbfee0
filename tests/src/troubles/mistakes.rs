//! What an owner gets wrong, and a provider that turns the office away or rings a standby. No machine fails, so only the status can tell.

use anyhow::{Result, ensure};
use serde_json::json;

use super::Trait::{
    BreaksTrunk, ChangesFiles, EndsPod, InTurn, LosesRecord, OnAll, OnKubernetes, OutlastsAlert,
    Planned, Slight, StopsCopies, StopsNode, StopsVote, Visible,
};
use super::Trouble;
use crate::office::setup::{OfficeNetwork, hub_users};
use crate::site::{Heal, OfficeSite, Pods, Servers, Site, console, only};
use crate::test_cluster::{NAME, NAMESPACE};

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("leave-out-pjsip", &[OnAll, Planned, ChangesFiles, Visible], leave_out_pjsip),
    Trouble::new("misname-secret", &[OnKubernetes, Planned, EndsPod, StopsNode, StopsVote, StopsCopies, InTurn, LosesRecord, Visible], misname_secret),
    Trouble::new("delete-users-secret", &[OnKubernetes, OnAll, Planned], delete_users_secret),
    Trouble::new("provider-refuses", &[OnAll, OutlastsAlert, BreaksTrunk], refuse_trunk),
    Trouble::new("provider-rings-bindings", &[OnAll, Slight], ring_bindings),
];

fn leave_out_pjsip(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let text = site.read_file("pjsip.conf")?;
    ensure!(!text.is_empty(), "it is left out already");
    Ok(super::administrators::edit(site, "pjsip.conf", "", text))
}

fn misname_secret(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let pbx = &only::<Pods>(site)?.pbx;
    let set = |secrets| {
        let patch = json!({"spec": {"asterisk": {"config": {"secrets": secrets}}}});
        pbx.patch("pbxcluster", NAME, &patch.to_string())
    };
    set(Some(["no-such-secret"]))?;
    Ok(Box::new(move || set(None)))
}

fn delete_users_secret(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let pods = only::<Pods>(site)?;
    pods.kubectl("delete secret hub-users")?;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "hub-users"}, "stringData": {"users.yaml": hub_users()}});
    Ok(Box::new(move || {
        pods.pbx
            .cluster
            .apply_text(&["--namespace", NAMESPACE], &secret.to_string())
    }))
}

/// Asterisk learns of it with its next registration, which would be due in an hour.
fn refuse_trunk(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let network = network_of(site)?;
    let set = move |is_refusing| {
        network.provider.set_refusing(is_refusing);
        for node in 0..site.nodes() {
            console(site, node, "pjsip send register *all").ok();
        }
    };
    set(true);
    Ok(Box::new(move || {
        set(false);
        Ok(())
    }))
}

/// A provider keeps the binding of an Asterisk that was killed, so in mode Pod each earlier failover has left one. It rings at the trouble's
/// beginning and at its end, between which another trouble may move the role.
fn ring_bindings(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let provider = &network_of(site)?.provider;
    let ring = move || provider.ring_bindings("902").map(drop);
    ring()?;
    Ok(Box::new(ring))
}

fn network_of(site: &dyn Site) -> Result<&OfficeNetwork> {
    match only::<Pods>(site) {
        Ok(pods) => Ok(pods.network()),
        Err(_) => Ok(only::<Servers>(site)?.network()),
    }
}
