//! Decides whether a planned move begins, to which standby, and with which strategy. Pure.
//!
//! Every planned move and the dry run go through [`plan`]. [`rule`] has the table, [`facts`] what is known of the cluster, and [`objection`] why a move does
//! not begin. Not here: when a move is wanted, its steps (the sidecar's `switchover/`), and whether it is safe (`pbx-core`).
//!
//! Invariants:
//! - An edit, a failback, a drill or a rollout cuts no call before its timeout, unless a strategy was chosen for it.
//! - None of them goes to an avoided standby.

pub mod facts;
pub mod objection;
pub mod rule;
#[cfg(test)]
mod tests;

use pbx_crds::switchover::SwitchoverStrategy::{self, Drain, Move, WhenIdle};

use self::facts::{Facts, Standby};
use self::objection::Objection;
use self::rule::{OnCalls, OnMissingData, Rule, Settings, Trigger};

/// A move that is wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wish {
    /// What asks for it.
    pub trigger: Trigger,
    /// The seats that may take over; empty: any.
    pub among: Vec<usize>,
    /// Replaces the rule's strategies.
    pub strategy: Option<SwitchoverStrategy>,
    /// The one that the operator would take for the new pods. If it passes over Move, they recover no calls.
    pub expected: Option<SwitchoverStrategy>,
}

impl Wish {
    /// A move to any standby, with the rule's strategy.
    pub fn of(trigger: Trigger) -> Self {
        Self {
            trigger,
            among: Vec::new(),
            strategy: None,
            expected: None,
        }
    }
}

/// What the move would be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The standby that is expected to take over.
    pub successor: Option<Standby>,
    /// Its seat, unless the core would choose it anyway, and may choose another that it knows to be better.
    pub to: Option<usize>,
    /// What becomes of the calls.
    pub strategy: SwitchoverStrategy,
    /// What the move does about calls that it would cut. Unless it follows its strategy, `WhenIdle` means that all others would cut one.
    pub on_calls: OnCalls,
    /// The strategy with which it goes on at its timeout.
    pub at_timeout: SwitchoverStrategy,
    /// Why the move does not begin.
    pub objection: Option<Objection>,
}

/// Applies the rule of the wish's trigger.
pub fn plan(wish: &Wish, settings: &Settings, facts: &Facts) -> Plan {
    let mut rule = Rule::of(wish.trigger, settings);
    let is_passed_over = rule.strategies[0] == Move && wish.expected.is_some_and(|it| it != Move);
    let settings = &Settings {
        recovers_calls: settings.recovers_calls && !is_passed_over,
        ..settings.clone()
    };
    if let Some(strategy) = wish.strategy {
        (rule.strategies, rule.on_calls) = (vec![strategy], OnCalls::FollowsStrategy);
    }
    let is_wanted = |it: &&Standby| wish.among.is_empty() || wish.among.contains(&it.seat);
    let ready = facts.standbys.iter().filter(|it| it.is_ready);
    let ready: Vec<&Standby> = ready.filter(is_wanted).collect();
    let successor = successor(wish.trigger, &rule, &ready);
    let is_best = wish.among.is_empty() && successor == ready.first().copied();
    let (strategy, at_timeout) = if rule.on_calls == OnCalls::FollowsStrategy {
        let strategy = strategy(wish.trigger, &rule, settings, facts);
        (strategy, strategy)
    } else {
        sparing_strategies(&rule, settings, facts)
    };
    Plan {
        to: successor.filter(|_| !is_best).map(|it| it.seat),
        objection: check_cluster(wish.trigger, &rule, facts)
            .and_then(|()| check_successor(wish.trigger, &rule, successor, &ready))
            .and_then(|()| check_strategy(strategy, settings, facts))
            .err(),
        successor: successor.cloned(),
        strategy,
        on_calls: rule.on_calls,
        at_timeout,
    }
}

/// The best of `ready`. An avoided one comes last, unless the move may go there and the others are sick or lack data.
fn successor<'a>(trigger: Trigger, rule: &Rule, ready: &[&'a Standby]) -> Option<&'a Standby> {
    let is_fit = |it: &Standby| !it.is_avoided && !it.is_sick && it.missing.is_empty();
    let has_other = ready.iter().any(|it| is_fit(it));
    let is_passed_over = |it: &Standby| it.is_avoided && (has_other || trigger.skips_avoided());
    let candidates = ready.iter().copied();
    candidates.min_by_key(|it| (is_passed_over(it), !rule.awaited(it).is_empty()))
}

/// The first of the rule's strategies that cuts no call and loses no record of one, and the one that cuts the fewest.
fn sparing_strategies(
    rule: &Rule,
    settings: &Settings,
    facts: &Facts,
) -> (SwitchoverStrategy, SwitchoverStrategy) {
    let calls = &facts.calls;
    let is_possible = |it: &SwitchoverStrategy| check_strategy(*it, settings, facts).is_ok();
    let cuts_none = |it: &SwitchoverStrategy| match it {
        Move => !calls.move_cuts_one && !calls.move_disturbs_one,
        Drain => {
            !calls.drain_splits_one && !calls.has_application && !settings.batches_call_records
        }
        _ => true,
    };
    let strategies = || rule.strategies.iter().copied();
    (
        strategies()
            .filter(is_possible)
            .find(cuts_none)
            .unwrap_or(WhenIdle),
        [Move]
            .into_iter()
            .chain(strategies())
            .find(is_possible)
            .unwrap_or(WhenIdle),
    )
}

