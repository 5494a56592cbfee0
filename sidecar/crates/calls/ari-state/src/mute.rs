//! A channel's mute by ARI. Asterisk reports none, so the door notes it from the requests, for every application.

use serde::{Deserialize, Serialize};

use crate::operations::Action;
use crate::request::{Request, is_true};

/// What ARI has muted of a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Mute {
    /// What the party says.
    pub is_in: bool,
    /// What it hears.
    pub is_out: bool,
    /// What it says while it is in this bridge.
    pub bridge: Option<String>,
}

/// What a request does to a [`Mute`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MuteChange {
    /// Mutes or unmutes.
    Direction {
        /// `in`, `out`, or any other word for both.
        direction: String,
        /// Otherwise the mute ends.
        is_muted: bool,
    },
    /// The channel joins this bridge muted, or else one without a mute.
    Bridge(Option<String>),
}

impl Mute {
    /// Whether nothing is muted.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// The argument of `MUTEAUDIO` that mutes the same, apart from any bridge.
    pub fn function_argument(&self) -> Option<&'static str> {
        match (self.is_in, self.is_out) {
            (true, true) => Some("all"),
            (true, false) => Some("in"),
            (false, true) => Some("out"),
            (false, false) => None,
        }
    }

    /// Follows a request that Asterisk has accepted.
    pub fn apply(&mut self, change: &MuteChange) {
        match change {
            MuteChange::Direction {
                direction,
                is_muted,
            } => {
                if !direction.eq_ignore_ascii_case("out") {
                    self.is_in = *is_muted;
                }
                if !direction.eq_ignore_ascii_case("in") {
                    self.is_out = *is_muted;
                }
            }
            MuteChange::Bridge(bridge) => self.bridge.clone_from(bridge),
        }
    }
}

impl MuteChange {
    /// The changes of a request, each with the ID or name of its channel.
    pub fn of(request: &Request) -> Vec<(String, Self)> {
        let of_direction = |channel: &str, direction: &str, is_muted| {
            let direction = direction.to_owned();
            let change = Self::Direction {
                direction,
                is_muted,
            };
            (channel.to_owned(), change)
        };
        match request.segments()[..] {
            [_, channel, _] if request.is(Action::Mute) => {
                let direction = request.get("direction").unwrap_or_default();
                vec![of_direction(channel, &direction, request.method == "POST")]
            }
            [_, bridge, _] if request.is(Action::AddChannel) => {
                let change = Self::Bridge(request.is_true("mute").then(|| bridge.into()));
                let channels = request.list("channel").into_iter();
                channels.map(|it| (it, change.clone())).collect()
            }
            ["channels", channel, _] if request.is(Action::SetVariables) => {
                let of_function = |(name, value): (String, String)| {
                    let direction = name.strip_prefix("MUTEAUDIO(")?.strip_suffix(')')?;
                    Some(of_direction(channel, direction, is_true(&value)))
                };
                let assignments = request.assignments().into_iter();
                assignments.filter_map(of_function).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether it takes audio away.
    pub fn mutes(&self) -> bool {
        matches!(
            self,
            Self::Direction { is_muted: true, .. } | Self::Bridge(Some(_))
        )
    }
}
