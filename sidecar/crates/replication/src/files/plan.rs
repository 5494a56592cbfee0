//! Plans a standby's changes to a folder from the active's listing. Pure.
//!
//! Nothing is deleted on a doubt: only a file that the active itself had, as it is here, and saw disappear.

use std::collections::BTreeSet;

use super::listing::{Names, Part, State};
use crate::disk::Place;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Indexes of the listed files that are missing or different here.
    pub lacking: Vec<usize>,
    /// Local files to delete.
    pub deleted: Vec<Place>,
    /// Own files that the active never had.
    pub unknown: Vec<Place>,
}

/// Compares the local files `own` with a part.
pub fn plan(own: &Names, part: &Part) -> Plan {
    let files = part.files.iter().enumerate();
    let lacking = files.filter(|(_, file)| own.get(&file.name) != Some(&file.state));
    let mut plan = Plan {
        lacking: lacking.map(|(index, _)| index).collect(),
        ..Plan::default()
    };
    let told: BTreeSet<&Place> = part.files.iter().map(|file| &file.name).collect();
    let removed = part.removed.iter().map(|file| (&file.name, file.state));
    let removed: BTreeSet<(&Place, State)> = removed.collect();
    let concerned: Vec<(&Place, &State)> = if let Some(range) = &part.range {
        own.range::<Place, _>(range.bounds()).collect()
    } else {
        let names: BTreeSet<_> = removed.iter().map(|(name, _)| *name).collect();
        let own = names.iter().filter_map(|name| own.get_key_value(*name));
        own.collect()
    };
    for (name, state) in concerned {
        if told.contains(name) {
            continue;
        }
        if removed.contains(&(name, *state)) {
            plan.deleted.push(name.clone());
        } else if part.range.is_some() {
            plan.unknown.push(name.clone());
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::super::listing::Range;
    use super::super::tests::{file, names};
    use super::*;

    const ALL: Range = Range {
        from: None,
        before: None,
    };

    fn part(files: &[(&str, u64)], removed: &[(&str, u64)], range: Option<Range>) -> Part {
        let one = |(name, bytes): &(&str, u64)| file(name, *bytes);
        Part {
            folder: "/monitor".into(),
            range,
            files: files.iter().map(one).collect(),
            removed: removed.iter().map(one).collect(),
        }
    }

    fn planned(own: &[(&str, u64)], part: &Part) -> (Vec<usize>, Vec<Place>, Vec<Place>) {
        let Plan {
            lacking,
            deleted,
            unknown,
        } = plan(&names(own), part);
        (lacking, deleted, unknown)
    }

    #[test]
    fn files_that_the_active_removed_go_and_those_it_never_had_are_named() {
        let own = [("a", 1), ("b", 2), ("c", 3), ("d", 4)];
        // The active deleted a different version of `c`.
        let removed = [("b", 2), ("c", 9), ("d", 3)];
        let told = part(&[("d", 5), ("a", 1)], &removed, Some(ALL));
        let expected = (vec![0], vec!["b".into()], vec!["c".into()]);
        assert_eq!(planned(&own, &told), expected);
    }

    #[test]
    fn news_say_nothing_of_other_files() {
        let own = [("a", 1), ("b", 2), ("c", 3)];
        let told = part(&[("d", 5)], &[("b", 2), ("c", 9)], None);
        assert_eq!(planned(&own, &told), (vec![0], vec!["b".into()], vec![]));
    }

    #[test]
    fn only_names_in_its_range_are_compared() {
        let own = [("a", 1), ("b", 1), ("c", 1)];
        let range = Range {
            from: Some("b".into()),
            before: Some("c".into()),
        };
        let told = part(&[], &[], Some(range));
        assert_eq!(planned(&own, &told), (vec![], vec![], vec!["b".into()]));
    }
}
