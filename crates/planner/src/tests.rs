//! Each row of the table, and each objection.

use SwitchoverStrategy::Immediate;

use super::facts::{Calls, Missing};
use super::*;

const WAITING: [Trigger; 3] = [Trigger::Failback, Trigger::Rollout, Trigger::ChangedFiles];
const GOING_ON: [Trigger; 4] = [
    Trigger::Request,
    Trigger::DatabaseFault,
    Trigger::GracefulStop,
    Trigger::PodEnd,
];

fn settings() -> Settings {
    Settings {
        recovers_calls: true,
        ..Settings::default()
    }
}

fn standby(seat: usize, missing: &[&str]) -> Standby {
    let missing = missing.iter().map(|name| Missing {
        name: (*name).into(),
        is_of_service: *name == "mariadb",
    });
    Standby {
        seat,
        name: format!("pbx-{seat}"),
        is_ready: true,
        can_take_address: true,
        missing: missing.collect(),
        ..Standby::default()
    }
}

fn facts(standbys: &[Standby]) -> Facts {
    Facts {
        is_serving: true,
        standbys: standbys.into(),
        ..Facts::default()
    }
}

fn objection(trigger: Trigger, facts: &Facts) -> Option<Objection> {
    plan(&Wish::of(trigger), &settings(), facts).objection
}

fn lacks(what: &str) -> Objection {
    Objection::LacksData {
        node: "pbx-1".into(),
        what: what.into(),
    }
}

#[test]
fn a_move_that_nobody_asked_for_waits_for_the_data() {
    let (current, behind) = (
        facts(&[standby(1, &[])]),
        facts(&[standby(1, &["files", "mariadb"])]),
    );
    for trigger in WAITING.into_iter().chain([Trigger::WriteFault]) {
        assert_eq!(objection(trigger, &current), None, "{trigger:?}");
        let found = objection(trigger, &behind);
        assert_eq!(found, Some(lacks("files, mariadb")), "{trigger:?}");
    }
    for trigger in GOING_ON {
        assert_eq!(objection(trigger, &behind), None, "{trigger:?}");
    }
}

#[test]
fn only_a_request_or_a_fault_moves_to_an_avoided_standby_and_prefers_another() {
    let avoided = Standby {
        is_avoided: true,
        ..standby(1, &[])
    };
    let to = |trigger, other: &[&str]| {
        let facts = facts(&[avoided.clone(), standby(2, other)]);
        let plan = plan(&Wish::of(trigger), &settings(), &facts);
        (plan.to, plan.objection.is_none())
    };
    let alone = facts(std::slice::from_ref(&avoided));
    for trigger in WAITING.into_iter().chain([Trigger::Drill]) {
        let node = "pbx-1".into();
        let expected = Some(Objection::SuccessorAvoided { node });
        assert_eq!(objection(trigger, &alone), expected, "{trigger:?}");
        assert_eq!(to(trigger, &[]), (Some(2), true), "{trigger:?}");
        assert_eq!(to(trigger, &["files"]), (Some(2), false), "{trigger:?}");
    }
    for trigger in GOING_ON.into_iter().chain([Trigger::WriteFault]) {
        assert_eq!(objection(trigger, &alone), None, "{trigger:?}");
        assert_eq!(to(trigger, &[]), (Some(2), true), "{trigger:?}");
        assert_eq!(to(trigger, &["files"]), (None, true), "{trigger:?}");
    }
}

#[test]
fn another_release_excuses_only_what_the_sidecars_copy() {
    let of = |missing: &[&str]| {
        facts(&[Standby {
            has_other_release: true,
            ..standby(1, missing)
        }])
    };
    for trigger in WAITING {
        assert_eq!(objection(trigger, &of(&["files"])), None);
        let found = objection(trigger, &of(&["files", "mariadb"]));
        assert_eq!(found, Some(lacks("mariadb")));
    }
    let found = objection(Trigger::WriteFault, &of(&["files"]));
    assert_eq!(found, Some(lacks("files")));
}

#[test]
fn a_standby_with_the_data_is_named_only_if_it_is_not_the_best() {
    let both = facts(&[standby(1, &["files"]), standby(2, &[])]);
    let to = |wish: &Wish, facts| plan(wish, &settings(), facts).to;
    assert_eq!(to(&Wish::of(Trigger::Rollout), &both), Some(2));
    assert_eq!(to(&Wish::of(Trigger::Request), &both), None);
    let only_first = Wish {
        among: vec![1],
        ..Wish::of(Trigger::ChangedFiles)
    };
    let planned = plan(&only_first, &settings(), &both);
    assert_eq!(
        (planned.to, planned.objection),
        (Some(1), Some(lacks("files")))
    );
}

