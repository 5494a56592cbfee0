//! Brings a server that release 0.3.0 has set up to today's state. Only `init` and `join` write MariaDB's settings, so what those lack is set at run time.

use std::fs;

use anyhow::Result;

use crate::gui::settings::{FREEPBX, Gui, Settings};
use crate::gui::{SET_UP, fwconsole, mark_set_up};
use crate::mariadb::connection::{Connection, MAX_PACKET_BYTES};

/// Lets MariaDB purge its binary logs while no standby is connected.
pub fn allow_purge(own: &mut Connection) -> Result<()> {
    let needed: Vec<(String, u64)> =
        own.rows("SHOW GLOBAL VARIABLES LIKE 'slave_connections_needed_for_purge'")?;
    if needed.iter().any(|(_, count)| *count > 0) {
        own.run("SET GLOBAL slave_connections_needed_for_purge = 0")?;
    }
    Ok(())
}

/// Lets the connections that are opened from now on import rows of any size.
pub fn allow_large_rows(own: &mut Connection) -> Result<()> {
    own.run(&format!(
        "SET GLOBAL max_allowed_packet = {MAX_PACKET_BYTES}"
    ))
}

/// Format 1 of a GUI's state is an empty [`SET_UP`]. It lacks the wrapper of `fwconsole`, and has `FastAGI` on, which only a leader can change.
pub fn gui(is_leader: bool) -> Result<()> {
    let wrapped = fwconsole::install();
    if is_leader && Gui::find() == Some(FREEPBX) && fs::read(SET_UP)?.is_empty() {
        Settings::open(FREEPBX)?.switch_fastagi_off()?;
        mark_set_up()?;
    }
    wrapped
}
