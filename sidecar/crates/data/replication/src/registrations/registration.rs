//! A phone's registration, in Asterisk's database format and in the replication format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Registrations per batch; even with the longest fields they fit into a message.
pub const BATCH_SIZE: usize = 64;

/// In seconds since 1970; the only field that means something on one machine alone.
const EXPIRY_FIELD: &str = "expiration_time";
/// How often Asterisk qualifies the phone with OPTIONS.
const QUALIFY_FREQUENCY_FIELD: &str = "qualify_frequency";
/// Between the name of the AOR and the hash of the URI, in the name of a contact.
const AOR_SEPARATOR: &str = ";@";

/// A contact of an address of record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Registration {
    /// Its name in Asterisk: `<aor>;@<MD5 of its URI>`.
    pub id: Box<str>,
    /// All contact fields except the expiry, as a JSON object of strings: path, outbound proxy, user agent and more.
    pub fields: Box<str>,
    /// Relative, because the nodes' clocks differ.
    pub seconds_left: u32,
    /// The phone answers OPTIONS, or is not qualified.
    pub is_reachable: bool,
}

type Fields = BTreeMap<String, String>;

impl Registration {
    /// Parses a value of Asterisk's database; `None` if it is not a contact. `unix_now` is the time on Asterisk's host.
    pub fn from_database(id: &str, json: &str, unix_now: u64) -> Option<Self> {
        let mut fields: Fields = serde_json::from_str(json).ok()?;
        let expires_at: u64 = fields.remove(EXPIRY_FIELD)?.parse().ok()?;
        let left = expires_at.saturating_sub(unix_now);
        Some(Self {
            id: id.into(),
            fields: encode_fields(&fields).into(),
            seconds_left: u32::try_from(left).unwrap_or(u32::MAX),
            is_reachable: true,
        })
    }

    /// The attributes to write to Asterisk. `unix_now` is the time on Asterisk's host.
    pub fn attributes(&self, unix_now: u64) -> Vec<(String, String)> {
        let mut fields = parse_fields(&self.fields);
        let expires_at = unix_now + u64::from(self.seconds_left);
        fields.insert(EXPIRY_FIELD.to_owned(), expires_at.to_string());
        fields.into_iter().collect()
    }

    /// The same registration with qualifying (OPTIONS) turned off.
    #[must_use]
    pub fn without_qualify(mut self) -> Self {
        let mut fields = parse_fields(&self.fields);
        fields.insert(QUALIFY_FREQUENCY_FIELD.to_owned(), "0".to_owned());
        self.fields = encode_fields(&fields).into();
        self
    }
}

/// The AOR of a contact.
pub fn aor_of(id: &str) -> &str {
    id.split_once(AOR_SEPARATOR).map_or(id, |(aor, _)| aor)
}

/// Whether the contact is reachable only over the connection it registered on, and so ends with its Asterisk.
pub fn is_connection_bound(fields: &str) -> bool {
    value(fields, "prune_on_boot").is_some_and(|value| value == "yes")
}

/// Whether Asterisk qualifies the contact with OPTIONS.
pub fn is_qualified(fields: &str) -> bool {
    value(fields, QUALIFY_FREQUENCY_FIELD).is_some_and(|value| value != "0")
}

/// The endpoint that it registered as.
pub fn endpoint_of(fields: &str) -> Option<String> {
    value(fields, "endpoint").filter(|name| !name.is_empty())
}

/// The make of its phone.
pub fn user_agent_of(fields: &str) -> Option<String> {
    value(fields, "user_agent")
}

fn value(fields: &str, name: &str) -> Option<String> {
    parse_fields(fields).remove(name)
}

/// Fields that do not parse, as from a peer of another release, count as empty.
fn parse_fields(text: &str) -> Fields {
    serde_json::from_str(text).unwrap_or_default()
}

fn encode_fields(fields: &Fields) -> String {
    serde_json::to_string(fields).expect("texts are JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As Asterisk 22 writes it.
    const VALUE: &str = r#"{"via_addr":"192.0.2.9","qualify_timeout":"3.000000","call_id":"a@b","reg_server":"","prune_on_boot":"no","path":"","endpoint":"100","via_port":"5062","authenticate_qualify":"no","uri":"sip:100@192.0.2.9:5062","qualify_frequency":"60","user_agent":"phone","expiration_time":"1000300","outbound_proxy":"","qualify_2xx_only":"no"}"#;

    #[test]
    fn expiry_becomes_relative_and_other_fields_are_kept() {
        let found = Registration::from_database("100;@5d", VALUE, 1_000_000).unwrap();
        assert_eq!(found.seconds_left, 300);
        assert_eq!(aor_of(&found.id), "100");
        assert_eq!(endpoint_of(&found.fields).as_deref(), Some("100"));
        assert!(is_qualified(&found.fields) && !is_connection_bound(&found.fields));
        let written: Fields = found.attributes(5_000_000).into_iter().collect();
        assert_eq!(written["expiration_time"], "5000300");
        assert_eq!(written["uri"], "sip:100@192.0.2.9:5062");
        assert_eq!(written["qualify_frequency"], "60");
        assert!(!is_qualified(&found.without_qualify().fields));
    }

    #[test]
    fn invalid_contact_value_is_rejected() {
        for value in ["", "{}", "[1]", r#"{"expiration_time":"soon"}"#] {
            assert_eq!(Registration::from_database("a", value, 1), None, "{value}");
        }
        assert!(!is_connection_bound("anything"));
    }
}
