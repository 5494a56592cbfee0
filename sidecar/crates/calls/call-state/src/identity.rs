//! What a phone was sent about its partner (RFC 3323, RFC 3325). The dialplan may have added such headers itself, so the [relay](crate::relay) repeats
//! the dead PBX's in place of the new one's, until the new PBX names another partner.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::message::Message;

pub(crate) const HEADERS: [&str; 4] = [
    "p-asserted-identity",
    "p-preferred-identity",
    "remote-party-id",
    "privacy",
];

/// The identity and privacy headers of a message, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity(BTreeMap<Box<str>, Box<str>>);

impl Identity {
    /// `None` if the message has no such header.
    pub(crate) fn of(message: &Message) -> Option<Self> {
        let headers = HEADERS.into_iter().filter_map(|name| {
            let values: Vec<&str> = message.all(name).collect();
            (!values.is_empty()).then(|| (name.into(), values.join(", ").into()))
        });
        Some(Self(headers.collect())).filter(|identity| !identity.0.is_empty())
    }

    /// Replaces the message's identity with this one.
    pub(crate) fn write(&self, message: &mut Message) {
        for name in HEADERS {
            message.remove(name);
            if let Some(value) = self.0.get(name) {
                message.set(name, value.clone());
            }
        }
    }

    /// Whether the headers ask for any kind of privacy.
    pub(crate) fn is_private(&self) -> bool {
        let lower = |name: &str| self.0.get(name).map(|value| value.to_ascii_lowercase());
        lower("privacy").is_some_and(|value| value != "none")
            || lower("remote-party-id")
                .is_some_and(|value| value.contains("privacy=") && !value.contains("privacy=off"))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Box<str>> {
        self.0.values()
    }
}
