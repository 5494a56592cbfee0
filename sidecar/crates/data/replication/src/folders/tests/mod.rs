//! The store with its engine, on real folders.

mod audio_on_disk;
mod distance;
mod equal_stamps;
mod files;
mod moves;
mod pair;
mod relay;
mod snapshots;
mod sounds;
mod undelete;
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
