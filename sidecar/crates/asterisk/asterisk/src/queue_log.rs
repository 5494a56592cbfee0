//! Pauses a standby's `queue_log` while queue members are replayed there: `app_queue` logs each action on a member, and the active has logged it already.
//!
//! The log is paused for each replay, and not for as long as the node stands by: a reload at the promotion would race with the first call.
//! The price is a line `CONFIGRELOAD` in the standby's file after each replay.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pbx_asterisk_config::QueueLogSettings;
use pbx_crds::error_chain::chain;
use pbx_support::fs;

use crate::ami_client::{Ami, AmiError};
use crate::{BuiltConfig, RELOAD_ACTION_TIMEOUT};

/// For `logger reload FILE`. Asterisk reads the first section of a name, so the user's `[logfiles]` stay.
const PAUSED_LOGGER: &str = "[general]\nqueue_log = no\n#tryinclude logger.conf\n";
/// Asterisk ignores `queue_log = no` for a database, but skips a mapping whose driver does not exist.
const PAUSED_MAPPING: &str = "queue_log => paused-by-pbx-ha,none\n";

/// Why `queue_log` could not be paused or resumed.
#[derive(Debug, thiserror::Error)]
enum QueueLogError {
    #[error("cannot reload Asterisk's queue_log")]
    Ami(#[from] AmiError),
    #[error("cannot write into asterisk.configDir: free some space there")]
    Write(#[from] io::Error),
}

/// The `queue_log` of this node's Asterisk.
#[derive(Debug)]
pub struct QueueLog {
    config_dir: PathBuf,
    /// By the target of the link `config_dir`.
    settings: Option<(PathBuf, QueueLogSettings)>,
    /// The outputs that were paused here.
    paused: Outputs,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Outputs {
    file: bool,
    realtime: bool,
}

impl QueueLog {
    /// `out_dir` is `asterisk.configDir` of the sidecar's file.
    pub fn new(out_dir: &Path) -> Self {
        Self::at(pbx_asterisk_config::config_dir_of(out_dir))
    }

    fn at(config_dir: PathBuf) -> Self {
        Self {
            config_dir,
            settings: None,
            paused: Outputs::default(),
        }
    }

    /// The settings that Asterisk reads now; none before it has a configuration.
    pub fn settings(&mut self) -> Option<&QueueLogSettings> {
        let target = fs::read_link(&self.config_dir).ok()?;
        if self.settings.as_ref().is_none_or(|(of, _)| *of != target) {
            self.settings = Some((target, QueueLogSettings::read(&self.config_dir).ok()?));
        }
        self.settings.as_ref().map(|(_, settings)| settings)
    }

    /// Call this before each replayed action, and [`Self::resume`] after the last. On a node that serves it resumes the log instead.
    pub async fn pause(&mut self, ami: &Ami) {
        if !pbx_asterisk_config::is_linked_to_standby(&self.config_dir) {
            self.resume(ami).await;
        } else if let Err(error) = self.try_pause(ami).await {
            tracing::warn!(error = %chain(&error), "replayed queue members may appear in this standby's queue_log");
        }
    }

    /// Ends a pause, if there is one. After an error the next call tries again, and so does the promotion.
    pub async fn resume(&mut self, ami: &Ami) {
        if let Err(error) = self.try_resume(ami).await {
            tracing::warn!(error = %chain(&error), "queue_log stays paused for now");
        }
    }

    async fn try_pause(&mut self, ami: &Ami) -> Result<(), QueueLogError> {
        if self.paused != Outputs::default() {
            return Ok(());
        }
        let outputs = self.settings().map(|settings| Outputs {
            file: settings.has_file,
            realtime: settings.is_realtime,
        });
        let Some(outputs) = outputs.filter(|outputs| *outputs != Outputs::default()) else {
            return Ok(());
        };
        fs::write(
            pbx_asterisk_config::pause_file(&self.config_dir),
            PAUSED_MAPPING,
        )?;
        self.paused = outputs;
        if outputs.realtime {
            ami.reload_modules(&["extconfig"]).await?;
        }
        if outputs.file {
            let logger = self.config_dir.with_file_name("logger-pause.conf");
            fs::write(&logger, PAUSED_LOGGER)?;
            let command = format!(
                "logger reload {}",
                pbx_syntax::cli_word(&logger.to_string_lossy())
            );
            ami.command(&command).await?;
        }
        Ok(())
    }

    async fn try_resume(&mut self, ami: &Ami) -> Result<(), QueueLogError> {
        if self.paused == Outputs::default() {
            return Ok(());
        }
        // The file stays until Asterisk logs again, for `resume_queue_log`.
        let pause_file = pbx_asterisk_config::pause_file(&self.config_dir);
        fs::write(&pause_file, "")?;
        // The mapping comes first: the logger asks the database for its columns.
        if self.paused.realtime {
            ami.reload_modules(&["extconfig"]).await?;
        }
        if self.paused.file {
            ami.command("logger reload").await?;
        }
        self.paused = Outputs::default();
        match fs::remove_file(pause_file) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

impl BuiltConfig {
    /// The `queue_log` of the Asterisk that reads this configuration.
    pub fn queue_log(&self) -> QueueLog {
        QueueLog::at(self.snapshot.config_dir.clone())
    }

    /// At a promotion: ends a pause that is under way, or that an error or the sidecar's exit has left behind.
    pub async fn resume_queue_log(self) {
        if !pbx_asterisk_config::pause_file(&self.snapshot.config_dir).exists() {
            return;
        }
        let mut queue_log = self.queue_log();
        queue_log.paused = Outputs {
            file: true,
            realtime: true,
        };
        let resume = async {
            let ami = self.connect_without_events(RELOAD_ACTION_TIMEOUT).await?;
            queue_log.try_resume(&ami).await
        };
        if let Err(error) = resume.await {
            tracing::error!(error = %chain(&error), "queue_log may still be paused: reload Asterisk by hand");
        }
    }
}
