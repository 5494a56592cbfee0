//! Tests of planned moves: completing, waiting and being refused.

use super::*;

const NOW: BootTime = BootTime(1_000_000_000_000);
const SYNC: SwitchoverStep = SwitchoverStep::Sync { to: None };

fn request(strategy: SwitchoverStrategy) -> SwitchoverRequest {
    SwitchoverRequest {
        wish: Wish::of(pbx_planner::rule::Trigger::Request),
        to: None,
        cause: Cause::Switchover,
        strategy,
        on_calls: OnCalls::FollowsStrategy,
        at_timeout: strategy,
        timeout: Duration::from_mins(1),
        requested_by: "test".into(),
    }
}

fn at(milliseconds: u64) -> BootTime {
    NOW.after(Duration::from_millis(milliseconds))
}

fn started(strategy: SwitchoverStrategy) -> Switchover {
    let mut switchover = Switchover::default();
    switchover.begin(NOW, request(strategy)).unwrap();
    switchover.on_synced(NOW, true);
    switchover
}

fn state(switchover: &Switchover) -> SwitchoverState {
    switchover.progress().unwrap().state
}

#[test]
fn only_a_waiting_move_is_replaced() {
    let mut switchover = started(SwitchoverStrategy::WhenIdle);
    let mut replace = || switchover.begin(at(1), request(SwitchoverStrategy::Drain));
    assert_eq!(replace(), Ok(Some(SYNC)));
    assert_eq!(replace(), Err(Objection::Busy.into()));
}

#[test]
fn a_move_is_called_off_or_changed_only_during_its_sync() {
    let syncing = || {
        let mut switchover = Switchover::default();
        let drain = request(SwitchoverStrategy::Drain);
        switchover.begin(NOW, drain).unwrap();
        switchover
    };
    let mut switchover = syncing();
    switchover.call_off(&Objection::Paused);
    assert_eq!(state(&switchover), SwitchoverState::Refused);
    assert_eq!(switchover.on_synced(NOW, true), None);

    let mut switchover = syncing();
    switchover.change_strategy(NOW, SwitchoverStrategy::WhenIdle);
    let step = switchover.on_synced(NOW, true);
    assert_eq!(step, Some(SwitchoverStep::CountCalls));
    assert_eq!(state(&switchover), SwitchoverState::Waiting);

    let mut switchover = syncing();
    switchover.change_strategy(NOW, SwitchoverStrategy::Move);
    switchover.on_synced(NOW, true);
    switchover.call_off(&Objection::Paused);
    let step = switchover.on_unregistered(NOW);
    assert_eq!(step, Some(SwitchoverStep::ReplicateCalls));
}

#[test]
fn a_limit_shortens_the_wait_for_calls_and_never_lengthens_it() {
    let mut switchover = started(SwitchoverStrategy::WhenIdle);
    switchover.limit_wait(at(18_000));
    switchover.limit_wait(at(40_000));
    let count = Some(SwitchoverStep::CountCalls);
    assert_eq!(switchover.on_tick(at(17_999)), count);
    assert_eq!(switchover.on_tick(at(18_000)), Some(SYNC));
}

#[test]
fn an_immediate_move_syncs_unregisters_asks_and_is_done_with_the_demotion() {
    let mut switchover = Switchover::default();
    let first = switchover.begin(NOW, request(SwitchoverStrategy::Immediate));
    assert_eq!(first, Ok(Some(SYNC)));
    assert_eq!(switchover.on_unregistered(at(1)), None);
    let second = switchover.on_synced(at(2), true);
    assert_eq!(second, Some(SwitchoverStep::Unregister));
    let step = switchover.on_unregistered(at(3));
    assert!(matches!(
        step,
        Some(SwitchoverStep::HandOver {
            drain_until: None,
            ..
        })
    ));
    switchover.on_demoted();
    assert_eq!(
        (state(&switchover), switchover.is_busy()),
        (SwitchoverState::Done, false)
    );
}

#[test]
fn a_move_fails_if_the_first_new_active_is_not_the_named_one() {
    let cases = [(2, SwitchoverState::Done), (1, SwitchoverState::Refused)];
    for strategy in [SwitchoverStrategy::Immediate, SwitchoverStrategy::Drain] {
        for (first_active, expected) in cases {
            let (mut switchover, mut named) = (Switchover::default(), request(strategy));
            (named.to, named.wish.among) = (Some(Seat(2)), vec![2]);
            switchover.begin(NOW, named).unwrap();
            switchover.on_synced(NOW, true);
            switchover.on_unregistered(NOW);
            switchover.on_demoted();
            for active in [first_active, 3] {
                switchover.on_other_active(Seat(active), |seat| format!("pbx-{}", seat.0));
            }
            switchover.on_exited(NOW, true);
            assert_eq!(state(&switchover), expected, "{strategy:?}");
            let message = &switchover.progress().unwrap().message;
            assert_eq!(message.contains("pbx-1 is active"), first_active == 1);
        }
    }
}

