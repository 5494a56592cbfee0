//! Plans the changes that make a standby's mailbox match the active's. Pure.
//!
//! Files are known by their content: Asterisk renumbers messages after a deletion, and moves them between folders. Nothing is deleted on a
//! doubt: what the active neither has nor removed is set aside.

use std::collections::{BTreeMap, BTreeSet};

use super::mailbox::{Digest, Mailbox, MailboxFile};
use crate::disk::RawPath;

/// The file operations, in order of execution.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan<'a> {
    /// Own files that are set aside.
    pub set_aside: Vec<&'a RawPath>,
    /// The active's files to put in place; texts last, since Asterisk detects a message by its text file.
    pub put: Vec<&'a MailboxFile>,
    /// Local files to delete; texts first.
    pub deleted: Vec<&'a RawPath>,
}

/// Indexes of the active's files whose content the local mailbox lacks, without duplicates.
pub fn missing_contents(local: &[(RawPath, Digest)], remote: &Mailbox) -> Vec<usize> {
    let mut existing: BTreeSet<Digest> = local.iter().map(|(_, digest)| *digest).collect();
    let files = remote.files.iter().enumerate();
    files
        .filter(|(_, file)| existing.insert(file.digest))
        .map(|(index, _)| index)
        .collect()
}

/// The operations that turn `local` into `remote`.
pub fn plan<'a>(local: &'a [(RawPath, Digest)], remote: &'a Mailbox) -> Plan<'a> {
    let wanted: BTreeMap<&RawPath, Digest> = remote
        .files
        .iter()
        .map(|file| (&file.relative_path, file.digest))
        .collect();
    let mut known: BTreeSet<Digest> = remote.removed.iter().copied().collect();
    known.extend(wanted.values());
    let mut plan = Plan::default();
    for (relative_path, digest) in local {
        let is_unchanged = wanted.get(relative_path) == Some(digest);
        if !is_unchanged && !known.contains(digest) {
            plan.set_aside.push(relative_path);
        } else if !wanted.contains_key(relative_path) {
            plan.deleted.push(relative_path);
        }
    }
    let existing: BTreeMap<&RawPath, Digest> = local
        .iter()
        .map(|(relative_path, digest)| (relative_path, *digest))
        .collect();
    let is_present = |file: &&MailboxFile| existing.get(&file.relative_path) == Some(&file.digest);
    plan.put = remote
        .files
        .iter()
        .filter(|file| !is_present(file))
        .collect();
    plan.put.sort_by_key(|file| file.relative_path.is_text());
    plan.deleted
        .sort_by_key(|relative_path| !relative_path.is_text());
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    type Named<'a> = (&'a str, u64);

    fn local(files: &[Named]) -> Vec<(RawPath, Digest)> {
        let one = |(relative_path, content): &Named| ((*relative_path).into(), [*content; 4]);
        files.iter().map(one).collect()
    }

    fn remote(files: &[Named], removed: &[u64]) -> Mailbox {
        let file = |(relative_path, content): &Named| MailboxFile {
            relative_path: (*relative_path).into(),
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
        let name = |relative_path: &RawPath| relative_path.as_ref().display().to_string();
        [
            plan.set_aside.iter().copied().map(name).collect(),
            plan.put
                .iter()
                .map(|file| name(&file.relative_path))
                .collect(),
            plan.deleted.iter().copied().map(name).collect(),
        ]
    }

    #[test]
    fn a_new_message_comes_with_its_text_last() {
        let remote = remote(&[("INBOX/msg0000.txt", 1), ("INBOX/msg0000.wav", 2)], &[]);
        assert_eq!(missing_contents(&[], &remote), [0, 1]);
        let put = ["INBOX/msg0000.wav", "INBOX/msg0000.txt"].map(String::from);
        assert_eq!(names(&plan(&[], &remote)), [vec![], put.into(), vec![]]);
    }

    #[test]
    fn a_renumbered_message_is_not_sent_again() {
        let local = local(&[
            ("I/0.txt", 1),
            ("I/0.wav", 2),
            ("I/1.txt", 3),
            ("I/1.wav", 4),
        ]);
        let remote = remote(&[("I/0.txt", 3), ("I/0.wav", 4)], &[1, 2]);
        assert_eq!(missing_contents(&local, &remote), [0; 0]);
        let put = ["I/0.wav", "I/0.txt"].map(String::from);
        let deleted = ["I/1.txt", "I/1.wav"].map(String::from);
        assert_eq!(
            names(&plan(&local, &remote)),
            [vec![], put.into(), deleted.into()]
        );
    }

    #[test]
    fn a_message_that_the_active_never_had_is_set_aside() {
        let local = local(&[("I/0.txt", 1), ("I/0.wav", 2), ("I/1.txt", 3)]);
        let remote = remote(&[("I/0.txt", 5), ("I/0.wav", 2)], &[3]);
        assert_eq!(missing_contents(&local, &remote), [0]);
        let [set_aside, put, deleted] =
            [["I/0.txt"], ["I/0.txt"], ["I/1.txt"]].map(|one| one.map(String::from).to_vec());
        assert_eq!(names(&plan(&local, &remote)), [set_aside, put, deleted]);
    }

    #[test]
    fn two_files_of_one_content_are_sent_once() {
        let remote = remote(&[("a.wav", 1), ("b.wav", 1)], &[]);
        assert_eq!(missing_contents(&[], &remote), [0]);
        assert_eq!(plan(&[], &remote).put.len(), 2);
    }
}
