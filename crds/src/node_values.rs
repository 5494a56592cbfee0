//! Values that differ from node to node, for Asterisk's files and for commands: their rules, and the replacing of `$(PBXHA_NAME)`.

use std::net::IpAddr;
use std::ops::Range;

use thiserror::Error;

use crate::network::parse_network;
pub use crate::node_values_spec::{NodeValuesSpec, Values};
use crate::sidecar_config::{PeerConfig, SidecarConfig};

/// The value that is the address at which a node serves, where none floats.
pub const ADDRESS: &str = "ADDRESS";
/// The value that is the node's name.
pub const NODE: &str = "NODE";
/// The value that is the name of the pod's Kubernetes node, or of the server.
pub const MACHINE: &str = "MACHINE";
/// How a placeholder begins.
pub const PLACEHOLDER_START: &str = "$(PBXHA_";

// The schema has the same limits. With them the sidecar's file fits into a ConfigMap.
const MAX_ENTRIES: usize = 64;
const MAX_VALUES: usize = 32;
const MAX_NAME_BYTES: usize = 63;
const MAX_VALUE_BYTES: usize = 255;

impl NodeValuesSpec {
    /// Whether it is for the node on `machine` that has these `addresses` of its own.
    fn matches(&self, machine: &str, addresses: &[IpAddr]) -> bool {
        let is_in = |subnet: &str| {
            let subnet = parse_network(subnet);
            subnet.is_some_and(|subnet| addresses.iter().any(|address| subnet.contains(address)))
        };
        self.machine.as_deref().is_none_or(|name| name == machine)
            && self.subnet.as_deref().is_none_or(is_in)
    }
}

/// The values of `node`: the built-in ones, and those of the entries that match it. Its own addresses are `pod_ip`, or those of its heartbeats.
pub fn of_node(file: &SidecarConfig, node: &str, machine: &str, pod_ip: Option<IpAddr>) -> Values {
    let own = file.nodes.iter().filter(|peer| peer.name == node);
    let heartbeats = own.flat_map(PeerConfig::heartbeat_addresses);
    let heartbeats = heartbeats.map(|address| address.ip());
    let addresses: Vec<IpAddr> = pod_ip.into_iter().chain(heartbeats).collect();
    let mut values = Values::from([(NODE.into(), node.into()), (MACHINE.into(), machine.into())]);
    values.extend(addresses.first().map(|ip| (ADDRESS.into(), ip.to_string())));
    let entries = file.node_values.iter();
    for entry in entries.filter(|entry| entry.matches(machine, &addresses)) {
        values.extend(entry.values.clone());
    }
    values
}

/// What is wrong with `entries`, each with its path from `nodeValues` on, and the fix.
pub fn problems(entries: &[NodeValuesSpec]) -> Vec<String> {
    let mut problems = Vec::new();
    if entries.len() > MAX_ENTRIES {
        problems.push(format!(
            "nodeValues: more than {MAX_ENTRIES} entries: match machines by their subnet"
        ));
    }
    for (at, entry) in entries.iter().enumerate() {
        let subnet = entry.subnet.as_deref();
        if let Some(subnet) = subnet.filter(|subnet| parse_network(subnet).is_none()) {
            problems.push(format!(
                "nodeValues[{at}].subnet: {subnet:?} is no network with the length of its prefix: write it as 10.0.2.0/24 or 2001:db8::/64"
            ));
        }
        if entry.values.len() > MAX_VALUES {
            problems.push(format!(
                "nodeValues[{at}].values: more than {MAX_VALUES} values: move some to another entry"
            ));
        }
        for (name, value) in &entry.values {
            if let Some(problem) = value_problem(name, value) {
                let name = name.escape_debug();
                problems.push(format!("nodeValues[{at}].values.{name}: {problem}"));
            }
        }
    }
    problems
}

fn value_problem(name: &str, value: &str) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    let is_name = name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_uppercase())
        && name.bytes().all(is_plain)
        && !name.starts_with("PBXHA_");
    let is_own_address =
        |ip: IpAddr| !ip.is_unspecified() && !ip.is_multicast() && !ip.is_loopback();
    Some(if !is_name {
        format!(
            "the name is not valid: write up to {MAX_NAME_BYTES} capitals, digits and '_', beginning with a capital, and without PBXHA_"
        )
    } else if [NODE, MACHINE].contains(&name) {
        "this value is built in: choose another name".into()
    } else if value.len() > MAX_VALUE_BYTES {
        format!("the value has more than {MAX_VALUE_BYTES} bytes: shorten it")
    } else if value.contains(char::is_control) {
        "the value has a line break or another control character: remove it".into()
    } else if name == ADDRESS && !value.parse().is_ok_and(is_own_address) {
        format!(
            "{value:?} is no address at which a machine is reached: write one such as 10.17.0.5 or 2001:db8::5, without port, prefix or brackets"
        )
    } else {
        return None;
    })
}

/// A `$(PBXHA_NAME)` in a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placeholder<'a> {
    /// Its bytes in the text.
    pub range: Range<usize>,
    /// The letters, digits and `_` after the prefix.
    pub name: &'a str,
    /// Whether `)` follows the name.
    pub is_closed: bool,
}