/// Whether a move takes the place of one that waits for calls by the rule `waiting`.
fn replaces(trigger: Trigger, rule: &Rule, waiting: OnCalls) -> bool {
    match (waiting, rule.on_calls) {
        // An Asterisk that takes no new calls does not wait behind a move that waits for the old ones.
        (OnCalls::FollowsStrategy, _) => matches!(
            trigger,
            Trigger::GracefulStop | Trigger::CallFault | Trigger::HungReload
        ),
        (OnCalls::Waits, OnCalls::FollowsStrategy) => trigger != Trigger::Drill,
        (OnCalls::Waits, _) | (OnCalls::WaitsOrGivesUp, OnCalls::WaitsOrGivesUp) => false,
        (OnCalls::WaitsOrGivesUp, _) => true,
    }
}

/// The first of the rule's strategies that is possible, or else its first.
fn strategy(
    trigger: Trigger,
    rule: &Rule,
    settings: &Settings,
    facts: &Facts,
) -> SwitchoverStrategy {
    let avoids_move = facts.uses_chan_sip && rule.strategies.contains(&WhenIdle);
    let is_possible = |it: &SwitchoverStrategy| {
        check_strategy(*it, settings, facts).is_ok() && !(*it == Move && avoids_move)
    };
    let first = rule.strategies.iter().copied().find(is_possible);
    match first.unwrap_or(rule.strategies[0]) {
        // Nobody has chosen Drain here: it was to spare the calls.
        Drain if rule.strategies.len() > 1 && facts.calls.has_application => {
            // An Asterisk that stops gracefully takes no new calls, so nothing may wait for it.
            let may_wait = trigger != Trigger::GracefulStop;
            match (is_possible(&Move), facts.calls.move_cuts_one) {
                (true, false) => Move,
                _ if may_wait => WhenIdle,
                (true, true) => Move,
                (false, _) => Drain,
            }
        }
        Drain if rule.strategies.len() > 1 && facts.calls.drain_splits_one => {
            if is_possible(&Move) && !facts.calls.move_cuts_one {
                Move
            } else {
                Drain
            }
        }
        strategy => strategy,
    }
}

fn check_cluster(trigger: Trigger, rule: &Rule, facts: &Facts) -> Result<(), Objection> {
    let is_drill = trigger == Trigger::Drill;
    let is_unfit = |it: &Standby| !it.is_ready || it.is_sick || !it.missing.is_empty();
    let objections = [
        (is_drill && facts.is_paused, Objection::Paused),
        (
            facts.is_busy && !facts.waiting.is_some_and(|it| replaces(trigger, rule, it)),
            Objection::Busy,
        ),
        (
            is_drill && facts.standbys.iter().any(is_unfit),
            Objection::StandbyNotReady,
        ),
        (is_drill && facts.is_sick, Objection::NodeSick),
        (!facts.is_serving, Objection::NotActive),
        (facts.is_paused, Objection::Paused),
    ];
    let first = objections.into_iter().find(|(applies, _)| *applies);
    first.map_or(Ok(()), |(_, objection)| Err(objection))
}

fn check_successor(
    trigger: Trigger,
    rule: &Rule,
    successor: Option<&Standby>,
    ready: &[&Standby],
) -> Result<(), Objection> {
    let successor = successor.ok_or(Objection::NoSuccessor)?;
    if successor.is_avoided && trigger.skips_avoided() {
        let node = successor.name.clone();
        return Err(Objection::SuccessorAvoided { node });
    }
    // A node that ends hands over in any case.
    if trigger != Trigger::PodEnd && ready.iter().all(|it| !it.can_take_address) {
        return Err(Objection::CannotTakeAddress);
    }
    match rule.awaited(successor) {
        awaited if awaited.is_empty() => Ok(()),
        awaited => Err(Objection::LacksData {
            node: successor.name.clone(),
            what: awaited.join(", "),
        }),
    }
}

fn check_strategy(
    strategy: SwitchoverStrategy,
    settings: &Settings,
    facts: &Facts,
) -> Result<(), Objection> {
    match (strategy, &facts.drain_blocker) {
        (Drain, Some(why)) => Err(Objection::CannotDrain(why.clone())),
        (Move, _) if !settings.recovers_calls => Err(Objection::CannotMoveCalls),
        (Move, _) if facts.calls.are_outdated => Err(Objection::CallsOutdated),
        _ => Ok(()),
    }
}

/// Whether a move goes on although its successor has not confirmed the newest changes. Keys and files follow afterwards; a service's changes would be set aside.
pub fn goes_on_unsynced(trigger: Trigger, settings: &Settings) -> bool {
    let waits = Rule::of(trigger, settings).on_missing_data == OnMissingData::Waits;
    !(waits && settings.has_services)
}
