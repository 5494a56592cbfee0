//! The driver's orders, event by event.

use super::*;

const NOW: BootTime = BootTime(1_000_000_000_000);
const RUN: RunId = RunId(7);

fn in_ms(milliseconds: u64) -> BootTime {
    NOW.after(Duration::from_millis(milliseconds))
}

fn state(run: Option<RunId>, deadline_ns: u64) -> Event {
    Event::State {
        run,
        pid: 0,
        deadline_ns,
        terminating: false,
        boot_now_ns: NOW.0,
    }
}

fn exited(requested: bool) -> Event {
    Event::Exited {
        run: RUN,
        status: ExitKind::Signal(9),
        at_ns: NOW.0,
        requested,
    }
}

fn idle() -> Driver {
    let mut driver = Driver::default();
    driver.on_event(NOW, state(None, 0), &mut Vec::new());
    driver
}

fn running() -> Driver {
    let mut driver = idle();
    driver.start_unarmed(&mut Vec::new());
    driver.on_event(NOW, Event::Started { run: RUN, pid: 1 }, &mut Vec::new());
    driver
}

fn orders(act: impl FnOnce(&mut Vec<Order>)) -> Vec<Order> {
    let mut orders = Vec::new();
    act(&mut orders);
    orders
}

#[test]
fn a_running_standby_is_armed() {
    let mut driver = running();
    let got = orders(|out| driver.arm(NOW, in_ms(700), out));
    assert_eq!(
        got,
        [Order::Send(Command::Arm {
            run: RUN,
            deadline_ns: in_ms(700).0
        })]
    );
}

#[test]
fn a_stopped_one_is_started_with_its_deadline() {
    let mut driver = idle();
    let got = orders(|out| driver.arm(NOW, in_ms(700), out));
    assert_eq!(
        got,
        [Order::Send(Command::Start {
            deadline_ns: Some(in_ms(700).0)
        })]
    );
}

#[test]
fn an_order_given_during_a_start_follows_the_start() {
    let mut driver = idle();
    driver.start_unarmed(&mut Vec::new());
    assert_eq!(orders(|out| driver.arm(NOW, in_ms(700), out)), []);
    let got = orders(|out| driver.on_event(NOW, Event::Started { run: RUN, pid: 1 }, out));
    assert!(
        got.contains(&Order::Send(Command::Arm {
            run: RUN,
            deadline_ns: in_ms(700).0
        })),
        "{got:?}"
    );
}

#[test]
fn a_stop_is_confirmed_by_the_exit_alone() {
    let mut driver = running();
    assert_eq!(
        orders(|out| driver.stop(out)),
        [Order::Send(Command::Stop { run: RUN })]
    );
    let got = orders(|out| driver.on_event(NOW, exited(true), out));
    assert_eq!(got[0], Order::Core(GuardEvent::Stopped));
    assert_eq!(
        orders(|out| driver.stop(out)),
        [Order::Core(GuardEvent::Stopped)]
    );
}

#[test]
fn a_dying_run_is_reported_at_once_and_the_next_starts_after_its_exit() {
    let mut driver = running();
    let dying = Event::Dying {
        run: RUN,
        at_ns: NOW.0,
        requested: false,
    };
    let got = orders(|out| driver.on_event(NOW, dying, out));
    assert_eq!(
        got,
        [
            Order::Core(GuardEvent::Exited { at: NOW }),
            Order::Note(GuardNote::Ending)
        ]
    );
    assert_eq!(orders(|out| driver.arm(NOW, in_ms(700), out)), []);
    let got = orders(|out| driver.on_event(in_ms(30), exited(false), out));
    assert!(
        matches!(
            got[..],
            [
                Order::Note(GuardNote::Exited {
                    requested: false,
                    ..
                }),
                Order::Send(Command::Start {
                    deadline_ns: Some(_)
                })
            ]
        ),
        "{got:?}"
    );
}

