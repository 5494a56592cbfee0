//! A version of the managed folder, what counts as an edit, and which of two versions stays. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use jiff::Timestamp;
use pbx_crds::managed_dir::VersionName;
use serde::{Deserialize, Serialize};

pub const FORMAT: u32 = 1;
/// A node that has missed more versions cannot tell that its own is among them, and sets aside its files that differ.
const MAX_ANCESTORS: usize = 500;

/// By their paths below the folder.
pub type Entries = BTreeMap<String, Entry>;

/// A version's manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Version {
    pub format: u32,
    #[serde(flatten)]
    pub name: VersionName,
    /// The node that has saved it.
    pub node: String,
    pub saved_at: Timestamp,
    pub no_trial: bool,
    /// The ids of the versions before it, the newest first.
    pub ancestors: Vec<String>,
    /// The files that differ from the version before.
    pub changed: Vec<String>,
    pub entries: Entries,
}

/// A file or a link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// SHA-256 of the content; none for a link to a folder, or to nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    pub mode: u32,
    /// A link's target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// Set if the content is behind a link, or is a certificate that the files name elsewhere. It travels with the version, and is written into no node's folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
}

/// Where content behind a link was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Source {
    pub node: String,
    /// The file's mtime. Its ctime would make an old certificate the newest, once that is restored or given to another user.
    pub changed_at: i64,
}

impl Entry {
    /// What is in the folder itself; `None` for a file below a link to a folder.
    pub fn in_folder(&self) -> Option<(Option<&str>, Option<&str>, bool)> {
        match (&self.link, &self.source) {
            (Some(target), _) => Some((Some(target), None, false)),
            (None, Some(_)) => None,
            (None, None) => Some((None, self.digest.as_deref(), self.mode & 0o100 != 0)),
        }
    }
}

impl Version {
    pub fn after(
        parent: Option<&Self>,
        id: String,
        (node, saved_at): (&str, Timestamp),
        entries: Entries,
    ) -> Self {
        let lineage = parent
            .iter()
            .flat_map(|it| std::iter::once(&it.name.id).chain(&it.ancestors));
        Self {
            format: FORMAT,
            name: VersionName {
                number: parent.map_or(1, |it| it.name.number + 1),
                id,
            },
            node: node.to_owned(),
            saved_at,
            no_trial: false,
            ancestors: lineage.take(MAX_ANCESTORS).cloned().collect(),
            changed: parent.map_or_default(|it| changes(&it.entries, &entries)),
            entries,
        }
    }

    pub fn folder_name(&self) -> String {
        format!("{}-{}", self.name.number, self.name.id)
    }

    pub fn includes(&self, earlier: &Self) -> bool {
        self.name == earlier.name || self.ancestors.contains(&earlier.name.id)
    }

    /// Whether the active with this version takes a standby's, since no edit of its own is lost by that.
    /// A first version that is younger than the other is that of a new server, which became active while the others were off.
    pub fn yields_to(&self, other: &Self) -> bool {
        self.name != other.name
            && (other.includes(self) || self.ancestors.is_empty() && other.saved_at < self.saved_at)
    }

    /// Whether this release can use it, and all its names stay inside their folder.
    pub fn is_valid(&self) -> bool {
        let is_inside = |name: &String| {
            let mut parts = Path::new(name).components();
            !name.is_empty() && parts.all(|part| matches!(part, Component::Normal(_)))
        };
        self.format == FORMAT
            && self.name.id.bytes().all(|byte| byte.is_ascii_hexdigit())
            && self.entries.keys().all(is_inside)
    }
}

fn names<'a>(one: &'a Entries, other: &'a Entries) -> BTreeSet<&'a String> {
    one.keys().chain(other.keys()).collect()
}

/// The names at which the folders of the two differ, whatever is behind their links.
pub fn folder_changes(old: &Entries, new: &Entries) -> Vec<String> {
    let differs = |name: &&String| {
        old.get(*name).and_then(Entry::in_folder) != new.get(*name).and_then(Entry::in_folder)
    };
    names(old, new)
        .into_iter()
        .filter(differs)
        .cloned()
        .collect()
}

/// Also those whose content behind a link differs.
pub fn changes(old: &Entries, new: &Entries) -> Vec<String> {
    let differs = |name: &&String| {
        let [old, new] =
            [old, new].map(|all| all.get(*name).map(|it| (it.in_folder(), &it.digest)));
        old != new
    };
    names(old, new)
        .into_iter()
        .filter(differs)
        .cloned()
        .collect()
}

