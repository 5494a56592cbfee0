//! The Debian package, and `pbxctl init`.

mod package;
