//! Fixtures for unit and crate-level tests. This crate depends on no other crate of the workspace and not on Kubernetes, so a change
//! of the end-to-end fixtures (`pbx-tests`, which re-exports these modules) recompiles no unit test.

use std::path::{Path, PathBuf};

pub mod ami_client;
pub mod certificate;
pub mod clients;
pub mod config_reader;
pub mod generated;
pub mod linux_ha;
pub mod netns;
pub mod packages;
pub mod process;
pub mod progress;
pub mod samples;
pub mod tools;

/// The repository's folder, or the [`release_folder`], which has the same chart and examples.
pub fn repository() -> PathBuf {
    release_folder().unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))
}

/// The release folder whose `./demo` has started this process.
pub fn release_folder() -> Option<PathBuf> {
    std::env::var_os("PBXHA_RELEASE_FOLDER").map(PathBuf::from)
}
