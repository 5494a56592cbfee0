//! Finds the qualified AORs with a static contact, mostly trunks, in a snapshot's files. Only PJSIP's are known here.

use std::collections::BTreeMap;

use crate::error::ConfigError;
use crate::overlays::trunks::WIZARD;
use crate::reading::sources::{self, Files};
use crate::reading::tree::{OnUnresolved, Outline, Section, matches};
use crate::store::snapshot::{ACTIVE, Snapshot};

/// AORs by name, each with one of its endpoints if it has any.
pub type StaticAors = BTreeMap<String, Option<String>>;

/// Those that the active's copy qualifies.
pub fn static_aors(snapshot: &Snapshot) -> Result<StaticAors, ConfigError> {
    static_aors_in(&sources::read_dir(&snapshot.path.join(ACTIVE))?)
}

fn static_aors_in(files: &Files) -> Result<StaticAors, ConfigError> {
    let has = |section: &Section, name| section.values(name).next().is_some();
    let is_qualified = |section: &Section, name| {
        let frequency = section.values(name).last();
        frequency.is_some_and(|value| value.trim() != "0")
    };
    let pjsip = Outline::load(files, "pjsip.conf", OnUnresolved::Ignore)?;
    let of_type = |kind: &'static str| {
        let sections = pjsip.sections.iter();
        sections.filter(move |section| !section.is_template && section.is_of_type(kind))
    };
    let mut aors: StaticAors = of_type("aor")
        .filter(|aor| has(aor, "contact") && is_qualified(aor, "qualify_frequency"))
        .map(|aor| (aor.name.clone(), None))
        .collect();
    for endpoint in of_type("endpoint") {
        let names = endpoint.values("aors").last().unwrap_or_default();
        for name in names.split(',') {
            if let Some(known) = aors.get_mut(name.trim()) {
                known.get_or_insert_with(|| endpoint.name.clone());
            }
        }
    }
    let wizard = Outline::load(files, "pjsip_wizard.conf", OnUnresolved::Ignore)?;
    let trunks = wizard.sections.iter().filter(|section| {
        matches(section, WIZARD)
            && (has(section, "remote_hosts") || has(section, "aor/contact"))
            && is_qualified(section, "aor/qualify_frequency")
    });
    aors.extend(trunks.map(|section| (section.name.clone(), Some(section.name.clone()))));
    Ok(aors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qualified_static_contacts_are_found_with_an_endpoint() {
        let pjsip = "[base](!)\ntype=aor\nqualify_frequency=30\n[100](base)\n[east](base)\ncontact=sip:east\n[spare](base)\ncontact=sip:spare\n\
                     [door]\ntype=aor\ncontact=sip:door\n[itsp]\ntype=endpoint\naors=100, east\n";
        let wizard = "[west]\ntype=wizard\nremote_hosts=west\naor/qualify_frequency=30\n[200]\ntype=wizard\naor/qualify_frequency=30\n";
        let files = Files::from([
            ("pjsip.conf".to_owned(), pjsip.as_bytes().to_vec()),
            ("pjsip_wizard.conf".to_owned(), wizard.as_bytes().to_vec()),
        ]);
        let expected = [
            ("east", Some("itsp")),
            ("spare", None),
            ("west", Some("west")),
        ];
        let expected = expected.map(|(aor, endpoint)| (aor.into(), endpoint.map(Into::into)));
        assert_eq!(static_aors_in(&files).unwrap(), expected.into());
    }
}
