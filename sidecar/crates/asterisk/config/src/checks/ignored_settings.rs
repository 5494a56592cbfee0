//! Messages about settings that Asterisk silently ignores. Pure.

use pbx_syntax::raw_text;

use crate::checks::registration_check;
use crate::reading::tree::{Outline, Section};

/// The object types of pjsip.conf. Sorcery matches them case-sensitively.
const TYPES: [&str; 16] = [
    "acl",
    "aor",
    "asterisk-publication",
    "auth",
    "domain_alias",
    "endpoint",
    "global",
    "identify",
    "inbound-publication",
    "outbound-publish",
    "phoneprov",
    "registration",
    "resource_list",
    "subscription_persistence",
    "system",
    "transport",
];

/// The warning for a pjsip.conf that is mapped to a database.
pub(crate) fn realtime_warning(object: &str, source: &str) -> String {
    format!(
        "extconfig.conf takes {object} from {source}: Asterisk does not read the file pjsip.conf"
    )
}

/// Warnings for sections that Asterisk ignores because their type is slightly misspelt.
pub(crate) fn pjsip_warnings(pjsip: &Outline) -> Vec<String> {
    let sections = pjsip.sections.iter().enumerate();
    let sections = sections.filter(|(_, section)| !section.is_template);
    let warnings = sections.filter_map(|(index, section)| {
        let found = section.values("type").next()?;
        let mut types = TYPES.iter().filter(|known| **known != found);
        let right = types.find(|known| known.eq_ignore_ascii_case(bare(found)))?;
        let name = raw_text::to_lossy(&section.name);
        let (file, line) = &pjsip.headers[index];
        Some(format!(
            "{file}:{line}: Asterisk passes over [{name}], since it knows no type={found}: write type={right}"
        ))
    });
    warnings.collect()
}

/// Why Asterisk drops a section of pjsip.conf without a line in a standby's log: it never logs an unknown type, and a standby reads no registration.
pub(crate) fn unlogged_error(section: &Section) -> Option<String> {
    let kind = section
        .values("type")
        .next()
        .filter(|_| !section.is_template)?;
    let name = raw_text::to_lossy(&section.name);
    if !TYPES
        .iter()
        .any(|known| known.eq_ignore_ascii_case(bare(kind)))
    {
        return Some(format!(
            "Asterisk passes over [{name}], since it knows no type={kind}: write endpoint, aor, auth or another type of pjsip.conf"
        ));
    }
    let why = (kind == "registration").then(|| registration_check::fault(section))??;
    Some(format!(
        "Asterisk drops the registration [{name}], since {why}"
    ))
}

/// Strips quotes, a `#` meant as a comment, and non-ASCII spaces, all of which Asterisk treats as part of the value.
fn bare(value: &str) -> &str {
    let value = value.split('#').next().unwrap_or_default();
    value.trim_matches(|char: char| !char.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::tree::OnUnresolved;

    fn warnings(pjsip: &str) -> Vec<String> {
        let files = [("pjsip.conf".to_owned(), pjsip.as_bytes().to_vec())].into();
        pjsip_warnings(&Outline::load(&files, "pjsip.conf", OnUnresolved::Ignore).unwrap())
    }

    #[test]
    fn a_type_of_another_case_is_named_with_what_to_write() {
        let found =
            warnings("[a]\ntype=Endpoint\n[b]\ntype=endpoint\n[t](!)\ntype=AOR\n[c]\ntype=else\n");
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("[a]") && found[0].ends_with("write type=endpoint"));
    }

    #[test]
    fn a_type_with_what_asterisk_takes_for_a_part_of_it_is_named() {
        for value in ["\"endpoint\"", "endpoint # a phone", "\u{a0}Endpoint"] {
            let found = warnings(&format!("[a]\ntype={value}\n"));
            assert_eq!(found.len(), 1, "{value}: {found:?}");
        }
    }
}
