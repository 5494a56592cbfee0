//! Admits only the cluster's servers to the address that `init` and `join` add to MariaDB's own.
//!
//! The package's drop-ins load the rules before MariaDB starts, and whenever the unit `nftables` has flushed them. `check` mends any other flush.

use std::net::IpAddr;

use anyhow::{Context, Result};

use crate::system::{self, PRIVATE, text_of};

/// The drop-ins name it. It exists only while MariaDB has an added address.
const RULES: &str = "/etc/mysql/pbx-ha/firewall.nft";
const TABLE: &str = "pbx_ha_mariadb";

/// Replaces the table in one transaction.
fn rules(own: IpAddr, port: u16, servers: &[IpAddr]) -> String {
    let family = if own.is_ipv4() { "ip" } else { "ip6" };
    let of_family = servers.iter().filter(|it| it.is_ipv4() == own.is_ipv4());
    let admitted: Vec<_> = of_family.map(ToString::to_string).collect();
    format!(
        "# Written by pbx-ha, which replaces it at init and join.
add table inet {TABLE}
delete table inet {TABLE}
table inet {TABLE} {{
    chain input {{
        type filter hook input priority filter; policy accept;
        iifname != \"lo\" {family} daddr {own} tcp dport {port} {family} saddr != {{ {} }} drop
    }}
}}
",
        admitted.join(", ")
    )
}

pub fn set(own: IpAddr, port: u16, servers: &[IpAddr]) -> Result<()> {
    system::put(RULES, PRIVATE, rules(own, port, servers).as_bytes())?;
    // Rules that cannot be loaded would keep MariaDB from starting.
    load().or_else(|error| system::remove(RULES).and(Err(error)))
}

fn load() -> Result<()> {
    text_of(&["nft", "--file", RULES])
        .map(drop)
        .with_context(|| format!("cannot close MariaDB to machines other than the servers: see why nft --file {RULES} fails"))
}

/// Loads the rules if they are gone.
pub fn restore() -> Result<()> {
    let is_loaded = || {
        let listed = text_of(&["nft", "list", "table", "inet", TABLE]);
        listed.is_ok_and(|it| it.contains(" drop"))
    };
    if system::exists(RULES) && !is_loaded() {
        load()?;
    }
    Ok(())
}

pub fn remove() -> Result<()> {
    if !system::exists(RULES) {
        return Ok(());
    }
    system::remove(RULES)?;
    let removal = format!("add table inet {TABLE}; delete table inet {TABLE}");
    text_of(&["nft", &removal]).map(drop)
}
