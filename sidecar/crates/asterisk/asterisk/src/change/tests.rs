//! Single steps of one node. `simulation/` has whole histories.

use pbx_core::Seat;

use super::*;

const STANDBY: Facts<'static> = Facts {
    role: Role::Standby {
        active: None,
        standbys_before: 0,
    },
    active_hash: None,
    asterisk: Asterisk::Booted,
    is_cold: false,
    is_blocked: false,
    is_busy: false,
    has_no_sip: false,
    load: Some(Load {
        is_baseline: true,
        has_errors: false,
    }),
    health: Health::Proven,
    fault: None,
};
const ACTIVE: Facts<'static> = Facts {
    role: Role::Active,
    ..STANDBY
};
const STARTING: Facts<'static> = Facts {
    asterisk: Asterisk::Changing,
    ..STANDBY
};
const COLD: Facts<'static> = Facts {
    asterisk: Asterisk::Off,
    is_cold: true,
    load: None,
    ..STANDBY
};
const RELOAD: Option<Action<&str>> = Some(Action::Reload(Scope::ChangedSince("old")));

impl Config for &'static str {
    fn hash(&self) -> &str {
        self
    }
}

fn at(seconds: u64) -> BootTime {
    BootTime(0).after(Duration::from_secs(seconds))
}

