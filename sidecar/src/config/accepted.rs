//! The accepted copy of a server's file, with which the sidecar runs. So a mistake in the file stops nothing, and a sidecar that starts again by itself
//! takes no edit that is still being typed.
//!
//! Root makes it for the unit, beside the file and with the same rights, so that root's programs can trust it as they do the file.

use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use pbx_crds::shared_settings::accepted_copy_of;
use pbx_support::text;

use super::{ConfigError, Environment};

/// A copy ends with one of these.
const BY_START: &str = "\n# Copied at a start of the sidecar. Do not edit this copy.\n";
const BY_RELOAD: &str = "\n# Copied at a reload of the sidecar. Do not edit this copy.\n";

/// The text with which a sidecar runs.
#[derive(Clone, Debug)]
pub struct Source {
    /// The owner's file.
    pub path: PathBuf,
    pub text: String,
    /// It is the accepted copy.
    pub is_copy: bool,
    /// Its edits of the cluster's settings count. Without a copy, nothing tells a start from a reload.
    pub is_reloaded: bool,
}

impl Source {
    /// The accepted copy of the file at `path`, or else that file.
    pub fn find(path: &Path) -> Result<Self, ConfigError> {
        let Ok(text) = text::read(accepted_copy_of(path)) else {
            return Self::of_file(path);
        };
        Ok(Self {
            path: path.into(),
            is_copy: true,
            is_reloaded: text.ends_with(BY_RELOAD),
            text,
        })
    }

    /// The file as it is now.
    pub fn of_file(path: &Path) -> Result<Self, ConfigError> {
        let text = text::read(path).map_err(|source| ConfigError::Read {
            path: path.into(),
            source,
        })?;
        Ok(Self {
            path: path.into(),
            text,
            is_copy: false,
            is_reloaded: true,
        })
    }

    /// Checks it for this machine.
    pub fn load(&self, environment: &Environment) -> Result<super::ValidatedConfig, ConfigError> {
        let invalid = |problems| ConfigError::Invalid {
            path: self.path.clone(),
            problems,
        };
        let config = super::of_text(&self.text, environment).map_err(invalid)?;
        match super::own_address::wrong_machine(&config.file) {
            Some(problem) => Err(invalid(vec![problem])),
            None => Ok(config),
        }
    }
}

/// Makes the file at `path` the accepted one, unless it has a mistake.
#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change these paths"
)]
pub fn accept(path: &Path, is_reload: bool) -> Result<(), ConfigError> {
    let copy = accepted_copy_of(path);
    if !path.exists() {
        // A server whose file was deleted belongs to no cluster.
        let _ = std::fs::remove_file(&copy);
    }
    let source = Source::of_file(path)?;
    source.load(&Environment::read())?;
    let text = source.text + if is_reload { BY_RELOAD } else { BY_START };
    let write = || -> io::Result<()> {
        let (staged, original) = (copy.with_extension("new"), std::fs::metadata(path)?);
        let _ = std::fs::remove_file(&staged);
        let mut options = std::fs::File::options();
        let mut file = (options.write(true).create_new(true).mode(0o600)).open(&staged)?;
        fchown(&file, Some(original.uid()), Some(original.gid()))?;
        file.set_permissions(original.permissions())?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(staged, &copy)
    };
    write().map_err(|source| ConfigError::Write { path: copy, source })
}
