//! Which user Asterisk reads the files as. Where root starts it and asterisk.conf has `runuser` or `rungroup`, the directory and all that is made
//! in it get that user's group; everywhere else Asterisk stays the sidecar's user.

use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

use super::tree::Tree;

/// Parsed directly: the C library's lookup loads shared libraries, which crashes a static binary.
const USERS: &str = "/etc/passwd";
const GROUPS: &str = "/etc/group";
/// Which field of a line is the group's number.
const GROUP_OF_USER: usize = 3;
const GROUP_OF_GROUP: usize = 2;
/// Setgid: files created in the directory inherit its group.
const GROUPS_OWN: u32 = 0o2750;

/// The user that Asterisk runs as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reader {
    /// The sidecar's user: `runuser` and `rungroup` are undone.
    SidecarsUser,
    /// Another user, with this group ID.
    OfGroup(u32),
    /// A user or group that does not exist on this machine, which would make Asterisk exit.
    Missing(String),
}

/// The user that Asterisk becomes by its asterisk.conf.
pub(super) fn reader(asterisk: &Tree) -> Reader {
    let options = asterisk.section("options");
    let last = |name| options.and_then(|section| section.values(name).last());
    let named = |name| last(name).filter(|value| !value.is_empty());
    let (user, group) = (named("runuser"), named("rungroup"));
    let user = user.map(|name| group_in(USERS, name, GROUP_OF_USER).ok_or(name));
    let group = group.map(|name| group_in(GROUPS, name, GROUP_OF_GROUP).ok_or(name));
    match (user, group) {
        (None, None) => Reader::SidecarsUser,
        (Some(Err(name)), _) | (_, Some(Err(name))) => Reader::Missing(name.to_owned()),
        (_, Some(Ok(group))) | (Some(Ok(group)), None) => Reader::OfGroup(group),
    }
}

/// The group's number in the line of `file` that begins with `name`.
fn group_in(file: &str, name: &str, field: usize) -> Option<u32> {
    let text = fs::read_to_string(file).ok()?;
    let mut lines = text.lines().map(|line| line.split(':'));
    let mut line = lines.find(|line| line.clone().next() == Some(name))?;
    line.nth(field)?.parse().ok()
}

impl Reader {
    /// Gives Asterisk's group access to `dir` and to the existing `files`.
    pub(super) fn admit(&self, dir: &Path, files: &[&Path]) -> io::Result<()> {
        let Self::OfGroup(group) = *self else {
            return Ok(());
        };
        chown(dir, None, Some(group))?;
        fs::set_permissions(dir, fs::Permissions::from_mode(GROUPS_OWN))?;
        files
            .iter()
            .try_for_each(|file| chown(file, None, Some(group)))
    }

    /// The remark for a user or group that does not exist.
    pub(super) fn remark(&self) -> Option<String> {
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
    use super::super::sources::Files;
    use super::super::tree::Unseen;
    use super::*;

    fn reader_of(options: &str) -> Reader {
        let text = format!("[options]\n{options}");
        let files = Files::from([("asterisk.conf".to_owned(), text.into_bytes())]);
        reader(&Tree::load(&files, "asterisk.conf", Unseen::Refused).unwrap())
    }

    #[test]
    fn the_last_name_counts_and_a_group_goes_before_the_users_own() {
        assert_eq!(reader_of("verbose = 3\n"), Reader::SidecarsUser);
        assert_eq!(
            reader_of("runuser = nobody-here\nrunuser =\n"),
            Reader::SidecarsUser
        );
        let root = Reader::OfGroup(0);
        assert_eq!(reader_of("runuser = daemon\nrungroup = root\n"), root);
        assert_ne!(reader_of("runuser = daemon\n"), root);
    }

    #[test]
    fn a_user_that_is_missing_is_named() {
        let missing = reader_of("runuser = nobody-here\nrungroup = root\n");
        assert!(missing.remark().unwrap().contains("has no nobody-here:"));
    }
}
