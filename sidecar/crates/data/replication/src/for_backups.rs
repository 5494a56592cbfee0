//! All that `pbx-backup` may use of the replicas and of the folders' layout, beside the [trash](crate::trash).

use std::sync::Arc;

use pbx_asterisk::AsteriskProcess;
use pbx_asterisk_config::Snapshot;
use pbx_support::role::RoleState;
use pbx_support::task_queue::TaskQueue;
use tokio::sync::watch;

use crate::Settings;
pub use crate::astdb::{AstDbReplica, MAX_KEYS, RestoreOutcome};
pub use crate::disk::{
    DiskError, KEPT_DIR, RawPath, check_free_space, create_dirs, inherit_owner, io_error_at,
    is_reserved, modified_ns, open, reject_symlinks, sync,
};
pub use crate::folders::flush::Unflushed;
pub use crate::folders::item::{Stamp, VoicemailMessage};
pub use crate::folders::layout::{CUSTOM, Folder, Layout, LinkKind, MAILBOX_DEPTH, is_plain_name};
pub use crate::folders::mailbox::{Listing, MAX_TEXT_BYTES};
pub use crate::folders::mailbox_writer::MailboxWriter;
pub use crate::folders::{MAX_ITEMS, move_file, uncopied};
pub use crate::registrations::{MAX_REGISTRATIONS, Registration, RegistrationReplica};
use crate::trash::Trash;
pub use crate::voicemail::lock::LOCK_FILE;
pub use crate::voicemail::names::{is_temporary, message_groups};
pub use crate::voicemail::{audio_on_disk, refresh_all_mwi};

/// What a backup reads and a restore writes, beside the folders.
#[derive(Clone)]
pub struct Replicas {
    /// This node, and where Asterisk keeps its data.
    pub settings: Settings,
    /// This node's role.
    pub role: watch::Receiver<RoleState>,
    /// The running Asterisk.
    pub asterisk: watch::Receiver<Option<AsteriskProcess>>,
    /// The configuration that Asterisk runs with.
    pub configuration: watch::Receiver<Option<Arc<Snapshot>>>,
    /// Asterisk's database.
    pub astdb: TaskQueue<AstDbReplica>,
    /// The phones' registrations.
    pub registrations: TaskQueue<RegistrationReplica>,
    /// What was deleted lately.
    pub trash: Trash,
}
