//! Which user Asterisk reads the files as. Where root starts it and asterisk.conf has `runuser` or `rungroup`, the directory and all that is made
//! in it get that user's group; everywhere else Asterisk stays the sidecar's user.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use pbx_support::fs::{self, chown};

use crate::reading::tree::Outline;

/// Parsed directly: the C library's lookup loads shared libraries, which crashes a static binary.
const PASSWD_FILE: &str = "/etc/passwd";
const GROUP_FILE: &str = "/etc/group";
/// Which field of a line is the group's number.
const PASSWD_GID_FIELD: usize = 3;
const GROUP_GID_FIELD: usize = 2;
/// Setgid: files created in the directory inherit its group.
const SETGID_DIR_MODE: u32 = 0o2750;

/// The user that Asterisk runs as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RunUser {
    /// The sidecar's user: `runuser` and `rungroup` are undone.
    Sidecar,
    /// Another user, with this group ID.
    Group(u32),
    /// A user or group that does not exist on this machine, which would make Asterisk exit.
    Missing(String),
}

/// The user that Asterisk becomes by its asterisk.conf.
pub(crate) fn run_user(asterisk: &Outline) -> RunUser {
    let options = asterisk.section("options");
    let last = |name| options.and_then(|section| section.values(name).last());
    let named = |name| last(name).filter(|value| !value.is_empty());
    let (user, group) = (named("runuser"), named("rungroup"));
    let user = user.map(|name| find_gid(PASSWD_FILE, name, PASSWD_GID_FIELD).ok_or(name));
    let group = group.map(|name| find_gid(GROUP_FILE, name, GROUP_GID_FIELD).ok_or(name));
    match (user, group) {
        (None, None) => RunUser::Sidecar,
        (Some(Err(name)), _) | (_, Some(Err(name))) => RunUser::Missing(name.to_owned()),
        (_, Some(Ok(group))) | (Some(Ok(group)), None) => RunUser::Group(group),
    }
}

/// The group's number in the line of `file` that begins with `name`.
#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change this path"
)]
fn find_gid(file: &str, name: &str, field: usize) -> Option<u32> {
    let text = std::fs::read_to_string(file).ok()?;
    let mut lines = text.lines().map(|line| line.split(':'));
    let mut line = lines.find(|line| line.clone().next() == Some(name))?;
    line.nth(field)?.parse().ok()
}

impl RunUser {
    /// Gives Asterisk's group access to `dir` and to the existing `files`.
    pub(crate) fn grant_access(&self, dir: &Path, files: &[&Path]) -> io::Result<()> {
        let Self::Group(group) = *self else {
            return Ok(());
        };
        chown(dir, None, Some(group))?;
        fs::set_permissions(dir, fs::Permissions::from_mode(SETGID_DIR_MODE))?;
        files
            .iter()
            .try_for_each(|file| chown(file, None, Some(group)))
    }

    /// The warning for a user or group that does not exist.
    pub(crate) fn warning(&self) -> Option<String> {
        let Self::Missing(name) = self else {
            return None;
        };
        Some(format!(
            "runuser and rungroup of asterisk.conf have no effect, since this machine has no {name}: make that user, or remove both"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::sources::Files;
    use crate::reading::tree::OnUnresolved;

    fn run_user_of(options: &str) -> RunUser {
        let text = format!("[options]\n{options}");
        let files = Files::from([("asterisk.conf".to_owned(), text.into_bytes())]);
        run_user(&Outline::load(&files, "asterisk.conf", OnUnresolved::Fail).unwrap())
    }

    #[test]
    fn the_last_name_counts_and_a_group_goes_before_the_users_own() {
        assert_eq!(run_user_of("verbose = 3\n"), RunUser::Sidecar);
        assert_eq!(
            run_user_of("runuser = nobody-here\nrunuser =\n"),
            RunUser::Sidecar
        );
        let root = RunUser::Group(0);
        assert_eq!(run_user_of("runuser = daemon\nrungroup = root\n"), root);
        assert_ne!(run_user_of("runuser = daemon\n"), root);
    }

    #[test]
    fn a_user_that_is_missing_is_named() {
        let missing = run_user_of("runuser = nobody-here\nrungroup = root\n");
        assert!(missing.warning().unwrap().contains("has no nobody-here:"));
    }
}
