//! MariaDB switches off each event that is made or altered by replication, and forgets whether it was on.

use anyhow::Result;

use super::client::Session;
use super::connection::{Connection, hex, quoted};

/// Switches those events on, for a server that leads.
pub fn enable_new(own: &mut Connection) -> Result<()> {
    settle(own, |_| true)
}

/// A follower's scheduler is off, so its events can be on or off like the source's, ready for a takeover.
pub fn copy_states(own: &mut Connection, source: &mut Session) -> Result<()> {
    let enabled = source.rows(
        "SELECT CONCAT(HEX(db), '.', HEX(name)) FROM mysql.event WHERE status <> 'DISABLED'",
    )?;
    settle(own, |key| enabled.contains(key))
}

fn settle(own: &mut Connection, is_enabled: impl Fn(&String) -> bool) -> Result<()> {
    let new: Vec<(String, String, String)> =
        own.rows("SELECT definer, db, name FROM mysql.event WHERE status = 'SLAVESIDE_DISABLED'")?;
    for (definer, database, name) in new {
        // Without its definer, the event would run as root from now on.
        let (user, host) = definer.rsplit_once('@').unwrap_or((&definer, ""));
        let key = format!("{}.{}", hex(&database), hex(&name));
        let state = if is_enabled(&key) {
            "ENABLE"
        } else {
            "DISABLE"
        };
        let [user, host, database, name] = [user, host, &database, &name].map(quoted);
        own.run(&format!(
            "ALTER DEFINER = {user}@{host} EVENT {database}.{name} {state}"
        ))?;
    }
    Ok(())
}
