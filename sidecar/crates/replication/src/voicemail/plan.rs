//! Plans the changes that make a standby's mailbox match the active's. Pure.
//!
//! Files are known by their content: Asterisk renumbers messages after a deletion, and moves them between folders. Nothing is deleted on a
//! doubt: what the active neither has nor removed is set aside.

use std::collections::{BTreeMap, BTreeSet};

use super::mailbox::{Digest, File, Mailbox};
use crate::disk::Place;

/// The file operations, in order of execution.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan<'a> {
    /// Own files that are set aside.
    pub kept: Vec<&'a Place>,
    /// The active's files to put in place; texts last, since Asterisk detects a message by its text file.
    pub put: Vec<&'a File>,
    /// Local files to delete; texts first.
    pub deleted: Vec<&'a Place>,
}

/// Indexes of the active's files whose content the local mailbox lacks, without duplicates.
pub fn lacking(own: &[(Place, Digest)], told: &Mailbox) -> Vec<usize> {
    let mut had: BTreeSet<Digest> = own.iter().map(|(_, digest)| *digest).collect();
    let files = told.files.iter().enumerate();
    files
        .filter(|(_, file)| had.insert(file.digest))
        .map(|(index, _)| index)
        .collect()
}

/// The operations that turn `own` into `told`.
pub fn plan<'a>(own: &'a [(Place, Digest)], told: &'a Mailbox) -> Plan<'a> {
    let wanted: BTreeMap<&Place, Digest> = told
        .files
        .iter()
        .map(|file| (&file.place, file.digest))
        .collect();
    let mut known: BTreeSet<Digest> = told.removed.iter().copied().collect();
    known.extend(wanted.values());
    let mut plan = Plan::default();
    for (place, digest) in own {
        let stays = wanted.get(place) == Some(digest);
        if !stays && !known.contains(digest) {
            plan.kept.push(place);
        } else if !wanted.contains_key(place) {
            plan.deleted.push(place);
        }
    }
    let had: BTreeMap<&Place, Digest> =
        own.iter().map(|(place, digest)| (place, *digest)).collect();
    let is_there = |file: &&File| had.get(&file.place) == Some(&file.digest);
    plan.put = told.files.iter().filter(|file| !is_there(file)).collect();
    plan.put.sort_by_key(|file| file.place.is_text());
    plan.deleted.sort_by_key(|place| !place.is_text());
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    type Named<'a> = (&'a str, u64);

    fn own(files: &[Named]) -> Vec<(Place, Digest)> {
        let one = |(place, content): &Named| ((*place).into(), [*content; 4]);
        files.iter().map(one).collect()
    }

    fn told(files: &[Named], removed: &[u64]) -> Mailbox {
        let file = |(place, content): &Named| File {
            place: (*place).into(),
            bytes: 1,
            modified_ns: 0,
            mode: 0o644,
            digest: [*content; 4],
        };
        Mailbox {
            name: "default/100".into(),
            files: files.iter().map(file).collect(),
            removed: removed.iter().map(|content| [*content; 4]).collect(),
        }
    }

    /// Kept, put and deleted, by name.
    fn names(plan: &Plan) -> [Vec<String>; 3] {
        let name = |place: &Place| place.as_ref().display().to_string();
        [
            plan.kept.iter().copied().map(name).collect(),
            plan.put.iter().map(|file| name(&file.place)).collect(),
            plan.deleted.iter().copied().map(name).collect(),
        ]
    }

    #[test]
    fn a_new_message_comes_with_its_text_last() {
        let told = told(&[("INBOX/msg0000.txt", 1), ("INBOX/msg0000.wav", 2)], &[]);
        assert_eq!(lacking(&[], &told), [0, 1]);
        let put = ["INBOX/msg0000.wav", "INBOX/msg0000.txt"].map(String::from);
        assert_eq!(names(&plan(&[], &told)), [vec![], put.into(), vec![]]);
    }

    #[test]
    fn a_renumbered_message_is_not_sent_again() {
        let own = own(&[
            ("I/0.txt", 1),
            ("I/0.wav", 2),
            ("I/1.txt", 3),
            ("I/1.wav", 4),
        ]);
        let told = told(&[("I/0.txt", 3), ("I/0.wav", 4)], &[1, 2]);
        assert_eq!(lacking(&own, &told), [0; 0]);
        let put = ["I/0.wav", "I/0.txt"].map(String::from);
        let deleted = ["I/1.txt", "I/1.wav"].map(String::from);
        assert_eq!(
            names(&plan(&own, &told)),
            [vec![], put.into(), deleted.into()]
        );
    }

    #[test]
    fn a_message_that_the_active_never_had_is_set_aside() {
        let own = own(&[("I/0.txt", 1), ("I/0.wav", 2), ("I/1.txt", 3)]);
        let told = told(&[("I/0.txt", 5), ("I/0.wav", 2)], &[3]);
        assert_eq!(lacking(&own, &told), [0]);
        let [kept, put, deleted] =
            [["I/0.txt"], ["I/0.txt"], ["I/1.txt"]].map(|one| one.map(String::from).to_vec());
        assert_eq!(names(&plan(&own, &told)), [kept, put, deleted]);
    }

    #[test]
    fn two_files_of_one_content_are_sent_once() {
        let told = told(&[("a.wav", 1), ("b.wav", 1)], &[]);
        assert_eq!(lacking(&[], &told), [0]);
        assert_eq!(plan(&[], &told).put.len(), 2);
    }
}
