//! `pbxctl` on servers.

mod data;
mod diagnosis;
mod moves;
