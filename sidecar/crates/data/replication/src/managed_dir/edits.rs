//! When a difference between this node's folder and its version is complete, and whether it counts as an edit. Pure.
//!
//! All that changes on the active counts. So does a change on any other node, except:
//!
//! | what is found | becomes of it |
//! |---|---|
//! | the files of a [package](super::package) | they are undone, and the rest is judged |
//! | most files are gone | set aside |
//! | at the start: old files, or an emptied one | set aside |
//! | files of a GUI, whose database only the active may write | set aside, once another node is known to be active |

use std::time::Duration;

use pbx_core::BootTime;

/// Enough for the next command of a script. A later one makes another version, which replaces the first during its trial.
const SHORT_REST: Duration = Duration::from_millis(250);
/// A GUI, a package or a copy from another machine writes its files one after the other.
const LONG_REST: Duration = Duration::from_secs(3);

/// Changes with less than the long rest between them. The longer they go on, the longer the folder must rest: each version restarts a standby's Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Burst {
    began_at: BootTime,
    pub changed_at: BootTime,
}

impl Burst {
    /// The burst that a change at `now` is the last of.
    pub fn after(before: Option<Self>, now: BootTime) -> Self {
        let before = before.filter(|it| now.since(it.changed_at) < LONG_REST);
        Self {
            began_at: before.map_or(now, |it| it.began_at),
            changed_at: now,
        }
    }

    pub fn duration(self) -> Duration {
        self.changed_at.since(self.began_at)
    }
}

/// A file that differs from the version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    pub name: String,
    pub kind: Kind,
    /// Whether a program has it open for writing; `None` if nothing tells.
    pub is_open: Option<bool>,
    /// Its modification time is earlier than the writing of the version into the folder.
    pub predates_version: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Written,
    Emptied,
    /// It came with an earlier modification time, as from an archive.
    Copied,
    Deleted,
    /// Only the content behind a link differs. Its time has shown that it is the newest.
    BehindLink,
}

/// How this node learned of an edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    AsActive,
    AsStandby,
    /// It was made while the sidecar did not run, or could not read the file.
    Afterwards,
}

/// Who is active, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Active {
    Own,
    Other,
    Unknown,
}

/// All that differs from the version.
#[derive(Clone, Debug)]
pub struct Edit {
    pub changes: Vec<Change>,
    pub seen: Seen,
    /// How many files the version has in the folder.
    pub file_count: usize,
    /// An earlier version has each of the changed files as it is now.
    pub is_earlier_version: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Save,
    /// With the reason.
    SetAside(&'static str),
    /// Until a node is active, or `pbxctl apply`.
    Wait,
}

impl Edit {
    pub fn names(&self) -> Vec<String> {
        self.changes.iter().map(|it| it.name.clone()).collect()
    }

    pub fn open_file(&self) -> Option<&str> {
        let open = self.changes.iter().find(|it| it.is_open == Some(true));
        open.map(|it| &*it.name)
    }

    /// How long the folder must rest after a [`Burst`] that has `lasted` so long; `None` while a file is being written.
    pub fn rest_time(&self, lasted: Duration, has_gui: bool) -> Option<Duration> {
        let is_plain = |it: &Change| it.kind == Kind::Written && it.is_open == Some(false);
        match self.open_file() {
            Some(_) => None,
            None if has_gui || !self.changes.iter().all(is_plain) => Some(LONG_REST),
            None => Some(lasted.clamp(SHORT_REST, LONG_REST)),
        }
    }

    pub fn judge(&self, active: Active, has_gui: bool) -> Verdict {
        let in_folder = || self.changes.iter().filter(|it| it.kind != Kind::BehindLink);
        if self.seen == Seen::AsActive || in_folder().next().is_none() {
            return Verdict::Save;
        }
        if 2 * in_folder().filter(|it| it.kind == Kind::Deleted).count() > self.file_count {
            return Verdict::SetAside("most files were gone");
        }
        let is_old = self.is_earlier_version || in_folder().any(|it| it.predates_version);
        if self.seen == Seen::Afterwards && is_old {
            return Verdict::SetAside("they are older than this server's version");
        }
        if self.seen == Seen::Afterwards && in_folder().any(|it| it.kind == Kind::Emptied) {
            return Verdict::SetAside("a file was empty, as after a loss of power");
        }
        match active {
            _ if !has_gui || in_folder().all(|it| is_left_alone_by_gui(&it.name)) => Verdict::Save,
            Active::Own => Verdict::Save,
            Active::Other => Verdict::SetAside("a GUI's files are changed only on the active"),
            Active::Unknown => Verdict::Wait,
        }
    }
}

/// FreePBX and Issabel include files such as `extensions_custom.conf` and `pjsip.endpoint_custom_post.conf` for their users' own lines.
fn is_left_alone_by_gui(name: &str) -> bool {
    name.contains("_custom") || name == pbx_crds::acknowledged::FILE
}

#[cfg(test)]
mod tests {
    use super::Active::{Other, Own, Unknown};
    use super::Kind::{BehindLink, Copied, Deleted, Emptied, Written};
    use super::Seen::{Afterwards, AsActive, AsStandby};
    use super::*;

