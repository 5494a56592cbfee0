//! The life of a call file, and each point at which a failover may cut it.

use std::time::{Duration, SystemTime};

use super::decision::{CallFile, Copy, Original, Phase, Reason, Step, attempts};

const DUE: u64 = 10_000;
const STANDBY: Phase = Phase::Standby { is_writing: false };
const IN_DOUBT: Option<Step> = Some(Step::SetAside(Reason::InDoubt));

fn at(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

fn dropped() -> CallFile {
    CallFile {
        original: Some(Original {
            is_held: false,
            modified: at(DUE),
            changed: at(1),
            taken_at: at(DUE),
            is_begun: false,
        }),
        is_indexed: true,
        ..CallFile::default()
    }
}

fn replicated() -> CallFile {
    CallFile {
        copy: Some(Copy {
            modified: at(DUE),
            noted_at: None,
        }),
        own: Some(at(DUE)),
        ..dropped()
    }
}

fn changed(mut file: CallFile, change: impl Fn(&mut Original)) -> CallFile {
    file.original.iter_mut().for_each(change);
    file
}

fn noted(mut file: CallFile) -> CallFile {
    file.copy.as_mut().unwrap().noted_at = Some(at(DUE));
    file
}

fn at_successor(file: CallFile) -> CallFile {
    CallFile {
        original: None,
        own: None,
        ..file
    }
}

fn serving(file: CallFile, now: u64) -> Option<Step> {
    file.next_step(Phase::Serving, at(now))
}

#[test]
fn a_file_that_falls_due_during_a_planned_move_is_left_to_the_successor() {
    let held = CallFile {
        is_move_pending: true,
        ..changed(replicated(), |it| it.is_held = true)
    };
    assert_eq!(serving(held, DUE + 9), None);
    assert_eq!(serving(noted(held), DUE), Some(Step::Replicate));
    assert_eq!(held.next_step(STANDBY, at(DUE + 4)), Some(Step::Forget));
    assert_eq!(serving(at_successor(held), DUE + 2), Some(Step::Install));
    // The move was called off, or is tried again and again.
    assert_eq!(serving(held, DUE + 10), Some(Step::Note));
}

#[test]
fn asterisk_gets_a_due_file_once_the_standbys_have_noted_that() {
    assert_eq!(serving(dropped(), 2), Some(Step::Replicate));
    assert_eq!(serving(replicated(), DUE - 2), None);
    assert_eq!(serving(replicated(), DUE - 1), Some(Step::Hold));
    let held = changed(replicated(), |it| it.is_held = true);
    assert_eq!(serving(held, DUE - 1), None);
    assert_eq!(serving(held, DUE), Some(Step::Note));
    assert_eq!(serving(noted(held), DUE + 9), None);
    assert_eq!(serving(noted(held), DUE + 10), Some(Step::Release));
    let known = CallFile {
        is_known: true,
        ..noted(held)
    };
    assert_eq!(serving(known, DUE), Some(Step::Release));
    assert_eq!(serving(noted(replicated()), DUE), None);
}

#[test]
fn a_file_that_was_placed_or_cancelled_leaves_all_nodes() {
    for file in [replicated(), noted(replicated())] {
        let gone = CallFile {
            original: None,
            ..file
        };
        assert_eq!(serving(gone, 2), Some(Step::Finish));
        let unindexed = CallFile {
            is_indexed: false,
            ..gone
        };
        assert_eq!(serving(unindexed, 2), None);
    }
}

#[test]
fn a_file_that_is_due_when_it_comes_is_left_to_asterisk() {
    let moved_in = changed(dropped(), |it| it.changed = at(DUE * 2));
    for phase in [Phase::Starting, Phase::Serving] {
        assert_eq!(moved_in.next_step(phase, at(DUE * 2)), None);
    }
    assert_eq!(moved_in.next_at(), None);
}

#[test]
fn a_successor_places_only_what_nobody_may_have_placed() {
    let waiting = at_successor(replicated());
    assert_eq!(serving(waiting, DUE + 600), Some(Step::Install));
    assert_eq!(
        serving(waiting, DUE + 601),
        Some(Step::SetAside(Reason::Overdue))
    );
    assert_eq!(serving(noted(waiting), DUE), IN_DOUBT);
    // The note has come, and is not on the disk yet.
    let pending = CallFile {
        is_indexed: false,
        ..waiting
    };
    assert_eq!(serving(pending, DUE), None);
}

#[test]
fn a_node_that_serves_again_judges_its_files_before_asterisk_sees_them() {
    let starting = |file: CallFile, now| file.next_step(Phase::Starting, at(now));
    assert_eq!(starting(replicated(), 2), None);
    assert_eq!(starting(replicated(), DUE + 1), Some(Step::Hold));
    assert_eq!(
        starting(replicated(), DUE + 601),
        Some(Step::SetAside(Reason::Overdue))
    );
    assert_eq!(starting(noted(replicated()), DUE + 1), IN_DOUBT);
    let begun = changed(dropped(), |it| it.is_begun = true);
    assert_eq!(starting(begun, 2), IN_DOUBT);
    let placed_elsewhere = CallFile {
        copy: None,
        ..changed(replicated(), |it| it.is_held = true)
    };
    assert_eq!(serving(placed_elsewhere, DUE + 1), IN_DOUBT);
}

#[test]
fn a_standby_drops_what_the_active_has_and_reports_the_rest() {
    let draining = Phase::Standby { is_writing: true };
    assert_eq!(replicated().next_step(STANDBY, at(2)), Some(Step::Forget));
    assert_eq!(dropped().next_step(draining, at(2)), Some(Step::Replicate));
    assert_eq!(dropped().next_step(STANDBY, at(2)), None);
    assert_eq!(
        dropped().next_step(STANDBY, at(6)),
        Some(Step::SetAside(Reason::OfStandby))
    );
    let begun = changed(noted(replicated()), |it| it.is_begun = true);
    assert_eq!(begun.next_step(draining, at(DUE)), None);
    let callback = changed(dropped(), |it| it.is_begun = true);
    assert_eq!(callback.next_step(STANDBY, at(DUE)), IN_DOUBT);
    assert_eq!(at_successor(replicated()).next_step(STANDBY, at(DUE)), None);
}

#[test]
fn a_retry_is_replicated_and_held_before_asterisk_queues_it() {
    let start = "Channel: PJSIP/202\r\n\nStartRetry: 7 1 (400)\n";
    assert_eq!(attempts("Channel: PJSIP/202\n"), (false, None));
    assert!(attempts(&format!("{start}\nDelayedRetry: 7 1 (401)\n")).0);
    let ended = |time| attempts(&format!("{start}\nEndRetry: 7 1 ({time})\n"));
    assert_eq!(ended(130), (false, Some(at(400))));
    assert_eq!(ended(430), (false, None));

    let retry = changed(noted(replicated()), |it| {
        (it.modified, it.taken_at) = (at(DUE + 90), at(DUE + 60));
    });
    assert_eq!(serving(retry, DUE + 30), Some(Step::Replicate));
    let waiting = changed(replicated(), |it| it.taken_at = at(DUE - 30));
    assert_eq!(serving(waiting, DUE - 31), Some(Step::Hold));
    let held = changed(waiting, |it| it.is_held = true);
    assert_eq!(serving(held, DUE - 1), None);
}
