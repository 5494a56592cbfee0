//! Tells which changes dpkg has made. A standby is upgraded first, and its new stock files are no edit. Blocks.

use std::path::Path;

use data_encoding::HEXLOWER;
use md5::{Digest as _, Md5};
use pbx_support::fs;

use super::edits::{Change, Kind};

/// What `dpkg-maintscript-helper` renames an obsolete file to.
const REMOVED_ENDINGS: [&str; 3] = ["dpkg-remove", "dpkg-backup", "dpkg-bak"];

/// A package's file has the checksum that dpkg has noted, and the package's time: an edit that leads back to the stock text has the present one.
pub fn changed_files(database: &Path, folder: &Path, changes: &[Change]) -> Vec<String> {
    let of_kind = |kind| {
        let found = changes.iter().filter(move |it| it.kind == kind);
        found.map(|it| it.name.clone())
    };
    let mut names: Vec<_> = of_kind(Kind::Copied).collect();
    if !names.is_empty() {
        let noted = read_database(database);
        names.retain(|name| {
            let path = folder.join(name);
            fs::read(&path).is_ok_and(|bytes| {
                let checksum = HEXLOWER.encode(&Md5::digest(bytes));
                noted.contains(&format!("\n {} {checksum}", path.display()))
            })
        });
    }
    let is_upgrade = !names.is_empty();
    let is_renamed = |name: &String| {
        let mut renamed = REMOVED_ENDINGS.iter().map(|it| format!("{name}.{it}"));
        renamed.any(|it| fs::symlink_metadata(folder.join(it)).is_ok())
    };
    names.extend(of_kind(Kind::Deleted).filter(|name| is_upgrade || is_renamed(name)));
    names
}

/// While dpkg runs, its newest entries are in `updates`. That is read first, since dpkg empties it after writing `status`.
#[allow(
    clippy::disallowed_methods,
    reason = "only root can change this folder"
)]
fn read_database(database: &Path) -> String {
    let updates = std::fs::read_dir(database.join("updates"))
        .into_iter()
        .flatten();
    let paths = updates.flatten().map(|it| it.path());
    let texts = paths
        .chain([database.join("status")])
        .flat_map(std::fs::read);
    String::from_utf8_lossy(&texts.collect::<Vec<_>>().concat()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_dpkg_has_unpacked_or_removed_is_the_packages() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        // The checksum of "stock".
        let noted = |name| {
            let path = dir.join(name);
            format!(
                "Conffiles:\n {} 908880209a64ea539ae8dc5fdb7e0a91\n",
                path.display()
            )
        };
        std::fs::create_dir(dir.join("updates")).unwrap();
        std::fs::write(dir.join("status"), noted("a") + &noted("c")).unwrap();
        std::fs::write(dir.join("updates/0001"), noted("b")).unwrap();
        for (name, text) in [
            ("a", "stock"),
            ("b", "stock"),
            ("c", "own"),
            ("d.dpkg-remove", ""),
        ] {
            std::fs::write(dir.join(name), text).unwrap();
        }
        let found = |changes: &[(&str, Kind)]| {
            let change = |&(name, kind): &(&str, Kind)| Change {
                name: name.into(),
                kind,
                ..Change::default()
            };
            changed_files(dir, dir, &changes.iter().map(change).collect::<Vec<_>>()).join(" ")
        };
        let [stock, journalled, own] = ["a", "b", "c"].map(|name| (name, Kind::Copied));
        let [renamed, deleted] = ["d", "e"].map(|name| (name, Kind::Deleted));
        assert_eq!(found(&[stock, journalled, own, deleted]), "a b e");
        assert_eq!(found(&[("a", Kind::Written), own, renamed, deleted]), "d");
    }
}
