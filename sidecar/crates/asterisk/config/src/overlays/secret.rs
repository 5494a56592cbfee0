//! The secret of the sidecar's AMI and ARI user: generated once, kept beside the snapshots as the files that manager.conf and ari.conf
//! include. The settings of a private HTTP server, which follow from it, are kept likewise.
//!
//! It outlives a restart of the sidecar, since Asterisk runs on with what it has read.

use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use pbx_support::fs::{self, OpenConfined as _};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::error::ConfigError;
use crate::overlays::private_http::{self, GENERAL_FILE, LIFTED, LIFTED_FILE};

/// The sidecar's second ARI user, with the same secret. It stands in for an owner's user who only reads.
pub const READING_ARI_USER: &str = "pbx-ha-read-only";
const ARI_FILE: &str = "ari-secret.conf";
const SECRET_BYTES: usize = 32;
const PREFIX: &str = "secret = ";
/// ari.conf's name for the same option.
const ARI_PREFIX: &str = "password = ";

/// Where the secret of a configuration under `out_dir` is.
pub(crate) fn ami_path(out_dir: &Path) -> PathBuf {
    out_dir.join("ami-secret.conf")
}

/// Where ari.conf finds it.
pub(crate) fn ari_path(out_dir: &Path) -> PathBuf {
    out_dir.join(ARI_FILE)
}

/// All files that Asterisk has to read.
pub(crate) fn paths(out_dir: &Path) -> [PathBuf; 4] {
    let [general, lifted] = [GENERAL_FILE, LIFTED_FILE].map(|name| out_dir.join(name));
    [ami_path(out_dir), ari_path(out_dir), general, lifted]
}

/// The secret kept in `out_dir`, generated and written if there is none.
pub(crate) fn load_or_generate(out_dir: &Path) -> Result<String, ConfigError> {
    let secret = load_or_generate_for_ami(out_dir)?;
    // The second user is here and not in ari.conf, whose hash earlier releases have to share.
    let password = format!("{ARI_PREFIX}{secret}\n");
    let users = format!("{password}[{READING_ARI_USER}]\ntype = user\nread_only = yes\n{password}");
    for (name, text) in [
        (ARI_FILE, users),
        (GENERAL_FILE, private_http::general_settings(&secret)),
        (LIFTED_FILE, LIFTED.to_owned()),
    ] {
        let path = out_dir.join(name);
        if !fs::read_to_string(&path).is_ok_and(|stored| stored == text) {
            write(&path, &text).map_err(|source| ConfigError::Write { path, source })?;
        }
    }
    Ok(secret)
}

fn load_or_generate_for_ami(out_dir: &Path) -> Result<String, ConfigError> {
    let path = ami_path(out_dir);
    match fs::read_to_string(&path) {
        Ok(text) => {
            // When AMI's `UpdateConfig` saves manager.conf, it writes this include too, with comments.
            if let Some(secret) = text
                .lines()
                .find_map(|line| line.trim_end().strip_prefix(PREFIX))
                .filter(|secret| secret.len() == 2 * SECRET_BYTES)
            {
                return Ok(secret.to_owned());
            }
        }
        Err(source) if source.kind() == io::ErrorKind::NotFound => {}
        Err(source) => return Err(ConfigError::Read { path, source }),
    }
    let secret = generate()?;
    write(&path, &format!("{PREFIX}{secret}\n"))
        .map_err(|source| ConfigError::Write { path, source })?;
    Ok(secret)
}

fn generate() -> Result<String, ConfigError> {
    let mut bytes = [0; SECRET_BYTES];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_unspecified| ConfigError::GenerateSecret)?;
    Ok(HEXLOWER.encode(&bytes))
}

fn write(path: &Path, line: &str) -> io::Result<()> {
    let partial = path.with_extension("partial");
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o640)
        .open_confined(&partial)?;
    file.write_all(line.as_bytes())?;
    fs::rename(&partial, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_outlives_the_sidecar_and_a_torn_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let secret = load_or_generate(dir.path()).unwrap();
        assert_eq!(load_or_generate(dir.path()).unwrap(), secret);
        fs::write(ami_path(dir.path()), "secret = 12").unwrap();
        let next = load_or_generate(dir.path()).unwrap();
        assert_ne!(next, secret);
        let for_ari = fs::read_to_string(ari_path(dir.path())).unwrap();
        let password = format!("password = {next}\n");
        let reader = "[pbx-ha-read-only]\ntype = user\nread_only = yes\n";
        assert_eq!(for_ari, format!("{password}{reader}{password}"));
    }
}
