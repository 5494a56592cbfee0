//! What `init` and `join` need of a server. Changes nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::connection::{Connection, SYSTEM_DATABASES};
use super::files::{self, CNF, SETTINGS};
use super::settings;
use crate::system::{self, systemctl, text_of, warn};

const PROGRAMS: [&str; 8] = [
    "mariadb",
    "mariadb-install-db",
    "my_print_defaults",
    "openssl",
    "setpriv",
    "systemctl",
    "ip",
    "nft",
];
const OLDEST: (u32, u32) = (10, 11);

fn is_supported(version: &str) -> bool {
    let mut numbers = version.split('.').map(|it| it.parse().unwrap_or(0));
    version.contains("MariaDB") && numbers.next().zip(numbers.next()) >= Some(OLDEST)
}

pub fn check_server() -> Result<Connection> {
    if let Some(program) = PROGRAMS.into_iter().find(|it| !system::is_installed(it)) {
        bail!(
            "{program} is missing. Install mariadb-server, mariadb-client, openssl, util-linux, iproute2 and nftables"
        );
    }
    let folder = Path::new(CNF).parent().context("the file is in a folder")?;
    ensure!(
        folder.is_dir(),
        "{} is missing: this needs MariaDB as Debian packages it",
        folder.display()
    );
    let mut own = Connection::open().map_err(|error| {
        if error.to_string().contains("Access denied") {
            anyhow!(
                "root cannot log in to MariaDB without a password. Allow both ways: \
                 ALTER USER root@localhost IDENTIFIED VIA unix_socket OR mysql_native_password USING PASSWORD('your password')"
            )
        } else {
            error
        }
    })?;
    let version: String = own.row("SELECT VERSION()")?;
    ensure!(
        is_supported(&version),
        "this needs MariaDB 10.11 or later, and the server is {version}"
    );
    ensure!(
        systemctl(&["is-active", "mariadb.service"]).is_ok(),
        "MariaDB does not run as mariadb.service. Stop it, and run systemctl start mariadb"
    );
    if let Some(replication) = own.status()?.replication.filter(|_| !files::is_set_up()) {
        bail!(
            "MariaDB already follows {}. End that with STOP SLAVE; RESET SLAVE ALL",
            replication.source
        );
    }
    let galera: Vec<(String, String)> = own.rows("SHOW VARIABLES LIKE 'wsrep_on'")?;
    ensure!(
        galera.iter().all(|(_, value)| value != "ON"),
        "MariaDB is part of a Galera cluster. Switch wsrep_on off"
    );
    let defaults = text_of(&["my_print_defaults", "--mysqld"])?;
    let filters = settings::filters(&defaults);
    ensure!(
        filters.is_empty(),
        "MariaDB's settings keep changes from being replicated. Remove {}",
        filters.join(" ")
    );
    if let Some(path) = settings::other_certificate(&defaults) {
        warn(&format!(
            "MariaDB shows pbx-ha's certificate instead of {path}. Clients that verify it need {SETTINGS}/certificate.pem"
        ));
    }
    warn_of_content(&mut own)?;
    Ok(own)
}

fn warn_of_content(own: &mut Connection) -> Result<()> {
    let writers: Vec<String> = own.rows(
        "SELECT grantee FROM information_schema.user_privileges WHERE privilege_type = 'READ_ONLY ADMIN'
            AND grantee NOT IN ('''root''@''localhost''', '''mysql''@''localhost''')
        UNION SELECT QUOTE(User) FROM mysql.global_priv WHERE JSON_VALUE(Priv, '$.is_role') AND JSON_VALUE(Priv, '$.access') & (1 << 33)",
    )?;
    if !writers.is_empty() {
        warn(&format!(
            "{} can write to a standby's database, which is then copied afresh. For each, run REVOKE READ_ONLY ADMIN ON *.* FROM it",
            writers.join(", ")
        ));
    }
    let tables: Vec<String> = own.rows(&format!(
        "SELECT CONCAT(table_schema, '.', table_name) FROM information_schema.tables WHERE engine <> 'InnoDB' AND table_schema NOT IN ({SYSTEM_DATABASES})"
    ))?;
    if !tables.is_empty() {
        warn(&format!(
            "{}: not InnoDB, so a power cut can damage them, and a copy made during writes can be wrong. For each, run ALTER TABLE it ENGINE=InnoDB",
            tables.join(", ")
        ));
    }
    Ok(())
}

pub fn parse_address(text: &str) -> Result<IpAddr> {
    text.parse()
        .map_err(|_| anyhow!("'{text}' is not an IP address"))
}

pub fn check_addresses(own: IpAddr, all: &[IpAddr]) -> Result<()> {
    let shown = all
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(" ");
    let found = text_of(&["ip", "-o", "address", "show", "to", &own.to_string()])?;
    ensure!(!found.is_empty(), "{own} is not an address of this server");
    ensure!(
        all.contains(&own),
        "{own} is not among the servers' addresses: {shown}. Run init again with it"
    );
    let ids: BTreeSet<_> = all.iter().copied().map(settings::server_id).collect();
    ensure!(ids.len() == all.len(), "an address is given twice: {shown}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        let versions = [
            "10.5.29-MariaDB-0+deb11u1",
            "10.11.19-MariaDB",
            "11.8.3-MariaDB-log",
            "12.0.2-MariaDB",
            "11.0.1",
        ];
        assert_eq!(versions.map(is_supported), [false, true, true, true, false]);
    }
}