#[test]
fn a_stop_is_confirmed_by_the_dying_event() {
    let mut driver = running();
    driver.stop(&mut Vec::new());
    let dying = Event::Dying {
        run: RUN,
        at_ns: NOW.0,
        requested: true,
    };
    let got = orders(|out| driver.on_event(NOW, dying, out));
    assert_eq!(got[0], Order::Core(GuardEvent::Stopped));
    assert_eq!(
        orders(|out| driver.stop(out)),
        [Order::Core(GuardEvent::Stopped)]
    );
}

#[test]
fn a_lost_connection_proves_nothing() {
    let mut driver = running();
    driver.on_disconnected();
    assert_eq!(orders(|out| driver.stop(out)), []);
    let got = orders(|out| driver.on_event(NOW, state(Some(RUN), 0), out));
    assert!(
        got.contains(&Order::Send(Command::Stop { run: RUN })),
        "{got:?}"
    );
    assert!(!got.contains(&Order::Core(GuardEvent::Stopped)), "{got:?}");
}

#[test]
fn a_late_answer_to_a_stop_does_not_cancel_the_next_start() {
    let mut driver = running();
    driver.arm(NOW, in_ms(700), &mut Vec::new());
    driver.stop(&mut Vec::new());
    let got = orders(|out| driver.on_event(NOW, exited(false), out));
    assert_eq!(got[0], Order::Core(GuardEvent::Stopped));
    let got = orders(|out| driver.arm(NOW, in_ms(900), out));
    assert!(matches!(got[..], [Order::Send(Command::Start { .. })]));
    // The guard answers the stop, which reached it after the end.
    assert_eq!(orders(|out| driver.on_event(NOW, state(None, 0), out)), []);
}

#[test]
fn an_old_order_starts_nothing_at_a_guard_that_runs_nothing() {
    let mut driver = running();
    driver.arm(NOW, in_ms(700), &mut Vec::new());
    driver.on_disconnected();
    let got = orders(|out| driver.on_event(NOW, state(None, 0), out));
    assert_eq!(got[0], Order::Core(GuardEvent::Stopped));
    assert_eq!(driver.next_deadline(), None);
    assert_eq!(orders(|out| driver.on_tick(in_ms(100), out)), []);
}

#[test]
fn a_confirmation_after_the_reported_exit_is_ignored() {
    let mut driver = running();
    let dying = Event::Dying {
        run: RUN,
        at_ns: NOW.0,
        requested: false,
    };
    driver.on_event(NOW, dying, &mut Vec::new());
    let late = Event::Armed {
        run: RUN,
        deadline_ns: in_ms(700).0,
    };
    assert_eq!(orders(|out| driver.on_event(NOW, late, out)), []);
}

#[test]
fn the_first_state_says_whether_asterisk_runs() {
    assert_eq!(found_at_start(&state(None, 0)), FoundAtStart::Nothing);
    assert_eq!(
        found_at_start(&state(Some(RUN), 0)),
        FoundAtStart::Running { deadline: None }
    );
    assert_eq!(
        found_at_start(&state(Some(RUN), 9)),
        FoundAtStart::Running {
            deadline: Some(BootTime(9))
        }
    );
}

#[test]
fn a_crash_loop_is_held_back_and_an_extended_deadline_is_used() {
    let mut driver = running();
    driver.on_event(NOW, exited(false), &mut Vec::new());
    assert_eq!(
        orders(|out| driver.arm(NOW, in_ms(700), out)).len(),
        1,
        "the first start is immediate"
    );
    driver.on_event(NOW, Event::Started { run: RUN, pid: 2 }, &mut Vec::new());
    driver.on_event(NOW, exited(false), &mut Vec::new());
    assert_eq!(orders(|out| driver.arm(NOW, in_ms(700), out)), []);
    assert_eq!(orders(|out| driver.arm(in_ms(100), in_ms(800), out)), []);
    assert_eq!(driver.next_deadline(), Some(in_ms(250)));
    let got = orders(|out| driver.on_tick(in_ms(250), out));
    assert_eq!(
        got,
        [Order::Send(Command::Start {
            deadline_ns: Some(in_ms(800).0)
        })]
    );
}