#[test]
fn move_strategy_replicates_calls_first_and_reports_lost_ones() {
    for (forecast, expected) in [
        (None, "the role has moved"),
        (Some((0, 0)), "the role has moved"),
        (Some((3, 0)), "takes over all calls: 3"),
        (Some((3, 1)), "of 3 calls the new active ends 1"),
    ] {
        let mut switchover = started(SwitchoverStrategy::Move);
        assert_eq!(
            switchover.on_unregistered(at(3)),
            Some(SwitchoverStep::ReplicateCalls)
        );
        let forecast = forecast.map(|(calls, ending)| HandoverForecast {
            calls,
            unrecoverable: ending,
        });
        let step = switchover.on_calls_replicated(at(5), forecast);
        let is_at_once = |step| {
            matches!(
                step,
                Some(SwitchoverStep::HandOver {
                    drain_until: None,
                    ..
                })
            )
        };
        assert!(is_at_once(step));
        assert_eq!(
            switchover.on_calls_replicated(at(6), None),
            None,
            "a late acknowledgement is ignored"
        );
        switchover.on_demoted();
        let progress = switchover.progress().unwrap();
        assert_eq!(progress.state, SwitchoverState::Done);
        assert!(progress.message.contains(expected), "{}", progress.message);
    }
}

#[test]
fn drain_lasts_until_asterisk_exits_and_reports_cut_calls() {
    let mut switchover = started(SwitchoverStrategy::Drain);
    let step = switchover.on_unregistered(at(3));
    let until = Some(at(60_003));
    assert!(
        matches!(step, Some(SwitchoverStep::HandOver { drain_until, .. }) if drain_until == until)
    );
    switchover.on_demoted();
    assert_eq!(state(&switchover), SwitchoverState::Draining);
    assert_eq!(switchover.on_call_count(NOW, 2), None);
    assert!(switchover.is_busy());
    assert_eq!(switchover.on_exited(at(60_003), false), 2);
    assert_eq!(state(&switchover), SwitchoverState::Done);
    assert!(
        switchover
            .progress()
            .unwrap()
            .message
            .ends_with("cut at the timeout: 2")
    );
    for (is_orderly, lost, end) in [
        (false, 1, "its calls are lost: 1"),
        (true, 0, "all calls have ended"),
    ] {
        let mut switchover = started(SwitchoverStrategy::Drain);
        switchover.on_unregistered(at(3));
        switchover.on_demoted();
        switchover.on_call_count(NOW, 1);
        assert_eq!(switchover.on_exited(at(9_000), is_orderly), lost);
        assert!(switchover.progress().unwrap().message.ends_with(end));
    }
}

#[test]
fn when_idle_waits_for_the_last_call_or_the_timeout() {
    let mut switchover = started(SwitchoverStrategy::WhenIdle);
    assert_eq!(switchover.on_tick(NOW), Some(SwitchoverStep::CountCalls));
    assert_eq!(switchover.on_tick(at(100)), None);
    assert_eq!(switchover.on_call_count(NOW, 1), None);
    assert_eq!(
        switchover.on_tick(at(500)),
        Some(SwitchoverStep::CountCalls)
    );
    assert_eq!(switchover.on_call_count(NOW, 0), Some(SYNC));
    let recount = Some(SwitchoverStep::CountCalls);
    assert_eq!(switchover.on_synced(at(900), true), recount);
    assert_eq!(switchover.on_call_count(NOW, 1), None, "it began meanwhile");
    assert_eq!(switchover.on_call_count(NOW, 0), Some(SYNC));
    assert_eq!(switchover.on_synced(at(1900), true), recount);
    assert_eq!(
        switchover.on_call_count(NOW, 0),
        Some(SwitchoverStep::Unregister)
    );

    let mut switchover = started(SwitchoverStrategy::WhenIdle);
    assert_eq!(switchover.on_tick(at(60_000)), Some(SYNC));
    assert_eq!(
        switchover.on_synced(at(60_001), true),
        Some(SwitchoverStep::Unregister)
    );
}

#[test]
fn move_goes_on_after_the_time_for_its_sync_and_says_so() {
    let mut switchover = Switchover::default();
    for is_in_time in [false, true] {
        let to = Some(Seat(2));
        let named = SwitchoverRequest {
            to,
            ..request(SwitchoverStrategy::Immediate)
        };
        let first = switchover.begin(NOW, named);
        assert_eq!(first, Ok(Some(SwitchoverStep::Sync { to })));
        switchover.on_synced(at(5000), is_in_time);
        switchover.on_unregistered(at(5003));
        switchover.on_demoted();
        let progress = switchover.progress().unwrap();
        assert_eq!(progress.state, SwitchoverState::Done);
        assert_eq!(
            progress.message.contains("not confirmed to be up to date"),
            !is_in_time
        );
    }
}