fn usable(config: &'static str, need: ChangeNeed, permit: Permit) -> Files<&'static str> {
    Files::Usable(Candidate {
        config,
        need,
        permit,
    })
}

fn plain(config: &'static str) -> Files<&'static str> {
    usable(config, ChangeNeed::Reload, Permit::None)
}

fn restart() -> ChangeNeed {
    ChangeNeed::Restart("modules.conf".into())
}

fn refused() -> ReloadOutcome {
    ReloadOutcome::Refused("no such thing".into())
}

struct Node(Change<&'static str>);

impl Node {
    /// It runs `old`, and has these files.
    fn with(files: Files<&'static str>) -> Self {
        let mut change = Change::new("pbx-a");
        change.on_files_changed(at(0));
        assert_eq!(
            change.on_tick(at(0), &STANDBY),
            Some(Action::Build(Order::First))
        );
        let base = Built::Base {
            config: "old",
            is_tried: true,
            is_asterisk_outdated: false,
            files,
        };
        change.on_built(at(0), base);
        Self(change)
    }

    /// A standby has announced `new`.
    fn with_verified(need: ChangeNeed) -> Self {
        let mut node = Self::with(usable("new", need, Permit::None));
        node.0.on_peer_verified(at(0), "pbx-b", "new");
        node
    }

    fn reloading() -> Self {
        let mut node = Self::with_verified(ChangeNeed::Reload);
        assert_eq!(node.tick(0, ACTIVE), RELOAD);
        node
    }

    /// The next action other than a word to the peers. The core confirms a withdrawal.
    fn tick(&mut self, seconds: u64, facts: Facts<'_>) -> Option<Action<&'static str>> {
        match self.0.on_tick(at(seconds), &facts)? {
            Action::Announce(_) | Action::Await(_) => self.tick(seconds, facts),
            Action::Withdraw(since) => {
                self.0.on_withdrawn(since, since, true);
                self.tick(seconds, facts)
            }
            action => Some(action),
        }
    }

    fn save(&mut self, seconds: u64, files: Files<&'static str>) {
        self.0.on_files_changed(at(seconds));
        let action = self.tick(seconds, STANDBY);
        assert!(matches!(action, Some(Action::Build(Order::Files { .. }))));
        self.0.on_built(at(seconds), Built::Files(files));
    }

    /// Begins a trial, and stops the former Asterisk.
    fn begin_trial(&mut self, seconds: u64) {
        assert_eq!(self.tick(seconds, STANDBY), Some(Action::Try));
        assert!(self.0.on_trial().is_some());
        self.0.on_exited(RunEnd::Stopped);
    }

    fn go_back(&mut self, seconds: u64, facts: Facts<'_>) {
        assert_eq!(self.tick(seconds, facts), Some(Action::Stop));
        assert!(!self.0.may_serve(false), "that Asterisk still runs");
        let asterisk = Asterisk::Due;
        let stopped = Facts { asterisk, ..facts };
        assert_eq!(self.tick(seconds, stopped), Some(Action::GoBack));
        assert_eq!(self.0.current(), Some(&"old"));
        assert!(self.0.may_serve(false));
    }

    fn problem(&self, seconds: u64) -> String {
        let problem = self.0.problem(at(seconds), true);
        problem.map_or_default(|it| format!("{}: {}", it.reason, it.message))
    }
}

#[test]
fn a_trial_passes_once_the_sensors_have_answered_and_is_judged_after_three_seconds_without() {
    let with = |health| Facts { health, ..STANDBY };
    for (health, seconds, verdict) in [
        (Health::Proven, 1, Action::EndTry),
        (Health::Unproven, 4, Action::EndTry),
        (Health::Failed, 4, Action::Stop),
    ] {
        let mut node = Node::with(plain("new"));
        assert_eq!(node.tick(0, STANDBY), Some(Action::Try));
        assert_eq!(node.tick(0, STANDBY), None, "that is the former process");
        node.0.on_exited(RunEnd::Stopped);
        assert_eq!(node.tick(1, with(Health::Unproven)), None);
        assert_eq!(node.0.next_deadline(at(1)), Some(at(4)));
        assert_eq!(node.tick(seconds, with(health)), Some(verdict));
    }
}

#[test]
fn files_are_linked_only_if_the_core_has_learnt_of_this_withdrawal_in_time() {
    let mut change = Node::with(plain("new")).0;
    for since in [at(0), at(5)] {
        assert_eq!(
            change.on_tick(since, &STANDBY),
            Some(Action::Withdraw(since))
        );
    }
    change.on_withdrawn(at(5), at(0), true);
    assert_eq!(change.on_tick(at(5), &STANDBY), None);
    assert!(!change.may_serve(false));
    change.on_withdrawn(at(5), at(5), false);
    assert_eq!(change.on_tick(at(5), &STANDBY), None);
    assert_eq!(change.settled(), Some(&"old"));
}

#[test]
fn refused_files_stay_reported_until_they_change_or_their_owner_accepts_them() {
    let mut node = Node::with(plain("new"));
    node.begin_trial(0);
    let fault = Some("no phone is answered");
    node.go_back(1, Facts { fault, ..STANDBY });
    node.save(2, plain("new"));
    assert_eq!(node.tick(9999, STANDBY), None);
    assert!(node.problem(2).contains("no phone is answered"));
    node.save(9999, usable("new", ChangeNeed::Reload, Permit::Errors));
    assert_eq!(node.0.refusal(), None);
    node.begin_trial(9999);
}

#[test]
fn files_with_which_asterisk_stalls_are_tried_again_later_and_later() {
    let mut node = Node::with(plain("new"));
    for (begins, end, refused_until) in [
        (0, None, 89),
        (90, Some(RunEnd::Hung), 239),
        (240, Some(RunEnd::Failed), 9999),
    ] {
        node.begin_trial(begins);
        if let Some(end) = end {
            node.0.end_trial(end);
        }
        node.go_back(begins + 30, STARTING);
        node.save(begins + 35, plain("new"));
        assert_eq!(node.tick(refused_until, STANDBY), None);
    }
}

#[test]
fn a_stopped_trial_is_always_repeated_and_a_killed_one_twice() {
    let mut node = Node::with(plain("new"));
    let ends = [RunEnd::Killed; 2].into_iter().chain([RunEnd::Stopped; 5]);
    for end in ends.chain([RunEnd::Killed]) {
        node.begin_trial(0);
        node.0.end_trial(end);
        node.go_back(0, STARTING);
    }
    assert!(node.problem(0).contains("in 3 trials"));
}

#[test]
fn the_time_of_a_trial_counts_from_the_start_of_its_asterisk() {
    let mut node = Node::with(plain("new"));
    node.begin_trial(0);
    let asterisk = Asterisk::Due;
    assert_eq!(
        node.tick(
            100,
            Facts {
                asterisk,
                ..STANDBY
            }
        ),
        None
    );
    assert_eq!(node.tick(129, STARTING), None);
    node.go_back(130, STARTING);
}

#[test]
fn a_missing_baseline_is_made_once_but_again_after_an_interruption() {
    let mut node = Node::with(plain("new"));
    let blocked = Facts {
        is_blocked: true,
        ..COLD
    };
    assert_eq!(node.tick(0, blocked), None);
    assert_eq!(node.tick(0, COLD), Some(Action::Try));
    assert_eq!(node.tick(0, blocked), Some(Action::GoBack));
    assert_eq!(node.tick(0, COLD), Some(Action::Try));
    assert_eq!(node.0.current(), Some(&"old"));
    node.0.on_exited(RunEnd::Failed);
    assert_eq!(node.tick(1, COLD), Some(Action::EndTry));
    assert_eq!(node.tick(1, COLD), Some(Action::Try));
    assert_eq!(node.0.current(), Some(&"new"));
}

#[test]
fn a_second_standby_waits_for_the_first_one_and_not_for_ever() {
    let role = Role::Standby {
        active: None,
        standbys_before: 1,
    };
    let (mut node, second) = (Node::with(plain("new")), Facts { role, ..STANDBY });
    assert_eq!(node.tick(39, second), None);
    assert_eq!(node.tick(40, second), Some(Action::Try));
    let mut told = Node::with_verified(ChangeNeed::Reload);
    assert_eq!(told.tick(0, second), Some(Action::Try));
    let cold = Facts { role, ..COLD };
    assert_eq!(Node::with(plain("new")).tick(0, cold), Some(Action::Try));
}

#[test]
fn a_standby_announces_its_files_to_each_new_active_and_takes_that_back_for_a_trial() {
    let of = |seat| Facts {
        role: Role::Standby {
            active: Some(Seat(seat)),
            standbys_before: 0,
        },
        ..STANDBY
    };
    let (mut node, word) = (
        Node::with(plain("old")),
        Some(Action::Announce("old".into())),
    );
    let silent = Facts {
        has_no_sip: true,
        ..of(1)
    };
    assert_eq!(node.0.on_tick(at(0), &silent), None);
    assert_eq!(node.0.on_tick(at(0), &of(1)), word);
    assert_eq!(node.0.on_tick(at(7), &of(1)), None);
    assert_eq!(node.0.on_tick(at(7), &of(2)), word);
    assert_eq!(node.0.on_tick(at(15), &of(2)), word);
    node.save(15, plain("new"));
    assert_eq!(
        node.0.on_tick(at(15), &of(2)),
        Some(Action::Withdraw(at(15)))
    );
    assert_eq!(
        node.0.on_tick(at(15), &of(2)),
        Some(Action::Announce(String::new()))
    );
    assert_eq!(node.0.on_tick(at(16), &of(2)), None);
}

#[test]
fn the_active_waits_for_a_fresh_word_unless_it_answers_no_sip() {
    let mut node = Node::with_verified(ChangeNeed::Reload);
    assert_eq!(node.tick(31, ACTIVE), None);
    node.0.on_peer_verified(at(31), "pbx-b", "old");
    assert_eq!(node.tick(31, ACTIVE), None);
    let silent = Facts {
        has_no_sip: true,
        ..ACTIVE
    };
    assert_eq!(node.tick(31, silent), Some(Action::Link));
    assert_eq!(node.0.settled(), Some(&"new"));
}

#[test]
fn the_active_has_the_old_files_until_its_reload_ends_and_builds_newer_ones_after_it() {
    let mut node = Node::reloading();
    node.0.on_files_changed(at(0));
    assert_eq!(node.tick(0, ACTIVE), None);
    assert_eq!(
        (node.0.effective(true), node.0.settled()),
        (Some(&"old"), None)
    );
    assert_eq!(node.0.on_reloaded(&ReloadOutcome::Read, true), None);
    assert_eq!(node.0.effective(true), Some(&"new"));
    assert!(!node.0.has_nothing_to_apply(at(0)));
    assert_eq!(
        node.tick(0, ACTIVE),
        Some(Action::Build(Order::Files { running: "new" }))
    );
}

#[test]
fn a_failed_reload_is_taken_back_unless_the_role_has_moved() {
    let mut node = Node::reloading();
    let back = Some(Action::Reload(Scope::ChangedSince("new")));
    assert_eq!(node.0.on_reloaded(&refused(), true), back);
    assert_eq!(node.0.on_reloaded(&ReloadOutcome::Read, true), None);
    assert_eq!(node.0.settled(), Some(&"old"));
    assert!(node.problem(0).starts_with("ConfigRejected"));
    assert_eq!(node.tick(1, ACTIVE), None);
    for outcome in [ReloadOutcome::AsteriskEnded, refused()] {
        let mut node = Node::reloading();
        assert_eq!(node.0.on_reloaded(&outcome, false), None);
        assert_eq!((node.0.settled(), node.0.refusal()), (Some(&"new"), None));
    }
}

#[test]
fn another_reload_under_way_is_waited_for() {
    let mut node = Node::reloading();
    assert_eq!(node.0.on_reloaded(&ReloadOutcome::Busy, true), RELOAD);
    assert!(node.problem(0).contains("another reload"));
    node.0.on_reloaded(&ReloadOutcome::Read, true);
    assert_eq!(node.problem(0), "");
}

#[test]
fn a_reload_that_somebody_asks_for_is_no_verdict_on_an_edit() {
    let mut node = Node::with(plain("new"));
    node.0.on_reload_asked();
    assert_eq!(node.tick(0, STANDBY), Some(Action::Reload(Scope::All)));
    assert_eq!(node.0.on_reloaded(&refused(), true), None);
    node.begin_trial(0);
}

#[test]
fn a_new_active_reloads_once_its_calls_are_recovered_or_after_five_seconds() {
    for seconds in [4, 5] {
        let mut node = Node::with_verified(ChangeNeed::Reload);
        node.0.on_recovery_started(at(0));
        assert_eq!(node.tick(4, ACTIVE), None);
        assert_eq!(node.0.next_deadline(at(4)), Some(at(5)));
        if seconds == 4 {
            node.0.on_recovery_ended();
        }
        assert_eq!(node.tick(seconds, ACTIVE), RELOAD);
    }
}

#[test]
fn files_without_a_trial_are_reloaded_in_any_role_unless_they_need_a_restart() {
    let (running, edit) = ("old", "new");
    for (need, facts, action) in [
        (ChangeNeed::Reload, ACTIVE, RELOAD),
        (ChangeNeed::Reload, STANDBY, RELOAD),
        (
            restart(),
            ACTIVE,
            Some(Action::Build(Order::Part { running, edit })),
        ),
        (restart(), STANDBY, Some(Action::Try)),
    ] {
        let mut node = Node::with(usable("new", need, Permit::NoTrial));
        assert_eq!(node.tick(0, facts), action);
    }
}

#[test]
fn a_restart_moves_the_role_and_the_other_changes_are_reloaded_once_if_that_waits() {
    let mut node = Node::with_verified(restart());
    assert_eq!(node.0.restart_reason(), None);
    assert!(matches!(
        node.tick(0, ACTIVE),
        Some(Action::Switchover { .. })
    ));
    assert_eq!(node.tick(1, ACTIVE), None);
    node.0.on_move_waiting();
    assert!(matches!(
        node.tick(1, ACTIVE),
        Some(Action::Build(Order::Part { .. }))
    ));
    assert_eq!(node.0.on_built(at(1), Built::Part("part")), RELOAD);
    node.0.on_reloaded(&ReloadOutcome::Read, true);
    assert_eq!(node.0.held().collect::<Vec<_>>(), [&"part", &"new"]);
    node.0.on_move_waiting();
    node.0.on_peer_verified(at(120), "pbx-b", "new");
    assert!(matches!(
        node.tick(120, ACTIVE),
        Some(Action::Switchover { .. })
    ));
    assert!(node.problem(120).contains("needs a restart"));
}

#[test]
fn a_certificate_is_reloaded_at_the_right_moment_and_moves_the_role_only_if_that_fails() {
    for (outcome, next) in [
        (ReloadOutcome::Read, None),
        (refused(), Some(Action::Reload(Scope::ChangedSince("new")))),
        (ReloadOutcome::Hung, Some(Action::Escape("new".into()))),
    ] {
        let mut node = Node::with_verified(ChangeNeed::Renewal);
        assert!(matches!(
            node.tick(0, ACTIVE),
            Some(Action::Build(Order::Part { .. }))
        ));
        node.0.on_built(at(0), Built::Nothing);
        for seconds in [0, 1, 3] {
            assert!(matches!(
                node.tick(seconds, ACTIVE),
                Some(Action::Survey { .. })
            ));
            assert_eq!(node.tick(seconds, ACTIVE), None);
            if seconds > 0 {
                node.0.on_surveyed(at(seconds));
            }
        }
        assert_eq!(
            node.tick(3, ACTIVE),
            Some(Action::Reload(Scope::RenewedSince("old")))
        );
        assert_eq!(node.0.on_reloaded(&outcome, true), next);
        if outcome == refused() {
            node.0.on_reloaded(&ReloadOutcome::Busy, true);
        }
        let moves = matches!(node.tick(4, ACTIVE), Some(Action::Switchover { .. }));
        assert_eq!((moves, node.0.refusal()), (next.is_some(), None));
    }
}

#[test]
fn new_values_are_applied_while_the_files_stay_refused_and_a_full_disk_is_tried_again() {
    let Files::Usable(values) = plain("values") else {
        unreachable!()
    };
    let mut node = Node::with(Files::Refused {
        problem: rejected("new", "the disk is full"),
        may_pass: true,
        with_new_values: Some(values),
    });
    node.0.on_peer_verified(at(0), "pbx-b", "values");
    assert_eq!(node.tick(0, ACTIVE), RELOAD);
    node.0.on_reloaded(&ReloadOutcome::Read, true);
    assert_eq!(node.0.settled(), Some(&"values"));
    assert!(node.problem(0).contains("disk is full"));
    assert_eq!(node.tick(14, ACTIVE), None);
    assert!(matches!(node.tick(15, ACTIVE), Some(Action::Build(_))));
}

#[test]
fn an_active_without_a_standby_names_the_way_out_until_one_appears_or_the_edit_is_undone() {
    let mut node = Node::with(plain("new"));
    assert_eq!(node.problem(19), "");
    assert!(node.problem(20).contains("`new no-trial`"));
    node.0.on_peer_verified(at(21), "pbx-b", "old");
    assert_eq!(node.problem(62), "");
    assert!(node.problem(63).starts_with("ConfigWaiting"));
    node.save(64, plain("old"));
    assert_eq!(node.problem(300), "");
}
