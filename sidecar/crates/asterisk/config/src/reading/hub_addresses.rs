//! Where a server's AMI hub listens for an address of manager.conf. Pure.
//!
//! manager.conf is the same on all servers, but firewalls are not. So an address that every server has counts only where `doors.ami.anyBindaddr` says so.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use pbx_crds::sidecar_config::SidecarConfig;

/// Whether `ip` is one of the floating addresses.
pub fn is_floating(file: &SidecarConfig, ip: IpAddr) -> bool {
    let mut vips = file.network.iter().flat_map(|it| &it.vip);
    vips.any(|vip| vip.address.split('/').next().and_then(|it| it.parse().ok()) == Some(ip))
}

/// Whether every server has `ip`, and other machines reach it there.
pub fn is_shared(file: &SidecarConfig, ip: IpAddr) -> bool {
    ip.is_unspecified() || is_floating(file, ip)
}

/// The addresses for `of_manager`. The server may lack some. Loopback is always among them, for the programs that come along with the role.
pub fn followed(file: &SidecarConfig, of_manager: SocketAddr) -> Vec<SocketAddr> {
    let ip = of_manager.ip();
    let has_leave = file.doors.ami.as_ref().is_some_and(|it| it.any_bindaddr);
    if ip.is_loopback() || ip.is_unspecified() && has_leave {
        return vec![of_manager];
    }
    let all = [
        (has_leave || !is_shared(file, ip)).then_some(ip),
        Some(Ipv4Addr::LOCALHOST.into()),
        ip.is_ipv6().then_some(Ipv6Addr::LOCALHOST.into()),
    ];
    let with_port = |ip| SocketAddr::new(ip, of_manager.port());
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
