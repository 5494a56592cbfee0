//! Makes Asterisk's HTTP server private to the sidecar, where a restriction of http.conf shuts out 127.0.0.1 from a path that the sidecar needs.
//!
//! Asterisk cannot tell the sidecar from another local process: any of them may connect from any address of loopback. A `permit` for the sidecar
//! would admit them all. So the server gets a secret as its `prefix`, which no restriction covers, and another port. The sidecar listens at the
//! port that it has left, and applies the restrictions there (`listeners/http_ports.rs`).
//!
//! The settings are in files beside the snapshots (`secret.rs`), so all nodes have the same hash. An earlier release that gets such a snapshot from
//! a peer lacks those files, and its Asterisk stays as the owner's files have it.

use std::fmt::Write as _;
use std::path::Path;

use data_encoding::HEXLOWER;
use pbx_syntax::raw_text;
use sha2::{Digest as _, Sha256};

use crate::error::ConfigError;
use crate::overlays::overrides::append;
use crate::reading::http_access::restriction_sections;
use crate::reading::parser;
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

/// Where a private server listens, on loopback.
pub const PRIVATE_HTTP_PORT: u16 = 15087;
/// The file that is included into `[general]`.
pub(crate) const GENERAL_FILE: &str = "http-private.conf";
/// The file that is included into a restriction which would cover the secret too, such as `[/]`.
pub(crate) const LIFTED_FILE: &str = "http-lifted.conf";
/// Its text. Asterisk 22.10 takes the first `type` of a section, which `+=` changes. Later code takes the last.
pub(crate) const LIFTED: &str = "type += -lifted\ntype = restriction-lifted\n";
const PREFIX_START: &str = "/~pbx-ha-";
const FILE: &str = "http.conf";

/// The `prefix`, with its slash. It is a hash, since Asterisk's console shows it.
pub fn prefix(secret: &str) -> String {
    let hash = Sha256::digest(format!("{PREFIX_START}{secret}"));
    format!("{PREFIX_START}{}", HEXLOWER.encode(&hash[..16]))
}

/// The text of [`GENERAL_FILE`]. The page `/httpstatus` would show the prefix.
pub(crate) fn general_settings(secret: &str) -> String {
    let prefix = &prefix(secret)[1..];
    format!("bindport = {PRIVATE_HTTP_PORT}\nprefix = {prefix}\nenable_status = no\n")
}

/// Adds the includes to an http.conf that enables the server. Returns a warning for each part of it that stops working.
pub(crate) fn overlay(files: &mut Files, out_dir: &Path) -> Result<Vec<String>, ConfigError> {
    let tree = Tree::load(files, FILE, OnUnresolved::Fail)?;
    let include = |name| format!("#tryinclude \"{}\"\n", out_dir.join(name).display());
    let mut addition = format!("[general](+)\n{}", include(GENERAL_FILE));
    let mut warnings = Vec::new();
    let covering = restriction_sections(&tree).filter(|(_, it)| PREFIX_START.starts_with(&it.name));
    for (at, section) in covering {
        if let Some(header) = tree.addition_header(at, "") {
            let _ = write!(addition, "{header}{}", include(LIFTED_FILE));
        } else {
            warnings.push(format!(
                "{FILE} has two sections [{}], and the second may shut out the sidecar and all clients of its doors: join them",
                raw_text::to_lossy(&section.name)
            ));
        }
    }
    for option in ["tlsenable", "enable_status", "redirect"] {
        let value = tree
            .section("general")
            .and_then(|it| it.values(option).last());
        if value.is_some_and(|it| option == "redirect" || parser::is_true(it)) {
            warnings.push(format!(
                "{option} of {FILE} has no effect while a restriction shuts out 127.0.0.1 from ARI or from a door's path: remove it, or permit 127.0.0.1 there"
            ));
        }
    }
    append(files, FILE, &tree, &addition);
    Ok(warnings)
}

/// Whether [`overlay`] has changed this http.conf.
pub(crate) fn is_in(http: &Tree) -> bool {
    let mut unread = http.unread.iter();
    unread.any(|it| Path::new(&it.argument).ends_with(GENERAL_FILE))
}
