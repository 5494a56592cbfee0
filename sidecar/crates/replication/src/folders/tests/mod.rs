//! The store with its engine, on real folders.

mod files;
mod pair;
mod snapshots;
mod voicemail;

use std::path::Path;
use std::process::Command;

#[track_caller]
pub fn shell(folder: &Path, script: &str) {
    let status = Command::new("sh")
        .args(["-ec", script])
        .current_dir(folder)
        .status();
    assert!(status.unwrap().success(), "{script}");
}
