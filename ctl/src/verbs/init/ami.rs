//! Who reaches AMI and HTTP after `init` and `join`: nobody who could not before. The other servers may lack the first one's firewall.

use std::net::SocketAddr;

use anyhow::Result;
use pbx_asterisk_config::{Takeover, hub_addresses};
use pbx_crds::sidecar_config::SidecarConfig;
use serde_yaml::Value;

use super::network::Interface;
use crate::cluster::server::DEFAULT_FILE;
use crate::options::Options;
use crate::program::output_of;
use crate::terminal;

/// The addresses at which other machines reach the plain Asterisk's AMI and HTTP.
pub fn offered(takeover: &Takeover) -> Vec<SocketAddr> {
    takeover.offered.addresses(takeover.manager.address)
}

/// Whether this server has a firewall. It may be all that keeps strangers from those ports, now or after an edit.
pub fn has_firewall() -> bool {
    // nft does not show the rules of the former iptables.
    let legacy =
        ["ip", "ip6"].map(|it| std::fs::read_to_string(format!("/proc/net/{it}_tables_names")));
    legacy.iter().flatten().any(|it| it.contains("filter"))
        || output_of(&["nft", "list", "ruleset"]).map_or(true, |it| filters_input(&it))
}

/// Whether a table other than the sidecar's can refuse what comes in.
fn filters_input(ruleset: &str) -> bool {
    let tables = ruleset
        .split("\ntable ")
        .filter(|it| !it.lines().next().is_some_and(|it| it.contains("pbx")));
    tables.into_iter().any(|table| {
        let has = |words: [&str; 3]| words.iter().any(|it| table.contains(it));
        has(["hook input", "hook prerouting", "hook ingress"]) && has(["drop", "reject", "REJECT"])
    })
}

/// Whether those ports open on all servers. Asks if that could let somebody in.
pub fn opens_on_all(takeover: &Takeover, own: &str, options: &Options) -> Result<bool> {
    let addresses: Vec<_> = offered(takeover).iter().map(ToString::to_string).collect();
    let is_safe = !has_firewall();
    if addresses.is_empty() {
        return Ok(is_safe);
    }
    let addresses = addresses.join(", ");
    let question = format!(
        "Only the firewall of {own} may be keeping strangers from {addresses} (AMI and HTTP). Do the other servers have the same, so that these open there too?"
    );
    let is_open = is_safe || terminal::ask(options, &question)?;
    terminal::note(&if is_open {
        format!(
            "AMI and HTTP stay at {addresses}, as manager.conf and http.conf say. Point their clients at the floating address: only the active serves browsers and ARI."
        )
    } else {
        format!(
            "AMI and HTTP stay at {addresses} on {own}. The other servers may lack its firewall, so they offer them only on loopback: \
             pbxctl status says how to open them there."
        )
    });
    Ok(is_open)
}

/// What `join` says, if the first server offers AMI to other machines at `of_manager`, and the one with `file` does not.
pub fn at_join(
    file: &SidecarConfig,
    of_manager: SocketAddr,
    interfaces: &[Interface],
) -> Option<String> {
    let (ip, door) = (of_manager.ip(), file.doors.ami.clone().unwrap_or_default());
    if file.asterisk.managed_dir.is_none() || ip.is_loopback() {
        return None;
    }
    if let Some(listen) = door.listen {
        return Some(format!(
            "AMI is at {listen} on this server, as doors.ami.listen in {DEFAULT_FILE} says: give it the firewall that the others have."
        ));
    }
    let mut in_network = interfaces.iter().filter(|it| it.is_in_network(ip));
    let setting = match in_network.next() {
        _ if hub_addresses::is_shared(file, ip) => "anyBindaddr: true".to_owned(),
        _ if interfaces.iter().any(|it| it.ip == ip) => {
            return Some(format!(
                "AMI is at {of_manager} on this server, as manager.conf says: give it the firewall that was made for that address."
            ));
        }
        Some(own) => format!("listen: \"{}\"", SocketAddr::new(own.ip, of_manager.port())),
        None => {
            return Some(format!(
                "AMI is only on loopback here, also while this server is active: it has no address in the network of {ip}."
            ));
        }
    };
    Some(format!(
        "AMI is only on loopback here, also while this server is active. To open it to other machines, first set up this server's firewall. Then set \
         `ami: {{{setting}}}` below `doors` in {DEFAULT_FILE}, and run systemctl reload pbx-ha-sidecar"
    ))
}

