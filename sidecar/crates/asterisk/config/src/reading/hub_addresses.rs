//! Where a server's sidecar listens for an address of manager.conf or http.conf. Pure.
//!
//! Those files are the same on all servers, but firewalls are not. So an address that every server has counts only where `doors.ami.anyBindaddr` says so.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use pbx_crds::sidecar_config::SidecarConfig;

use crate::managed::replacements::Replacements;

/// Whether `ip` is one of the floating addresses.
pub fn is_floating(file: &SidecarConfig, ip: IpAddr) -> bool {
    let mut vips = file.network.iter().flat_map(|it| &it.vip);
    vips.any(|vip| vip.address.split('/').next().and_then(|it| it.parse().ok()) == Some(ip))
}

/// Whether every server has `ip`, and other machines reach it there.
pub fn is_shared(file: &SidecarConfig, ip: IpAddr) -> bool {
    ip.is_unspecified() || is_floating(file, ip)
}

/// The addresses for `named`. The server may lack some. Loopback is always among them, for the programs that come along with the role.
///
/// An address of one server also stands for the floating one in its network, as it does for SIP.
pub fn followed(file: &SidecarConfig, named: SocketAddr) -> Vec<SocketAddr> {
    let ip = named.ip();
    let has_leave = file.doors.ami.as_ref().is_some_and(|it| it.any_bindaddr);
    if ip.is_loopback() || ip.is_unspecified() && has_leave {
        return vec![named];
    }
    let may_float = has_leave && file.doors.follows_files() && !is_shared(file, ip);
    let floating = Replacements::of(file).get(ip, true);
    let all = [
        (has_leave || !is_shared(file, ip)).then_some(ip),
        floating.filter(|it| may_float && !it.is_unspecified()),
        Some(Ipv4Addr::LOCALHOST.into()),
        ip.is_ipv6().then_some(Ipv6Addr::LOCALHOST.into()),
    ];
    let with_port = |ip| SocketAddr::new(ip, named.port());
    all.into_iter().flatten().map(with_port).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listened(doors: &str, of_manager: &str) -> String {
        let text = format!(
            "{{cluster: a, nodes: [], heartbeat: {{keyFile: /key}}, asterisk: {{managedDir: /etc/asterisk}}, doors: {doors},
              network: {{vip: [{{address: 192.0.2.50/24, interface: eth0}}]}}}}"
        );
        let file = serde_yaml::from_str(&text).unwrap();
        let all = followed(&file, of_manager.parse().unwrap());
        let texts: Vec<_> = all.iter().map(ToString::to_string).collect();
        texts.join(" ")
    }

    #[test]
    fn address_that_all_servers_have_counts_only_where_the_file_says_so() {
        let own = "10.9.0.1:7 127.0.0.1:7";
        for (of_manager, on_first, on_joined) in [
            ("127.0.0.1:7", "127.0.0.1:7", "127.0.0.1:7"),
            ("10.9.0.1:7", own, own),
            ("0.0.0.0:7", "0.0.0.0:7", "127.0.0.1:7"),
            ("[::]:7", "[::]:7", "127.0.0.1:7 [::1]:7"),
            ("192.0.2.50:7", "192.0.2.50:7 127.0.0.1:7", "127.0.0.1:7"),
        ] {
            assert_eq!(listened("{ami: {anyBindaddr: true}}", of_manager), on_first);
            assert_eq!(listened("{}", of_manager), on_joined);
        }
    }
}
