//! Folders as a store of the [engine](crate::engine): one for voicemail, one for recordings, sounds and the folders that the user names.
//!
//! Reading order: [`item`] (files, links, messages), [`layout`] (their keys and paths), [`mailbox`] (messages, whatever their numbers) with [`plain_messages`], [`store`] (the state
//! and the loop's entry points); [`schedule`] with [`inotify`], [`scan`], [`scan_mailbox`] with [`removals`] and [`stale_locks`], [`volumes`] with [`marker`] and [`mounts`], [`past`], [`on_standby`], [`hard_links`] and [`wav`] (reading);
//! [`pending`] with [`queue`] and [`staging`] (what is fetched when); [`fetcher`], [`transfer`], [`parts`], [`delta`] and [`appended`] (contents between
//! the nodes); [`apply`], [`apply_mailbox`], [`mailbox_writer`] and [`moves`] (writing); [`flush`]; on the active [`added_roots`], [`cut_messages`], [`undelete`] and [`uncopied`], and for the ARI hub [`recording_parts`].

mod added_roots;
mod appended;
mod apply;
mod apply_mailbox;
mod cut_messages;
pub mod delta;
mod fetcher;
pub mod flush;
mod hard_links;
mod inotify;
pub mod item;
pub mod layout;
pub mod mailbox;
pub mod mailbox_writer;
mod marker;
mod mounts;
mod moves;
mod on_standby;
mod parts;
mod past;
mod pending;
mod plain_messages;
mod queue;
pub mod recording_parts;
mod removals;
mod scan;
mod scan_mailbox;
mod schedule;
mod staging;
mod stale_locks;
mod store;
#[cfg(test)]
pub mod tests;
pub mod transfer;
pub mod uncopied;
mod undelete;
mod volumes;
mod wav;

pub use self::apply::move_file;
pub use self::layout::Layout;
pub use self::scan::MAX_ITEMS;
pub use self::store::{FolderInputs, FolderStore};
