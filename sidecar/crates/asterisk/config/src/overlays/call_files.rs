//! Keeps a standby's Asterisk from placing call files. Pure.
//!
//! `pbx_spool` can be loaded into a running Asterisk, but never unloaded. That is enough: an Asterisk that has served does not become a standby.

use crate::overlays::overrides::append;
use crate::reading::parser::is_true;
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

/// The module that places call files.
pub const SPOOL_MODULE: &str = "pbx_spool.so";
/// Ends the standby's modules.conf if the active's loads that module.
pub const SPOOL_NOLOAD: &str = "[modules](+)\nnoload = pbx_spool.so ; until the promotion\n";

/// Leaves the module out of a standby's files, unless they do without it anyway, or Asterisk would not start without it.
pub(crate) fn hold_back(standby: &mut Files) {
    let tree = Tree::load(standby, "modules.conf", OnUnresolved::Ignore).unwrap_or_default();
    let Some(modules) = tree.section("modules") else {
        return;
    };
    let names = |keys: &[&str]| {
        let mut values = keys.iter().flat_map(|key| modules.values(key));
        values.any(|value| value.trim_end_matches(".so") == "pbx_spool")
    };
    let is_loaded =
        modules.values("autoload").last().is_some_and(is_true) || names(&["load", "preload"]);
    if is_loaded && !names(&["noload", "require", "preload-require"]) {
        append(standby, "modules.conf", &tree, SPOOL_NOLOAD);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_module_that_would_be_loaded_and_may_be_missing_is_held_back() {
        for (lines, is_held_back) in [
            ("autoload = yes", true),
            ("autoload = no\nload => pbx_spool", true),
            ("autoload = no", false),
            ("autoload = yes\nnoload => pbx_spool.so", false),
            ("autoload = yes\nrequire = pbx_spool.so", false),
        ] {
            let mut files = Files::new();
            files.insert("modules.conf".into(), format!("[modules]\n{lines}").into());
            hold_back(&mut files);
            let text = String::from_utf8_lossy(&files["modules.conf"]);
            assert_eq!(text.ends_with(SPOOL_NOLOAD), is_held_back, "{text}");
        }
    }
}
