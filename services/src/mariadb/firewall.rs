//! Admits only the cluster's servers to the address that `init` and `join` add to MariaDB's own.
//!
//! The package's drop-ins load the rules before MariaDB starts, and whenever the unit `nftables` has flushed them. `check` mends any other flush,
//! and follows the owner's settings.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context, Result};

use super::files::{self, setting};
use super::settings::{self, Listened};
use crate::system::{self, PRIVATE, command, input, output_of, text_of};

/// The drop-ins name it. It exists only while MariaDB has an added address.
const RULES: &str = "/etc/mysql/pbx-ha/firewall.nft";
const TABLE: &str = "pbx_ha_mariadb";

fn family(ip: IpAddr) -> &'static str {
    if ip.is_ipv4() { "ip" } else { "ip6" }
}

/// What matches the packets to an entry of `bind_address`; `None` for a host's name.
fn destination(entry: &str) -> Option<String> {
    Some(match entry.parse::<IpAddr>() {
        Err(_) if entry == "*" => "meta l4proto tcp".into(),
        Err(_) => return None,
        Ok(IpAddr::V4(ip)) if ip.is_unspecified() => "meta nfproto ipv4".into(),
        Ok(ip) if ip.is_unspecified() => "meta nfproto ipv6".into(),
        Ok(ip) => format!("{} daddr {ip}", family(ip)),
    })
}

/// Replaces the table in one transaction. `None` if there is nothing to close.
fn rules(listened: &Listened<'_>, port: u16, servers: &[IpAddr]) -> Option<String> {
    let to = |entries: &[&str], verdict: &str| -> Vec<_> {
        let matches = entries.iter().filter_map(|it| destination(it));
        matches.map(|it| format!("{it} {verdict}")).collect()
    };
    let closed = Some(to(&listened.added, &format!("tcp dport {port} drop")));
    let from_server = |ip: &IpAddr| format!("{} saddr {ip} accept", family(*ip));
    let lines = [
        servers.iter().map(from_server).collect(),
        to(&listened.of_owner, "accept"),
        closed.filter(|it| !it.is_empty())?,
    ];
    Some(format!(
        "# Written by pbx-ha, which undoes any edit.
add table inet {TABLE}
delete table inet {TABLE}
table inet {TABLE} {{
    chain input {{
        type filter hook input priority filter; policy accept;
        iifname \"lo\" accept
        {}
    }}
}}
",
        lines.concat().join("\n        ")
    ))
}

/// Closes to all but the servers each address that MariaDB's own settings do not open. Returns whether there is one.
pub fn update() -> Result<bool> {
    let defaults = text_of(&["my_print_defaults", "--mysqld"])?;
    let (listened, port) = (settings::listened(&defaults), setting("port")?.parse()?);
    let Some(wanted) = rules(&listened, port, &files::servers()?) else {
        return remove().map(|()| false);
    };
    let is_loaded = || {
        let listed = text_of(&["nft", "list", "table", "inet", TABLE]);
        listed.is_ok_and(|it| it.contains(" drop"))
    };
    let is_stored = fs::read_to_string(RULES).is_ok_and(|it| it == wanted);
    if is_stored && is_loaded() {
        return Ok(true);
    }
    // Before they are stored: rules that cannot be loaded would keep MariaDB from starting.
    output_of(
        command("nft")
            .args(["--file", "-"])
            .stdin(input(wanted.as_bytes())?),
    )
    .context(
        "cannot close MariaDB to machines other than the servers: see that nftables works here",
    )?;
    if !is_stored {
        system::put(RULES, PRIVATE, wanted.as_bytes())?;
    }
    Ok(true)
}

pub fn remove() -> Result<()> {
    if !system::exists(RULES) {
        return Ok(());
    }
    system::remove(RULES)?;
    let removal = format!("add table inet {TABLE}; delete table inet {TABLE}");
    text_of(&["nft", &removal]).map(drop)
}
