//! Tests of planned moves: completing, waiting and being refused.

use super::*;

const NOW: BootTime = BootTime(1_000_000_000_000);
const GROUND: Ground = Ground {
    is_serving: true,
    is_paused: false,
    has_heir: true,
    drain_obstacle: None,
    recovers_calls: true,
};

fn wish(strategy: SwitchoverStrategy) -> Wish {
    Wish {
        to: None,
        cause: Cause::Switchover,
        strategy,
        timeout: Duration::from_mins(1),
        requested_by: "test".into(),
    }
}

fn at(milliseconds: u64) -> BootTime {
    NOW.after(Duration::from_millis(milliseconds))
}

fn begun(strategy: SwitchoverStrategy) -> Mover {
    let mut mover = Mover::default();
    mover.begin(NOW, wish(strategy), &GROUND).unwrap();
    mover
}

fn state(mover: &Mover) -> SwitchoverState {
    mover.progress().unwrap().state
}

#[test]
fn an_immediate_move_unregisters_asks_and_is_done_with_the_demotion() {
    let mut mover = Mover::default();
    let first = mover.begin(NOW, wish(SwitchoverStrategy::Immediate), &GROUND);
    assert_eq!(first, Ok(Some(Step::Unregister)));
    let step = mover.on_unregistered(at(3));
    assert!(matches!(
        step,
        Some(Step::Move {
            drain_until: None,
            ..
        })
    ));
    mover.on_demoted();
    assert_eq!(
        (state(&mover), mover.is_busy()),
        (SwitchoverState::Done, false)
    );
}

#[test]
fn a_move_that_takes_calls_along_has_them_told_first_and_says_which_end() {
    for (outlook, said) in [
        (None, "the role has moved"),
        (Some((0, 0)), "the role has moved"),
        (Some((3, 0)), "takes over all calls: 3"),
        (Some((3, 1)), "of 3 calls the new active ends 1"),
    ] {
        let mut mover = begun(SwitchoverStrategy::Move);
        assert_eq!(mover.on_unregistered(at(3)), Some(Step::TellCalls));
        let outlook = outlook.map(|(calls, ending)| Outlook { calls, ending });
        let step = mover.on_calls_told(at(5), outlook);
        let is_at_once = |step| {
            matches!(
                step,
                Some(Step::Move {
                    drain_until: None,
                    ..
                })
            )
        };
        assert!(is_at_once(step));
        assert_eq!(mover.on_calls_told(at(6), None), None, "told late");
        mover.on_demoted();
        let progress = mover.progress().unwrap();
        assert_eq!(progress.state, SwitchoverState::Done);
        assert!(progress.message.contains(said), "{}", progress.message);
    }
}

#[test]
fn a_drain_lasts_until_asterisk_has_ended_and_tells_what_was_cut() {
    let mut mover = begun(SwitchoverStrategy::Drain);
    let step = mover.on_unregistered(at(3));
    let until = Some(at(60_003));
    assert!(matches!(step, Some(Step::Move { drain_until, .. }) if drain_until == until));
    mover.on_demoted();
    assert_eq!(state(&mover), SwitchoverState::Draining);
    assert_eq!(mover.on_calls(2), None);
    assert!(mover.is_busy());
    mover.on_exited();
    assert_eq!(state(&mover), SwitchoverState::Done);
    assert!(
        mover
            .progress()
            .unwrap()
            .message
            .contains("2 calls were cut")
    );
}

#[test]
fn when_idle_waits_for_the_last_call_or_the_timeout() {
    let mut mover = begun(SwitchoverStrategy::WhenIdle);
    assert_eq!(mover.on_tick(NOW), Some(Step::CountCalls));
    assert_eq!(mover.on_tick(at(100)), None);
    assert_eq!(mover.on_calls(1), None);
    assert_eq!(mover.on_tick(at(500)), Some(Step::CountCalls));
    assert_eq!(mover.on_calls(0), Some(Step::Unregister));

    let mut mover = begun(SwitchoverStrategy::WhenIdle);
    assert_eq!(mover.on_tick(at(60_000)), Some(Step::Unregister));
}

#[test]
fn only_a_waiting_move_can_be_called_off() {
    let mut mover = begun(SwitchoverStrategy::WhenIdle);
    assert_eq!(mover.cancel(), Ok(()));
    assert_eq!(state(&mover), SwitchoverState::Cancelled);
    assert_eq!(
        begun(SwitchoverStrategy::Drain).cancel(),
        Err(Objection::NothingToCancel)
    );
}

#[test]
fn a_refusal_of_the_core_ends_it_and_one_of_another_wish_does_not() {
    let mut mover = begun(SwitchoverStrategy::Immediate);
    assert!(!mover.on_refused("NoHeir"), "it was not asked yet");
    mover.on_unregistered(NOW);
    assert!(mover.on_refused("NoHeir"));
    assert_eq!(state(&mover), SwitchoverState::Refused);
}

#[test]
fn an_answer_that_never_comes_ends_it_and_the_trunks_are_registered_again() {
    let mut mover = begun(SwitchoverStrategy::Immediate);
    mover.on_unregistered(NOW);
    assert_eq!(mover.next_deadline(), Some(NOW.after(ANSWER_PATIENCE)));
    let step = mover.on_tick(NOW.after(ANSWER_PATIENCE));
    assert_eq!(step, Some(Step::Register), "the active goes on");
    assert_eq!(state(&mover), SwitchoverState::Refused);
}

#[test]
fn a_crash_while_it_waits_is_another_move() {
    let mut mover = begun(SwitchoverStrategy::WhenIdle);
    mover.on_demoted();
    assert_eq!(state(&mover), SwitchoverState::Refused);
}

#[test]
fn each_obstacle_is_named_and_nothing_begins() {
    let refused = |ground| {
        let mut mover = Mover::default();
        let drain = wish(SwitchoverStrategy::Drain);
        let objection = mover.begin(NOW, drain, &ground).unwrap_err();
        assert!(!mover.is_busy());
        objection
    };
    let cases = [
        (
            Ground {
                is_serving: false,
                ..GROUND
            },
            Objection::NotActive,
        ),
        (
            Ground {
                is_paused: true,
                ..GROUND
            },
            Objection::Paused,
        ),
        (
            Ground {
                has_heir: false,
                ..GROUND
            },
            Objection::NoHeir,
        ),
        (
            Ground {
                drain_obstacle: Some("why".into()),
                ..GROUND
            },
            Objection::CannotDrain("why".into()),
        ),
    ];
    for (ground, objection) in cases {
        assert_eq!(refused(ground), objection);
    }
    let without = Ground {
        recovers_calls: false,
        ..GROUND
    };
    let taking = wish(SwitchoverStrategy::Move);
    let refused = Mover::default().begin(NOW, taking, &without);
    assert_eq!(refused, Err(Objection::CannotTakeCalls));
    let mut busy = begun(SwitchoverStrategy::WhenIdle);
    let second = busy.begin(NOW, wish(SwitchoverStrategy::Immediate), &GROUND);
    assert_eq!(second, Err(Objection::Busy));
}
