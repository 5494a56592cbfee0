//! Services that follow the role, on servers: the section `services` of the sidecar's file.

use serde::{Deserialize, Serialize};

/// The folder of a backup that has the output of each service's `backup`.
pub const BACKUP_FOLDER: &str = "services";

/// The name of the service that `pbxctl init` adds for FreePBX or Issabel.
pub const GUI: &str = "gui";

/// One service: either a `command` or a `unit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RoleService {
    /// Its name in the status; the same on all servers.
    pub name: String,
    /// A program and its first arguments. `lead`, `follow`, `check` or `backup` is added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// A unit of systemd that runs on the active alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
}
