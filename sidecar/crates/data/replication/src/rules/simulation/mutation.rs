//! Each rule is dropped once, and a history must then break the promise that the rule is there for. This shows that the simulation detects faults, not
//! that the rules are right.
//!
//! A rule is dropped in the model of the engine, by withholding from the real rules what it needs, so the product has no trace of this.

use std::cell::Cell;

use super::ledger::Promise;
use super::world;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The active takes the changes of a demoted or returning node.
    MergeHistories,
    /// A node makes versions until its Asterisk ends.
    DrainOriginates,
    /// A promotion writes under a random number, not under its epoch.
    FreshTimelines,
    /// An item that a peer's position covers and its listing lacks was deleted.
    InferDeletions,
    OnlyServingNodesDelete,
    RepairOnStandby,
    /// A marker shows that a snapshot was restored.
    Marker,
    /// The disk and its marker are compared at each scan and flush, not only at the start.
    CheckWhileRunning,
    FlushBeforeCommit,
    KeepOnConflict,
    DeletionBeatsMove,
}

thread_local!(static DROPPED: Cell<Option<Rule>> = const { Cell::new(None) });

pub fn holds(rule: Rule) -> bool {
    DROPPED.get() != Some(rule)
}

/// The search begins at a seed that has shown it before, which only saves time.
#[track_caller]
fn assert_breaks(rule: Rule, promise: Promise, first_seed: u64) {
    DROPPED.set(Some(rule));
    let breaks = |seed: &u64| {
        let violations = world::run(*seed, false).violations;
        violations.iter().any(|(broken, _)| *broken == promise)
    };
    let seed = (first_seed..first_seed + 10_000).find(breaks);
    DROPPED.set(None);
    let seed = seed.unwrap_or_else(|| panic!("{rule:?} can be dropped unnoticed"));
    println!("without {rule:?}, seed {seed} breaks {promise:?}");
    assert!(!breaks(&seed), "seed {seed} fails with all rules too");
}

#[test]
fn without_merging_a_demoted_nodes_writes_are_missing() {
    assert_breaks(Rule::MergeHistories, Promise::WritesTakeEffect, 24);
}

#[test]
fn without_versions_for_a_drain_its_writes_are_missing() {
    assert_breaks(Rule::DrainOriginates, Promise::WritesTakeEffect, 20);
}

#[test]
fn with_epochs_as_timelines_writes_are_lost() {
    assert_breaks(Rule::FreshTimelines, Promise::NothingLost, 225);
}

#[test]
fn without_inferred_deletions_items_return() {
    assert_breaks(Rule::InferDeletions, Promise::NothingReturns, 287);
}

#[test]
fn if_a_standby_may_delete_its_damage_spreads() {
    assert_breaks(Rule::OnlyServingNodesDelete, Promise::OnlyWritesTravel, 8);
}

#[test]
fn without_repair_a_standby_stays_different() {
    assert_breaks(Rule::RepairOnStandby, Promise::NodesEndEqual, 145);
}

#[test]
fn without_the_marker_a_restored_snapshot_spreads() {
    assert_breaks(Rule::Marker, Promise::OnlyWritesTravel, 225);
}

#[test]
fn with_a_check_only_at_the_start_a_mount_or_rollback_spreads() {
    assert_breaks(Rule::CheckWhileRunning, Promise::OnlyWritesTravel, 0);
}

#[test]
fn without_flushing_a_standby_is_not_durable() {
    assert_breaks(Rule::FlushBeforeCommit, Promise::ClaimsAreTrue, 0);
}

#[test]
fn without_keeping_a_conflict_loses_a_write() {
    assert_breaks(Rule::KeepOnConflict, Promise::NothingLost, 7);
}

#[test]
fn if_a_move_may_win_a_deleted_message_returns() {
    assert_breaks(Rule::DeletionBeatsMove, Promise::NothingReturns, 1535);
}
