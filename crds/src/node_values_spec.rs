//! An entry of `nodeValues`, in the resource and in a sidecar's file. Its checks and its use are in `node_values`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A node's values by their names, which lack the prefix `PBXHA_`.
pub type Values = BTreeMap<String, String>;

/// Values for the nodes that match. Without subnet and machine all nodes do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeValuesSpec {
    /// Matches the nodes whose own address is in this network, such as 10.0.2.0/24.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 4, max = 64), extend("x-kubernetes-validations" = [{
        "rule": "self.matches('^[0-9a-fA-F:.]+/[0-9]+$')",
        "message": "subnet is no network with the length of its prefix: write it as 10.0.2.0/24 or 2001:db8::/64"
    }]))]
    pub subnet: Option<String>,
    /// Matches the pod on the Kubernetes node of this name, or the server with this name in nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub machine: Option<String>,
    /// The values by name. TRUNK is written $(PBXHA_TRUNK). ADDRESS replaces the node's own address.
    #[schemars(extend(
        "maxProperties" = 32,
        "additionalProperties" = {"type": "string", "maxLength": 255, "x-kubernetes-validations": [{
            "rule": "!self.matches('[[:cntrl:]]')",
            "message": "the value has a line break or another control character: remove it"
        }]},
        "x-kubernetes-validations" = [{
            "rule": "self.all(name, name.matches('^[A-Z][A-Z0-9_]{0,62}$') && !name.startsWith('PBXHA_'))",
            "message": "a name is not valid: write up to 63 capitals, digits and '_', beginning with a capital, and without PBXHA_"
        }, {
            "rule": "!('NODE' in self) && !('MACHINE' in self)",
            "message": "NODE and MACHINE are built in: choose another name"
        }]
    ))]
    pub values: BTreeMap<String, String>,
}
