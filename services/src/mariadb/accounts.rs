//! The account for replication and for dumps, and which other accounts are copied.

use std::fs::File;
use std::io::Read as _;

use anyhow::{Result, ensure};

use super::connection::{Connection, hex, quoted};
use super::files::{self, SETTINGS};

pub const ACCOUNT: &str = "pbx_ha";
/// The accounts of an import.
pub const TABLES_ACCOUNT: &str = "pbx_ha_tables";
pub const DEFINITIONS_ACCOUNT: &str = "pbx_ha_definitions";
/// Without `EXECUTE` and `FILE`, so that a view makes it run no function and read no file. `CONNECTION ADMIN` exempts it from `init_connect`, like root.
const PRIVILEGES: &str = "REPLICATION SLAVE, BINLOG MONITOR, SELECT, SHOW VIEW, TRIGGER, EVENT, INSERT, CONNECTION ADMIN";
/// A condition on the rows of [`ACCOUNT_TABLES`].
pub const COPIED_ACCOUNTS: &str = "User <> 'pbx_ha' AND NOT (Host = 'localhost' AND User IN ('root', 'mysql', 'mariadb.sys', 'debian-sys-maint', 'pbx_ha_tables', 'pbx_ha_definitions'))";
pub const ACCOUNT_TABLES: [&str; 7] = [
    "global_priv",
    "db",
    "tables_priv",
    "columns_priv",
    "procs_priv",
    "proxies_priv",
    "roles_mapping",
];

pub fn is_password(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|it| it.is_ascii_hexdigit())
}

/// It needs no escaping.
pub fn password() -> Result<String> {
    let password = files::setting("password")?;
    ensure!(
        is_password(&password),
        "{SETTINGS}/password must hold 32 hexadecimal digits: copy it from another server"
    );
    Ok(password)
}

/// 32 hexadecimal digits that nobody can guess.
pub fn random() -> Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(hex(bytes))
}

/// Lets [`ACCOUNT`] log in by the socket, and returns its password. Each use does so, since a server that 0.4.0 has set up lacks that.
pub fn admit_locally(socket: &str) -> Result<String> {
    let password = password()?;
    Connection::at(socket, None)?.run(&format!(
        "GRANT {PRIVILEGES} ON *.* TO {ACCOUNT}@localhost IDENTIFIED BY '{password}'"
    ))?;
    Ok(password)
}

/// A connection of [`ACCOUNT`] by the socket, for all that opens other accounts' tables.
pub fn connect_locally(socket: &str) -> Result<Connection> {
    Connection::of_account(socket, ACCOUNT, &admit_locally(socket)?)
}

/// Each server makes the account for itself, since it must be there before anything is copied.
pub fn make(own: &mut Connection) -> Result<()> {
    let password = password()?;
    let hosts: Vec<_> = files::servers()?.iter().map(ToString::to_string).collect();
    for host in &hosts {
        own.run_all(&[
            &format!(
                "CREATE OR REPLACE USER {ACCOUNT}@'{host}' IDENTIFIED BY '{password}' REQUIRE SSL"
            ),
            &format!("GRANT {PRIVILEGES} ON *.* TO {ACCOUNT}@'{host}'"),
        ])?;
    }
    drop_except(own, &hosts)
}

pub fn drop_except(own: &mut Connection, kept: &[String]) -> Result<()> {
    own.run(&format!(
        "DROP USER IF EXISTS {TABLES_ACCOUNT}@localhost, {DEFINITIONS_ACCOUNT}@localhost"
    ))?;
    let hosts: Vec<String> = own.rows(&format!(
        "SELECT Host FROM mysql.global_priv WHERE User = '{ACCOUNT}'"
    ))?;
    let mut others = hosts.iter().filter(|it| !kept.contains(it));
    others.try_for_each(|host| own.run(&format!("DROP USER {ACCOUNT}@{}", quoted(host))))
}
