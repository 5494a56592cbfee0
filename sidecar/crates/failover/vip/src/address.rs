//! Links and addresses of the host, by rtnetlink: what is there, and putting a floating address on its link.
//!
//! A floating address is configured on every node, behind the fence, so Asterisk can bind to it early and a takeover is one
//! announcement. The address is deprecated and has no prefix route, so the host never picks it as a source. IPv6 duplicate address
//! detection is off, since the other nodes have the address too. An IPv4 address is never the primary one of its network: see [`fit_prefix`].

use std::fmt;
use std::net::IpAddr;

use futures::TryStreamExt;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::{if_indextoname, if_nametoindex};
use nix::sys::socket::SockaddrStorage;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressProtocol,
    AddressScope,
};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags};
use rtnetlink::{AddressMessageBuilder, Handle, LinkBridge, LinkUnspec};
use thiserror::Error;

use super::plan::{OWN_LINK, Vip, VipPlan};
use super::{dump, route, sysctl};

/// Marks floating addresses as this program's (`IFA_PROTO`, which kernels before 5.18 ignore).
const PROTOCOL: AddressAttribute = AddressAttribute::Protocol(AddressProtocol::Other(94));
const FOREVER: u32 = u32::MAX;

/// Why a link or address operation failed.
#[derive(Debug, Error)]
pub enum AddressError {
    /// There is no such link.
    #[error("there is no link {interface}: create it, or correct network.vip[].interface")]
    NoLink {
        /// As configured.
        interface: String,
    },
    /// The addresses of a link cannot be read.
    #[error("cannot read the addresses of {interface}: {source}")]
    Read {
        /// The link.
        interface: String,
        /// The netlink error.
        source: rtnetlink::Error,
    },
    /// An address cannot be added.
    #[error("cannot add {ip}/{prefix} to {interface}: {source} (the sidecar needs CAP_NET_ADMIN)")]
    Add {
        /// The address.
        ip: IpAddr,
        /// Its prefix.
        prefix: u8,
        /// The link.
        interface: String,
        /// The netlink error.
        source: rtnetlink::Error,
    },
    /// The sidecar's own link cannot be made, set down or deleted.
    #[error("cannot make or change the bridge {OWN_LINK}, which network.route needs: {source}")]
    OwnLink {
        /// The netlink error.
        source: rtnetlink::Error,
    },
    /// An address cannot be removed.
    #[error("cannot remove {ip}: {source}")]
    Remove {
        /// The address.
        ip: IpAddr,
        /// The netlink error.
        source: rtnetlink::Error,
    },
}

/// A link as it is now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The interface index.
    pub index: u32,
    /// Its hardware address; links without one (such as point-to-point) are not announced on.
    pub mac: Option<[u8; 6]>,
    /// It is up and has a carrier.
    pub is_up: bool,
    /// Its addresses, each with the length of its prefix.
    pub addresses: Vec<(IpAddr, u8)>,
    /// Those of them that a sidecar has added.
    pub marked: Vec<IpAddr>,
    /// Those of them that the kernel does not use.
    pub unusable: Vec<(IpAddr, DadState)>,
}

/// Why a configured IPv6 address can be neither reached nor bound. Another tool must have added it: the sidecar disables duplicate address detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DadState {
    /// `dadfailed`.
    Failed,
    /// `tentative`.
    Tentative,
}

impl fmt::Display for DadState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Failed => {
                "dadfailed: it was put there by somebody else, without nodad, and another machine had it"
            }
            Self::Tentative => {
                "tentative: it was put there by somebody else, without nodad, and the kernel looks for another machine that has it"
            }
        })
    }
}

impl Link {
    /// Whether the floating address is on this link and usable.
    pub fn has_usable(&self, address: &Vip) -> bool {
        let has = |prefix| self.addresses.contains(&(address.ip, prefix));
        (has(address.prefix) || has(32) && self.marked.contains(&address.ip))
            && self.unusable(address.ip).is_none()
    }

    /// Why an address on this link is unusable.
    pub fn unusable(&self, ip: IpAddr) -> Option<DadState> {
        let mut unusable = self.unusable.iter();
        unusable.find_map(|(found, why)| (*found == ip).then_some(*why))
    }

    /// Whether `ip` is in the subnet of one of the link's non-floating addresses. Otherwise the host has no neighbours in that subnet.
    pub fn is_on_link(&self, ip: IpAddr, vips: &[Vip]) -> bool {
        let is_own = |found: &IpAddr| !vips.iter().any(|address| address.ip == *found);
        let own = self.addresses.iter().filter(|(found, _)| is_own(found));
        own.into_iter()
            .any(|(found, prefix)| is_same_network(*found, ip, *prefix))
    }
}

