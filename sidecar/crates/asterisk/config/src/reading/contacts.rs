//! The configuration of registering phones: where Asterisk stores their registrations, and which of them it qualifies with OPTIONS.
//!
//! A standby's Asterisk has the active's registrations, but must not qualify those phones. The requests would come from a node that does not serve,
//! and behind a fence they would fail, after which Asterisk does not call the phone (`pjsip_options.c`). The frequency is set on the AOR, not the
//! contact, so the standby's copy has `qualify_frequency = 0` for each AOR. That includes AORs with a static `contact`, mostly trunks, for the
//! same reason.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use crate::overlays::ari::AriEndpoint;
use crate::reading::parser;
use crate::reading::sorcery::Stores;
use crate::reading::sources::Files;
use crate::reading::tree::{Section, Tree, matches};

/// Asterisk's default store for registrations.
const DEFAULT_CONTACT_STORE: &str = "astdb,registrar";

/// The settings for replicating registrations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContactPlan {
    /// The ARI address for adding registrations, or a message saying why they are not replicated.
    pub ari_endpoint: Result<AriEndpoint, String>,
    /// AORs that the active qualifies and a standby does not.
    pub unqualified_aors: Arc<BTreeSet<String>>,
}

/// The ARI address for replicating registrations, or why they are not replicated.
pub(crate) fn ari_endpoint(files: &Files, ari: Option<AriEndpoint>) -> Result<AriEndpoint, String> {
    let stores = Stores::read(files);
    if let Some(store) = stores
        .of_object("contact")
        .find(|store| *store != DEFAULT_CONTACT_STORE)
    {
        return Err(format!(
            "sorcery.conf keeps them in {store}: nodes that share it have them all"
        ));
    }
    ari.ok_or_else(|| {
        "ari.conf is taken from a database: keep it as a file to have them copied".to_owned()
    })
}

/// The lines added to a standby's copy of one file, and the AORs concerned.
#[derive(Debug, Default)]
pub(crate) struct QualifyOverrides {
    pub(crate) text: String,
    pub(crate) aors: BTreeSet<String>,
}

/// Turns off qualifying for the AORs in pjsip.conf.
pub(crate) fn disable_qualify_in_pjsip(tree: &Tree) -> QualifyOverrides {
    disable_qualify(tree, "", |section| {
        section
            .is_of_type("aor")
            .then(|| type_filter(section, "aor"))
    })
}

/// The same for `pjsip_wizard.conf`, whose AORs are named after its sections.
pub(crate) fn disable_qualify_in_wizard(tree: &Tree, wizard: &str) -> QualifyOverrides {
    disable_qualify(tree, "aor/", |section| {
        matches(section, wizard).then(|| wizard.to_owned())
    })
}

/// The filter that selects this section in a `(+filter)` header. It keeps the spelling of `type`: sorcery accepts `Type`, but filters are case-sensitive.
pub(crate) fn type_filter(section: &Section, kind: &str) -> String {
    let mut names = section.variables.iter().map(|(name, _)| name);
    let name = names.find(|name| name.eq_ignore_ascii_case("type"));
    format!("^{}$=^{kind}$", name.map_or("type", |name| &**name))
}

/// `filter_of` returns the filter that selects a section among those of the same name, or `None` to skip the section.
fn disable_qualify(
    tree: &Tree,
    prefix: &str,
    filter_of: impl Fn(&Section) -> Option<String>,
) -> QualifyOverrides {
    let option = format!("{prefix}qualify_frequency");
    // Index by name: there may be thousands of sections.
    let mut by_name: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (index, section) in tree.sections.iter().enumerate() {
        let name = section.name.to_ascii_lowercase();
        by_name.entry(name).or_default().push(index);
    }
    let mut overrides = QualifyOverrides::default();
    for (index, section) in tree.sections.iter().enumerate() {
        let frequency = section.values(&option).last();
        if section.is_template || frequency.is_none_or(|value| value.trim() == "0") {
            continue;
        }
        let Some(filter) = filter_of(section) else {
            continue;
        };
        let same_name = &by_name[&section.name.to_ascii_lowercase()];
        let hit = same_name
            .iter()
            .find(|at| matches(&tree.sections[**at], &filter));
        if hit == Some(&index) {
            let name = parser::escaped(&section.name);
            let _ = writeln!(overrides.text, "[{name}](+{filter})\n{option} = 0");
            overrides.aors.insert(section.name.clone());
        }
    }
    overrides
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::tree::OnUnresolved;

    fn tree(name: &str, text: &str) -> Tree {
        let files = Files::from([(name.to_owned(), text.as_bytes().to_vec())]);
        Tree::load(&files, name, OnUnresolved::Fail).unwrap()
    }

    #[test]
    fn standby_qualifies_neither_phones_nor_trunks() {
        let text = "[phone](!)\ntype=aor\nmax_contacts=2\nqualify_frequency=60\n[100]\ntype=endpoint\naors=100\n[100](phone)\n\
            [still]\ntype=aor\nmax_contacts=1\n[trunk]\ntype=aor\ncontact=sip:provider\nqualify_frequency=30\n";
        let overrides = disable_qualify_in_pjsip(&tree("pjsip.conf", text));
        assert_eq!(overrides.aors, ["100".into(), "trunk".into()].into());
        assert_eq!(
            overrides.text,
            "[100](+^type$=^aor$)\nqualify_frequency = 0\n[trunk](+^type$=^aor$)\nqualify_frequency = 0\n"
        );
    }

    #[test]
    fn standby_does_not_qualify_the_aors_of_the_wizard() {
        let text = "[200]\ntype=wizard\naccepts_registrations=yes\naor/qualify_frequency=30\n\
            [trunk]\ntype=wizard\nremote_hosts=a,b\naor/qualify_frequency=30\n";
        let overrides =
            disable_qualify_in_wizard(&tree("pjsip_wizard.conf", text), "type=^wizard$");
        assert_eq!(overrides.aors, ["200".into(), "trunk".into()].into());
        assert_eq!(
            overrides.text,
            "[200](+type=^wizard$)\naor/qualify_frequency = 0\n[trunk](+type=^wizard$)\naor/qualify_frequency = 0\n"
        );
    }

    #[test]
    fn registrations_in_a_shared_database_are_left_there() {
        let endpoint = || Some(AriEndpoint::default());
        let moved = "[res_pjsip]\ncontact=realtime,ps_contacts\n";
        let files = Files::from([("sorcery.conf".to_owned(), moved.as_bytes().to_vec())]);
        let why = ari_endpoint(&files, endpoint()).unwrap_err();
        assert!(why.contains("realtime,ps_contacts"), "{why}");
        assert!(ari_endpoint(&Files::default(), endpoint()).is_ok());
        assert!(ari_endpoint(&Files::default(), None).is_err());
    }
}
