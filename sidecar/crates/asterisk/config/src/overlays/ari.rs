//! Enables ARI for the sidecar. It is the only way to add a registration replicated from another node to a running Asterisk.
//!
//! - ari.conf: our user `[pbx-ha]`, and ARI enabled;
//! - http.conf: the HTTP server enabled, on the user's port or else on ours. `overrides.rs` binds it to loopback.
//!
//! No program may place a call through a standby: there the user's accounts only read, and Asterisk opens no websockets.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::ConfigError;
use crate::overlays::overrides::{AMI_USER, append, general};
use crate::overlays::trunks::{self, RoleFiles, Trunks};
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser;
use crate::reading::sources::Files;
use crate::reading::tree::{LineKind, OnUnresolved, Section, Tree};

/// Where Asterisk's HTTP server listens on loopback if the user has none: the usual port may be another program's.
const OWN_PORT: u16 = 15088;
/// Asterisk's own default.
const DEFAULT_PORT: u16 = 8088;
const HELD_BACK: &str = "; Until the promotion no program places calls.\n";

/// Where ARI is found on loopback.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AriEndpoint {
    /// The port of Asterisk's HTTP server.
    pub port: u16,
    /// The prefix of all its paths: empty, or `/` and a name.
    pub prefix: String,
}

/// Adds our settings to the files. `None` if ari.conf is in a database, where our user cannot be added.
pub(crate) fn overlay(
    files: &mut Files,
    secret_file: &Path,
) -> Result<Option<AriEndpoint>, ConfigError> {
    if RealtimeMappings::read(files)?
        .mapping_for("ari.conf")
        .is_some()
    {
        return Ok(None);
    }
    let tree = Tree::load(files, "ari.conf", OnUnresolved::Ignore)?;
    let is_ours = |name: &str| name.eq_ignore_ascii_case(AMI_USER);
    if tree.sections.iter().any(|section| is_ours(&section.name)) {
        return Err(ConfigError::ReservedSection {
            file: "ari.conf",
            section: AMI_USER.to_owned(),
        });
    }
    let addition = format!(
        "{}enabled = yes\n[{AMI_USER}]\ntype = user\n#include \"{}\"\n",
        general(&tree),
        secret_file.display()
    );
    append(files, "ari.conf", &tree, &addition);
    overlay_http(files).map(Some)
}

/// Takes outbound websockets and the right to write out of the standby's copy. Returns a warning if that cannot be done.
pub(crate) fn hold_back(role_files: &mut RoleFiles, policy: Trunks) -> Option<String> {
    if policy != Trunks::ActiveOnly {
        return None;
    }
    let standby = &mut role_files.standby;
    let tree = Tree::load(standby, "ari.conf", OnUnresolved::Ignore).ok()?;
    let is = |section: &Section, kind| {
        !section.is_template && section.is_of_type(kind) && section.name != AMI_USER
    };
    let websockets = tree.sections.iter().map(|it| is(it, "outbound_websocket"));
    let cut = trunks::with_inheriting_sections(&tree, websockets.collect());
    let users = (0..cut.len()).filter(|at| is(&tree.sections[*at], "user") && !cut[*at]);
    let headers: Vec<_> = users
        .filter_map(|at| tree.addition_header(at, "type=^user$"))
        .collect();
    if headers.is_empty() && !cut.contains(&true) {
        return None;
    }
    let blanked = trunks::blank_where(standby, &tree, |location| {
        !matches!(
            location.kind,
            LineKind::Include {
                opens_sections: true
            }
        ) && location.section.is_some_and(|it| cut[it])
    });
    let addition = headers.iter().fold(HELD_BACK.to_owned(), |text, header| {
        text + header + "read_only = yes\n"
    });
    let tree = Tree::load(standby, "ari.conf", OnUnresolved::Ignore).ok()?;
    append(standby, "ari.conf", &tree, &addition);
    role_files.plan.has_ari_programs = true;
    blanked.err().map(|_| {
        "ari.conf includes one file both into an outbound websocket and into another section, so a standby opens that websocket too: give each a file of its own".into()
    })
}

/// Whether [`hold_back`] has changed these files of a standby.
pub(crate) fn is_held_back(standby: &Files) -> bool {
    let text = standby
        .get("ari.conf")
        .map(|it| String::from_utf8_lossy(it));
    text.is_some_and(|it| it.contains(HELD_BACK))
}

/// Where ARI is found with files that have our settings.
pub(crate) fn endpoint_in(files: &Files) -> Option<AriEndpoint> {
    let mappings = RealtimeMappings::read(files).ok()?;
    let tree = Tree::load(files, "http.conf", OnUnresolved::Ignore).ok()?;
    users_endpoint(&tree).filter(|_| mappings.mapping_for("ari.conf").is_none())
}

