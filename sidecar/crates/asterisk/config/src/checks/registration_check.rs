//! What makes Asterisk drop a `type=registration` of pjsip.conf, by `res/res_pjsip_outbound_registration.c`. A standby's Asterisk reads no
//! registrations, so its trial cannot find this. Of a URI only the scheme and spaces are checked. Pure.

use crate::overlays::placeholders::is_assumed;
use crate::reading::parser::is_true;
use crate::reading::tree::Section;

/// Options whose value is an unsigned number.
#[rustfmt::skip]
const NUMBERS: [&str; 6] = [
    "expiration", "max_random_initial_delay", "retry_interval", "forbidden_retry_interval", "fatal_retry_interval", "max_retries",
];
#[rustfmt::skip]
const OTHER_OPTIONS: [&str; 16] = [
    "type", "server_uri", "client_uri", "contact_user", "contact_header_params", "transport", "outbound_proxy", "auth_rejection_permanent",
    "outbound_auth", "support_path", "support_outbound", "security_negotiation", "security_mechanisms", "line", "endpoint", "user_agent",
];

/// Why Asterisk drops `section`, as the end of a sentence.
pub(crate) fn fault(section: &Section) -> Option<String> {
    let mut variables = section.variables.iter();
    if let Some(fault) = variables.find_map(|(option, value)| option_fault(option, value)) {
        return Some(fault);
    }
    let value = |option| section.values(option).last().unwrap_or_default();
    for option in ["server_uri", "client_uri", "outbound_proxy"] {
        let is_unused = option == "outbound_proxy" && value(option).is_empty();
        if !is_unused && !is_assumed(value(option)) && !is_sip_uri(value(option)) {
            return Some(format!("{option} is no SIP URI: write {option}=sip:…"));
        }
    }
    (is_true(value("line")) == value("endpoint").is_empty())
        .then(|| "line=yes and endpoint need each other: write both, or neither".to_owned())
}

fn option_fault(option: &str, value: &str) -> Option<String> {
    // Sorcery skips names that begin with `@`, and compares the others without case.
    let is_in = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(option));
    if is_in(&NUMBERS) {
        (!is_number(value) && !is_assumed(value))
            .then(|| format!("{option} is no number: write digits only"))
    } else if option.starts_with('@') || is_in(&OTHER_OPTIONS) {
        None
    } else {
        Some(format!("it knows no option {option}"))
    }
}

/// As `strtoul` with base 0 reads it.
fn is_number(value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    let (digits, radix) = match value.strip_prefix("0x") {
        Some(digits) => (digits, 16),
        None => (&*value, if value.starts_with('0') { 8 } else { 10 }),
    };
    u32::from_str_radix(digits, radix).is_ok()
}

fn is_sip_uri(value: &str) -> bool {
    let uri = value.trim_start_matches('<').to_ascii_lowercase();
    let rest = uri.strip_prefix("sip:").or(uri.strip_prefix("sips:"));
    let address = rest.and_then(|rest| rest.split([';', '>', '?']).next());
    address.is_some_and(|address| !address.is_empty() && !address.contains(' '))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::tree::{OnUnresolved, Tree};

    fn fault_with(line: &str) -> Option<String> {
        let text =
            format!("[t]\ntype=registration\nserver_uri=sip:a\nclient_uri=<sips:b@a>\n{line}\n");
        let files = [("pjsip.conf".to_owned(), text.into_bytes())].into();
        let tree = Tree::load(&files, "pjsip.conf", OnUnresolved::Ignore).unwrap();
        fault(&tree.sections[0])
    }

    #[test]
    fn a_value_that_asterisk_refuses_is_named() {
        for line in [
            "expiration=0x3c",
            "Line=yes\nendpoint=a",
            "outbound_proxy=sip:p\\;lr",
        ] {
            assert_eq!(fault_with(line), None, "{line}");
        }
        for (line, part) in [
            ("expiration=60s", "expiration is no number"),
            ("max_retries=-1", "max_retries is no number"),
            ("server_uri=provider.example", "server_uri is no SIP URI"),
            ("client_uri=", "client_uri is no SIP URI"),
            ("outbound_proxy=proxy.example", "outbound_proxy is no SIP"),
            ("line=yes", "need each other"),
            ("endpoint=a", "need each other"),
        ] {
            assert!(fault_with(line).unwrap().contains(part), "{line}");
        }
    }
}
