//! The crontab of the user `asterisk`, which is installed on the leader only. A replicated file has its text.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context, Result};

use super::{RUN, STATE, user};
use crate::system::{self, PRIVATE, command, input, output_of};

const SAVED: &str = "/var/lib/asterisk/gui-jobs/crontab";
const SPOOL: &str = "/var/spool/cron/crontabs/asterisk";
/// The crontab as it was when the installed and the saved one last agreed. It exists only on a leader, and no boot keeps it.
const AGREED: &str = "/run/pbx-ha-gui/agreed";
/// What both files looked like then.
const SEEN: &str = "/run/pbx-ha-gui/seen";

#[derive(Debug, PartialEq, Eq)]
enum Step {
    None,
    Save,
    Install,
}

/// On a leader, the side that has changed since both agreed wins. The saved one changes if its copy arrives after `lead`.
fn step(agreed: &[u8], installed: &[u8], saved: Option<&[u8]>) -> Step {
    match saved {
        _ if installed != agreed => Step::Save,
        None if !agreed.is_empty() => Step::Save,
        Some(saved) if saved != agreed => Step::Install,
        _ => Step::None,
    }
}

/// Changes whenever one of the files does.
pub fn stamp(paths: &[&str]) -> String {
    let of = |path| {
        fs::symlink_metadata(path)
            .ok()
            .map(|it| (it.ino(), it.size(), it.ctime(), it.ctime_nsec()))
    };
    format!("{:?}", paths.iter().map(of).collect::<Vec<_>>())
}

pub fn is_leader() -> bool {
    system::exists(AGREED)
}

/// Holds the service's lock.
pub struct Crontab {
    _lock: File,
}

fn crontab(argument: &str) -> std::process::Command {
    let mut crontab = command("crontab");
    crontab.args(["-u", user::NAME, argument]);
    crontab
}

fn installed() -> Result<Vec<u8>> {
    if system::exists(SPOOL) {
        output_of(&mut crontab("-l"))
    } else {
        Ok(Vec::new())
    }
}

fn install(text: &[u8]) -> Result<()> {
    if !text.is_empty() {
        output_of(crontab("-").stdin(input(text)?)).with_context(|| {
            format!("cron refuses {SAVED}: correct that file on the active server")
        })?;
    } else if system::exists(SPOOL) {
        output_of(&mut crontab("-r"))?;
    }
    system::put(AGREED, PRIVATE, text)
}

#[allow(clippy::unused_self, reason = "it proves that the lock is held")]
impl Crontab {
    pub fn lock() -> Result<Self> {
        system::make_folder(RUN, 0o700)?;
        system::lock(&format!("{RUN}/lock")).map(|it| Self { _lock: it })
    }

    /// Makes the installed one that of the cluster, and this server the leader.
    pub fn save(&self) -> Result<()> {
        let text = installed()?;
        user::write(SAVED, &text)?;
        system::put(AGREED, PRIVATE, &text)
    }

    pub fn lead(&self) -> Result<()> {
        if !is_leader() {
            self.follow()?;
            return install(&user::read(SAVED)?.unwrap_or_default());
        }
        let now = stamp(&[SPOOL, SAVED]);
        if fs::read_to_string(SEEN).is_ok_and(|it| it == now) {
            return Ok(());
        }
        let saved = user::read(SAVED)?;
        match step(&fs::read(AGREED)?, &installed()?, saved.as_deref()) {
            Step::None => {}
            Step::Save => self.save()?,
            Step::Install => install(&saved.unwrap_or_default())?,
        }
        Ok(fs::write(SEEN, now)?)
    }

    /// Nothing is saved here: the replicated folder may already be the next leader's.
    pub fn follow(&self) -> Result<()> {
        self.forget()?;
        if system::exists(SPOOL) {
            // On a full disk the jobs must end all the same.
            let _ = installed()
                .and_then(|it| system::put(format!("{STATE}/crontab.removed"), PRIVATE, &it));
            output_of(&mut crontab("-r"))?;
        }
        Ok(())
    }

    /// Leaves the installed one as it is.
    pub fn forget(&self) -> Result<()> {
        [AGREED, SEEN].into_iter().try_for_each(system::remove)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_side_that_has_changed_wins() {
        assert_eq!(step(b"a", b"a", Some(b"a")), Step::None);
        assert_eq!(step(b"a", b"b", Some(b"c")), Step::Save);
        assert_eq!(step(b"a", b"a", Some(b"c")), Step::Install);
        assert_eq!(step(b"a", b"a", None), Step::Save);
        // The copy has not arrived yet, and must not be replaced by nothing.
        assert_eq!(step(b"", b"", None), Step::None);
    }
}
