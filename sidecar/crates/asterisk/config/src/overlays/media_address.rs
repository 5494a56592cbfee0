//! Makes RTP leave from the floating address, and names the parts of the files that send from the host's own. Pure, except for testing whether an
//! address is this host's.
//!
//! Asterisk binds RTP to all addresses unless the endpoint names a transport or a `media_address` (`create_rtp` of `res_pjsip_sdp_rtp.c`). The kernel
//! then picks the host's own address as the source, which NAT and strict trunks drop. `transport` would also fix the endpoint's protocol, so
//! `media_address` is added.
//!
//! A transport on all addresses is reported and not changed: it may serve a second network, or a trunk that knows the host's own address.
//!
//! Where no address floats, the node's `ADDRESS` takes the place of the floating one: it may be a machine's second address.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use pbx_crds::node_values::{ADDRESS, Values};
use pbx_crds::sidecar_config::SidecarConfig;
use pbx_syntax::raw_text;

use crate::error::join_names;
use crate::managed::further_addresses::COPY_PREFIX;
use crate::overlays::overrides::SELF_ENDPOINT;
use crate::overlays::trunks::{WIZARD, append};
use crate::reading::contacts::type_filter;
use crate::reading::parser;
use crate::reading::sources::Files;
use crate::reading::transports::can_bind;
use crate::reading::transports::host_of;
use crate::reading::tree::{OnUnresolved, Section, Tree, matches};

const BIND_RTP: &str = "bind_rtp_to_media_address";
const BIND_T38: &str = "t38_bind_udptl_to_media_address";

/// The address at which a node serves where none floats.
#[derive(Debug, Clone, Copy)]
pub struct OwnAddress {
    /// The value `ADDRESS`.
    pub ip: IpAddr,
    /// Whether `nodeValues` names it, so that the kernel may send from another.
    pub is_overridden: bool,
}

impl OwnAddress {
    /// That of the node with this file and these values; `None` where addresses float, and without a fence.
    pub fn of(file: &SidecarConfig, values: &Values) -> Option<Self> {
        crate::only_fenced_ports(file)?;
        let address = values.get(ADDRESS)?;
        let mut entries = file.node_values.iter();
        Some(Self {
            ip: address.parse().ok()?,
            is_overridden: entries.any(|entry| entry.values.get(ADDRESS) == Some(address)),
        })
    }
}

/// Adds the floating address to the endpoints of pjsip.conf and `pjsip_wizard.conf`, and returns warnings.
pub(crate) fn overlay(files: &mut Files, vips: &[IpAddr]) -> Vec<String> {
    if vips.is_empty() {
        return Vec::new();
    }
    bind_to(files, vips, false)
}

/// Like [`overlay`], for the node's own address.
pub(crate) fn overlay_own(files: &mut Files, address: OwnAddress) -> Vec<String> {
    let mut warnings = bind_to(files, &[address.ip], true);
    warnings.retain(|_| address.is_overridden);
    warnings
}

fn bind_to(files: &mut Files, vips: &[IpAddr], is_own: bool) -> Vec<String> {
    let load = |files: &Files, name| Tree::load(files, name, OnUnresolved::Ignore);
    let pjsip = load(files, "pjsip.conf").unwrap_or_default();
    let transports = Transports::read(&pjsip, vips, is_own);
    if transports.vips.is_empty() {
        if !is_own
            && transports.warnings.is_empty()
            && transports.has_own_address
            && !transports.has_host_name
        {
            return vec![format!(
                "no transport of pjsip.conf is bound to a floating address, so no phone is answered there: set bind to {}",
                vips[0]
            )];
        }
        return transports.warnings;
    }
    let wizard = load(files, "pjsip_wizard.conf").unwrap_or_default();
    let mut unbound = Vec::new();
    for (name, tree, prefix) in [
        ("pjsip.conf", &pjsip, ""),
        ("pjsip_wizard.conf", &wizard, "endpoint/"),
    ] {
        let addition = bind_endpoints(tree, prefix, &transports, &mut unbound);
        append(files, name, tree, &addition);
    }
    let mut warnings = transports.warnings;
    if !unbound.is_empty() && warnings.is_empty() {
        warnings.push(format!(
            "the endpoints {} send RTP from this host's own address, which NAT drops, since it is not known which address they use: \
             name the transport in each (transport=NAME), or set {BIND_RTP}=no if that is intended",
            join_names(&unbound)
        ));
    }
    warnings
}

/// The addresses at which phones reach the transports.
#[derive(Default)]
struct Transports {
    /// The floating ones.
    vips: BTreeSet<IpAddr>,
    /// Whether any transport uses another address.
    has_own_address: bool,
    /// Whether one is bound by a name, which may be a floating address's.
    has_host_name: bool,
    warnings: Vec<String>,
}

