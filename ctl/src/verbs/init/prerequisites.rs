//! What a server needs for what `init` promises: kernel, Asterisk's version and its modules. Checked before anything is stopped.

use anyhow::{Result, ensure};
use pbx_asterisk_config::requirements::{WITHOUT_CHAN_SIP, recovery_modules, too_old};
use pbx_asterisk_config::{Snapshot, Takeover};

use super::install::ASTERISK_PROGRAM;
use crate::options::Options;
use crate::program::output_of;
use crate::terminal;

/// It has nftables' hook `egress`, which the fence needs.
const OLDEST_KERNEL: (u32, u32) = (5, 16);

/// Only asks, since a distribution may have added to an old release what is needed.
pub fn check_versions(options: &Options) -> Result<()> {
    let kernel = too_old_kernel(&rustix::system::uname().release().to_string_lossy());
    let asterisk = too_old(&asterisk_version()?);
    let mut objections = kernel
        .into_iter()
        .chain(asterisk.map(|why| format!("Asterisk's {why}")));
    objections.try_for_each(|objection| terminal::warn_and_confirm(options, &objection))
}

fn too_old_kernel(release: &str) -> Option<String> {
    let mut numbers = release.split(['.', '-']).map(str::parse);
    let found = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    let (major, minor) = OLDEST_KERNEL;
    (found < OLDEST_KERNEL).then(|| {
        format!("With Linux {release} a standby cannot be fenced, so this server would never serve: boot Linux {major}.{minor} or later (Ubuntu 22.04: linux-generic-hwe-22.04)")
    })
}

pub fn warn_of_chan_sip(takeover: &Takeover, snapshot: &Snapshot) {
    const LAST_RELEASE: u32 = 20;
    let version = asterisk_version().unwrap_or_default();
    let release = version.split('.').next().and_then(|it| it.parse().ok());
    if takeover.uses_chan_sip() && release.is_some_and(|it: u32| it <= LAST_RELEASE) {
        terminal::warn(
            "sip.conf: the phones and trunks of chan_sip fail over, but its calls are not recovered: they end with their Asterisk",
        );
    } else if snapshot.trunks.has_chan_sip && snapshot.transports.is_empty() {
        terminal::warn(WITHOUT_CHAN_SIP);
    }
}

fn asterisk_version() -> Result<String> {
    let line = output_of(&[ASTERISK_PROGRAM, "-V"])?;
    let version = line.trim().trim_start_matches("Asterisk ");
    Ok(version
        .trim_start_matches("certified-")
        .trim_start_matches("certified/")
        .to_owned())
}

pub fn check_recovery(takeover: &Takeover) -> Result<()> {
    let folder = takeover
        .module_folder()
        .filter(|it| it.join("chan_pjsip.so").exists());
    let lack = |module: String| match &folder {
        _ if takeover.excludes(&module) => {
            Some(format!("remove noload = {module} from modules.conf"))
        }
        Some(folder) if !folder.join(&module).exists() => {
            Some(format!("install {module} into {}", folder.display()))
        }
        _ => None,
    };
    let lacks: Vec<_> = recovery_modules().filter_map(lack).collect();
    ensure!(
        lacks.is_empty(),
        "calls could not go on after a failover, and nothing was changed: {}; or add --no-call-recovery",
        lacks.join(", ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_are_compared_by_their_numbers() {
        assert!(too_old_kernel("5.15.0-91-generic").is_some() && too_old_kernel("5.4-1").is_some());
        assert!(too_old_kernel("6.1.0-18-amd64").is_none() && too_old_kernel("5.16.0").is_none());
    }
}