#[test]
fn move_says_when_asterisk_is_killed_without_a_commit() {
    for strategy in [SwitchoverStrategy::Immediate, SwitchoverStrategy::Drain] {
        let mut switchover = started(strategy);
        switchover.on_flush_failed();
        switchover.on_unregistered(at(3));
        switchover.on_demoted();
        let message = &switchover.progress().unwrap().message;
        assert!(message.contains("may be lost"), "{message}");
    }
}

#[test]
fn only_a_waiting_switchover_can_be_cancelled() {
    let mut switchover = started(SwitchoverStrategy::WhenIdle);
    assert_eq!(switchover.cancel(), Ok(()));
    assert_eq!(state(&switchover), SwitchoverState::Cancelled);
    assert_eq!(
        started(SwitchoverStrategy::Drain).cancel(),
        Err(SwitchoverError::NothingToCancel)
    );
}

#[test]
fn core_refusal_ends_switchover_only_after_handover_request() {
    let mut switchover = started(SwitchoverStrategy::Immediate);
    assert!(!switchover.on_refused("NoHeir"), "it was not asked yet");
    switchover.on_unregistered(NOW);
    assert!(switchover.on_refused("NoHeir"));
    assert_eq!(state(&switchover), SwitchoverState::Refused);
}

#[test]
fn missing_core_answer_ends_switchover_and_reregisters_trunks() {
    let mut switchover = started(SwitchoverStrategy::Immediate);
    switchover.on_unregistered(NOW);
    assert_eq!(switchover.next_deadline(), Some(NOW.after(ANSWER_TIMEOUT)));
    let step = switchover.on_tick(NOW.after(ANSWER_TIMEOUT));
    assert_eq!(step, Some(SwitchoverStep::Register), "the active goes on");
    assert_eq!(state(&switchover), SwitchoverState::Refused);
}

#[test]
fn demotion_while_waiting_refuses_the_switchover() {
    let mut switchover = started(SwitchoverStrategy::WhenIdle);
    switchover.on_demoted();
    assert_eq!(state(&switchover), SwitchoverState::Refused);
}

fn unasked(on_calls: OnCalls) -> Switchover {
    let mut switchover = Switchover::default();
    let unasked = SwitchoverRequest {
        on_calls,
        ..request(SwitchoverStrategy::Move)
    };
    assert_eq!(switchover.begin(NOW, unasked), Ok(None));
    switchover
}

fn finds_script(switchover: &mut Switchover, milliseconds: u64) -> Option<SwitchoverStep> {
    switchover.on_calls_judged(
        at(milliseconds),
        SwitchoverStrategy::WhenIdle,
        1,
        "1 in a script",
    )
}

fn finds_movable(switchover: &mut Switchover, milliseconds: u64) -> Option<SwitchoverStep> {
    switchover.on_calls_judged(at(milliseconds), SwitchoverStrategy::Move, 0, "")
}

#[test]
fn unasked_move_waits_again_for_a_call_that_begins_just_before_the_handover() {
    let mut switchover = unasked(OnCalls::Waits);
    assert_eq!(finds_script(&mut switchover, 0), None);
    for has_begun in [true, false] {
        let message = &switchover.progress().unwrap().message;
        assert_eq!(
            message,
            "waits for the end of calls: 1 in a script. It waits for 60 s at most, or until a switchover is asked for"
        );
        assert_eq!(finds_movable(&mut switchover, 500), Some(SYNC));
        switchover.on_synced(at(600), true);
        assert_eq!(
            finds_movable(&mut switchover, 610),
            Some(SwitchoverStep::Unregister)
        );
        assert_eq!(
            switchover.on_unregistered(at(700)),
            Some(SwitchoverStep::CountCalls)
        );
        if has_begun {
            assert_eq!(
                finds_script(&mut switchover, 710),
                Some(SwitchoverStep::Register)
            );
        }
    }
    assert_eq!(
        finds_movable(&mut switchover, 710),
        Some(SwitchoverStep::ReplicateCalls)
    );
}

#[test]
fn at_its_timeout_an_edit_takes_the_calls_along_and_a_drill_gives_up() {
    let mut edit = unasked(OnCalls::Waits);
    finds_script(&mut edit, 59_900);
    assert_eq!(edit.on_tick(at(60_000)), Some(SYNC));
    assert_eq!(edit.strategy(), Some(SwitchoverStrategy::Move));

    let mut drill = unasked(OnCalls::WaitsOrGivesUp);
    assert_eq!(finds_script(&mut drill, 59_900), None);
    assert_eq!(drill.on_tick(at(60_000)), Some(SwitchoverStep::CountCalls));
    assert_eq!(drill.next_deadline(), Some(at(60_500)));
    assert_eq!(
        finds_script(&mut drill, 60_010),
        Some(SwitchoverStep::GiveUp)
    );
    assert_eq!(state(&drill), SwitchoverState::Refused);
}