impl Transports {
    fn read(pjsip: &Tree, vips: &[IpAddr], is_own: bool) -> Self {
        let mut found = Self::default();
        // RTP stays at the address of the original, which all phones had before another address was added.
        let is_original = |one: &&Section| !one.name.starts_with(COPY_PREFIX);
        for section in pjsip
            .sections
            .iter()
            .filter(is_original)
            .filter(|one| opens_socket(one))
        {
            let bind = section.values("bind").last();
            match bind.map_or(Some(Ipv4Addr::UNSPECIFIED.into()), host_of) {
                Some(host) if host.is_loopback() => {}
                Some(host) if vips.contains(&host) => {
                    found.vips.insert(host);
                    // As for a drain: RTP then arrives at the host's own address.
                    let external = section.values("external_media_address").last();
                    let is_local = |ip: IpAddr| !vips.contains(&ip) && can_bind(&ip);
                    found.has_own_address |= external.and_then(host_of).is_some_and(is_local);
                }
                host => {
                    found.has_own_address = true;
                    found.has_host_name |= host.is_none();
                    let any = host.filter(IpAddr::is_unspecified);
                    let warning = any.and_then(|any| wildcard_warning(section, any, vips, is_own));
                    found.warnings.extend(warning);
                }
            }
        }
        found
    }

    /// The address that all phones use, if there is just one.
    fn only_vip(&self) -> Option<IpAddr> {
        let is_only = self.vips.len() == 1 && !self.has_own_address;
        self.vips.first().copied().filter(|_| is_only)
    }
}

/// Websockets come through the HTTP server, and a flow belongs to a registration.
pub(crate) fn opens_socket(section: &Section) -> bool {
    let protocol = section.values("protocol").last().unwrap_or_default();
    let is_protocol = |name: &&str| name.eq_ignore_ascii_case(protocol);
    !section.is_template
        && section.is_of_type("transport")
        && !["ws", "wss", "flow"].iter().any(is_protocol)
}

fn wildcard_warning(
    section: &Section,
    any: IpAddr,
    vips: &[IpAddr],
    is_own: bool,
) -> Option<String> {
    let vip = vips.iter().find(|vip| vip.is_ipv4() == any.is_ipv4())?;
    let (meant, host) = if is_own {
        ("ADDRESS", "$(PBXHA_ADDRESS)".to_owned())
    } else {
        ("the floating one", vip.to_string())
    };
    let host = if vip.is_ipv6() {
        format!("[{host}]")
    } else {
        host
    };
    let bind = section.values("bind").last().unwrap_or_default();
    let address = bind.parse::<std::net::SocketAddr>();
    let port = address.map_or_else(|_| String::new(), |address| format!(":{}", address.port()));
    Some(format!(
        "transport {} of pjsip.conf is bound to all addresses, so its calls use this host's own address instead of {meant}, and phones \
         behind NAT get no answer or no audio: set bind={host}{port}",
        raw_text::to_lossy(&section.name)
    ))
}

