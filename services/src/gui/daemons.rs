//! FreePBX's daemons under pm2. The unit starts them on the active, but the GUI and `fwconsole` start pm2 too, outside of it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use anyhow::Result;

use super::user;
use crate::system::{self, say};

pub const UNIT: &str = "pbx-ha-fwconsole.service";
/// The unit's script writes the start hooks that have failed into it.
const FAILURES: &str = "/run/pbx-ha-fwconsole/failures";

/// Ends each pm2 of the user `asterisk` that is outside the unit. It takes its daemons along.
pub fn end_strays() -> Result<()> {
    let account = user::account()?;
    for pid in system::names_in("/proc")
        .iter()
        .filter(|it| it.parse::<u32>().is_ok())
    {
        let read = |name| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
        let is_stray = fs::metadata(format!("/proc/{pid}")).is_ok_and(|it| it.uid() == account.uid)
            && read("comm").starts_with("PM2 v")
            && !read("cgroup").contains(UNIT);
        if is_stray {
            say("pm2 ran on this standby, and is ended");
            // As that user, in case the number is another process's by now.
            let _ = system::output_of(user::command("kill").arg(pid));
        }
    }
    Ok(())
}

pub fn warning() -> Option<String> {
    let failures = user::read_text(FAILURES).ok().filter(|it| !it.is_empty())?;
    let shown: String = failures
        .trim()
        .replace('\n', "; ")
        .chars()
        .take(500)
        .collect();
    Some(format!(
        "a start hook of FreePBX has failed, perhaps since it needs root, or since the web root was not whole yet. Try systemctl restart {UNIT}: {shown}"
    ))
}
