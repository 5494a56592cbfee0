//! The account for replication, and which other accounts are copied.

use anyhow::{Result, ensure};

use super::connection::{Connection, quoted};
use super::files::{self, SETTINGS};

pub const ACCOUNT: &str = "pbx_ha";
/// A condition on the rows of [`ACCOUNT_TABLES`].
pub const COPIED_ACCOUNTS: &str = "User <> 'pbx_ha' AND NOT (Host = 'localhost' AND User IN ('root', 'mysql', 'mariadb.sys', 'debian-sys-maint'))";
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

/// Each server makes the account for itself, since it must be there before anything is copied.
pub fn make(own: &mut Connection) -> Result<()> {
    let password = password()?;
    let hosts: Vec<_> = files::servers()?.iter().map(ToString::to_string).collect();
    for host in &hosts {
        own.run_all(&[
            &format!("CREATE OR REPLACE USER {ACCOUNT}@'{host}' IDENTIFIED BY '{password}' REQUIRE SSL"),
            &format!("GRANT REPLICATION SLAVE, BINLOG MONITOR, SELECT, SHOW VIEW, TRIGGER, EVENT, INSERT ON *.* TO {ACCOUNT}@'{host}'"),
        ])?;
    }
    drop_except(own, &hosts)
}

pub fn drop_except(own: &mut Connection, kept: &[String]) -> Result<()> {
    let hosts: Vec<String> = own.rows(&format!(
        "SELECT Host FROM mysql.global_priv WHERE User = '{ACCOUNT}'"
    ))?;
    let mut others = hosts.iter().filter(|it| !kept.contains(it));
    others.try_for_each(|host| own.run(&format!("DROP USER {ACCOUNT}@{}", quoted(host))))
}
