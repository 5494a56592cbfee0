//! Has a server's AMI hub listen where manager.conf says, unless the sidecar's file names the address, and use manager.conf's certificate.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use nix::sys::socket::SockaddrStorage;
use pbx_ami::shell::{ChangingListeners, Endpoint};
use pbx_asterisk_config::{Manager, ManagerUser, TlsListener, hub_addresses};
use pbx_crds::sidecar_config::SidecarConfig;
use pbx_crds::sidecar_doors::AmiDoor;
use pbx_support::watch::{LatestAndUpdate as _, Publish as _};
use tokio::sync::watch;

use crate::config::ValidatedConfig;
use crate::host_checks::{HostChecks, PortFindings};

/// Follows manager.conf.
pub struct AmiAddresses {
    pub config: Arc<ValidatedConfig>,
    pub listeners: ChangingListeners,
    pub host: HostChecks,
    /// Whether the hub can have a client. Its session costs Asterisk time for each event.
    pub is_needed: watch::Sender<bool>,
}

impl AmiAddresses {
    pub fn follow(&mut self, manager: &Manager) {
        let file = &self.config.file;
        let door = file.doors.ami.clone().unwrap_or_default();
        let wanted = endpoints(file, manager);
        let mut messages = Vec::new();
        if file.asterisk.managed_dir.is_some() {
            messages.extend(too_wide(file, manager.address, is_in_network_of));
            messages.extend(too_narrow(file, manager));
        } else if door.users_file.is_none() && manager.users.is_empty() {
            messages.push("the AMI hub has no users: write `enabled = yes` and a user with a secret into manager.conf".into());
        }
        if door.tls_listen.is_some() && file.doors.tls.is_none() && manager.tls.is_none() {
            messages.push(super::no_certificate("AMI", "manager.conf"));
        }
        for (address, cause) in self.listeners.failures.latest_and_update() {
            messages.push(format!(
                "the AMI hub cannot listen on {address} ({cause}): free that port, or change manager.conf"
            ));
        }
        let is_needed = has_own_listener(&door) || !wanted.is_empty();
        self.is_needed.publish(is_needed);
        let ports = wanted.iter().map(|it| it.address.port());
        let found = PortFindings::new(&self.config.node, ports, &messages);
        self.listeners.wanted.publish(wanted);
        self.host.report_ports(|all| &mut all.ami, &found);
    }

    /// Waits until other addresses fail than [`Self::follow`] has reported.
    pub async fn failures_changed(&mut self) -> bool {
        self.listeners.failures.changed().await.is_ok()
    }
}

/// Those beside the ones that the sidecar's file describes in full.
fn endpoints(file: &SidecarConfig, manager: &Manager) -> Vec<Endpoint> {
    let door = file.doors.ami.clone().unwrap_or_default();
    let is_managed = file.asterisk.managed_dir.is_some();
    let plain = manager
        .address
        .filter(|_| is_managed && door.listen.is_none());
    let plain = plain
        .into_iter()
        .flat_map(|it| hub_addresses::followed(file, it));
    let mut all: Vec<_> = plain.map(|address| (address, None)).collect();
    if let Some(TlsListener { address, files }) = &manager.tls {
        let addresses = match door.tls_listen {
            Some(own) if file.doors.tls.is_none() => vec![own],
            None if file.doors.follows_files() => hub_addresses::followed(file, *address),
            _ => Vec::new(),
        };
        let files = [files.certificate.clone(), files.key.clone()];
        all.extend(addresses.into_iter().map(|it| (it, Some(files.clone()))));
    }
    let endpoint = |(address, tls): (SocketAddr, _)| Endpoint {
        address,
        is_floating: hub_addresses::is_floating(file, address.ip()),
        tls,
    };
    all.into_iter().map(endpoint).collect()
}

/// Whether the sidecar's file itself gives clients a way to the hub.
pub fn has_own_listener(door: &AmiDoor) -> bool {
    let follows_only = AmiDoor {
        any_bindaddr: door.any_bindaddr,
        ..AmiDoor::default()
    };
    *door != follows_only
}

/// What to say where manager.conf admits clients on other machines, and this server would refuse them after a failover.
fn too_narrow(file: &SidecarConfig, manager: &Manager) -> Option<String> {
    let door = file.doors.ami.clone().unwrap_or_default();
    let address = manager.address?;
    let is_closed = hub_addresses::is_shared(file, address.ip())
        && !door.any_bindaddr
        && door.listen.is_none()
        && manager.users.iter().any(ManagerUser::admits_other_machines);
    is_closed.then(|| {
        format!(
            "other machines do not reach AMI here, also while this server is active, although manager.conf has {address}: set up its firewall, \
             set `ami: {{anyBindaddr: true}}` below `doors` in the sidecar's file, and run systemctl reload pbx-ha-sidecar. \
             If none needs AMI, write bindaddr = 127.0.0.1"
        )
    })
}

