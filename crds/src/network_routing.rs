//! Ways to tell the network where the active is, which are the same in the resource and in a sidecar's file.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A health URL for load balancers and DNS services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HealthCheckSpec {
    /// The TCP port at which every path answers 200 on the active and 503 elsewhere: 1024 or above, since the sidecar may not bind lower ones.
    #[schemars(range(min = 1024, max = 65535))]
    pub port: u16,
}

/// A kernel route to each routed address while the node serves, for a routing daemon to export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RouteSpec {}
