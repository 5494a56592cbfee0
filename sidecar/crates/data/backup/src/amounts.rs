//! How much a backup holds. Pure.

use std::collections::BTreeSet;
use std::path::PathBuf;

use pbx_crds::copied_folders::VOICEMAIL;
use pbx_replication::for_backups::{MAILBOX_DEPTH, RawPath};

use super::entry::{Entry, EntryBody};

/// People delete it after each holiday.
const TEMPORARY_GREETING: &str = "temp";

/// The amounts of data in the entries so far.
#[derive(Clone, Debug, Default)]
pub struct Amounts {
    /// The mailboxes that have a folder.
    pub mailboxes: usize,
    /// Those that have a file.
    pub used_mailboxes: BTreeSet<PathBuf>,
    /// Of voicemail.
    pub messages: usize,
    /// Greetings and PINs, without the suffixes of their formats.
    pub greetings: BTreeSet<PathBuf>,
    /// Files and links of the further folders.
    pub files: usize,
    /// The size of all files.
    pub file_bytes: u64,
    /// The size of the services' data.
    pub dump_bytes: u64,
}

impl Amounts {
    pub(super) fn add(&mut self, Entry { path, body }: &Entry) {
        match body {
            EntryBody::File(_, metadata) => self.file_bytes += metadata.len(),
            EntryBody::Link(_) => {}
            EntryBody::LeftOut(_) | EntryBody::SetAside => return,
        }
        let Ok(relative) = path.strip_prefix(VOICEMAIL) else {
            self.files += 1;
            return;
        };
        let depth = relative.iter().count();
        self.messages += usize::from(RawPath::from(relative.to_owned()).is_message_text());
        let stem = relative.with_extension("");
        if depth == MAILBOX_DEPTH + 1 && !stem.ends_with(TEMPORARY_GREETING) {
            self.greetings.insert(stem);
        }
        if depth > MAILBOX_DEPTH {
            let mailbox = relative.iter().take(MAILBOX_DEPTH).collect();
            self.used_mailboxes.insert(mailbox);
        }
    }
}
