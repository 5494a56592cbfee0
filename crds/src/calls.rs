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
    /// Channel variables that are not sent to the other nodes, such as PINs and card numbers: names without leading underscores, where a
    /// final `*` stands for any rest. A call that has one does not go on in the dialplan after its Dial.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 80)))]
    pub exclude_variables: Vec<String>,
    /// A dialplan context whose extension `s` gets each answered caller who cannot be put back, as from AGI or Stasis. Without it such calls end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9_.-]{1,79}$"))]
    pub fallback_context: Option<String>,
    /// A dialplan context whose extension `s` runs by Gosub on each recovered channel, once its state is restored. It must end with Return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9_.-]{1,79}$"))]
    pub gosub_context: Option<String>,
}

impl CallsSpec {
    /// Whether every field has its default.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The dialplan contexts that are named, each with its field.
    pub fn contexts(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let fields = [
            ("calls.fallbackContext", &self.fallback_context),
            ("calls.gosubContext", &self.gosub_context),
        ];
        let fields = fields.into_iter();
        fields.filter_map(|(field, context)| Some((field, context.as_deref()?)))
    }
}
