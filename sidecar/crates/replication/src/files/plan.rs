//! Plans a standby's changes to a folder from the active's listing. Pure.
//!
//! Nothing is deleted on a doubt: only a file that the active itself had, as it is here, and saw disappear.

use std::collections::BTreeSet;

use super::listing::{FileVersion, FolderFiles, Listing};
use crate::disk::RawPath;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Indexes of the listed files that are missing or different here.
    pub missing: Vec<usize>,
    /// Local files to delete.
    pub deleted: Vec<RawPath>,
    /// Own files that the active never had.
    pub unknown: Vec<RawPath>,
}

/// Compares the local files `local` with a listing.
pub fn plan(local: &FolderFiles, listing: &Listing) -> Plan {
    let files = listing.files.iter().enumerate();
    let missing = files.filter(|(_, file)| local.get(&file.name) != Some(&file.state));
    let mut plan = Plan {
        missing: missing.map(|(index, _)| index).collect(),
        ..Plan::default()
    };
    let listed: BTreeSet<&RawPath> = listing.files.iter().map(|file| &file.name).collect();
    let removed = listing.removed.iter().map(|file| (&file.name, file.state));
    let removed: BTreeSet<(&RawPath, FileVersion)> = removed.collect();
    let candidates: Vec<(&RawPath, &FileVersion)> = if let Some(range) = &listing.range {
        local.range::<RawPath, _>(range.bounds()).collect()
    } else {
        let names: BTreeSet<_> = removed.iter().map(|(name, _)| *name).collect();
        let local = names.iter().filter_map(|name| local.get_key_value(*name));
        local.collect()
    };
    for (name, state) in candidates {
        if listed.contains(name) {
            continue;
        }
        if removed.contains(&(name, *state)) {
            plan.deleted.push(name.clone());
        } else if listing.range.is_some() {
            plan.unknown.push(name.clone());
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::super::listing::NameRange;
    use super::super::tests::{file, names};
    use super::*;

    const ALL: NameRange = NameRange {
        from: None,
        before: None,
    };

    fn listing(
        files: &[(&str, u64)],
        removed: &[(&str, u64)],
        range: Option<NameRange>,
    ) -> Listing {
        let one = |(name, bytes): &(&str, u64)| file(name, *bytes);
        Listing {
            folder: "/monitor".into(),
            range,
            files: files.iter().map(one).collect(),
            removed: removed.iter().map(one).collect(),
        }
    }

    fn planned(
        local: &[(&str, u64)],
        listing: &Listing,
    ) -> (Vec<usize>, Vec<RawPath>, Vec<RawPath>) {
        let Plan {
            missing,
            deleted,
            unknown,
        } = plan(&names(local), listing);
        (missing, deleted, unknown)
    }

    #[test]
    fn removed_files_are_deleted_and_unknown_ones_reported() {
        let local = [("a", 1), ("b", 2), ("c", 3), ("d", 4)];
        // The active deleted a different version of `c`.
        let removed = [("b", 2), ("c", 9), ("d", 3)];
        let remote = listing(&[("d", 5), ("a", 1)], &removed, Some(ALL));
        let expected = (vec![0], vec!["b".into()], vec!["c".into()]);
        assert_eq!(planned(&local, &remote), expected);
    }

    #[test]
    fn change_listing_leaves_other_files_alone() {
        let local = [("a", 1), ("b", 2), ("c", 3)];
        let remote = listing(&[("d", 5)], &[("b", 2), ("c", 9)], None);
        assert_eq!(
            planned(&local, &remote),
            (vec![0], vec!["b".into()], vec![])
        );
    }

    #[test]
    fn only_names_in_its_range_are_compared() {
        let local = [("a", 1), ("b", 1), ("c", 1)];
        let range = NameRange {
            from: Some("b".into()),
            before: Some("c".into()),
        };
        let remote = listing(&[], &[], Some(range));
        assert_eq!(planned(&local, &remote), (vec![], vec![], vec!["b".into()]));
    }
}