/// Why a placeholder cannot be replaced.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PlaceholderError {
    /// No value has its name.
    #[error(
        "$(PBXHA_{name}) has no value on this node: add {name} to an entry of nodeValues that matches it, or use one of {known}"
    )]
    Unknown {
        /// The name, without the prefix.
        name: String,
        /// The names that have a value, as a list.
        known: String,
    },
    /// The file of this name has a value that Asterisk would not read as it is written.
    #[error("$(PBXHA_{name}): {why}")]
    Unfit {
        /// The name, without the prefix.
        name: String,
        /// The fault and its remedy, without the value.
        why: String,
    },
    /// The name, which this holds, is not followed by `)`.
    #[error(
        "$(PBXHA_{0} is not closed: write $(PBXHA_NAME), with a name of capitals, digits and '_'"
    )]
    NotClosed(String),
}

impl Placeholder<'_> {
    /// Its value among `values`.
    pub fn value<'v>(&self, values: &'v Values) -> Result<&'v str, PlaceholderError> {
        if !self.is_closed {
            return Err(PlaceholderError::NotClosed(self.name.to_owned()));
        }
        let value = values.get(self.name).map(String::as_str);
        value.ok_or_else(|| PlaceholderError::Unknown {
            name: self.name.to_owned(),
            known: values
                .keys()
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join(", "),
        })
    }
}

/// The placeholders of `text`, in order. It takes bytes, since Asterisk's files need not be UTF-8.
pub fn placeholders(text: &[u8]) -> impl Iterator<Item = Placeholder<'_>> {
    let starts =
        (0..text.len()).filter(move |&at| text[at..].starts_with(PLACEHOLDER_START.as_bytes()));
    starts.map(move |start| {
        let rest = &text[start + PLACEHOLDER_START.len()..];
        let is_of_name = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
        let length = rest.iter().take_while(is_of_name).count();
        let is_closed = rest.get(length) == Some(&b')');
        Placeholder {
            range: start..start + PLACEHOLDER_START.len() + length + usize::from(is_closed),
            name: std::str::from_utf8(&rest[..length]).unwrap_or_default(),
            is_closed,
        }
    })
}

/// `text` with each placeholder replaced by its value. A value is not searched for placeholders.
pub fn substitute(text: &str, values: &Values) -> Result<String, PlaceholderError> {
    let (mut result, mut copied) = (String::with_capacity(text.len()), 0);
    for placeholder in placeholders(text.as_bytes()) {
        result.push_str(&text[copied..placeholder.range.start]);
        result.push_str(placeholder.value(values)?);
        copied = placeholder.range.end;
    }
    result.push_str(&text[copied..]);
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(yaml: &str) -> Vec<NodeValuesSpec> {
        serde_yaml::from_str(yaml).unwrap()
    }

    #[test]
    fn placeholders_are_replaced_once_and_other_text_stays() {
        let values = &entries("[{values: {A: '$(PBXHA_B)', B: é}}]")[0].values;
        let text = "ü$(PBXHA_A)$(PBXHA_B) $(HOME) ${PBXHA_B} $";
        let expected = "ü$(PBXHA_B)é $(HOME) ${PBXHA_B} $";
        assert_eq!(substitute(text, values).unwrap(), expected);
        for (text, message) in [
            ("$(PBXHA_C)", "add C to an entry of nodeValues"),
            ("$(PBXHA_a)", "use one of A, B"),
            ("$(PBXHA_A-B)", "$(PBXHA_A is not closed"),
            ("$(PBXHA_$(PBXHA_A))", "$(PBXHA_ is not closed"),
        ] {
            let error = substitute(text, values).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn an_entry_matches_by_all_that_it_names() {
        for (entry, address, is_match) in [
            ("", "10.0.2.7", true),
            ("subnet: 10.0.2.0/24,", "10.0.2.7", true),
            ("subnet: 10.0.2.9/24,", "10.0.2.7", true),
            ("subnet: 10.0.2.0/24,", "10.0.3.7", false),
            ("subnet: 10.0.2.7/32, machine: a,", "10.0.2.7", true),
            ("subnet: 10.0.2.7/32, machine: b,", "10.0.2.7", false),
            ("subnet: '::/0',", "2001:db8::7", true),
            ("subnet: '::/0',", "10.0.2.7", false),
            ("subnet: '2001:db8::/64',", "2001:db8:1::7", false),
        ] {
            let entry = &entries(&format!("[{{{entry} values: {{}}}}]"))[0];
            let addresses = [address.parse().unwrap()];
            assert_eq!(entry.matches("a", &addresses), is_match, "{entry:?}");
        }
    }

    #[test]
    fn each_problem_has_its_path() {
        let long = "x".repeat(MAX_VALUE_BYTES + 1);
        let found = problems(&entries(&format!(
            r#"[{{values: {{ADDRESS: '2001:db8::5', PORT: 5060, EMPTY: ''}}}},
                {{subnet: 10.0.2.0/33, values: {{ADDRESS: 10.0.0.1/24, B: "a\n", C: {long}, NODE: a, PBXHA_D: a, e: a}}}}]"#
        )));
        let paths: Vec<_> = found.iter().filter_map(|it| it.split(':').next()).collect();
        let names = ["ADDRESS", "B", "C", "NODE", "PBXHA_D", "e"];
        assert_eq!(paths[0], "nodeValues[1].subnet");
        assert_eq!(
            paths[1..],
            names.map(|name| format!("nodeValues[1].values.{name}"))
        );
    }
}
