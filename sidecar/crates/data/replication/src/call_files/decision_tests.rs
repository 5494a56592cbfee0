//! The life of a call file, and each point at which a failover may cut it.

use std::time::{Duration, SystemTime};

use super::decision::{Context, Phase, Reason, Step};
use super::state::{Attempt, CallFile, Copy, Original};
use super::text::attempts;

const DUE: u64 = 10_000;
const IN_DOUBT: Option<Step> = Some(Step::SetAside(Reason::InDoubt));

fn at(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

fn dropped() -> CallFile {
    CallFile {
        original: Some(Original {
            is_held: false,
            version: at(DUE),
            changed_at: at(1),
            due_at: at(DUE),
            attempt: Attempt::None,
        }),
        is_indexed: true,
        ..CallFile::default()
    }
}

fn replicated() -> CallFile {
    CallFile {
        copy: Some(Copy {
            version: at(DUE),
            is_noted: false,
            changed_at: at(DUE),
        }),
        paired: Some(at(DUE)),
        ..dropped()
    }
}

fn changed(mut file: CallFile, change: impl Fn(&mut Original)) -> CallFile {
    file.original.iter_mut().for_each(change);
    file
}

fn noted(mut file: CallFile) -> CallFile {
    file.copy.as_mut().unwrap().is_noted = true;
    file
}

fn at_successor(file: CallFile) -> CallFile {
    CallFile {
        original: None,
        paired: None,
        ..file
    }
}

/// Of a node that has had its role for long.
pub(super) fn context(phase: Phase) -> Context {
    Context {
        phase,
        role_since: at(0),
        is_writing: phase != Phase::Standby,
        has_heard_all: false,
        may_lack_notes: false,
        margin: Duration::ZERO,
    }
}

/// Half a second before the file is due.
fn imminent(file: CallFile, phase: Phase) -> Option<Step> {
    context(phase).next_step(
        &file,
        file.original.unwrap().due_at - Duration::from_millis(500),
    )
}

fn serving(file: CallFile, now: u64) -> Option<Step> {
    context(Phase::Serving).next_step(&file, at(now))
}

#[test]
fn a_file_that_falls_due_during_a_planned_move_is_left_to_the_successor() {
    let moving = |file, now| context(Phase::Moving).next_step(&file, at(now));
    let held = changed(replicated(), |it| it.is_held = true);
    assert_eq!(imminent(dropped(), Phase::Moving), Some(Step::Hold));
    assert_eq!(imminent(replicated(), Phase::Paused), Some(Step::Hold));
    assert_eq!(moving(held, DUE + 9), None);
    assert_eq!(moving(noted(held), DUE), Some(Step::Replicate));
    assert_eq!(
        context(Phase::Standby).next_step(&held, at(DUE + 4)),
        Some(Step::Forget)
    );
    assert_eq!(serving(at_successor(held), DUE + 2), Some(Step::Install));
    // The move was called off, or is tried again and again.
    assert_eq!(moving(held, DUE + 29), None);
    assert_eq!(moving(held, DUE + 30), Some(Step::Note));
}

#[test]
fn asterisk_gets_a_due_file_once_the_standbys_have_noted_that() {
    assert_eq!(serving(dropped(), 2), Some(Step::Replicate));
    assert_eq!(serving(replicated(), DUE - 2), None);
    assert_eq!(serving(replicated(), DUE - 1), Some(Step::Note));
    assert_eq!(
        imminent(noted(replicated()), Phase::Serving),
        Some(Step::Hold)
    );
    let confirmed = CallFile {
        is_confirmed: true,
        ..noted(replicated())
    };
    assert_eq!(imminent(confirmed, Phase::Serving), None);
    let held = changed(replicated(), |it| it.is_held = true);
    assert_eq!(serving(held, DUE), Some(Step::Note));
    assert_eq!(serving(noted(held), DUE + 9), None);
    assert_eq!(serving(noted(held), DUE + 10), Some(Step::Release));
    let known = CallFile {
        is_confirmed: true,
        ..noted(held)
    };
    // Asterisk would delete it.
    assert_eq!(serving(known, DUE), None);
    assert_eq!(serving(known, DUE + 2), Some(Step::Release));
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
    let moved_in = changed(dropped(), |it| it.changed_at = at(DUE * 2));
    for phase in [Phase::Starting, Phase::Serving] {
        assert_eq!(context(phase).next_step(&moved_in, at(DUE * 2)), None);
    }
    assert_eq!(
        context(Phase::Serving).next_at(&moved_in, at(DUE * 2)),
        None
    );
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
    let starting = |file: CallFile, now| context(Phase::Starting).next_step(&file, at(now));
    assert_eq!(starting(replicated(), 2), None);
    assert_eq!(starting(replicated(), DUE + 1), Some(Step::Hold));
    assert_eq!(
        starting(replicated(), DUE + 601),
        Some(Step::SetAside(Reason::Overdue))
    );
    assert_eq!(starting(noted(replicated()), DUE + 1), IN_DOUBT);
    let begun = changed(dropped(), |it| it.attempt = Attempt::Begun);
    assert_eq!(starting(begun, 2), IN_DOUBT);
    let placed_elsewhere = CallFile {
        copy: None,
        ..changed(replicated(), |it| it.is_held = true)
    };
    assert_eq!(serving(placed_elsewhere, DUE + 1), IN_DOUBT);
}

#[test]
fn a_standby_drops_what_the_active_has_and_reports_the_rest() {
    let draining = Context {
        is_writing: true,
        ..context(Phase::Standby)
    };
    assert_eq!(
        context(Phase::Standby).next_step(&replicated(), at(2)),
        Some(Step::Forget)
    );
    assert_eq!(draining.next_step(&dropped(), at(2)), Some(Step::Replicate));
    assert_eq!(context(Phase::Standby).next_step(&dropped(), at(2)), None);
    assert_eq!(
        context(Phase::Standby).next_step(&dropped(), at(6)),
        Some(Step::SetAside(Reason::OfStandby))
    );
    let begun = changed(noted(replicated()), |it| it.attempt = Attempt::Begun);
    assert_eq!(draining.next_step(&begun, at(DUE)), None);
    let callback = changed(dropped(), |it| it.attempt = Attempt::Begun);
    assert_eq!(
        context(Phase::Standby).next_step(&callback, at(DUE)),
        IN_DOUBT
    );
    assert_eq!(
        context(Phase::Standby).next_step(&at_successor(replicated()), at(DUE)),
        None
    );
}

#[test]
fn a_retry_is_replicated_and_noted_before_asterisk_queues_it() {
    let attempts = |text: &str| {
        let found = attempts(text);
        (found.last == Attempt::Begun, found.retry_at)
    };
    let start = "Channel: PJSIP/202\r\n\nStartRetry: 7 1 (400)\n";
    assert_eq!(attempts("Channel: PJSIP/202\n"), (false, None));
    assert!(attempts(&format!("{start}\nDelayedRetry: 7 1 (401)\n")).0);
    let ended = |time| attempts(&format!("{start}\nEndRetry: 7 1 ({time})\n"));
    assert_eq!(ended(130), (false, Some(at(400))));
    assert_eq!(ended(430), (false, None));

    let retry = changed(noted(replicated()), |it| {
        (it.version, it.due_at) = (at(DUE + 90), at(DUE + 60));
    });
    assert_eq!(serving(retry, DUE + 30), Some(Step::Replicate));
    let waiting = changed(replicated(), |it| it.due_at = at(DUE - 30));
    assert_eq!(serving(waiting, DUE - 31), Some(Step::Note));
    assert_eq!(imminent(waiting, Phase::Serving), Some(Step::Hold));
}

#[test]
fn a_successor_that_may_have_missed_a_note_waits_for_the_other_nodes() {
    let mut late = Context {
        role_since: at(DUE + 10),
        ..context(Phase::Serving)
    };
    let file = at_successor(replicated());
    assert_eq!(late.next_step(&file, at(DUE + 69)), None);
    assert_eq!(late.next_step(&file, at(DUE + 70)), IN_DOUBT);
    late.has_heard_all = true;
    assert_eq!(late.next_step(&file, at(DUE + 11)), Some(Step::Install));
}

#[test]
fn what_fell_due_while_the_former_active_could_not_write_is_in_doubt() {
    let promoted_at = |second| Context {
        role_since: at(second),
        has_heard_all: true,
        may_lack_notes: true,
        ..context(Phase::Serving)
    };
    let step = |second| promoted_at(second).next_step(&at_successor(replicated()), at(DUE + 5));
    assert_eq!(step(DUE + 4), IN_DOUBT);
    assert_eq!(step(DUE - 1), Some(Step::Install));
}

#[test]
fn a_call_that_rings_is_left_to_a_successor_until_it_is_answered() {
    let (serving, now) = (context(Phase::Serving), at(DUE + 3));
    let with = |file, attempt| {
        changed(file, |it| {
            (it.attempt, it.version) = (attempt, at(DUE + 20));
        })
    };
    let uncopied = with(noted(replicated()), Attempt::Ringing);
    assert_eq!(serving.next_step(&uncopied, now), Some(Step::Replicate));
    assert!(context(Phase::Moving).delays_move(&uncopied, now));
    let copied = |attempt| changed(replicated(), |it| it.attempt = attempt);
    assert_eq!(serving.next_step(&copied(Attempt::Ringing), now), None);
    assert_eq!(
        serving.next_step(&copied(Attempt::Begun), now),
        Some(Step::Note)
    );
    assert_eq!(
        context(Phase::Starting).next_step(&copied(Attempt::Begun), now),
        Some(Step::Forget)
    );
    // The move has ended the attempt.
    let failed = changed(with(replicated(), Attempt::Failed), |it| {
        it.due_at = at(DUE + 20);
    });
    assert_eq!(context(Phase::Paused).next_step(&failed, now), None);
    assert_eq!(
        context(Phase::Standby).next_step(&failed, now),
        Some(Step::Forget)
    );
}
