//! What an owner gets wrong, and a provider that turns the office away. No machine fails, so only the status can tell.

use anyhow::{Result, ensure};
use serde_json::json;

use super::Trait::{
    BreaksTrunk, ChangesFiles, EndsPod, InTurn, LosesRecord, OnAll, OnKubernetes, OutlastsAlert,
    Planned, StopsCopies, StopsNode, StopsVote, Visible,
};
use super::Trouble;
use crate::office::setup::hub_users;
use crate::site::{Heal, OfficeSite, Pods, Servers, Site, console, only};
use crate::test_cluster::{NAME, NAMESPACE};

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("leave-out-pjsip", &[OnAll, Planned, ChangesFiles, Visible], leave_out_pjsip),
    Trouble::new("misname-secret", &[OnKubernetes, Planned, EndsPod, StopsNode, StopsVote, StopsCopies, InTurn, LosesRecord, Visible], misname_secret),
    Trouble::new("delete-users-secret", &[OnKubernetes, OnAll, Planned], delete_users_secret),
    Trouble::new("provider-refuses", &[OnAll, OutlastsAlert, BreaksTrunk], refuse_trunk),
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
    let network = match only::<Pods>(site) {
        Ok(pods) => pods.network(),
        Err(_) => only::<Servers>(site)?.network(),
    };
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
