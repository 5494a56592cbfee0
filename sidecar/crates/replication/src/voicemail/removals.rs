//! Files that an active saw deleted from mailboxes. Only these may be deleted on other nodes. Pure.
//!
//! Forgetting a deletion loses no data: a node that still has the file sets it aside.

use super::mailbox::{Digest, Mailbox};
use crate::disk::{Place, Recent};

/// Contents that were removed, by mailbox.
#[derive(Debug, Default)]
pub struct Removals(Recent<(Place, Digest)>);

impl Removals {
    /// Records deletions from a mailbox.
    pub fn add(&mut self, mailbox: &Place, digests: impl IntoIterator<Item = Digest>) {
        let digests = digests.into_iter();
        self.0.add(digests.map(|digest| (mailbox.clone(), digest)));
    }

    /// Forgets the deletions of files that are in the mailbox again.
    pub fn forget_present(&mut self, mailbox: &Mailbox) {
        let files = mailbox.files.iter();
        let present: Vec<_> = files
            .map(|file| (mailbox.name.clone(), file.digest))
            .collect();
        self.0.forget(&present);
    }

    pub fn of(&self, mailbox: &Place) -> Vec<Digest> {
        let all = self.0.range((mailbox.clone(), [0; 4])..);
        let of_it = all.take_while(|(place, _)| place == mailbox);
        of_it.map(|(_, digest)| *digest).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::mailbox::File;
    use super::*;

    #[test]
    fn a_message_that_came_back_is_not_removed() {
        let (anna, bert): (Place, Place) = ("default/1".into(), "default/2".into());
        let mut removals = Removals::default();
        removals.add(&anna, [[1; 4], [2; 4], [1; 4]]);
        removals.add(&bert, [[1; 4]]);
        assert_eq!(removals.of(&anna), [[1; 4], [2; 4]]);
        let file = File {
            place: "a".into(),
            bytes: 1,
            modified_ns: 0,
            mode: 0,
            digest: [1; 4],
        };
        removals.forget_present(&Mailbox {
            name: anna.clone(),
            files: vec![file],
            removed: vec![],
        });
        assert_eq!(removals.of(&anna), [[2; 4]]);
        assert_eq!(removals.of(&bert), [[1; 4]]);
    }
}
