//! Files that an active saw deleted from mailboxes. Only these may be deleted on other nodes. Pure.
//!
//! Forgetting a deletion loses no data: a node that still has the file sets it aside.

use super::mailbox::{Digest, Mailbox};
use crate::disk::{RawPath, RecentSet};

/// Contents that were removed, by mailbox.
#[derive(Debug, Default)]
pub struct Tombstones(RecentSet<(RawPath, Digest)>);

impl Tombstones {
    /// Records deletions from a mailbox.
    pub fn add(&mut self, mailbox: &RawPath, digests: impl IntoIterator<Item = Digest>) {
        let digests = digests.into_iter();
        self.0.add(digests.map(|digest| (mailbox.clone(), digest)));
    }

    /// Forgets the deletions of files that are in the mailbox again.
    pub fn forget_present(&mut self, mailbox: &Mailbox) {
        let files = mailbox.files.iter();
        let present: Vec<_> = files
            .map(|file| (mailbox.name.clone(), file.digest))
            .collect();
        self.0.remove(&present);
    }

    pub fn for_mailbox(&self, mailbox: &RawPath) -> Vec<Digest> {
        let all = self.0.range((mailbox.clone(), [0; 4])..);
        let matching = all.take_while(|(name, _)| name == mailbox);
        matching.map(|(_, digest)| *digest).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::mailbox::MailboxFile;
    use super::*;

    #[test]
    fn reappearing_file_loses_its_tombstone() {
        let (anna, bert): (RawPath, RawPath) = ("default/1".into(), "default/2".into());
        let mut tombstones = Tombstones::default();
        tombstones.add(&anna, [[1; 4], [2; 4], [1; 4]]);
        tombstones.add(&bert, [[1; 4]]);
        assert_eq!(tombstones.for_mailbox(&anna), [[1; 4], [2; 4]]);
        let file = MailboxFile {
            relative_path: "a".into(),
            bytes: 1,
            modified_ns: 0,
            mode: 0,
            digest: [1; 4],
        };
        tombstones.forget_present(&Mailbox {
            name: anna.clone(),
            files: vec![file],
            removed: vec![],
        });
        assert_eq!(tombstones.for_mailbox(&anna), [[2; 4]]);
        assert_eq!(tombstones.for_mailbox(&bert), [[1; 4]]);
    }
}
