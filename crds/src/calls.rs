//! The handling of answered calls whose Asterisk has died.

use std::ops::RangeInclusive;
use std::time::Duration;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duration::ShortDuration;

/// The values that `reconnectTimeout` may have.
pub const RECONNECT_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_mins(5);
const DEFAULT_RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The handling of answered calls whose Asterisk has died.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("!has(self.reconnectTimeout) || (duration(self.reconnectTimeout) >= duration('1s') && duration(self.reconnectTimeout) <= duration('5m'))").message("reconnectTimeout is not between 1s and 5m: correct it, or leave it out"),
    validation = Rule::new("self.recover || !has(self.applications) || size(self.applications) == 0").message("applications needs the recovery of calls: set recover to true, or leave it out")
)]
pub struct CallsSpec {
    /// Answered calls go on through the new active, after a tenth of a second: conversations, and callers in queues, conferences, parking
    /// spaces and menus. With false they end, and the phones are told at once. In network.mode Pod, phones and pods must reach each other
    /// directly. A change replaces the pods one after the other. Default: true.
    // In the sidecar's file the default is false: `pbxctl init` writes the field.
    #[serde(default)]
    #[schemars(extend("default" = true))]
    pub recover: bool,
    /// Channel variables that are not sent to the other nodes, such as PINs and card numbers: names without leading underscores, where a
    /// final `*` stands for any rest. A call that has one does not go on in the dialplan after its Dial.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 80)))]
    pub exclude_variables: Vec<String>,
    /// A dialplan context whose extension `s` gets each answered caller who cannot be put back, as from AGI or Stasis, or whose partner
    /// does not connect again. Without it such calls end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9_.-]{1,79}$"))]
    pub fallback_context: Option<String>,
    /// A dialplan context whose extension `s` runs by Gosub on each recovered channel, once its state is restored. It must end with Return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9_.-]{1,79}$"))]
    pub gosub_context: Option<String>,
    /// How long a call waits for a phone over TCP, TLS or websocket, or for the program of an ARI application, to connect again (1s to 5m). Default: 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reconnect_timeout: Option<ShortDuration>,
    /// A dialplan context whose extension `s` runs by Gosub for the party that waits meanwhile, to play an announcement or music. Without it,
    /// and after its Return, that party hears a tone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[A-Za-z0-9_.-]{1,79}$"))]
    pub waiting_context: Option<String>,
    /// A phone that connects again and cannot continue its call by Replaces is rung, and gets the call back when it answers. With false its call
    /// ends. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ring_again: bool,
    /// The ARI applications that keep their calls through a failover. Their programs have to use `doors.ari`, and to connect again when their
    /// websocket closes. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(length(max = 72), regex(pattern = r"^[A-Za-z0-9_.-]+$"))
    )]
    pub applications: Vec<String>,
    /// A caller whom the dialplan has connected with a bot, by `AudioSocket()`, `Dial(AudioSocket/…)` or `Dial(WebSocket/…)`, is connected
    /// with it again. The bot gets a new connection. With false that caller goes to the fallback context. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reconnect_bots: bool,
}

/// Whether `calls.applications` may have this name. Asterisk makes a context of at most 79 bytes from it.
pub fn is_application_name(name: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_.-".contains(it);
    (1..=72).contains(&name.len()) && name.chars().all(is_plain)
}

impl CallsSpec {
    /// Whether every field has its default.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// `reconnectTimeout`, or its default.
    pub fn reconnect_timeout(&self) -> Duration {
        self.reconnect_timeout
            .map_or(DEFAULT_RECONNECT_TIMEOUT, ShortDuration::get)
    }

    /// Whether `excludeVariables` has this variable.
    pub fn excludes(&self, variable: &str) -> bool {
        let name = variable.trim_start_matches('_');
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(start) => name.starts_with(start),
            None => name == pattern,
        };
        self.exclude_variables.iter().any(matches)
    }

    /// The dialplan contexts that are named, each with its field.
    pub fn contexts(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let fields = [
            ("calls.fallbackContext", &self.fallback_context),
            ("calls.gosubContext", &self.gosub_context),
            ("calls.waitingContext", &self.waiting_context),
        ];
        let fields = fields.into_iter();
        fields.filter_map(|(field, context)| Some((field, context.as_deref()?)))
    }
}

/// Limit on each list of [`CallOutcomes`].
const MAX_NAMES: usize = 3;

