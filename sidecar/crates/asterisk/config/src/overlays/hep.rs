//! HEP capture of all SIP messages, by which the sidecar tracks calls (`res_hep` and `res_hep_pjsip`, in hep.conf). Pure.
//!
//! The packets go to the sidecar on loopback, which forwards them to the capture server named in the user's file. A file that cannot be read, or is mapped
//! to a database, is left unchanged: calls are then not tracked, but everything else works.

use crate::overlays::overrides::{append, general};
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser;
use crate::reading::sources::{self, Files};
use crate::reading::tree::{OnUnresolved, Tree};
use crate::{ConfigError, Snapshot};

/// The loopback port on which the sidecar receives HEP packets.
pub const HEP_PORT: u16 = 15060;
const FILE: &str = "hep.conf";

/// Adds our settings to hep.conf.
pub(crate) fn overlay(files: &mut Files) {
    let is_realtime =
        RealtimeMappings::read(files).is_ok_and(|found| found.mapping_for(FILE).is_some());
    let Ok(tree) = Tree::load(files, FILE, OnUnresolved::Fail) else {
        return;
    };
    if is_realtime {
        return;
    }
    let mut addition = format!(
        "{}enabled = yes\ncapture_address = 127.0.0.1:{HEP_PORT}\n",
        general(&tree)
    );
    if server(&tree, 0).is_none() {
        // Clear the password of an unused capture server: the sidecar needs none.
        addition.push_str("capture_password =\n");
    }
    append(files, FILE, &tree, &addition);
}

/// The capture server that the user has, as `host:port`.
pub fn capture_server(snapshot: &Snapshot) -> Result<Option<String>, ConfigError> {
    let files = sources::read_dir(&snapshot.path.join("active"))?;
    let tree = Tree::load(&files, FILE, OnUnresolved::Ignore)?;
    Ok(server(&tree, 1))
}

/// The user's capture server. The last value of each option counts, after skipping the `ours` values that we appended.
fn server(tree: &Tree, ours: usize) -> Option<String> {
    let general = tree.section("general")?;
    let last = |name| {
        let values: Vec<&str> = general.values(name).collect();
        let theirs = values.len().checked_sub(1 + ours)?;
        Some(values[theirs])
    };
    let is_enabled = last("enabled").is_none_or(parser::is_true);
    let address = last("capture_address").filter(|address| !address.is_empty());
    address.filter(|_| is_enabled).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlaid(text: Option<&str>) -> (Tree, String) {
        let text = text.map(|text| (FILE.to_owned(), text.as_bytes().to_vec()));
        let mut files: Files = text.into_iter().collect();
        overlay(&mut files);
        let tree = Tree::load(&files, FILE, OnUnresolved::Fail).unwrap();
        let text = String::from_utf8(files.remove(FILE).unwrap()).unwrap();
        (tree, text)
    }

    #[test]
    fn hep_goes_to_sidecar_and_users_capture_server_is_kept() {
        let own = "[general]\ncapture_address = homer.example:9060\ncapture_password = x\n";
        let off =
            "[general]\nenabled = no\ncapture_address = 192.0.2.1:9061\ncapture_password = x\n";
        for (text, server_found, password) in [
            (None, None, ""),
            (Some(own), Some("homer.example:9060"), "x"),
            (Some(off), None, ""),
        ] {
            let (tree, text) = overlaid(text);
            let general = tree.section("general").unwrap();
            let last = |name| general.values(name).last();
            assert_eq!(last("capture_address"), Some("127.0.0.1:15060"), "{text}");
            assert_eq!(last("enabled"), Some("yes"));
            assert_eq!(last("capture_password"), Some(password), "{text}");
            assert_eq!(server(&tree, 1).as_deref(), server_found, "{text}");
        }
    }

    #[test]
    fn a_file_that_asterisk_refuses_stays_as_it_is() {
        let mut files: Files = [(FILE.to_owned(), b"[general\n".to_vec())].into();
        let before = files.clone();
        overlay(&mut files);
        assert_eq!(files, before);
    }
}