/// `None` if the HTTP server is off.
pub(crate) fn users_endpoint(tree: &Tree) -> Option<AriEndpoint> {
    let last = |name: &str| tree.section("general")?.values(name).last();
    last("enabled").filter(|value| parser::is_true(value))?;
    let port = last("bindport").and_then(|port| port.parse().ok());
    Some(AriEndpoint {
        port: port.unwrap_or(DEFAULT_PORT),
        prefix: prefix(tree),
    })
}

fn prefix(tree: &Tree) -> String {
    let prefix = tree
        .section("general")
        .and_then(|it| it.values("prefix").last());
    prefix
        .filter(|it| !it.is_empty())
        .map_or_else(String::new, |it| format!("/{it}"))
}

fn overlay_http(files: &mut Files) -> Result<AriEndpoint, ConfigError> {
    let tree = Tree::load(files, "http.conf", OnUnresolved::Fail)?;
    if let Some(endpoint) = users_endpoint(&tree) {
        return Ok(endpoint);
    }
    let addition = format!("{}enabled = yes\nbindport = {OWN_PORT}\n", general(&tree));
    append(files, "http.conf", &tree, &addition);
    Ok(AriEndpoint {
        port: OWN_PORT,
        prefix: prefix(&tree),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlaid(list: &[(&str, &str)]) -> (Files, Option<AriEndpoint>) {
        let files = list.iter();
        let mut files: Files = files
            .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()))
            .collect();
        let endpoint = overlay(&mut files, Path::new("/run/c/ari-secret.conf")).unwrap();
        (files, endpoint)
    }

    fn at(port: u16, prefix: &str) -> AriEndpoint {
        let prefix = prefix.to_owned();
        AriEndpoint { port, prefix }
    }

    #[test]
    fn the_users_http_server_stays_where_it_is() {
        let http = "[general]\nenabled=yes\nbindport=8090\nprefix=pbx\n";
        let (files, endpoint) = overlaid(&[("http.conf", http)]);
        assert_eq!(endpoint, Some(at(8090, "/pbx")));
        assert_eq!(files["http.conf"], http.as_bytes());
        assert_eq!(
            overlaid(&[("http.conf", "[general]\nenabled=yes\n")]).1,
            Some(at(8088, ""))
        );
    }

    #[test]
    fn without_one_it_gets_a_port_of_its_own() {
        let (files, endpoint) = overlaid(&[("http.conf", "[general]\nbindport=8088\n")]);
        assert_eq!(endpoint, Some(at(OWN_PORT, "")));
        let tree = Tree::load(&files, "http.conf", OnUnresolved::Fail).unwrap();
        let section = tree.section("general").unwrap();
        assert_eq!(section.values("bindport").last(), Some("15088"));
        assert_eq!(section.values("enabled").last(), Some("yes"));
    }

    #[test]
    fn a_standby_opens_no_websocket_and_its_programs_only_read() {
        let users = "[desk]\ntype=user\nread_only=no\n[far]\ntype=outbound_websocket\napps=far\n";
        let (files, _) = overlaid(&[("ari.conf", users)]);
        let mut role_files =
            trunks::split_by_role(files.clone(), Trunks::ActiveOnly, false).unwrap();
        assert_eq!(hold_back(&mut role_files, Trunks::ActiveOnly), None);
        let tree = Tree::load(&role_files.standby, "ari.conf", OnUnresolved::Ignore).unwrap();
        let read_only = |name| tree.section(name).map(|it| it.values("read_only").last());
        assert_eq!(
            ["desk", AMI_USER, "far"].map(read_only),
            [Some(Some("yes")), Some(None), None]
        );
        assert_eq!(role_files.active["ari.conf"], files["ari.conf"]);
        assert!(is_held_back(&role_files.standby) && !is_held_back(&role_files.active));
        assert_eq!(role_files.plan.modules_to_reload(), ["res_ari.so"]);
    }

    #[test]
    fn the_users_ari_accounts_stay_beside_ours() {
        let users = "[general]\npretty=yes\n[desk]\ntype=user\npassword=x\n";
        let (files, _) = overlaid(&[("ari.conf", users)]);
        let text = String::from_utf8(files["ari.conf"].clone()).unwrap();
        assert!(text.starts_with(users), "{text}");
        assert!(text.contains("[pbx-ha]\ntype = user\n#include \"/run/c/ari-secret.conf\"\n"));
        let (_, endpoint) = overlaid(&[("extconfig.conf", "[settings]\nari.conf => odbc,x\n")]);
        assert_eq!(endpoint, None);
    }
}
