//! Admits only the cluster's servers to the address that `init` and `join` add to MariaDB's own.
//!
//! The package's drop-ins load the rules before MariaDB starts, and whenever the unit `nftables` has flushed them. `check` mends any other flush,
//! and follows the owner's settings.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context, Result};

use super::files::{self, setting};
use super::settings;
use crate::system::{self, PRIVATE, command, input, output_of, text_of};

/// The drop-ins name it. It exists only while MariaDB has an added address.
const RULES: &str = "/etc/mysql/pbx-ha/firewall.nft";
const TABLE: &str = "pbx_ha_mariadb";

/// Replaces the table in one transaction.
fn rules(own: IpAddr, port: u16, servers: &[IpAddr]) -> String {
    let family = if own.is_ipv4() { "ip" } else { "ip6" };
    let of_family = servers.iter().filter(|it| it.is_ipv4() == own.is_ipv4());
    let admitted: Vec<_> = of_family.map(ToString::to_string).collect();
    format!(
        "# Written by pbx-ha, which undoes any edit.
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

/// Closes the server's address to all but the servers, unless MariaDB's own settings open it. Returns whether it is closed.
pub fn update() -> Result<bool> {
    let own = setting("address")?.parse()?;
    if settings::listens_by_itself(&text_of(&["my_print_defaults", "--mysqld"])?, own) {
        return remove().map(|()| false);
    }
    let wanted = rules(own, setting("port")?.parse()?, &files::servers()?);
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
