//! The state machine against an API that answers at once, second by second.

use super::*;

struct Node {
    reconciler: AddressReconciler,
    second: u64,
    /// The API's state.
    has_address: bool,
    is_take_ignored: bool,
    failing: Vec<Verb>,
    events: Vec<AddressEvent>,
}

impl Node {
    /// A standby that has checked once.
    fn standby(has_address: bool) -> Self {
        let mut node = Self {
            reconciler: AddressReconciler::new(BootTime(0)),
            second: 0,
            has_address,
            is_take_ignored: false,
            failing: Vec::new(),
            events: Vec::new(),
        };
        assert!(node.reconciler.awaits_first_check());
        assert_eq!(node.run(1), [vec![0], vec![]]);
        assert!(!node.reconciler.awaits_first_check());
        node
    }

    fn promoted(has_address: bool) -> Self {
        let mut node = Self::standby(has_address);
        node.reconciler.on_serving(node.now(), false);
        node
    }

    fn now(&self) -> BootTime {
        BootTime(0).after(Duration::from_secs(self.second))
    }

    /// The seconds, from now, of the checks and of the takes.
    fn run(&mut self, seconds: u64) -> [Vec<u64>; 2] {
        let mut calls = [Vec::new(), Vec::new()];
        for second in 0..seconds {
            while let Some(verb) = self.reconciler.on_tick(self.now()) {
                assert_eq!(self.reconciler.on_tick(self.now()), None, "one at a time");
                calls[usize::from(verb == Verb::Take)].push(second);
                let answer = self.answer(verb);
                let event = self.reconciler.on_answer(self.now(), answer);
                self.events.extend(event);
            }
            self.second += 1;
        }
        calls
    }

    fn answer(&mut self, verb: Verb) -> Answer {
        match verb {
            _ if self.failing.contains(&verb) => Answer::Failed("refused".into()),
            Verb::Check if self.has_address => Answer::Here,
            Verb::Check => Answer::Elsewhere("at b".into()),
            Verb::Take => {
                self.has_address |= !self.is_take_ignored;
                Answer::Accepted
            }
        }
    }

    /// The reason of the problem that counts, and what follows the field's name in its message.
    fn problem(&self) -> Option<String> {
        let problem = self.reconciler.address_problem("a");
        let problem = problem.or(self.reconciler.check_problem("a"))?;
        let (_, why) = problem.message.split_once("): ").unwrap();
        Some(format!("{}: {why}", problem.reason))
    }
}

#[test]
fn promotion_takes_at_once_reads_back_and_checks_often_and_then_seldom() {
    let mut node = Node::promoted(false);
    let [checks, takes] = node.run(250);
    assert_eq!(takes, [0]);
    let often = (1..=121).step_by(5);
    assert_eq!(checks, often.chain([181, 241]).collect::<Vec<_>>());
    assert_eq!((node.problem(), node.events), (None, Vec::new()));
}

#[test]
fn an_address_that_was_seen_here_is_checked_and_taken_only_if_it_has_gone() {
    let mut node = Node::promoted(true);
    assert_eq!(node.run(3), [vec![0], vec![]]);
    assert_eq!(node.events, [AddressEvent::HereAlready]);
    let mut node = Node::promoted(true);
    node.has_address = false;
    assert_eq!(node.run(3), [vec![0, 1], vec![0]]);
    assert!(!node.events.contains(&AddressEvent::HereAlready));
}

#[test]
fn late_call_is_repaired_soon_after_a_move_or_the_return_of_a_peer() {
    let mut node = Node::promoted(false);
    node.run(30);
    node.has_address = false;
    assert_eq!(node.run(5)[1], [1]);
    assert_eq!(node.events, [AddressEvent::TakenBack]);
    node.run(600);
    node.reconciler.on_peer_returned(node.now());
    node.run(7);
    node.has_address = false;
    assert_eq!(node.run(6)[1].len(), 1);
    assert_eq!(node.problem(), None);
}

#[test]
fn takes_that_fail_or_have_no_effect_back_off_and_are_a_problem() {
    let mut refused = Node::promoted(false);
    refused.failing = vec![Verb::Take];
    assert_eq!(refused.run(100)[1], [0, 1, 3, 7, 15, 31, 61, 91]);
    let problem = refused.problem().unwrap();
    assert_eq!(problem, "AddressElsewhere: take failed: refused");
    let mut ignored = Node::promoted(false);
    ignored.is_take_ignored = true;
    assert_eq!(ignored.run(100)[1], [0, 5, 15, 35, 65, 95]);
    let problem = ignored.problem().unwrap();
    assert_eq!(problem, "AddressElsewhere: check finds it elsewhere: at b");
    for mut node in [refused, ignored] {
        assert!(node.run(3600).concat().len() < 400);
        (node.failing, node.is_take_ignored) = (Vec::new(), false);
        node.run(32);
        assert_eq!((node.has_address, node.problem()), (true, None));
    }
}

#[test]
fn failing_checks_do_not_keep_a_take_from_being_repeated_until_it_is_accepted() {
    let mut node = Node::promoted(false);
    node.failing = vec![Verb::Check, Verb::Take];
    assert_eq!(node.run(5)[1], [0, 1, 3]);
    node.failing = vec![Verb::Check];
    assert_eq!(node.run(600)[1], [2]);
    let problem = node.problem().unwrap();
    assert_eq!(problem, "CommandFailed: check failed: refused");
}

#[test]
fn restarted_sidecar_whose_commands_fail_does_not_claim_that_the_address_has_gone() {
    let mut node = Node::standby(false);
    node.failing = vec![Verb::Check, Verb::Take];
    node.reconciler.on_serving(node.now(), true);
    node.run(60);
    assert!(node.problem().unwrap().starts_with("CommandFailed"));
}

#[test]
fn standby_never_takes_and_reports_its_second_failed_check() {
    let mut node = Node::promoted(false);
    assert_eq!(node.reconciler.on_tick(node.now()), Some(Verb::Take));
    node.reconciler.on_demoted(node.now());
    node.reconciler.on_peer_returned(node.now());
    assert_eq!(node.run(125), [vec![5, 65], vec![]]);
    node.failing = vec![Verb::Check];
    node.run(1);
    assert_eq!(node.problem(), None);
    assert_eq!(node.run(130), [vec![0, 2, 6, 14, 30, 62, 122], vec![]]);
    assert!(node.problem().unwrap().starts_with("CommandFailed"));
    node.failing.clear();
    node.run(60);
    assert_eq!(node.problem(), None);
}

#[test]
fn standby_reports_that_it_and_the_active_both_find_the_address() {
    let mut node = Node::standby(true);
    node.run(100);
    assert_eq!(node.problem(), None, "the active knows that it lacks it");
    node.reconciler.on_active_peer(true);
    node.run(15);
    assert_eq!(node.problem(), None);
    node.run(120);
    assert!(node.problem().unwrap().contains("both find the address"));
    node.has_address = false;
    node.run(60);
    assert_eq!(node.problem(), None);
}

#[test]
fn address_that_a_peer_has_taken_since_the_last_check_is_not_presumed_here() {
    let mut node = Node::standby(true);
    node.has_address = false;
    node.reconciler.on_active_peer(true);
    node.reconciler.on_active_peer(false);
    node.failing = vec![Verb::Check, Verb::Take];
    node.reconciler.on_serving(node.now(), false);
    node.run(3);
    assert!(node.reconciler.address_problem("a").is_some());
}
