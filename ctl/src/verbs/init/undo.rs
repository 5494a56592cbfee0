//! Takes back an `init` that has failed after it began to stop things, so that the server has its former PBX again.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};

use super::plan::Plan;
use super::{services, units};
use crate::cluster::server::DEFAULT_FILE;
use crate::program::output_of;
use crate::terminal;

/// The units that start an Asterisk without pbx-ha. One of a GUI comes first: it starts the GUI's daemons too.
const STARTERS: [&str; 3] = ["freepbx.service", "issabelpbx.service", units::PLAIN];

/// How Asterisk was run before.
pub struct Before {
    /// [`units::PLAIN`] was started at each boot.
    was_enabled: bool,
    /// The unit that starts Asterisk again, if it ran.
    starter: Option<&'static str>,
}

impl Before {
    pub fn note() -> Self {
        let property = |unit, name: &str| {
            let value = output_of(&[
                "systemctl",
                "show",
                "--value",
                &format!("--property={name}"),
                unit,
            ]);
            value.unwrap_or_default().trim().to_owned()
        };
        let active = STARTERS.into_iter().find(|it| units::is_active(it));
        let by_hand = || {
            STARTERS
                .into_iter()
                .find(|it| units::is_console_open() && property(it, "LoadState") == "loaded")
        };
        // Debian's Asterisk has a script in /etc/init.d, whose unit is only `generated`.
        let was_enabled = output_of(&["systemctl", "is-enabled", units::PLAIN]).is_ok();
        Self {
            was_enabled,
            starter: active.or_else(by_hand),
        }
    }

    /// Returns `cause`, with what the server has now.
    pub fn restore(
        &self,
        plan: &Plan,
        join_files: &[String],
        cause: &anyhow::Error,
    ) -> anyhow::Error {
        terminal::note("A step has failed, so this server is put back as it was.");
        for unit in [units::ASTERISK, units::SIDECAR, units::SERVICES] {
            output_of(&["systemctl", "disable", "--now", unit]).ok();
        }
        let accepted = pbx_crds::shared_settings::accepted_copy_of(Path::new(DEFAULT_FILE));
        for file in join_files
            .iter()
            .map(Path::new)
            .chain([Path::new(DEFAULT_FILE), &accepted])
        {
            std::fs::remove_file(file).ok();
        }
        let steps = services::leave(plan)
            .into_iter()
            .chain([self.start_asterisk()]);
        let failures: Vec<_> = steps
            .filter_map(Result::err)
            .map(|it| format!("{it:#}"))
            .collect();
        let state = match (self.starter, &failures[..]) {
            (Some(unit), []) => format!("The former PBX runs again, by {unit}"),
            (None, []) => "pbx-ha does not run here, and neither does Asterisk".into(),
            _ => format!("Not all could be undone: {}", failures.join("; ")),
        };
        anyhow!("{cause:#}\n{state}. Remove the cause, and run this command again")
    }

    fn start_asterisk(&self) -> Result<()> {
        units::recall_plain_asterisk()?;
        if self.was_enabled {
            output_of(&["systemctl", "enable", units::PLAIN])?;
        }
        let Some(unit) = self.starter else {
            return Ok(());
        };
        output_of(&["systemctl", "restart", unit])?;
        ensure!(
            units::wait_for(units::STOP_TIMEOUT, units::is_console_open),
            "Asterisk does not start: see journalctl -u {unit}"
        );
        Ok(())
    }
}