#[test]
fn each_trigger_has_its_strategy() {
    let open = facts(&[standby(1, &[])]);
    let blocked = Facts {
        drain_blocker: Some("the Contact floats".into()),
        ..open.clone()
    };
    let with_recovery = settings();
    let without_recovery = Settings {
        recovers_calls: false,
        ..with_recovery
    };
    // With Drain possible; without; and with neither Drain nor Move.
    for (trigger, expected) in [
        (Trigger::Request, [Move, Move, Immediate]),
        (Trigger::Drill, [Move, Move, WhenIdle]),
        (Trigger::Failback, [Move, Move, WhenIdle]),
        (Trigger::ChangedFiles, [Move, Move, WhenIdle]),
        (Trigger::Rollout, [Move, Move, WhenIdle]),
        (Trigger::WriteFault, [Drain, Move, WhenIdle]),
        (Trigger::DatabaseFault, [Drain, Move, WhenIdle]),
        (Trigger::PodEnd, [Move, Move, Immediate]),
    ] {
        let cases = [
            (&with_recovery, &open),
            (&with_recovery, &blocked),
            (&without_recovery, &blocked),
        ];
        let found = cases.map(|(settings, facts)| plan(&Wish::of(trigger), settings, facts));
        assert_eq!(
            found.map(|it| (it.strategy, it.objection)),
            expected.map(|it| (it, None)),
            "{trigger:?}"
        );
    }
}

#[test]
fn a_graceful_stop_moves_calls_only_while_they_are_known() {
    let with_trunks = Settings {
        has_trunks: true,
        ..settings()
    };
    let mut facts = facts(&[standby(1, &[])]);
    let planned = |facts: &Facts| plan(&Wish::of(Trigger::GracefulStop), &with_trunks, facts);
    assert_eq!(planned(&facts).strategy, Move);
    facts.calls.are_outdated = true;
    assert_eq!(planned(&facts).strategy, Drain);
    facts.drain_blocker = Some("the Contact floats".into());
    assert_eq!(planned(&facts).objection, Some(Objection::CallsOutdated));
}

#[test]
fn the_planner_does_not_choose_a_drain_that_splits_a_call() {
    let strategy = |wish: &Wish, move_cuts_one| {
        let facts = Facts {
            calls: Calls {
                drain_splits_one: true,
                move_cuts_one,
                ..Calls::default()
            },
            ..facts(&[standby(1, &[])])
        };
        plan(wish, &settings(), &facts).strategy
    };
    let (certificate, fault) = (
        Wish::of(Trigger::ChangedFiles),
        Wish::of(Trigger::WriteFault),
    );
    assert_eq!(strategy(&certificate, false), Move);
    assert_eq!(strategy(&certificate, true), WhenIdle);
    assert_eq!(strategy(&fault, false), Move);
    assert_eq!(strategy(&fault, true), Drain);
    let asked = Wish {
        strategy: Some(Drain),
        ..Wish::of(Trigger::Request)
    };
    assert_eq!(strategy(&asked, false), Drain);
}

#[test]
fn the_planner_does_not_choose_a_drain_that_takes_a_call_from_its_program() {
    let strategy = |trigger, move_cuts_one| {
        let mut facts = facts(&[standby(1, &[])]);
        (facts.calls.has_application, facts.calls.move_cuts_one) = (true, move_cuts_one);
        plan(&Wish::of(trigger), &settings(), &facts).strategy
    };
    for trigger in [Trigger::ChangedFiles, Trigger::WriteFault] {
        assert_eq!(
            [false, true].map(|cuts| strategy(trigger, cuts)),
            [Move, WhenIdle]
        );
    }
    assert_eq!(strategy(Trigger::GracefulStop, true), Move);
}

#[test]
fn a_move_from_a_hung_reload_never_waits_for_calls() {
    for (recovers_calls, strategy) in [(true, Move), (false, Immediate)] {
        let settings = Settings {
            recovers_calls,
            ..settings()
        };
        let facts = facts(&[standby(1, &[])]);
        let planned = plan(&Wish::of(Trigger::HungReload), &settings, &facts);
        assert_eq!(planned.strategy, strategy);
    }
}

#[test]
fn each_obstacle_has_its_objection() {
    type Case = (Trigger, fn(&mut Facts), Option<Objection>);
    let (request, drill) = (Trigger::Request, Trigger::Drill);
    let not_ready = Some(Objection::StandbyNotReady);
    let cases: [Case; 13] = [
        (request, |it| it.is_busy = true, Some(Objection::Busy)),
        (
            request,
            |it| it.is_serving = false,
            Some(Objection::NotActive),
        ),
        (request, |it| it.is_paused = true, Some(Objection::Paused)),
        (request, |it| it.is_sick = true, None),
        (
            request,
            |it| it.standbys[0].is_ready = false,
            Some(Objection::NoSuccessor),
        ),
        (
            request,
            |it| it.standbys[0].can_take_address = false,
            Some(Objection::CannotTakeAddress),
        ),
        (
            Trigger::PodEnd,
            |it| it.standbys[0].can_take_address = false,
            None,
        ),
        (drill, |it| it.is_paused = true, Some(Objection::Paused)),
        (drill, |it| it.is_busy = true, Some(Objection::Busy)),
        (drill, |it| it.is_sick = true, Some(Objection::NodeSick)),
        (drill, |it| it.standbys[0].is_sick = true, not_ready.clone()),
        (
            drill,
            |it| it.standbys.push(Standby::default()),
            not_ready.clone(),
        ),
        (
            drill,
            |it| it.standbys.push(standby(2, &["astdb"])),
            not_ready,
        ),
    ];
    for (at, (trigger, change, expected)) in cases.into_iter().enumerate() {
        let mut facts = facts(&[standby(1, &[])]);
        change(&mut facts);
        assert_eq!(objection(trigger, &facts), expected, "case {at}");
    }
}