#[test]
fn kills_at_the_deadline_are_no_crash_loop() {
    let mut driver = running();
    for _ in 0..5 {
        let deadline_ns = NOW.0;
        driver.on_event(
            NOW,
            Event::Armed {
                run: RUN,
                deadline_ns,
            },
            &mut Vec::new(),
        );
        driver.on_event(NOW, exited(false), &mut Vec::new());
        let start = Command::Start {
            deadline_ns: Some(in_ms(700).0),
        };
        assert_eq!(
            orders(|out| driver.arm(NOW, in_ms(700), out)),
            [Order::Send(start)]
        );
        driver.on_event(NOW, Event::Started { run: RUN, pid: 2 }, &mut Vec::new());
    }
}

#[test]
fn a_drained_one_counts_as_stopped_once_it_is_closed_and_has_its_last_deadline() {
    let mut driver = running();
    driver.arm(NOW, in_ms(700), &mut Vec::new());
    let until = in_ms(60_000);
    assert_eq!(orders(|out| assert!(driver.drain(until, out))), []);
    let got = orders(|out| driver.on_closed(true, out));
    let last = Command::Arm {
        run: RUN,
        deadline_ns: until.0,
    };
    assert_eq!(got, [Order::Send(last)]);
    let armed = |deadline: BootTime| Event::Armed {
        run: RUN,
        deadline_ns: deadline.0,
    };
    // A confirmation already in flight still goes to the core.
    let got = orders(|out| driver.on_event(NOW, armed(in_ms(700)), out));
    assert!(matches!(got[..], [Order::Core(GuardEvent::Armed { .. })]));
    let got = orders(|out| driver.on_event(NOW, armed(until), out));
    assert_eq!(
        got,
        [
            Order::Core(GuardEvent::Stopped),
            Order::Note(GuardNote::Draining)
        ]
    );
    let got = orders(|out| driver.on_event(in_ms(900), exited(false), out));
    assert!(
        matches!(
            got[..],
            [Order::Note(GuardNote::Exited { quick_exits: 0, .. })]
        ),
        "the core knows already: {got:?}"
    );
}

#[test]
fn one_that_cannot_be_closed_is_stopped() {
    let mut driver = running();
    driver.arm(NOW, in_ms(700), &mut Vec::new());
    assert!(driver.drain(in_ms(60_000), &mut Vec::new()));
    assert_eq!(
        orders(|out| driver.on_closed(false, out)),
        [Order::Send(Command::Stop { run: RUN })]
    );
    let got = orders(|out| driver.on_event(NOW, exited(true), out));
    assert_eq!(got[0], Order::Core(GuardEvent::Stopped));
}

#[test]
fn a_node_that_is_to_serve_again_ends_its_drain_and_starts_armed() {
    let mut driver = running();
    let until = in_ms(60_000);
    driver.drain(until, &mut Vec::new());
    driver.on_closed(true, &mut Vec::new());
    let armed = Event::Armed {
        run: RUN,
        deadline_ns: until.0,
    };
    driver.on_event(NOW, armed, &mut Vec::new());
    let got = orders(|out| driver.arm(NOW, in_ms(800), out));
    assert_eq!(got, [Order::Send(Command::Stop { run: RUN })]);
    let got = orders(|out| driver.on_event(NOW, exited(true), out));
    let start = Order::Send(Command::Start {
        deadline_ns: Some(in_ms(800).0),
    });
    assert_eq!(got.last(), Some(&start));
    assert!(!got.iter().any(|order| matches!(order, Order::Core(_))));
}

#[test]
fn only_a_standby_is_restarted_for_its_health() {
    let mut standby = running();
    assert_eq!(
        orders(|out| standby.stop_unarmed(out)),
        [Order::Send(Command::Stop { run: RUN })]
    );
    let mut active = running();
    active.arm(NOW, in_ms(700), &mut Vec::new());
    assert_eq!(orders(|out| active.stop_unarmed(out)), []);
}