/// Of this node's file outside of the folder and the version's copy, the one that counts.
pub fn newer(own: Option<Entry>, old: Option<&Entry>) -> Option<Entry> {
    let is_newer = |own: &Entry| match (&own.source, old.and_then(|it| it.source.as_ref())) {
        (Some(own), Some(old)) => own.node == old.node || own.changed_at > old.changed_at,
        _ => true,
    };
    own.filter(is_newer).or_else(|| old.cloned())
}

/// What `node` has `found` in its folder, completed from the version before. A certificate behind a link may have been renewed on another node alone,
/// so content that another node has read stays until this node's is newer. So does what is `unreadable`, or behind a link to nothing.
pub fn completed(mut found: Entries, unreadable: &[&str], before: &Entries, node: &str) -> Entries {
    let readable = found.iter().filter(|(_, it)| it.source.is_some());
    let readable: Vec<_> = readable.map(|(name, _)| name.clone()).collect();
    for (name, old) in before {
        let is_unreadable = unreadable
            .iter()
            .any(|path| Path::new(name).starts_with(path));
        let same_link = Path::new(name).ancestors().find(|path| {
            let [old, new] = [before, &found].map(|all| all.get(path.to_str()?)?.link.as_ref());
            old.is_some() && old == new
        });
        let is_dangling = same_link.is_some_and(|link| {
            !readable
                .iter()
                .any(|name| Path::new(name).starts_with(link))
        });
        let own = found.get(name).and_then(|it| it.source.as_ref());
        let is_newer_elsewhere = old.source.as_ref().is_some_and(|source| {
            source.node != node && own.is_none_or(|own| own.changed_at <= source.changed_at)
        });
        if is_unreadable || is_dangling || same_link.is_some() && is_newer_elsewhere {
            found.insert(name.clone(), old.clone());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(parent: Option<&Version>, id: &str, second: i64) -> Version {
        let saved_at = Timestamp::from_second(second).unwrap();
        Version::after(parent, id.into(), ("a", saved_at), Entries::new())
    }

    #[test]
    fn active_takes_a_standbys_version_only_if_it_loses_no_edit() {
        let first = version(None, "1", 10);
        let (second, rival) = (
            version(Some(&first), "2", 20),
            version(Some(&first), "3", 30),
        );
        let of_new_server = version(None, "4", 40);
        assert!(first.yields_to(&second) && of_new_server.yields_to(&first));
        assert!(!second.yields_to(&first) && !first.yields_to(&of_new_server));
        assert!(!second.yields_to(&rival) && !rival.yields_to(&second));
    }

    #[test]
    fn certificate_that_another_node_has_renewed_stays_until_the_own_is_newer() {
        let linked = |content: Option<(&str, &str, i64)>| {
            let entry = Entry {
                link: Some("/etc/ssl/pbx.pem".into()),
                digest: content.map(|it| it.0.into()),
                source: content.map(|(_, node, changed_at)| Source {
                    node: node.into(),
                    changed_at,
                }),
                mode: 0,
            };
            Entries::from([("tls.pem".into(), entry)])
        };
        let before = linked(Some(("renewed", "a", 20)));
        for (node, own, is_edit) in [
            ("b", None, false),
            ("a", None, false),
            ("b", Some(("expired", "b", 10)), false),
            ("b", Some(("newest", "b", 30)), true),
            ("a", Some(("put back", "a", 10)), true),
        ] {
            let now = completed(linked(own), &[], &before, node);
            assert_eq!(!changes(&before, &now).is_empty(), is_edit, "{own:?}");
            assert_eq!(folder_changes(&before, &now), [""; 0]);
        }
        assert!(completed(Entries::new(), &[], &before, "b").is_empty());
    }

    #[test]
    fn manifest_of_format_1_is_read() {
        let version: Version =
            serde_json::from_str(include_str!("samples/0.3.0/version.json")).unwrap();
        assert!(version.is_valid() && version.no_trial);
        assert_eq!(version.folder_name(), "2-00000000000b");
        assert_eq!(
            version.entries["tls.pem"].in_folder(),
            Some((Some("/etc/ssl/pbx.pem"), None, false))
        );
    }
}
