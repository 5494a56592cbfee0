//! Repeats this node's versions on the active's, when both were made from an earlier one. Pure.
//!
//! Each version is one edit. It is repeated whole, or not at all if the active's has another change of one of its files.

use std::path::Path;

use super::version::{Entries, Entry, Version, changes, folder_changes};

#[derive(Debug, Default)]
pub struct Merged<'a> {
    pub entries: Entries,
    /// The versions that are left out, each with the files that it has changed.
    pub conflicts: Vec<(&'a Version, Vec<String>)>,
}

/// `own`: the versions that this node keeps, the oldest first. If `theirs` follows none of them, all that differs is a conflict.
pub fn merge<'a>(own: &'a [Version], theirs: &Version) -> Merged<'a> {
    let mut merged = Merged {
        entries: theirs.entries.clone(),
        conflicts: Vec::new(),
    };
    let Some(shared) = own.iter().rposition(|it| theirs.includes(it)) else {
        let differing = |newest: &'a Version| (newest, changes(&newest.entries, &theirs.entries));
        merged.conflicts.extend(own.last().map(differing));
        return merged;
    };
    for [before, after] in own[shared..].array_windows() {
        let names = folder_changes(&before.entries, &after.entries);
        match repeated(&names, &before.entries, &after.entries, &merged.entries) {
            Some(entries) => merged.entries = entries,
            None => merged.conflicts.push((after, names)),
        }
    }
    merged
}

/// Content behind a link that the edit has left alone is not repeated: it is still there, and the next scan finds it if it is the newest.
fn repeated(
    names: &[String],
    before: &Entries,
    after: &Entries,
    onto: &Entries,
) -> Option<Entries> {
    let mut result = onto.clone();
    for name in names {
        let [old, new, theirs] =
            [before, after, onto].map(|all| all.get(name).and_then(Entry::in_folder));
        if theirs == new {
            continue;
        }
        if theirs != old {
            return None;
        }
        let belongs = |other: &String, entry: &Entry| {
            other == name || entry.in_folder().is_none() && Path::new(other).starts_with(name)
        };
        result.retain(|other, entry| !belongs(other, entry));
        let own = after.iter().filter(|(other, entry)| belongs(other, entry));
        result.extend(own.map(|(other, entry)| (other.clone(), entry.clone())));
    }
    let is_below_file = |name: &String| {
        let mut folders = Path::new(name).ancestors().skip(1).filter_map(Path::to_str);
        folders.any(|folder| result.contains_key(folder))
    };
    let mut in_folder = result.iter().filter(|(_, it)| it.in_folder().is_some());
    let has_clash = in_folder.any(|(name, _)| is_below_file(name));
    (!has_clash).then_some(result)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    /// `files` is like `a=1 b=2`.
    fn entries(files: &str) -> Entries {
        let entry = |file: &str| {
            let (name, digest) = file.split_once('=').unwrap();
            let digest = Some(digest.to_owned());
            let entry = Entry {
                digest,
                ..Entry::default()
            };
            (name.to_owned(), entry)
        };
        files.split_whitespace().map(entry).collect()
    }

    fn version(parent: Option<&Version>, id: &str, files: &str) -> Version {
        Version::after(parent, id.into(), ("a", Timestamp::MIN), entries(files))
    }

    /// Both sides begin with `a=1 b=1 c=1`. Returns the files of each conflict.
    fn check(own: &[&str], theirs: &str, expected: &str) -> Vec<String> {
        let mut line = vec![version(None, "0", "a=1 b=1 c=1")];
        let theirs = version(line.first(), "f", theirs);
        for (at, files) in own.iter().enumerate() {
            line.push(version(line.last(), &format!("1{at}"), files));
        }
        let merged = merge(&line, &theirs);
        assert_eq!(merged.entries, entries(expected));
        merged.conflicts.iter().map(|it| it.1.join(" ")).collect()
    }

    #[test]
    fn edits_of_different_files_and_equal_edits_both_count() {
        assert_eq!(
            check(&["a=2 b=1 d=1"], "a=1 b=3 c=1", "a=2 b=3 d=1"),
            [""; 0]
        );
        assert_eq!(
            check(&["a=2 b=2 c=1"], "a=2 b=1 c=1", "a=2 b=2 c=1"),
            [""; 0]
        );
    }

    #[test]
    fn edit_with_one_conflict_is_left_out_whole() {
        for theirs in ["a=3 b=1 c=1", "b=1 c=1"] {
            assert_eq!(check(&["a=2 b=2 c=1"], theirs, theirs), ["a b"]);
        }
    }

    #[test]
    fn later_edit_counts_unless_it_builds_on_one_that_is_left_out() {
        let own = ["a=2 b=2 c=1", "a=2 b=2 c=2", "a=2 b=4 c=2"];
        assert_eq!(check(&own, "a=3 b=1 c=1", "a=3 b=1 c=2"), ["a b", "b"]);
    }

    #[test]
    fn file_and_folder_of_one_name_are_a_conflict() {
        let (file, folder) = ("a=1 b=1 c=1 d=1", "a=1 b=1 c=1 d/e=1");
        assert_eq!(check(&[file], folder, folder), ["d"]);
        assert_eq!(check(&[folder], file, file), ["d/e"]);
    }

    #[test]
    fn version_of_another_history_is_not_merged() {
        let own = [version(None, "0", "a=1 b=1")];
        let merged = merge(&own, &version(None, "1", "a=1"));
        assert_eq!(merged.entries, entries("a=1"));
        assert_eq!(merged.conflicts[0].1, ["b"]);
    }
}
