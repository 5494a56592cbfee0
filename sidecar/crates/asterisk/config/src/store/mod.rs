//! Built configurations: on disk (`snapshot.rs`), packed for another node (`bundle.rs`), and without a node's values (`template.rs`).

pub(crate) mod bundle;
pub(crate) mod overwritten;
pub(crate) mod snapshot;
pub(crate) mod source_archive;
pub(crate) mod template;
pub(crate) mod verified;