/// The first link with an address of this host's own in the network of `ip`.
fn link_of_network(ip: IpAddr, floating: &[IpAddr]) -> Option<String> {
    let ip_of = |address: Option<SockaddrStorage>| {
        let v4 = address?.as_sockaddr_in().map(|it| IpAddr::from(it.ip()));
        v4.or(address?.as_sockaddr_in6().map(|it| it.ip().into()))
    };
    getifaddrs().ok()?.find_map(|found| {
        let own = ip_of(found.address).filter(|it| !floating.contains(it))?;
        let prefix = ipnet::ip_mask_to_prefix(ip_of(found.netmask)?).ok()?;
        // An alias such as eth0:1 is no link.
        let link = found.interface_name.split(':').next()?;
        is_same_network(own, ip, prefix).then(|| link.to_owned())
    })
}

/// Finds the link of each address that names none. Replaces a link's alternative name, such as `enp0s18` for `ens18`: the fence's `iifname`,
/// `getifaddrs` and the sysctls know only the primary one.
pub fn with_links(mut plan: VipPlan, problems: &mut Vec<String>) -> VipPlan {
    let floating: Vec<_> = plan.addresses.iter().map(|it| it.ip).collect();
    for address in &mut plan.addresses {
        if address.interface.is_empty() {
            match link_of_network(address.ip, &floating) {
                Some(link) => address.interface = link,
                None => problems.push(format!(
                    "network.vip: this machine has no address in the network of {}: correct that address, or set routed to true if routers bring it here",
                    address.ip
                )),
            }
        }
        if let Ok(name) = if_nametoindex(address.interface.as_str()).and_then(if_indextoname) {
            address.interface = name.to_string_lossy().into_owned();
        }
    }
    plan
}

/// Reads a link.
pub async fn read_link(handle: &Handle, interface: &str) -> Result<Link, AddressError> {
    let missing = || AddressError::NoLink {
        interface: interface.into(),
    };
    // Unlike rtnetlink's `match_name`, this knows a link's alternative names.
    let index = if_nametoindex(interface).map_err(|_| missing())?;
    let mut found = handle.link().dump().match_ifindex(index).execute();
    let message = found.try_next().await.ok().flatten().ok_or_else(missing)?;
    let mac = message
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok(),
            _ => None,
        });
    let messages = addresses_of(handle, index).await;
    let messages = messages.map_err(|source| AddressError::Read {
        interface: interface.into(),
        source,
    })?;
    Ok(Link {
        index,
        mac,
        is_up: message
            .header
            .flags
            .contains(LinkFlags::Up | LinkFlags::LowerUp),
        addresses: messages.iter().filter_map(parse_address).collect(),
        marked: messages
            .iter()
            .filter(|it| it.attributes.contains(&PROTOCOL))
            .filter_map(|it| Some(parse_address(it)?.0))
            .collect(),
        unusable: messages.iter().filter_map(parse_dad_state).collect(),
    })
}

/// Makes [`OWN_LINK`] if it is missing, and returns it, down.
pub async fn ensure_own_link(handle: &Handle) -> Result<Link, AddressError> {
    let changed = match read_link(handle, OWN_LINK).await {
        Ok(link) if link.is_up => {
            let down = LinkUnspec::new_with_ifindex(link.index).down();
            handle.link().set(down.build()).execute().await
        }
        // A bridge without ports: some kernels have no dummy links.
        Err(AddressError::NoLink { .. }) => {
            let bridge = LinkBridge::new(OWN_LINK);
            handle.link().add(bridge.build()).execute().await
        }
        found => return found,
    };
    changed.map_err(|source| AddressError::OwnLink { source })?;
    read_link(handle, OWN_LINK).await
}

/// Deletes [`OWN_LINK`], unless another cluster has an address on it.
pub async fn remove_own_link(handle: &Handle) -> Result<(), AddressError> {
    let link = read_link(handle, OWN_LINK).await?;
    if link.addresses.iter().all(|(ip, _)| route::is_source(*ip)) {
        let deleted = handle.link().del_ifindex(link.index).execute().await;
        deleted.map_err(|source| AddressError::OwnLink { source })?;
    }
    Ok(())
}