#[test]
fn a_stop_during_a_standbys_start_is_sent_later_unless_that_start_is_armed_or_withheld() {
    let is_stopped_after = |meanwhile: fn(&mut Driver)| {
        let mut driver = idle();
        driver.start_unarmed(&mut Vec::new());
        assert_eq!(orders(|out| driver.stop_unarmed(out)), []);
        meanwhile(&mut driver);
        orders(|out| driver.on_event(NOW, Event::Started { run: RUN, pid: 1 }, out))
            .contains(&Order::Send(Command::Stop { run: RUN }))
    };
    assert!(is_stopped_after(|_| {}));
    assert!(!is_stopped_after(|driver| {
        driver.arm(NOW, in_ms(700), &mut Vec::new());
    }));
    assert!(!is_stopped_after(|driver| {
        driver.hold_start(NOW);
        driver.start_unarmed(&mut Vec::new());
    }));
}

#[test]
fn a_standbys_stop_waits_for_the_guards_connection_and_spares_an_armed_run() {
    for (deadline_ns, is_stopped) in [(0, true), (in_ms(700).0, false)] {
        let mut driver = running();
        driver.on_disconnected();
        assert_eq!(orders(|out| driver.stop_unarmed(out)), []);
        let got = orders(|out| driver.on_event(NOW, state(Some(RUN), deadline_ns), out));
        let stop = Order::Send(Command::Stop { run: RUN });
        assert_eq!(got.contains(&stop), is_stopped);
    }
}

#[test]
fn a_deadline_is_confirmed_once_a_second_and_extended_between() {
    let mut driver = running();
    let arm = |driver: &mut Driver, now: BootTime, until: BootTime| {
        orders(|out| driver.arm(now, until, out))
    };
    let asked = |until: BootTime| Command::Arm {
        run: RUN,
        deadline_ns: until.0,
    };
    let silent = |until: BootTime| Command::Extend {
        run: RUN,
        deadline_ns: until.0,
    };
    let first = in_ms(700);
    assert_eq!(arm(&mut driver, NOW, first), [Order::Send(asked(first))]);
    let second = in_ms(900);
    let got = arm(&mut driver, in_ms(200), second);
    assert_eq!(got, [Order::Send(asked(second))], "not confirmed yet");
    let confirmed = Event::Armed {
        run: RUN,
        deadline_ns: first.0,
    };
    driver.on_event(in_ms(201), confirmed, &mut Vec::new());
    let third = in_ms(1_100);
    assert_eq!(
        arm(&mut driver, in_ms(400), third),
        [Order::Send(silent(third))]
    );
    let late = in_ms(2_000);
    assert_eq!(
        arm(&mut driver, in_ms(1_201), late),
        [Order::Send(asked(late))]
    );
}

#[test]
fn guard_that_confirms_no_first_deadline_counts_as_lost_until_it_reports() {
    let mut driver = running();
    driver.arm(NOW, in_ms(700), &mut Vec::new());
    driver.arm(in_ms(400), in_ms(1100), &mut Vec::new());
    assert_eq!(driver.next_deadline(), Some(in_ms(500)));
    let lost = [
        Order::Send(Command::Hello),
        Order::Note(GuardNote::Silent),
        Order::Core(GuardEvent::Silent),
    ];
    assert_eq!(orders(|out| driver.on_tick(in_ms(500), out)), lost);
    assert_eq!(orders(|out| driver.stop(out)), []);
    let thawed = orders(|out| driver.on_event(in_ms(7000), state(Some(RUN), 0), out));
    assert_eq!(
        thawed.last(),
        Some(&Order::Send(Command::Stop { run: RUN }))
    );
}

#[test]
fn extensions_of_a_confirmed_deadline_await_no_answer() {
    let mut driver = running();
    driver.arm(NOW, in_ms(700), &mut Vec::new());
    let (run, deadline_ns) = (RUN, in_ms(700).0);
    driver.on_event(NOW, Event::Armed { run, deadline_ns }, &mut Vec::new());
    driver.arm(in_ms(200), in_ms(900), &mut Vec::new());
    assert_eq!(driver.next_deadline(), None);
}
