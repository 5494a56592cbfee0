//! Where the service keeps its settings and its dumps, and the marks of what a command has reached. All are as 0.3.0 had them.

use std::fs::{self, File};
use std::io::Read as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rustix::fs::{Mode, OFlags};

use super::history::Data;
use crate::system::{self, PRIVATE};

pub const SETTINGS: &str = "/etc/mysql/pbx-ha";
pub const CNF: &str = "/etc/mysql/mariadb.conf.d/90-pbx-ha.cnf";
pub const DUMPS: &str = "/var/lib/pbx-ha-mariadb";
/// It exists only whole. Its last line is its position.
pub const FETCHED: &str = "/var/lib/pbx-ha-mariadb/fetched.sql";
pub const WORK: &str = "/var/lib/pbx-ha-mariadb/work";
/// The sum of the source's position when this server began to follow it.
pub const GOAL: &str = "/run/pbx-ha-mariadb.goal";
/// What had come from the source when that last changed.
pub const RECEIVED: &str = "/run/pbx-ha-mariadb.received";
const LOCK: &str = "/run/pbx-ha-mariadb.lock";

pub fn lock() -> Result<File> {
    system::lock(LOCK)
}

pub fn is_set_up() -> bool {
    system::exists(CNF)
}

pub fn require_set_up() -> Result<()> {
    ensure!(
        is_set_up(),
        "MariaDB is not set up for pbx-ha here: {CNF} is missing. Run init on the first server, and join on the others"
    );
    Ok(())
}

pub fn setting_path(name: &str) -> PathBuf {
    Path::new(SETTINGS).join(name)
}

/// One file of [`SETTINGS`], without its last line break.
pub fn setting(name: &str) -> Result<String> {
    let path = setting_path(name);
    let text = fs::read_to_string(&path);
    let text =
        text.with_context(|| format!("cannot read {}: run init or join again", path.display()))?;
    Ok(text.trim_end().to_owned())
}

pub fn put_setting(name: &str, value: &str) -> Result<()> {
    system::put(setting_path(name), PRIVATE, format!("{value}\n").as_bytes())
}

/// The addresses of all servers with a database.
pub fn servers() -> Result<Vec<IpAddr>> {
    let listed = setting("servers")?;
    let parsed: Result<_, _> = listed.split_whitespace().map(str::parse).collect();
    parsed.with_context(|| {
        format!("{SETTINGS}/servers has a line that is no IP address: run init or join again")
    })
}

/// The line `setAside` of `check`.
pub fn set_aside_message() -> Option<String> {
    let mut names = system::names_in(DUMPS);
    names.retain(|it| {
        it.starts_with("set-aside-") && Path::new(it).extension() == Some("sql".as_ref())
    });
    let newest = names.pop()?;
    let more = match names.len() {
        0 => String::new(),
        older => format!(" and in {older} older beside it"),
    };
    Some(format!(
        "data that the active may lack is in {DUMPS}/{newest}{more}; enter what you miss on the active, then delete the dump"
    ))
}

#[derive(Clone, Copy)]
pub enum Mark {
    /// The data is the first server's, or a whole copy.
    Complete,
    /// The data is being replaced by [`FETCHED`].
    Importing,
    /// Holds the position at which the data was set aside.
    Saved,
    /// Holds the position at which call records were handed over, and to whom.
    Handed,
}

/// They lie in MariaDB's datadir, and so go when that is wiped.
pub struct Marks(pub PathBuf);

impl Marks {
    pub fn path(&self, mark: Mark) -> PathBuf {
        self.0.join(match mark {
            Mark::Complete => "pbx-ha-complete",
            Mark::Importing => "pbx-ha-importing",
            Mark::Saved => "pbx-ha-saved",
            Mark::Handed => "pbx-ha-handed",
        })
    }

    pub fn set(&self, mark: Mark, text: &str) -> Result<()> {
        system::put(self.path(mark), PRIVATE, format!("{text}\n").as_bytes())
    }

    pub fn clear(&self, marks: &[Mark]) -> Result<()> {
        marks
            .iter()
            .try_for_each(|mark| system::remove(self.path(*mark)))?;
        Ok(File::open(&self.0)?.sync_all()?)
    }

    pub fn holds(&self, mark: Mark, text: &str) -> bool {
        // MariaDB's user owns the folder.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut found = String::new();
        rustix::fs::open(self.path(mark), flags, Mode::empty()).is_ok_and(|file| {
            File::from(file)
                .take(1 << 16)
                .read_to_string(&mut found)
                .is_ok()
                && found.trim() == text.trim()
        })
    }

    pub fn data(&self) -> Data {
        if system::exists(self.path(Mark::Importing)) {
            let has_dump = system::exists(FETCHED);
            Data::Importing { has_dump }
        } else if system::exists(self.path(Mark::Complete)) {
            Data::Complete
        } else {
            Data::Empty
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_release_0_3_mean_what_they_meant() {
        let folder = tempfile::tempdir().unwrap();
        let marks = Marks(folder.path().into());
        let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
        assert_eq!(marks.data(), Data::Empty);
        write("pbx-ha-complete", "\n");
        write("pbx-ha-handed", "0-3221225995-17 192.0.2.12\n");
        assert_eq!(marks.data(), Data::Complete);
        assert!(marks.holds(Mark::Handed, "0-3221225995-17 192.0.2.12"));
        assert!(
            !marks.holds(Mark::Handed, "0-3221225995-18 192.0.2.12")
                && !marks.holds(Mark::Saved, "")
        );
        write("pbx-ha-importing", "\n");
        assert!(matches!(marks.data(), Data::Importing { .. }));
    }
}