/// Keeps an IPv4 address a secondary one of the host's own, and while there is none, a /32.
///
/// With `promote_secondaries` it becomes the primary one when the own address is removed. That would then return as a secondary one, without a route. A /32
/// at all times will not do: Asterisk chooses its transport by the source that the kernel prefers towards the calls' relay, which would be the floating address.
pub(crate) async fn fit_prefix(handle: &Handle, address: &Vip) -> Result<(), AddressError> {
    let (ip, is_wide) = (
        address.ip,
        address.ip.is_ipv4() && address.prefix < 32 && !address.is_routed,
    );
    let Some(index) = if_nametoindex(address.device()).ok().filter(|_| is_wide) else {
        return Ok(());
    };
    let failed = |source| AddressError::Remove { ip, source };
    let all = addresses_of(handle, index).await.map_err(failed)?;
    let is_ours = |it: &AddressMessage| it.attributes.contains(&PROTOCOL);
    let is_primary = |it: &AddressMessage| !it.header.flags.contains(AddressHeaderFlags::Secondary);
    let ours = |prefix| {
        all.iter()
            .find(|it| is_ours(it) && parse_address(it) == Some((ip, prefix)))
    };
    let is_in_network =
        |(other, prefix)| prefix == address.prefix && is_same_network(other, ip, prefix);
    let own = all
        .iter()
        .find(|it| !is_ours(it) && parse_address(it).is_some_and(is_in_network));
    // Otherwise the secondary addresses are deleted with their primary one.
    let is_promoted = || {
        ["all", address.device()]
            .into_iter()
            .any(sysctl::promotes_secondaries)
    };
    let (old, prefix) = match (ours(address.prefix).filter(|it| is_primary(it)), ours(32)) {
        (Some(promoted), _) if own.is_none() || is_promoted() => (promoted, 32),
        (None, Some(narrow)) if own.is_some_and(is_primary) => (narrow, address.prefix),
        _ => return Ok(()),
    };
    add(
        handle,
        index,
        &Vip {
            prefix,
            ..address.clone()
        },
    )
    .await?;
    handle
        .address()
        .del(old.clone())
        .execute()
        .await
        .map_err(failed)
}

/// Puts the address on its link; one that is there already stays.
pub async fn add(handle: &Handle, index: u32, address: &Vip) -> Result<(), AddressError> {
    let message = message_for(index, address.ip, address.prefix).append_attribute(PROTOCOL);
    // With a wider scope, a link without an IPv4 address would borrow a routed one as the source of the host's own traffic.
    let scope = if address.is_routed {
        AddressScope::Host
    } else {
        AddressScope::Universe
    };
    let added = add_deprecated(handle, message.scope(scope), FOREVER).await;
    added.map_err(|source| AddressError::Add {
        ip: address.ip,
        prefix: address.prefix,
        interface: address.device().into(),
        source,
    })
}

/// Adds or renews an IPv4 address that the kernel deletes after `seconds`.
pub(crate) async fn add_expiring(
    handle: &Handle,
    index: u32,
    ip: IpAddr,
    seconds: u32,
) -> Result<(), rtnetlink::Error> {
    let message = message_for(index, ip, 32).scope(AddressScope::Host);
    add_deprecated(handle, message, seconds).await
}

fn message_for(index: u32, ip: IpAddr, prefix: u8) -> AddressMessageBuilder<IpAddr> {
    AddressMessageBuilder::<IpAddr>::new()
        .ifindex(index)
        .address(ip, prefix)
}

async fn add_deprecated(
    handle: &Handle,
    message: AddressMessageBuilder<IpAddr>,
    valid_seconds: u32,
) -> Result<(), rtnetlink::Error> {
    let message = message
        .flags(AddressFlags::NoDad | AddressFlags::NoPrefixRoute)
        .lifetimes(0, valid_seconds);
    handle.address().replace(message.build()).execute().await
}

/// Takes the address off its link, if it is there.
pub async fn remove(handle: &Handle, index: u32, ip: IpAddr) -> Result<(), AddressError> {
    let failed = |source| AddressError::Remove { ip, source };
    for message in addresses_of(handle, index).await.map_err(failed)? {
        if parse_address(&message).is_some_and(|(found, _)| found == ip) {
            handle
                .address()
                .del(message)
                .execute()
                .await
                .map_err(failed)?;
        }
    }
    Ok(())
}

/// Removes the floating addresses that an earlier sidecar has added, and that are not among `vips` with their present links. The fence no longer covers them.
pub(crate) async fn remove_stale(handle: &Handle, vips: &[Vip]) -> Result<(), AddressError> {
    let all = all_addresses(handle)
        .await
        .map_err(|source| AddressError::Read {
            interface: "this host".into(),
            source,
        })?;
    for message in all.iter().filter(|it| it.attributes.contains(&PROTOCOL)) {
        let index = message.header.index;
        let is_wanted = |ip| {
            let mut same = vips.iter().filter(|vip| vip.ip == ip);
            same.any(|vip| if_nametoindex(vip.device()) == Ok(index))
        };
        if let Some((ip, _)) = parse_address(message).filter(|(ip, _)| !is_wanted(*ip)) {
            tracing::info!(%ip, "removing a floating address that network.vip no longer has");
            remove(handle, index, ip).await?;
        }
    }
    Ok(())
}