#[test]
fn a_strategy_that_was_asked_for_is_refused_and_not_replaced() {
    let facts = Facts {
        drain_blocker: Some("why".into()),
        ..facts(&[standby(1, &[])])
    };
    let objection = |strategy| {
        let wish = Wish {
            strategy: Some(strategy),
            ..Wish::of(Trigger::Request)
        };
        plan(&wish, &Settings::default(), &facts).objection
    };
    assert_eq!(objection(Drain), Some(Objection::CannotDrain("why".into())));
    assert_eq!(objection(Move), Some(Objection::CannotMoveCalls));
    assert_eq!(objection(WhenIdle), None);
}

#[test]
fn only_a_services_data_calls_an_unasked_move_off_after_its_sync() {
    let with_services = Settings {
        has_services: true,
        ..settings()
    };
    for trigger in WAITING {
        assert!(goes_on_unsynced(trigger, &settings()));
        assert!(!goes_on_unsynced(trigger, &with_services));
    }
    for trigger in GOING_ON.into_iter().chain([Trigger::WriteFault]) {
        assert!(goes_on_unsynced(trigger, &with_services));
    }
}

fn with_script() -> Facts {
    let mut facts = facts(&[standby(1, &[])]);
    facts.calls.move_cuts_one = true;
    facts
}

#[test]
fn a_move_that_nobody_asked_for_takes_no_strategy_that_cuts_a_call() {
    let mut with_message = facts(&[standby(1, &[])]);
    with_message.calls.move_disturbs_one = true;
    for (trigger, with_drain) in [
        (Trigger::ChangedFiles, Drain),
        (Trigger::Rollout, Drain),
        (Trigger::Drill, WhenIdle),
        (Trigger::Failback, WhenIdle),
    ] {
        for switchover in [Immediate, Move, Drain] {
            let planned = |facts: &Facts| {
                plan(
                    &Wish::of(trigger),
                    &Settings {
                        switchover,
                        ..settings()
                    },
                    facts,
                )
            };
            for mut facts in [with_script(), with_message.clone()] {
                assert_eq!(planned(&facts).strategy, with_drain, "{trigger:?}");
                facts.drain_blocker = Some("the Contact floats".into());
                let planned = planned(&facts);
                assert_eq!((planned.strategy, planned.at_timeout), (WhenIdle, Move));
            }
        }
    }
}

#[test]
fn a_move_that_nobody_asked_for_takes_no_drain_that_would_lose_batched_records() {
    let settings = Settings {
        recovers_calls: false,
        batches_call_records: true,
        ..settings()
    };
    let planned = plan(&Wish::of(Trigger::ChangedFiles), &settings, &with_script());
    assert_eq!((planned.strategy, planned.at_timeout), (WhenIdle, Drain));
}

#[test]
fn a_strategy_that_was_chosen_for_the_purpose_counts() {
    let chosen = Settings {
        drill: Some(Immediate),
        rollout: Some(Move),
        ..settings()
    };
    for (trigger, expected) in [(Trigger::Drill, Immediate), (Trigger::Rollout, Move)] {
        let planned = plan(&Wish::of(trigger), &chosen, &with_script());
        assert_eq!(
            (planned.strategy, planned.on_calls),
            (expected, OnCalls::FollowsStrategy)
        );
    }
}

#[test]
fn a_move_that_nobody_asked_for_holds_up_no_person_and_no_fault() {
    let behind = |waiting| Facts {
        is_busy: true,
        waiting: Some(waiting),
        ..with_script()
    };
    for waiting in [OnCalls::Waits, OnCalls::WaitsOrGivesUp] {
        for trigger in GOING_ON.into_iter().chain([Trigger::WriteFault]) {
            assert_eq!(objection(trigger, &behind(waiting)), None, "{trigger:?}");
        }
        assert_eq!(
            objection(Trigger::Drill, &behind(waiting)),
            Some(Objection::Busy)
        );
    }
    assert_eq!(
        objection(Trigger::ChangedFiles, &behind(OnCalls::WaitsOrGivesUp)),
        None
    );
    for trigger in [Trigger::Request, Trigger::ChangedFiles] {
        assert_eq!(
            objection(trigger, &behind(OnCalls::FollowsStrategy)),
            Some(Objection::Busy)
        );
    }
}

#[test]
fn a_rollout_takes_no_call_along_to_pods_that_would_not_recover_it() {
    for (expected, strategies) in [(Move, (Move, Move)), (Drain, (Drain, Drain))] {
        let wish = Wish {
            expected: Some(expected),
            ..Wish::of(Trigger::Rollout)
        };
        let plan = plan(&wish, &settings(), &facts(&[standby(1, &[])]));
        assert_eq!((plan.strategy, plan.at_timeout), strategies);
    }
}
