//! The sign that a folder of voicemail has the audio of messages whose rows are in a database (`odbc_audio_on_disk`). Such a message has a text only
//! while it is stored or played, and its row has its number (`odbc_remove_files` and `odbc_rename_message` in `apps/app_voicemail.c`). So its files are
//! ordinary files, which nobody may renumber.
//!
//! The sign outlasts the sidecar, which scans before Asterisk has booted, and is the first file of voicemail in an archive.

use std::path::Path;

use pbx_support::fs;

use crate::disk::{STAGING_DIR, create_dirs};

/// An empty file below the folder of voicemail.
pub const SIGN: &str = "pbx-ha-new/audio-on-disk";

/// Whether this folder of voicemail has the sign.
pub fn is_set(root: &Path) -> bool {
    fs::symlink_metadata(root.join(SIGN)).is_ok()
}

/// What cannot be written here cannot be written for a message either, which is reported.
pub fn set(root: &Path, is_on_disk: bool) {
    if !is_on_disk {
        let _ = fs::remove_file(root.join(SIGN));
    } else if !is_set(root) && create_dirs(root, Path::new(STAGING_DIR)).is_ok() {
        let _ = fs::create_new(root.join(SIGN));
    }
}
