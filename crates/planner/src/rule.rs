//! The rule of each kind of planned move. docs/switchover.md has the same table in words.

use pbx_crds::switchover::SwitchoverStrategy::{self, Drain, Immediate, Move, WhenIdle};

use crate::facts::Standby;

/// The word in the comment of a rollout's request by which the active knows that nobody has asked for it. Earlier releases ignore comments.
pub const WAIT_FOR_DATA: &str = "wait-for-data";

/// The word in that comment by which the active knows that the owner has chosen no strategy for rollouts. The strategy of the request is for earlier releases.
pub const SPARE_CALLS: &str = "spare-calls";

/// What asks for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// A person or a program.
    Request,
    /// A drill, by schedule or by request.
    Drill,
    /// The preferred node is back.
    Failback,
    /// The operator is to replace the active's pod, or takes the role off its machine.
    Rollout,
    /// Changed files need a restart of Asterisk.
    ChangedFiles,
    /// Asterisk cannot write.
    WriteFault,
    /// Asterisk does not reach its database, and a standby does.
    DatabaseFault,
    /// Asterisk sets up no call, and a standby's does.
    CallFault,
    /// Asterisk hangs in the reload of a certificate.
    HungReload,
    /// Asterisk was told to stop gracefully.
    GracefulStop,
    /// The active's pod or service ends.
    PodEnd,
}

impl Trigger {
    /// Whether the role stays rather than go to an avoided standby. Such a standby is still better than a fault, and a person may choose it.
    pub(crate) fn skips_avoided(self) -> bool {
        matches!(
            self,
            Self::Drill | Self::Failback | Self::Rollout | Self::ChangedFiles
        )
    }
}

/// What the owner has set.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// `failover.switchover.strategy`.
    pub switchover: SwitchoverStrategy,
    /// `drills.strategy`.
    pub drill: Option<SwitchoverStrategy>,
    /// `rollout.strategy`.
    pub rollout: Option<SwitchoverStrategy>,
    /// `calls.recover`.
    pub recovers_calls: bool,
    /// `services` has a command, which may keep data.
    pub has_services: bool,
    /// Asterisk registers at providers.
    pub has_trunks: bool,
    /// `network` has `waitForTraffic` or `commands`: callers who are taken along would hear silence while the address moves.
    pub is_traffic_slow: bool,
    /// cdr.conf has `batch = yes`. A draining Asterisk takes no `cdr submit`, and unloads its backends before it submits the last batch.
    pub batches_call_records: bool,
}

/// What a move does if its successor lacks data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnMissingData {
    /// It goes on, with a warning.
    GoesOn,
    /// It waits for all that both nodes can copy.
    Waits,
    /// It waits for all, also from a node of another release.
    WaitsForAll,
}

/// What a move does about calls that it would cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCalls {
    /// What its strategy does: somebody has chosen that, or the move escapes a fault.
    FollowsStrategy,
    /// It takes the first strategy that cuts none, or waits until there is one. At the timeout it goes on.
    Waits,
    /// It takes the first strategy that cuts no call, or waits until there is one. At the timeout it gives up.
    WaitsOrGivesUp,
}

/// One row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The first that is possible counts. Never empty.
    pub strategies: Vec<SwitchoverStrategy>,
    /// What the move does if its successor lacks data.
    pub on_missing_data: OnMissingData,
    /// What it does about calls that it would cut.
    pub on_calls: OnCalls,
}

impl Rule {
    /// The table.
    #[allow(clippy::match_same_arms, reason = "a row for each trigger")]
    pub fn of(trigger: Trigger, settings: &Settings) -> Self {
        use OnMissingData::{GoesOn, WaitsForAll};
        let usual = settings.switchover;
        let (cuts_calls, prefers_move) = (usual == Immediate, usual == Move);
        let (strategies, on_missing_data) = match trigger {
            // An Asterisk that is stopped hangs up its calls, where one that dies has them recovered.
            Trigger::Request | Trigger::PodEnd if cuts_calls => (vec![Move, Immediate], GoesOn),
            Trigger::Request | Trigger::PodEnd => (vec![usual], GoesOn),
            Trigger::Drill => {
                return Self::unasked(settings.drill, OnCalls::WaitsOrGivesUp, settings);
            }
            Trigger::Failback => return Self::unasked(None, OnCalls::WaitsOrGivesUp, settings),
            Trigger::Rollout => return Self::unasked(settings.rollout, OnCalls::Waits, settings),
            Trigger::ChangedFiles => return Self::unasked(None, OnCalls::Waits, settings),
            // To serve without the keys and messages is worse than to save no new ones.
            Trigger::WriteFault => (keeping_calls(prefers_move, &[WhenIdle]), WaitsForAll),
            Trigger::DatabaseFault => (keeping_calls(prefers_move, &[WhenIdle]), GoesOn),
            // Drain and WhenIdle end after 30 s here, so only Move keeps a long call.
            Trigger::CallFault => (keeping_calls(true, &[WhenIdle]), GoesOn),
            // The reload began when no call would be cut, and a hung Asterisk can neither drain nor count its calls.
            Trigger::HungReload => (vec![Move, Immediate], GoesOn),
            // Without AMI the trunks cannot be unregistered, and a draining Asterisk would go on refreshing them.
            Trigger::GracefulStop => (
                keeping_calls(prefers_move || settings.has_trunks, &[]),
                GoesOn,
            ),
        };
        Self {
            strategies,
            on_missing_data,
            on_calls: OnCalls::FollowsStrategy,
        }
    }

    /// The row of a move that nobody has asked for. A plain Asterisk cuts no call for an edit, so only a strategy that was `chosen` for this purpose may.
    fn unasked(chosen: Option<SwitchoverStrategy>, on_calls: OnCalls, settings: &Settings) -> Self {
        let mut strategies = match settings.switchover {
            WhenIdle => vec![WhenIdle],
            Immediate | Drain if settings.is_traffic_slow => vec![Drain, WhenIdle],
            Drain => vec![Drain, Move, WhenIdle],
            Immediate | Move => vec![Move, Drain, WhenIdle],
        };
        // A drain cuts its calls at the timeout, and cannot be given up.
        strategies.retain(|it| *it != Drain || on_calls != OnCalls::WaitsOrGivesUp);
        Self {
            strategies: chosen.map_or(strategies, |it| vec![it]),
            on_missing_data: OnMissingData::Waits,
            on_calls: chosen.map_or(on_calls, |_| OnCalls::FollowsStrategy),
        }
    }

    /// The kinds of data for which a move to `standby` waits.
    pub fn awaited<'a>(&self, standby: &'a Standby) -> Vec<&'a str> {
        let missing = standby.missing.iter();
        let awaited = missing.filter(|it| match self.on_missing_data {
            OnMissingData::GoesOn => false,
            // A service copies its data by itself, whatever the sidecars' releases.
            OnMissingData::Waits => !standby.has_other_release || it.is_of_service,
            OnMissingData::WaitsForAll => true,
        });
        awaited.map(|it| it.name.as_str()).collect()
    }
}

/// Drain also keeps the calls that cannot be recovered, so it comes first by default.
fn keeping_calls(prefers_move: bool, rest: &[SwitchoverStrategy]) -> Vec<SwitchoverStrategy> {
    let both = if prefers_move {
        [Move, Drain]
    } else {
        [Drain, Move]
    };
    [&both, rest].concat()
}