/// The additions to one file. Endpoints that need one and cannot get it go into `unbound`. `prefix` precedes an endpoint's options in the wizard's file.
fn bind_endpoints(
    tree: &Tree,
    prefix: &str,
    transports: &Transports,
    unbound: &mut Vec<String>,
) -> String {
    let mut text = String::new();
    for (index, section) in tree.sections.iter().enumerate() {
        let filter = match prefix {
            "" if section.is_of_type("endpoint") => type_filter(section, "endpoint"),
            _ if !prefix.is_empty() && matches(section, WIZARD) => WIZARD.to_owned(),
            _ => continue,
        };
        let option = |name: &str| section.values(&format!("{prefix}{name}")).last();
        let is_on = |name| option(name).is_some_and(parser::is_true);
        let transport = option("transport").or(section.values("transport").last());
        let is_chosen =
            transport.is_some_and(|name| !name.is_empty()) || option(BIND_RTP).is_some();
        // ICE finds a pair of addresses that works.
        let is_webrtc = is_on("webrtc") || option("media_encryption") == Some("dtls");
        if section.is_template || section.name == SELF_ENDPOINT || is_chosen || is_webrtc {
            continue;
        }
        let vip = match option("media_address").filter(|address| !address.is_empty()) {
            Some(address) => host_of(address).filter(|ip| transports.vips.contains(ip)),
            None => transports.only_vip(),
        };
        match vip.and_then(|vip| Some((vip, tree.addition_header(index, &filter)?))) {
            Some((vip, head)) => {
                let _ = writeln!(
                    text,
                    "{head}{prefix}media_address = {vip}\n{prefix}{BIND_RTP} = yes"
                );
                if option(BIND_T38).is_none() {
                    let _ = writeln!(text, "{prefix}{BIND_T38} = yes");
                }
            }
            // Where the host's own address is in use, only a phone behind NAT is known to be wrong with it.
            None if transports.has_own_address && !is_on("rtp_symmetric") => {}
            None => unbound.push(raw_text::to_lossy(&section.name)),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const UDP: &str = "[udp]\ntype=transport\nbind=192.0.2.50:5060\n";
    const SIX: &str = "[six]\ntype=transport\nbind=[2001:db8::50]:5060\n";
    const PHONE: &str = "[100]\ntype=aor\n[100]\ntype=endpoint\n";

    /// The address that the last section's RTP is bound to, and the warnings.
    fn bound(pjsip: &[&str], wizard: &str) -> (Option<String>, String) {
        let mut files = Files::from([
            ("pjsip.conf".to_owned(), pjsip.concat().into_bytes()),
            ("pjsip_wizard.conf".to_owned(), wizard.as_bytes().to_vec()),
        ]);
        let vips = ["192.0.2.50", "192.0.2.51", "2001:db8::50"].map(|ip| ip.parse().unwrap());
        let warnings = overlay(&mut files, &vips).concat();
        let (name, prefix) = match wizard {
            "" => ("pjsip.conf", ""),
            _ => ("pjsip_wizard.conf", "endpoint/"),
        };
        let tree = Tree::load(&files, name, OnUnresolved::Fail).unwrap();
        let section = tree.sections.last().unwrap();
        let option = |name: &str| section.values(&format!("{prefix}{name}")).last();
        let address = option("media_address").filter(|_| option(BIND_RTP) == Some("yes"));
        (address.map(str::to_owned), warnings)
    }

    #[test]
    fn rtp_is_bound_to_the_one_floating_address_of_the_transports() {
        let at = |address: &str| (Some(address.to_owned()), String::new());
        let others = "[tcp]\ntype=transport\nprotocol=tcp\nbind=192.0.2.50\n[ws]\ntype=transport\nprotocol=ws\nbind=0.0.0.0\n\
                      [local]\ntype=transport\nbind=127.0.0.1:5070\n";
        assert_eq!(bound(&[UDP, others, PHONE], ""), at("192.0.2.50"));
        let copy = "[pbxha-udp-192.0.2.51](udp)\nbind=192.0.2.51:5060\n";
        assert_eq!(bound(&[UDP, copy, PHONE], ""), at("192.0.2.50"));
        assert_eq!(bound(&[SIX, PHONE], ""), at("2001:db8::50"));
        assert_eq!(bound(&[UDP], "[200]\ntype=wizard\n"), at("192.0.2.50"));
        let nat = "external_media_address=203.0.113.7\n";
        assert_eq!(bound(&[UDP, nat, PHONE], ""), at("192.0.2.50"));
        let named = "media_address=2001:db8::50\n";
        assert_eq!(bound(&[UDP, SIX, PHONE, named], ""), at("2001:db8::50"));
    }

    #[test]
    fn choices_of_the_user_are_kept() {
        let untouched = (None, String::new());
        for choice in [
            "transport=udp\n",
            "bind_rtp_to_media_address=no\n",
            "webrtc=yes\n",
        ] {
            assert_eq!(bound(&[UDP, PHONE, choice], ""), untouched, "{choice}");
        }
        let wizard = "[200]\ntype=wizard\ntransport=udp\n";
        assert_eq!(bound(&[UDP], wizard), untouched);
        // Every machine has this address.
        let drain = "external_media_address=127.0.0.1\n";
        assert_eq!(bound(&[UDP, drain, PHONE], ""), untouched);
    }

    #[test]
    fn endpoint_that_may_use_several_addresses_is_reported() {
        let second = UDP.replace("udp", "two").replace(".50", ".51");
        let own = "[own]\ntype=transport\nbind=192.0.2.1\n";
        for pjsip in [
            [UDP, SIX, PHONE, ""],
            [UDP, &second, PHONE, ""],
            [UDP, own, PHONE, "rtp_symmetric=yes\n"],
            [UDP, "", PHONE, "media_address=203.0.113.7\n"],
        ] {
            let (address, warning) = bound(&pjsip, "");
            assert_eq!(address, None);
            assert!(warning.contains("endpoints 100 "), "{pjsip:?}: {warning}");
        }
        assert_eq!(bound(&[UDP, own, PHONE], ""), (None, String::new()));
    }

    #[test]
    fn transport_on_all_addresses_is_reported_with_the_line_to_write() {
        for (bind, cure) in [
            ("bind=0.0.0.0:5070\n", "bind=192.0.2.50:5070"),
            ("", "bind=192.0.2.50"),
            ("bind=[::]:5060\n", "bind=[2001:db8::50]:5060"),
        ] {
            let (address, warning) = bound(&["[any]\ntype=transport\n", bind, PHONE], "");
            assert_eq!(address, None);
            assert!(warning.ends_with(cure), "{warning}");
        }
    }
}
