//! What a switchover would do: the answer of `GET /v1/switchover`.

use pbx_crds::switchover::SwitchoverStrategy;
use serde::{Deserialize, Serialize};

/// What a switchover would do, if it were asked for now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Forecast {
    /// The active.
    pub from: String,
    /// The node that would take over, if any could.
    pub to: Option<String>,
    /// The strategy that was asked for, or the configured one.
    pub strategy: SwitchoverStrategy,
    /// How long `Drain` and `WhenIdle` wait for the end of calls.
    pub timeout_seconds: u64,
    /// Why the switchover would be refused.
    pub objection: Option<String>,
    /// The successor has old data, or replication does not reach it.
    #[serde(default)]
    pub may_lack_data: bool,
    /// The kinds of data that it lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The active's calls.
    pub calls: Vec<CallGroup>,
    /// Those of them that the programs of their ARI applications would lose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_to_programs: Option<u32>,
    /// Up to three reasons for that. A drain has none: it leaves all such calls behind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_to_programs_reasons: Vec<String>,
    /// The successor knows the calls as they were this long ago. Omitted below three seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls_behind_seconds: Option<u64>,
    /// The registered contacts of PJSIP phones. Omitted if they are in a database, or are not replicated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phones: Option<i64>,
    /// Omitted if none registers, and none is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trunks: Option<pbx_crds::health::TrunkCounts>,
}

/// Calls of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallGroup {
    /// For people: it follows "3 calls".
    pub kind: String,
    /// How many.
    pub count: u32,
    /// What would become of them.
    pub fate: Fate,
}

/// What a switchover does to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// It goes on through the new active.
    Recovered,
    /// It ends.
    Cut,
    /// The role moves after its end.
    Awaited,
    /// It goes on through the old active.
    Drained,
}

impl Fate {
    /// Under `strategy`, of a call that the new active could take over, or could not; and that a draining node could keep, or could not.
    pub fn of(strategy: SwitchoverStrategy, is_recoverable: bool, can_stay: bool) -> Self {
        match strategy {
            SwitchoverStrategy::WhenIdle => Self::Awaited,
            SwitchoverStrategy::Drain if can_stay => Self::Drained,
            _ if is_recoverable => Self::Recovered,
            _ => Self::Cut,
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn forecast_of_a_released_version() {
        for sample in [
            include_str!("samples/0.4.0/forecast.json"),
            include_str!("samples/0.5.0/forecast.json"),
            include_str!("samples/0.6.0/forecast.json"),
        ] {
            pbx_testkit::samples::assert_round_trip::<super::Forecast>(sample);
        }
    }
}