/// What a change of the active has done to calls, besides the answered ones that went on or ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CallOutcomes {
    /// Calls that were not answered yet, and that ring, wait or are connected on the new active.
    pub unanswered_recovered: u32,
    /// Calls that were not answered yet, and ended.
    pub unanswered_lost: u32,
    /// Parties of recovered calls who send audio that Asterisk does not accept. Their calls were not ended.
    pub one_way: u32,
    /// Up to three of their models, as their User-Agent names them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub one_way_models: Vec<String>,
    /// Recovered calls that are lost to their ARI programs: their control, media or snoop has not come back.
    #[serde(skip_serializing_if = "is_zero")]
    pub unrestored: u32,
    /// Up to three reasons for that, such as a request or a kind of channel.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unrestored_requests: Vec<String>,
    /// Parties in those applications whose program did not connect again in time.
    #[serde(skip_serializing_if = "is_zero")]
    pub without_program: u32,
    /// Up to three reasons for which answered calls were lost, such as `NoAnswer`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub loss_reasons: Vec<String>,
    /// From the promotion until the last party of a recovered call had answered. Omitted below two seconds.
    #[serde(skip_serializing_if = "is_zero")]
    pub recovery_seconds: u32,
    /// Answered calls that are neither recovered nor lost: the new active's Asterisk ended during their recovery. If another node takes over, its entry counts them again.
    #[serde(skip_serializing_if = "is_zero")]
    pub unknown: u32,
    /// Called phones that had answered, and were hung up since the new active did not know their calls. Their callers may be among the lost calls.
    #[serde(skip_serializing_if = "is_zero")]
    pub unknown_parties: u32,
    /// Recovered calls whose caller is in `calls.fallbackContext`, and not where it was.
    #[serde(skip_serializing_if = "is_zero")]
    pub in_fallback: u32,
    /// Up to three reasons for that, such as `OutsideEffect`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fallback_reasons: Vec<String>,
    /// Up to three reasons for which unanswered callers were refused, or phones that answered during the pause were released.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unanswered_reasons: Vec<String>,
    /// Without `calls.recover`: answered calls that were left alone, since their audio goes directly between the phones. They are neither recovered nor lost.
    #[serde(skip_serializing_if = "is_zero")]
    pub direct_media: u32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks in this way")]
fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl CallOutcomes {
    /// Counts a party who is not heard.
    pub fn add_one_way(&mut self, model: Option<&str>) {
        self.one_way += 1;
        add_name(&mut self.one_way_models, model);
    }

    /// Counts a call that is lost to its ARI program, for this request or other reason.
    pub fn add_unrestored(&mut self, request: &str) {
        self.unrestored += 1;
        add_name(&mut self.unrestored_requests, Some(request));
    }

    /// Notes why a call was lost.
    pub fn add_loss_reason(&mut self, reason: &str) {
        add_name(&mut self.loss_reasons, Some(reason));
    }

    /// Counts a caller who has arrived in the fallback context.
    pub fn add_fallback(&mut self, reason: &str) {
        self.in_fallback += 1;
        add_name(&mut self.fallback_reasons, Some(reason));
    }

    /// Notes why a party of an unanswered call was released.
    pub fn add_unanswered_reason(&mut self, reason: &str) {
        add_name(&mut self.unanswered_reasons, Some(reason));
    }

    /// Takes over a later state of the same change. The counts only grow.
    pub fn merge(&mut self, other: &Self) {
        self.unanswered_recovered = self.unanswered_recovered.max(other.unanswered_recovered);
        self.unanswered_lost = self.unanswered_lost.max(other.unanswered_lost);
        self.one_way = self.one_way.max(other.one_way);
        self.unrestored = self.unrestored.max(other.unrestored);
        self.without_program = self.without_program.max(other.without_program);
        self.recovery_seconds = self.recovery_seconds.max(other.recovery_seconds);
        self.unknown = self.unknown.max(other.unknown);
        self.unknown_parties = self.unknown_parties.max(other.unknown_parties);
        self.in_fallback = self.in_fallback.max(other.in_fallback);
        self.direct_media = self.direct_media.max(other.direct_media);
        for (names, later) in [
            (&mut self.loss_reasons, &other.loss_reasons),
            (&mut self.fallback_reasons, &other.fallback_reasons),
            (&mut self.unanswered_reasons, &other.unanswered_reasons),
            (&mut self.one_way_models, &other.one_way_models),
            (&mut self.unrestored_requests, &other.unrestored_requests),
        ] {
            for name in later {
                add_name(names, Some(name));
            }
        }
    }
}

fn add_name(names: &mut Vec<String>, name: Option<&str>) {
    let new = name.filter(|it| names.len() < MAX_NAMES && names.iter().all(|known| known != it));
    names.extend(new.map(Into::into));
}