async fn addresses_of(
    handle: &Handle,
    index: u32,
) -> Result<Vec<AddressMessage>, rtnetlink::Error> {
    let mut messages = all_addresses(handle).await?;
    messages.retain(|message| message.header.index == index);
    Ok(messages)
}

async fn all_addresses(handle: &Handle) -> Result<Vec<AddressMessage>, rtnetlink::Error> {
    dump::whole(|| handle.address().dump().execute()).await
}

pub(crate) fn parse_address(message: &AddressMessage) -> Option<(IpAddr, u8)> {
    let find = |wanted: fn(&AddressAttribute) -> Option<IpAddr>| {
        message.attributes.iter().find_map(wanted)
    };
    let local = find(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some(*ip),
        _ => None,
    });
    // IPv6 has its own address there; IPv4 on a point-to-point link has the peer's, and its own in Local.
    let ip = local.or_else(|| {
        find(|attribute| match attribute {
            AddressAttribute::Address(ip) => Some(*ip),
            _ => None,
        })
    });
    Some((ip?, message.header.prefix_len))
}

fn parse_dad_state(message: &AddressMessage) -> Option<(IpAddr, DadState)> {
    let (ip, _) = parse_address(message)?;
    let flags = message.attributes.iter().find_map(|attribute| {
        if let AddressAttribute::Flags(flags) = attribute {
            Some(*flags)
        } else {
            None
        }
    })?;
    // A failed one is tentative as well.
    if flags.contains(AddressFlags::DadFailed) {
        Some((ip, DadState::Failed))
    } else if flags.contains(AddressFlags::Tentative) {
        Some((ip, DadState::Tentative))
    } else {
        None
    }
}

fn is_same_network(a: IpAddr, b: IpAddr, prefix: u8) -> bool {
    let network = |bits: u128, width: u32| bits >> (width - u32::from(prefix).min(width)).min(127);
    match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => {
            network(u32::from(a).into(), 32) == network(u32::from(b).into(), 32)
        }
        (IpAddr::V6(a), IpAddr::V6(b)) => network(a.into(), 128) == network(b.into(), 128),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(own: &[(&str, u8)]) -> Link {
        Link {
            marked: Vec::new(),
            index: 2,
            mac: None,
            is_up: true,
            addresses: own
                .iter()
                .map(|(ip, prefix)| (ip.parse().unwrap(), *prefix))
                .collect(),
            unusable: Vec::new(),
        }
    }

    #[test]
    fn an_address_of_another_network_is_not_on_the_link() {
        let link = link(&[("192.0.2.11", 24), ("2001:db8::11", 64), ("fe80::1", 64)]);
        let is_on_link = |ip: &str| link.is_on_link(ip.parse().unwrap(), &[]);
        assert!(is_on_link("192.0.2.50") && is_on_link("2001:db8::50"));
        assert!(!is_on_link("192.0.3.50") && !is_on_link("2001:db9::50"));
    }

    #[test]
    fn vip_itself_does_not_make_its_subnet_on_link() {
        let ip: IpAddr = "192.0.2.50".parse().unwrap();
        let vip = Vip {
            ip,
            prefix: 24,
            interface: "eth0".into(),
            is_routed: false,
            has_route: false,
        };
        let link = link(&[("192.0.2.50", 24)]);
        assert!(link.has_usable(&vip) && !link.is_on_link(ip, &[vip]));
    }

    #[test]
    fn address_with_failed_dad_is_unusable() {
        let ip: IpAddr = "2001:db8::50".parse().unwrap();
        let vip = Vip {
            ip,
            prefix: 64,
            interface: "eth0".into(),
            is_routed: false,
            has_route: false,
        };
        let mut message = AddressMessage::default();
        message.header.prefix_len = 64;
        let failed = AddressFlags::DadFailed | AddressFlags::Tentative | AddressFlags::Permanent;
        message.attributes = vec![
            AddressAttribute::Address(ip),
            AddressAttribute::Flags(failed),
        ];
        let unusable = parse_dad_state(&message);
        assert_eq!(unusable, Some((ip, DadState::Failed)));
        let link = Link {
            unusable: unusable.into_iter().collect(),
            ..link(&[("2001:db8::50", 64)])
        };
        assert!(!link.has_usable(&vip));
        message.attributes[1] = AddressAttribute::Flags(AddressFlags::Permanent);
        assert_eq!(parse_dad_state(&message), None);
    }
}