    fn edit(seen: Seen, changes: &[(&str, Kind)]) -> Edit {
        let change = |&(name, kind): &(&str, Kind)| Change {
            name: name.into(),
            kind,
            is_open: Some(false),
            predates_version: kind == Copied,
        };
        Edit {
            changes: changes.iter().map(change).collect(),
            seen,
            file_count: 3,
            is_earlier_version: false,
        }
    }

    fn counts(edit: &Edit, active: Active) -> bool {
        edit.judge(active, false) == Verdict::Save
    }

    #[test]
    fn edit_counts_in_any_role_and_also_if_the_sidecar_was_away() {
        for seen in [AsActive, AsStandby, Afterwards] {
            let edit = edit(seen, &[("a", Written), ("b", Deleted)]);
            assert!([Own, Other, Unknown].iter().all(|it| counts(&edit, *it)));
        }
    }

    #[test]
    fn old_and_empty_files_count_only_if_they_were_seen_coming() {
        for seen in [AsActive, AsStandby, Afterwards] {
            let copied = edit(seen, &[("a", Written), ("b", Copied)]);
            let earlier = Edit {
                is_earlier_version: true,
                ..edit(seen, &[("a", Written)])
            };
            for edit in [copied, earlier, edit(seen, &[("a", Emptied)])] {
                assert_eq!(counts(&edit, Own), seen != Afterwards, "{edit:?}");
            }
        }
    }

    #[test]
    fn emptied_folder_counts_only_on_the_active() {
        for seen in [AsActive, AsStandby, Afterwards] {
            let edit = edit(seen, &[("a", Deleted), ("b", Deleted)]);
            assert_eq!(counts(&edit, Own), seen == AsActive);
        }
    }

    #[test]
    fn files_of_a_gui_stay_the_actives() {
        let generated = [
            ("extensions_custom.conf", Written),
            ("extensions_additional.conf", Written),
        ];
        let judge = |seen, changes, active| edit(seen, changes).judge(active, true);
        assert!(matches!(
            judge(AsStandby, &generated[..], Other),
            Verdict::SetAside(_)
        ));
        assert_eq!(judge(AsStandby, &generated, Unknown), Verdict::Wait);
        assert_eq!(judge(AsActive, &generated, Other), Verdict::Save);
        let own = [generated[0], ("tls.pem", BehindLink)];
        assert_eq!(judge(AsStandby, &own, Other), Verdict::Save);
    }

    #[test]
    fn burst_ends_with_a_long_pause() {
        let mut burst = None;
        for (second, lasted) in [(0, 0), (2, 2), (4, 4), (7, 0)] {
            let next = Burst::after(burst, BootTime(0).after(Duration::from_secs(second)));
            assert_eq!(next.duration().as_secs(), lasted);
            burst = Some(next);
        }
    }

    #[test]
    fn only_files_that_were_written_and_closed_are_taken_soon() {
        let rest = |kind, is_open, lasted_ms, has_gui| {
            let mut edit = edit(AsActive, &[("a", Written), ("b", kind)]);
            edit.changes[1].is_open = is_open;
            edit.rest_time(Duration::from_millis(lasted_ms), has_gui)
        };
        assert_eq!(rest(Written, Some(false), 0, false), Some(SHORT_REST));
        assert_eq!(rest(Written, Some(true), 0, false), None);
        assert_eq!(rest(Written, None, 0, false), Some(LONG_REST));
        assert_eq!(rest(Written, Some(false), 0, true), Some(LONG_REST));
        assert_eq!(rest(Written, Some(false), 9000, false), Some(LONG_REST));
        for kind in [Emptied, Copied, Deleted, BehindLink] {
            assert_eq!(rest(kind, Some(false), 0, false), Some(LONG_REST));
        }
    }
}
