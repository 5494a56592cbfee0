//! `pbxctl` on servers.

mod data;
mod moves;
