//! Values that differ from node to node, for Asterisk's files and for commands.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The value that is the address at which a node serves, where none floats.
pub const ADDRESS: &str = "ADDRESS";

/// Values for the nodes that match. Without subnet and machine all nodes do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeValuesSpec {
    /// Matches the nodes whose own address is in this network, such as 10.0.2.0/24.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 4, max = 64))]
    pub subnet: Option<String>,
    /// Matches the pod on the Kubernetes node of this name, or the server with this name in nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub machine: Option<String>,
    /// The values by name. TRUNK is written $(PBXHA_TRUNK).
    pub values: BTreeMap<String, String>,
}
