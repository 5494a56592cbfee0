//! What controllers tell each other in the heartbeats' datagram for the ledger.
//!
//! Released sidecars know a message by its fields, and refuse it with a further one. They take an unknown message for an empty part of a ledger.

use std::net::IpAddr;

use pbx_asterisk::faults::Fault;
use pbx_health::Answer;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase", deny_unknown_fields)]
pub(crate) enum PeerMessage {
    /// A standby's Asterisk runs this configuration successfully.
    ConfigVerified {
        node: String,
        config_hash: String,
    },
    /// The active waits for a standby to try this configuration.
    ConfigAwaited {
        awaited_config: String,
    },
    /// That node's fence was reloaded, or its addresses removed. While the fence was missing, it may have answered for a floating address.
    FenceReloaded {
        fence_back: String,
    },
    /// That node's Asterisk failed while active.
    Fault {
        fault_of: String,
        fault: Fault,
    },
    /// That node leaves the role, since its Asterisk sets up no call.
    Deadlock {
        deadlock_of: String,
        /// What its calls wait for, in the sensor's words.
        cause: String,
    },
    Probe(ProbeMessage),
    /// The floating addresses at which the active answers.
    Addresses {
        served_addresses: Vec<IpAddr>,
    },
    /// The JSON of a part of the ledger.
    #[serde(skip)]
    LedgerPart(Vec<u8>),
}

/// A hung or unhealthy active's question to a standby, and the answer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(
    rename_all = "camelCase",
    rename_all_fields = "camelCase",
    deny_unknown_fields
)]
pub(crate) enum ProbeMessage {
    ProbeRequest {
        seat: u8,
        id: u64,
        is_sip_stalled: bool,
    },
    ProbeAnswer {
        seat: u8,
        id: u64,
        answer: Answer,
    },
}

impl PeerMessage {
    pub(super) fn parse(json: Vec<u8>) -> Self {
        serde_json::from_slice(&json).unwrap_or(Self::LedgerPart(json))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            Self::LedgerPart(json) => json.clone(),
            _ => serde_json::to_vec(self).expect("texts and numbers serialize to JSON"),
        }
    }
}

#[cfg(test)]
mod tests {
    use pbx_crds::ledger::Ledger;

    use super::*;

    #[test]
    fn released_messages_keep_their_bytes_and_are_an_empty_ledger_to_older_sidecars() {
        for (kind, samples) in [
            (
                "ConfigVerified",
                include_str!("samples/0.1.0/configuration-works.json"),
            ),
            ("Fault", include_str!("samples/0.1.0/faults.jsonl")),
            (
                "FenceReloaded",
                include_str!("samples/0.1.0/fence-restored.json"),
            ),
            (
                "ConfigAwaited",
                include_str!("samples/0.2.0/configuration-awaited.json"),
            ),
            ("Probe", include_str!("samples/0.3.0/probes.jsonl")),
            ("Deadlock", include_str!("samples/0.5.0/deadlock.json")),
            (
                "Addresses",
                include_str!("samples/0.7.0/served-addresses.json"),
            ),
        ] {
            for sample in samples.lines() {
                let message = PeerMessage::parse(sample.into());
                assert!(format!("{message:?}").starts_with(kind), "{message:?}");
                assert_eq!(message.encode(), sample.as_bytes());
                assert!(!Ledger::default().merge(&serde_json::from_str(sample).unwrap()));
            }
        }
    }

    #[test]
    fn a_ledger_and_a_message_with_a_further_field_are_parts_of_a_ledger() {
        let ledger = serde_json::to_vec(&Ledger::default()).unwrap();
        for json in [ledger, br#"{"fenceBack":"a","new":1}"#.into()] {
            assert!(matches!(
                PeerMessage::parse(json),
                PeerMessage::LedgerPart(_)
            ));
        }
    }
}
