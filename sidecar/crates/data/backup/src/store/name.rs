//! The name of a stored archive: `office-2026-12-01T02-00-00Z-0123456789abcdef[-incomplete].tar.gz[.age]`. Pure.

use std::fmt;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// Hexadecimal digits of an identity.
pub const IDENTITY_LENGTH: usize = 16;
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%SZ";
const TIME_LENGTH: usize = "2026-12-01T02-00-00Z".len();
const INCOMPLETE: &str = "-incomplete";
const ARCHIVE: &str = ".tar.gz";
const ENCRYPTED: &str = ".age";

/// All that a node must know of an archive without reading it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveName {
    /// The cluster's name, as [`cluster_in_names`] gives it.
    pub cluster: String,
    /// The scheduled time, or the start of a backup that was made at another.
    pub time: Timestamp,
    /// Tells the cluster from others of its name.
    pub identity: String,
    /// It lacks a service's data, or files that could not be read.
    pub is_incomplete: bool,
    /// By age.
    pub is_encrypted: bool,
}

/// A cluster's name with `_` for each character that a path or URL would treat specially. A server's file allows any.
pub fn cluster_in_names(cluster: &str) -> String {
    cluster.replace(|letter| !is_plain(letter), "_")
}

fn is_plain(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-_".contains(letter)
}

impl ArchiveName {
    /// `None` for a name that pbx-ha would not give.
    pub fn parse(text: &str) -> Option<Self> {
        let plain = text.strip_suffix(ENCRYPTED);
        let stem = plain.unwrap_or(text).strip_suffix(ARCHIVE)?;
        let whole = stem.strip_suffix(INCOMPLETE);
        let (rest, identity) = whole.unwrap_or(stem).rsplit_once('-')?;
        let (cluster, time) = rest.split_at_checked(rest.len().checked_sub(TIME_LENGTH)?)?;
        let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
        let name = Self {
            cluster: cluster.strip_suffix('-')?.to_owned(),
            time: TimeZone::UTC.to_timestamp(time).ok()?,
            identity: identity.to_owned(),
            is_incomplete: whole.is_some(),
            is_encrypted: plain.is_some(),
        };
        let is_valid = identity.len() == IDENTITY_LENGTH
            && identity.bytes().all(|byte| byte.is_ascii_hexdigit())
            && name.cluster.chars().all(is_plain)
            && name.to_string() == text;
        is_valid.then_some(name)
    }
}

impl fmt::Display for ArchiveName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cluster, identity) = (&self.cluster, &self.identity);
        let time = self.time.strftime(TIME_FORMAT);
        let incomplete = if self.is_incomplete { INCOMPLETE } else { "" };
        let encrypted = if self.is_encrypted { ENCRYPTED } else { "" };
        write!(
            f,
            "{cluster}-{time}-{identity}{incomplete}{ARCHIVE}{encrypted}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored names are a format: later releases must read these.
    #[test]
    fn names_are_read_as_they_are_written() {
        let text = "my-office-2026-12-01T02-00-00Z-0123456789abcdef.tar.gz";
        let mut name = ArchiveName {
            cluster: "my-office".into(),
            time: "2026-12-01T02:00:00Z".parse().unwrap(),
            identity: "0123456789abcdef".into(),
            is_incomplete: false,
            is_encrypted: false,
        };
        assert_eq!(ArchiveName::parse(text).as_ref(), Some(&name));
        (name.is_incomplete, name.is_encrypted) = (true, true);
        let text = "my-office-2026-12-01T02-00-00Z-0123456789abcdef-incomplete.tar.gz.age";
        assert_eq!(ArchiveName::parse(text), Some(name));
        assert_eq!(cluster_in_names("../Büro 1"), "___B_ro_1");
    }

    #[test]
    fn other_files_are_no_archives() {
        for text in [
            "",
            "office-2026-12-01T02-00-00Z.tar.gz",
            "office-2026-12-01T02-00-00Z-0123.tar.gz",
            "office-2026-13-01T02-00-00Z-0123456789abcdef.tar.gz",
            "old/office-2026-12-01T02-00-00Z-0123456789abcdef.tar.gz",
            ".office-2026-12-01T02-00-00Z-0123456789abcdef.tar.gz",
            "office-2026-12-01T02-00-00Z-0123456789abcdef.tar.gz.part",
            "ääääääääääääääääääääa-0123456789abcdef.tar.gz",
        ] {
            assert_eq!(ArchiveName::parse(text), None, "{text}");
        }
    }
}