/// What to say of a `listen` at which machines reach AMI that manager.conf shuts out. `pbxctl init` wrote such lines up to 0.5.0.
///
/// `is_in_network_of(own, other)` says whether `other` is in the network of this server's address `own`.
fn too_wide(
    file: &SidecarConfig,
    of_manager: Option<SocketAddr>,
    is_in_network_of: impl Fn(IpAddr, IpAddr) -> bool,
) -> Option<String> {
    let door = file.doors.ami.as_ref()?;
    let listen = door.listen.filter(|it| !it.ip().is_loopback())?;
    let covers = |address: &SocketAddr| {
        let (own, ip) = (listen.ip(), address.ip());
        let is_any = ip.is_unspecified() && (ip.is_ipv6() || own.is_ipv4());
        address.port() == listen.port() && (is_any || ip == own || is_in_network_of(own, ip))
    };
    let fact = match of_manager {
        Some(address) if covers(&address) => return None,
        Some(address) => format!("has {address}"),
        // No user of manager.conf gets in, and the listener is for those of this file.
        None if door.users_file.is_some() => return None,
        None => "does not enable it".into(),
    };
    let is_whole_line = *door
        == AmiDoor {
            listen: door.listen,
            ..AmiDoor::default()
        };
    let line = if is_whole_line {
        format!("the line `ami: {{listen: \"{listen}\"}}`")
    } else {
        format!("`listen: \"{listen}\"` of doors.ami")
    };
    let is_shared = of_manager.is_some_and(|it| hub_addresses::is_shared(file, it.ip()));
    let instead = if is_shared && !door.any_bindaddr {
        ". For clients on other machines, set doors.ami.anyBindaddr: true in its place"
    } else {
        ""
    };
    Some(format!(
        "AMI is open at {listen}, although manager.conf {fact}: remove {line} from the sidecar's file, and run systemctl reload pbx-ha-sidecar{instead}"
    ))
}

fn is_in_network_of(own: IpAddr, other: IpAddr) -> bool {
    let ip_of = |address: Option<SockaddrStorage>| {
        let v4 = address?.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or(address?.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let mut masks = all
        .filter(|it| ip_of(it.address) == Some(own))
        .filter_map(|it| ip_of(it.netmask));
    masks.any(|mask| match (own, other, mask) {
        (IpAddr::V4(own), IpAddr::V4(other), IpAddr::V4(mask)) => own & mask == other & mask,
        (IpAddr::V6(own), IpAddr::V6(other), IpAddr::V6(mask)) => own & mask == other & mask,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(ami: &str, of_manager: &str) -> Option<String> {
        let text = format!(
            "{{cluster: a, nodes: [], heartbeat: {{keyFile: /key}}, asterisk: {{managedDir: /etc/asterisk}}, doors: {{ami: {ami}}}}}"
        );
        let in_lan = |ip: IpAddr| ip.to_string().starts_with("192.0.2.");
        too_wide(
            &serde_yaml::from_str(&text).unwrap(),
            of_manager.parse().ok(),
            |own, other| in_lan(own) && in_lan(other),
        )
    }

    #[test]
    fn listen_is_named_if_it_admits_more_than_manager_conf() {
        for (listen, of_manager, is_wider) in [
            ("0.0.0.0:5038", "127.0.0.1:5038", true),
            ("0.0.0.0:5038", "192.0.2.11:5038", true),
            ("0.0.0.0:5038", "disabled", true),
            ("0.0.0.0:5038", "0.0.0.0:5040", true),
            ("[::]:5038", "0.0.0.0:5038", true),
            ("192.0.2.12:5038", "198.51.100.11:5038", true),
            ("192.0.2.12:5038", "192.0.2.11:5038", false),
            ("192.0.2.12:5038", "0.0.0.0:5038", false),
            ("0.0.0.0:5038", "[::]:5038", false),
            ("127.0.0.1:5038", "disabled", false),
        ] {
            let said = message(&format!("{{listen: '{listen}'}}"), of_manager);
            let line = format!("remove the line `ami: {{listen: \"{listen}\"}}`");
            let names_line = said.map(|it| it.contains(&line));
            assert_eq!(
                names_line,
                is_wider.then_some(true),
                "{listen} {of_manager}"
            );
        }
        let with_users = "{listen: '0.0.0.0:5038', usersFile: /users}";
        assert_eq!(message(with_users, "disabled"), None);
        let said = message(with_users, "127.0.0.1:5038").unwrap();
        assert!(said.contains("remove `listen: "), "{said}");
    }

    #[test]
    fn network_is_that_of_the_interface() {
        let is_in = |other: &str| is_in_network_of([127, 0, 0, 1].into(), other.parse().unwrap());
        assert!(is_in("127.9.9.9") && !is_in("192.0.2.1") && !is_in("::1"));
    }
}