/// Takes out of another server's sidecar file what `init` wrote to open AMI there. Up to 0.5.0 that was `listen`. With a `usersFile`, the owner wrote it.
pub fn close(file: &mut Value, keeps_any_bindaddr: bool) {
    if file["asterisk"]["managedDir"].is_null() {
        return;
    }
    let Some(doors) = file.get_mut("doors").and_then(Value::as_mapping_mut) else {
        return;
    };
    let Some(ami) = doors.get_mut("ami").and_then(Value::as_mapping_mut) else {
        return;
    };
    if !keeps_any_bindaddr {
        ami.remove("anyBindaddr");
    }
    let listen = ami.get("listen").and_then(|it| it.as_str()?.parse().ok());
    let is_open = listen.is_some_and(|it: SocketAddr| !it.ip().is_loopback());
    if is_open && !ami.contains_key("usersFile") {
        ami.remove("listen");
    }
    if ami.is_empty() {
        doors.remove("ami");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verbs::init::join_file::Manifest;

    fn interfaces() -> [Interface; 2] {
        ["192.0.2.12", "198.51.100.12"].map(|ip| Interface {
            name: "eth0".into(),
            ip: ip.parse().unwrap(),
            prefix: 24,
        })
    }

    #[test]
    fn older_join_file_opens_nothing_and_join_names_the_line_that_would() {
        let sample = include_str!("samples/0.3.0/cluster.json");
        let mut plan = serde_json::from_str::<Manifest>(sample).unwrap().plan;
        plan.vips = vec!["192.0.2.50".parse().unwrap()];
        for (of_manager, advice) in [
            ("0.0.0.0:5038", "`ami: {anyBindaddr: true}`"),
            ("192.0.2.50:5038", "`ami: {anyBindaddr: true}`"),
            ("198.51.100.11:5038", "{listen: \"198.51.100.12:5038\"}"),
            ("10.9.0.11:5038", "no address in the network of 10.9.0.11"),
        ] {
            let of_manager = of_manager.parse().unwrap();
            plan.ami_listen = Some(of_manager);
            let text = plan.sidecar_file(&plan.nodes[1], &interfaces(), false);
            let file: SidecarConfig = serde_yaml::from_str(&text.unwrap()).unwrap();
            assert_eq!(file.doors.ami, None);
            let said = at_join(&file, of_manager, &interfaces()).unwrap();
            assert!(said.contains(advice), "{said}");
        }
    }

    #[test]
    fn the_sidecars_own_table_is_no_firewall() {
        let table = |name, rule| {
            format!(
                "table inet {name} {{\n chain a {{\n type filter hook input priority 0; {rule}\n }}\n}}\n"
            )
        };
        let harmless = table("filter", "policy accept;") + &table("pbx-ha", "drop");
        assert!(!filters_input("") && !filters_input(&harmless));
        assert!(filters_input(&(harmless + &table("ufw", "policy drop;"))));
    }

    #[test]
    fn replacement_does_not_inherit_what_init_has_opened() {
        let of_owner = "{ami: {listen: '0.0.0.0:5038', usersFile: /users}}";
        for (doors, expected) in [
            ("{ami: {anyBindaddr: true}}", "{}"),
            ("{ami: {listen: '0.0.0.0:5038'}}", "{}"),
            (
                "{ami: {listen: '192.0.2.12:5038', socket: /s}}",
                "{ami: {socket: /s}}",
            ),
            (of_owner, of_owner),
        ] {
            let file = |doors| {
                let text = format!("{{asterisk: {{managedDir: /etc/asterisk}}, doors: {doors}}}");
                serde_yaml::from_str::<Value>(&text).unwrap()
            };
            let mut closed = file(doors);
            close(&mut closed, false);
            assert_eq!(closed, file(expected));
        }
    }
}
