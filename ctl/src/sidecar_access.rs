//! Which of its secrets the sidecar cannot read. As for [Asterisk's user](crate::asterisk_access), the rights are tried.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::fs::{Access, access};
use rustix::thread::Gid;

use crate::asterisk_access::act_as;
use crate::program::{group_id, output_of};
use crate::secrets::{CURLRC, HOME, Kind};
use crate::verbs::init::SIDECAR_UNIT;

/// The ids with which the sidecar runs.
pub struct SidecarUser {
    uid: u32,
    gid: u32,
    groups: Vec<Gid>,
}

impl SidecarUser {
    /// Those of its next start. A unit that names no user runs as root, and a server may have no unit.
    pub fn of_unit() -> Result<Self> {
        let user = unit_property("User")?;
        let user = if user.is_empty() { "root" } else { &user };
        let ids = |option| numbers(&output_of(&["id", option, "--", user])?);
        let id_of = |name: &str| group_id(name).with_context(|| format!("no group {name}"));
        let mut groups = ids("--groups")?;
        let gid = match unit_property("Group")?.as_str() {
            "" => groups[0],
            name => id_of(name)?,
        };
        for name in unit_property("SupplementaryGroups")?.split_whitespace() {
            groups.push(id_of(name)?);
        }
        Ok(Self::new(ids("--user")?[0], gid, groups))
    }

    /// `process` is its folder in /proc.
    pub fn of_process(process: &Path) -> Result<Self> {
        let status = fs::read_to_string(process.join("status"))?;
        let ids = |name| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            numbers(line.with_context(|| format!("the process has no {name}"))?)
        };
        Ok(Self::new(ids("Uid:")?[0], ids("Gid:")?[0], ids("Groups:")?))
    }

    fn new(uid: u32, gid: u32, groups: Vec<u32>) -> Self {
        let groups = groups.into_iter().map(Gid::from_raw).collect();
        Self { uid, gid, groups }
    }

    /// Those of `secrets` that exist and are meant for it, and its home: without that, curl takes the settings of Asterisk's user.
    pub fn unreadable(&self, secrets: &BTreeMap<PathBuf, Kind>) -> io::Result<Vec<PathBuf>> {
        let own = secrets.iter().filter(|(_, kind)| kind.is_for_sidecar());
        let mut needed: BTreeMap<_, _> = own
            .map(|(path, _)| (path.as_path(), Access::READ_OK))
            .collect();
        needed.insert(Path::new(HOME), Access::EXEC_OK);
        needed.insert(Path::new(CURLRC), Access::READ_OK);
        self.refused(needed)
    }

    /// Those of `needed` that exist, and to which it lacks that right.
    pub fn refused(&self, mut needed: BTreeMap<&Path, Access>) -> io::Result<Vec<PathBuf>> {
        needed.retain(|path, _| path.exists());
        act_as(self.uid, self.gid, &self.groups, || {
            needed.retain(|path, right| access(*path, *right).is_err());
            Ok(needed.into_keys().map(Path::to_owned).collect())
        })
    }
}

pub fn unit_property(name: &str) -> Result<String> {
    let show = ["systemctl", "show", "--value", "--property"];
    let value = output_of(&[&show[..], &[name, SIDECAR_UNIT]].concat())?;
    Ok(value.trim().to_owned())
}

fn numbers(line: &str) -> Result<Vec<u32>> {
    line.split_whitespace().map(|id| Ok(id.parse()?)).collect()
}
