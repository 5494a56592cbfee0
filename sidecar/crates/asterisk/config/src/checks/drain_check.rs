//! Checks whether a node's calls survive when its floating addresses move away. Traffic within a call goes to the addresses in its Contact and SDP, and
//! leaves by the socket of its endpoint's transport. Pure, except for reading the snapshot. Only `PJSIP` is checked.
//!
//! Measured with 22.10.1 and two transports, one of them bound to the floating address, which was fenced during a call: the other side's requests arrive
//! when `external_signaling_address` is the node's own address; those of Asterisk leave by the transport that the endpoint names, and by that of the first
//! request when it names none.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::error::ConfigError;
use crate::overlays::overrides::SELF_ENDPOINT;
use crate::reading::sources::{self, Files};
use crate::reading::transports::host_of;
use crate::reading::tree::{OnUnresolved, Outline, Section};
use crate::store::snapshot::Snapshot;

/// The options by which a transport on a floating address advertises another address.
const EXTERNAL: [&str; 2] = ["external_signaling_address", "external_media_address"];

/// Why calls would be lost when the floating addresses move, and what to change; `None` if they survive.
pub fn drain_blocker(snapshot: &Snapshot, vips: &[IpAddr]) -> Result<Option<String>, ConfigError> {
    let files = sources::read_dir(&snapshot.path.join("active"))?;
    drain_blocker_in(&files, vips)
}

fn drain_blocker_in(files: &Files, vips: &[IpAddr]) -> Result<Option<String>, ConfigError> {
    let tree = Outline::load(files, "pjsip.conf", OnUnresolved::Ignore)?;
    let of_kind = |kind: &'static str| {
        let sections = tree.sections.iter();
        sections.filter(move |section| !section.is_template && section.is_of_type(kind))
    };
    let is_bound = |section: &&Section| {
        let mut binds = section.values("bind");
        binds.any(|bind| host_of(bind).is_some_and(|host| vips.contains(&host)))
    };
    let bound: Vec<&Section> = of_kind("transport").filter(is_bound).collect();
    if let Some(why) = bound
        .iter()
        .find_map(|section| advertises_vip(section, vips))
    {
        return Ok(Some(why));
    }
    let names: BTreeSet<&str> = bound.iter().map(|section| section.name.as_str()).collect();
    if names.is_empty() {
        return Ok(None);
    }
    let sends_from_vip = |section: &&Section| {
        let mut transports = section.values("transport");
        let is_ours = section.name.eq_ignore_ascii_case(SELF_ENDPOINT);
        !is_ours && !transports.any(|transport| !names.contains(transport))
    };
    Ok(of_kind("endpoint").find(sends_from_vip).map(|section| {
        format!(
            "endpoint {} of pjsip.conf names no transport of this host's own address",
            section.name
        )
    }))
}

/// A message if this transport, which is bound to a floating address, also advertises that address in calls.
fn advertises_vip(section: &Section, vips: &[IpAddr]) -> Option<String> {
    let is_own = |option: &&str| {
        let mut values = section.values(option);
        values.any(|value| host_of(value).is_none_or(|host| !vips.contains(&host)))
    };
    let missing = EXTERNAL.iter().find(|option| !is_own(option))?;
    let name = &section.name;
    Some(format!(
        "transport {name} of pjsip.conf names the floating address in calls: set its {missing} to this host's own address"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIP: &str = "192.0.2.200";
    const VALID: &str = "[udp]\ntype=transport\nbind=192.0.2.200:5060\nexternal_signaling_address=192.0.2.1\nexternal_media_address=192.0.2.1\n\
                         [own]\ntype=transport\nbind=192.0.2.1:5060\n[phones](!)\ntype=endpoint\ntransport=own\n[100](phones)\ncontext=a\n\
                         [pbx-ha-self]\ntype=endpoint\n";

    fn blocker(pjsip: &str) -> Option<String> {
        let files = [("pjsip.conf".to_owned(), pjsip.as_bytes().to_vec())].into();
        let vips = [VIP, "2001:db8::200"].map(|ip| ip.parse().unwrap());
        drain_blocker_in(&files, &vips).unwrap()
    }

    #[test]
    fn drain_works_when_calls_do_not_use_the_vip() {
        assert_eq!(blocker(VALID), None);
        let any = "[udp]\ntype=transport\nbind=0.0.0.0:5060\n[100]\ntype=endpoint\ntransport=udp\n";
        assert_eq!(blocker(any), None);
    }

    #[test]
    fn transport_advertising_the_vip_blocks_drain() {
        let ipv6 = VALID.replace("192.0.2.200:5060", "[2001:db8::200]:5060");
        assert_eq!(blocker(&ipv6), None);
        for pjsip in [
            VALID.replace("external_media_address=192.0.2.1\n", ""),
            VALID.replace(
                "signaling_address=192.0.2.1",
                "signaling_address=192.0.2.200",
            ),
            ipv6.replace("external_signaling_address=192.0.2.1\n", ""),
        ] {
            let why = blocker(&pjsip).unwrap();
            assert!(
                why.contains("transport udp") && why.contains("external_"),
                "{why}"
            );
        }
    }

    #[test]
    fn endpoint_sending_from_the_vip_blocks_drain() {
        for transport in ["transport=udp\n", ""] {
            let why = blocker(&VALID.replace("transport=own\n", transport)).unwrap();
            assert!(why.contains("endpoint 100"), "{why}");
        }
    }
}
