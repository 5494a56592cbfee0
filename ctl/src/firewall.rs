//! The ports that a server's firewall has to admit, and those that its peers find blocked.

use pbx_crds::report::{BlockedPort, Problem};
#[cfg(target_os = "linux")]
use pbx_crds::{
    names::HEARTBEAT_PORT,
    service::Protocol,
    sidecar_config::{FencedPorts, SidecarConfig},
};

use crate::cluster::Cluster;

#[cfg(target_os = "linux")]
const MARIADB_PORT: u16 = 3306;

/// Lines with the commands for ufw and firewalld. `of_asterisk` are the ports for phones and trunks, and `offered` those of manager.conf and http.conf.
#[cfg(target_os = "linux")]
pub fn commands(
    file: &SidecarConfig,
    of_asterisk: &[FencedPorts],
    offered: &[std::net::SocketAddr],
) -> String {
    let one = |protocol, port| FencedPorts {
        protocol,
        port,
        end_port: None,
    };
    let own = file
        .nodes
        .iter()
        .find(|it| Some(&it.name) == file.node.as_ref());
    let heartbeat = own.and_then(|it| it.address.or(it.addresses.first().map(|link| link.address)));
    let heartbeat = heartbeat.map_or(HEARTBEAT_PORT, |it| it.port());
    let mut between = vec![one(Protocol::Udp, heartbeat), one(Protocol::Tcp, heartbeat)];
    if file.services.iter().any(|it| it.name == "mariadb") {
        between.push(one(Protocol::Tcp, MARIADB_PORT));
    }
    let webrtc = file
        .doors
        .webrtc
        .iter()
        .flat_map(|it| [it.listen, it.tls_listen])
        .flatten();
    let mut for_phones = of_asterisk.to_vec();
    // After a recovery, phones with a connection send their requests to the relay.
    if file.calls.recover && of_asterisk.iter().any(|it| it.protocol == Protocol::Tcp) {
        for_phones.push(one(Protocol::Tcp, pbx_fence_requests::RELAY_PORT));
    }
    for_phones.extend(webrtc.map(|it| one(Protocol::Tcp, it.port())));
    let ami = file
        .doors
        .ami
        .iter()
        .flat_map(|it| [it.listen, it.tls_listen])
        .flatten();
    let for_ami = ami
        .filter(|it| !it.ip().is_loopback())
        .map(|it| one(Protocol::Tcp, it.port()));
    let ari_listeners = file
        .doors
        .ari
        .iter()
        .flat_map(|it| [it.listen, it.tls_listen])
        .flatten();
    let for_programs = ari_listeners
        .filter(|it| !it.ip().is_loopback())
        .map(|it| one(Protocol::Tcp, it.port()));
    let has_gui = file.services.iter().any(|it| it.name == "gui");
    let for_gui = [80, 443]
        .into_iter()
        .filter(|_| has_gui)
        .map(|it| one(Protocol::Tcp, it));
    let groups = [
        ("between the servers", between),
        ("for phones and trunks", for_phones),
        ("for the GUI", for_gui.collect()),
        ("if AMI has clients on other machines", for_ami.collect()),
        ("for ARI's programs", for_programs.collect()),
        (
            "for your clients of manager.conf and http.conf",
            offered
                .iter()
                .map(|it| one(Protocol::Tcp, it.port()))
                .collect(),
        ),
    ];
    let lines = groups
        .iter()
        .filter(|(_, ports)| !ports.is_empty())
        .map(|(purpose, ports)| {
            let mut ports: Vec<_> = ports.iter().map(FencedPorts::to_firewalld).collect();
            ports.dedup();
            let each =
                |command: fn(&String) -> String| ports.iter().map(command).collect::<Vec<_>>();
            format!(
                "{purpose}:\n  {}\n  firewall-cmd --permanent {} && firewall-cmd --reload",
                each(|port| format!("ufw allow {}", port.replace('-', ":"))).join(" && "),
                each(|port| format!("--add-port={port}")).join(" ")
            )
        });
    lines.collect::<Vec<_>>().join("\n")
}

/// Has `node` probe its peers now; empty if it cannot be asked.
pub fn blocked_for(cluster: &Cluster, node: &str) -> Vec<BlockedPort> {
    let Cluster::Servers(_) = cluster else {
        return Vec::new();
    };
    let found = cluster
        .authorized(node)
        .and_then(|it| it.json("/v1/blocked-ports"));
    found.unwrap_or_default()
}

/// The problem of ports that are open on `active`, and blocked on `successor`.
pub fn problem_of_move(cluster: &Cluster, active: &str, successor: &str) -> Option<Problem> {
    let by_active = blocked_for(cluster, active);
    by_active.iter().find(|it| it.node == successor)?;
    BlockedPort::problem(
        (active, &by_active),
        (successor, &blocked_for(cluster, successor)),
    )
}
