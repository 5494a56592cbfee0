//! Progress of a heartbeat key rotation, from the nodes' reports. Pure; the operator cannot read the key.

use std::collections::BTreeSet;

use pbx_crds::Reason;
use pbx_crds::names;

use crate::facts::Observed;

/// Type of the condition that is there while a cluster has two keys.
pub const CONDITION: &str = "HeartbeatKeyRotated";

#[derive(Debug, PartialEq, Eq)]
pub enum Rotation {
    /// Every node refuses the old key.
    Done,
    /// These nodes do not use the new key yet.
    WaitsFor(BTreeSet<String>),
}

/// The combined progress of all nodes; `None` while there is only one key.
pub fn rotation(observed: &Observed) -> Option<Rotation> {
    let connected = observed.all_connected();
    let reported: Vec<_> = connected
        .filter_map(|(_, report)| report.key_rotation.as_ref())
        .collect();
    if reported.is_empty() {
        return None;
    }
    let awaited = reported
        .into_iter()
        .flat_map(|reported| reported.waits_for.clone());
    // A node that is not connected may still need the old key.
    let silent = observed.node_names();
    let silent = silent.filter(|name| observed.connected(name).is_none());
    let names: BTreeSet<String> = awaited.chain(silent).collect();
    Some(if names.is_empty() {
        Rotation::Done
    } else {
        Rotation::WaitsFor(names)
    })
}

impl Rotation {
    /// The condition's stable reason.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Done => Reason::OldKeyRefused,
            Self::WaitsFor(_) => Reason::WaitsForNodes,
        }
    }

    /// The condition's message for `cluster`, with the next step.
    pub fn message(&self, cluster: &str) -> String {
        let secret = names::heartbeat_secret(cluster);
        match self {
            Self::Done => format!(
                "all nodes use key-next and refuse key; finish with: kubectl patch secret {secret} --type=json \
                 -p '[{{\"op\":\"move\",\"from\":\"/data/key-next\",\"path\":\"/data/key\"}}]'"
            ),
            Self::WaitsFor(names) => {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                format!(
                    "both keys count until these use key-next of Secret {secret}: {}; kubelet brings it within two minutes",
                    names.join(", ")
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pbx_crds::report::KeyRotation;

    use super::*;
    use crate::observe::status::status_of;
    use crate::testing::{now, observed, report_mut};

    fn set_waits_for(observed: &mut Observed, name: &str, waits_for: &[&str]) {
        report_mut(observed, name).report.key_rotation = Some(KeyRotation {
            waits_for: waits_for.iter().map(|name| (*name).to_owned()).collect(),
        });
    }

    /// Status, reason and message of the condition.
    fn condition(observed: &Observed) -> Option<(String, String, String)> {
        let (status, _) = status_of(observed, now());
        let mut conditions = status.conditions.into_iter();
        let found = conditions.find(|one| one.type_ == CONDITION)?;
        Some((found.status, found.reason, found.message))
    }

    #[test]
    fn key_rotation_reports_pending_nodes_and_the_finishing_command() {
        let mut observed = observed();
        assert_eq!(condition(&observed), None);
        // The other node runs a version without key rotation.
        set_waits_for(&mut observed, "office-0", &["office-1"]);
        let (status, reason, message) = condition(&observed).unwrap();
        assert_eq!((&*status, &*reason), ("False", "WaitsForNodes"));
        assert!(message.contains("office-heartbeat: office-1;"), "{message}");

        set_waits_for(&mut observed, "office-0", &[]);
        set_waits_for(&mut observed, "office-1", &[]);
        let (status, reason, message) = condition(&observed).unwrap();
        assert_eq!((&*status, &*reason), ("True", "OldKeyRefused"));
        assert!(
            message.contains("kubectl patch secret office-heartbeat"),
            "{message}"
        );

        report_mut(&mut observed, "office-1").is_connected = false;
        let (status, ..) = condition(&observed).unwrap();
        assert_eq!(status, "False", "a silent node may need the old key");
    }
}
