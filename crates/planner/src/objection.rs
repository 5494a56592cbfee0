//! Why a move does not begin.

use std::fmt::{self, Display};

/// The reason of a move that is not made, since the successor lacks data.
pub const SUCCESSOR_LACKS_DATA: &str = "HeirLacksData";

/// The reason of a drill or failback that was given up, since it would have cut calls.
pub const WOULD_CUT_CALLS: &str = "WouldCutCalls";

/// Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The request went to a node that is not serving.
    NotActive,
    /// Maintenance.
    Paused,
    /// Another move is under way.
    Busy,
    /// No standby could take over.
    NoSuccessor,
    /// The move would leave the address behind.
    CannotTakeAddress,
    /// A drill needs every standby ready, well and current.
    StandbyNotReady,
    /// A drill needs a healthy active.
    NodeSick,
    /// The successor lacks data, and the move waits for it.
    LacksData {
        /// The successor.
        node: String,
        /// The kinds of data.
        what: String,
    },
    /// The move would go to a standby that is avoided.
    SuccessorAvoided {
        /// That standby.
        node: String,
    },
    /// Drain would lose the calls when the floating addresses move.
    CannotDrain(String),
    /// Move needs call recovery, which is off.
    CannotMoveCalls,
    /// Move could undo a mute, or repeat a step of the dialplan.
    CallsOutdated,
}

impl Objection {
    /// Stable, for metrics and the status.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NotActive => "NotActive",
            Self::Paused => "Paused",
            Self::Busy => "Busy",
            Self::NoSuccessor | Self::CannotTakeAddress => "NoHeir",
            Self::StandbyNotReady => "StandbyNotReady",
            Self::NodeSick => "NodeSick",
            Self::LacksData { .. } => SUCCESSOR_LACKS_DATA,
            Self::SuccessorAvoided { .. } => "SuccessorAvoided",
            Self::CannotDrain(_) => "CannotDrain",
            Self::CannotMoveCalls | Self::CallsOutdated => "CannotTakeCalls",
        }
    }

    /// The ready standby to which a person could still move the role.
    pub fn awaited_node(&self) -> Option<&str> {
        match self {
            Self::LacksData { node, .. } | Self::SuccessorAvoided { node } => Some(node),
            _ => None,
        }
    }

    /// Whether a drill counts as skipped, and not as refused.
    pub fn skips_drill(&self) -> bool {
        matches!(
            self,
            Self::Paused
                | Self::Busy
                | Self::StandbyNotReady
                | Self::NodeSick
                | Self::SuccessorAvoided { .. }
        )
    }
}

impl Display for Objection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::NotActive => {
                "this node is not active, or its Asterisk is just starting: ask the active node"
            }
            Self::Paused => "the cluster is paused: resume it first",
            Self::Busy => "a switchover is under way: wait for its end or cancel it",
            Self::NoSuccessor => "no standby is ready to take over: see the state of the nodes",
            Self::CannotTakeAddress => {
                "the successor's network.commands fail (CommandFailed), so it might not get the address: mend them first"
            }
            Self::StandbyNotReady => {
                "a standby is not ready, or lacks data: see the state of the nodes"
            }
            Self::NodeSick => "the active's health is Critical or worse: see its sensors",
            Self::LacksData { node, what } => {
                return write!(formatter, "{node} does not have all of the active's {what}");
            }
            Self::SuccessorAvoided { node } => {
                return write!(
                    formatter,
                    "{node} is about to be replaced, or its machine is being deleted or is excluded from load balancers"
                );
            }
            Self::CannotDrain(why) => {
                return write!(
                    formatter,
                    "floating addresses take the calls along: {why}; or choose WhenIdle or Immediate"
                );
            }
            Self::CannotMoveCalls => {
                "calls cannot be taken along while calls.recover is false: set it to true, or choose Drain, WhenIdle or Immediate"
            }
            Self::CallsOutdated => {
                "it is too late to take the calls along, since Asterisk no longer reports them"
            }
        })
    }
}

impl std::error::Error for Objection {}
