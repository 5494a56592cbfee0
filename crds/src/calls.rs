//! The handling of answered calls whose Asterisk has died.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The handling of answered calls whose Asterisk has died.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CallsSpec {
    /// Answered calls go on through the new active, after a tenth of a second: conversations, and callers in queues, conferences, parking
    /// spaces and menus. With false they end, and the phones are told at once. In network.mode Pod, phones and pods must reach each other
    /// directly. Not every phone takes it: try yours first. A change replaces the pods one after the other. Default: false.
    #[serde(default)]
    pub recover: bool,
}

impl CallsSpec {
    /// Whether every field has its default.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
