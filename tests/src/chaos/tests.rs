//! The judge on made-up histories, and schedules.

use std::ops::Range;

use pbx_crds::report::Problem;

use super::history::{Event, History};
use super::status::Status;
use super::*;
use crate::clock::{Moment, Ms};
use crate::office::CallOutcome;
use crate::office::data::{Inventory, Item, Kind, Occurrence, Write};
use crate::site::Network;
use crate::troubles::Trouble;

const TAKEOVER: Ms = 10_000;

pub(super) fn answer(at: Ms, node: &str) -> (Moment, String) {
    (Moment(at * 1_000_000), node.into())
}

/// A minute with a takeover in which nothing goes wrong. Each trouble befalls the next node.
fn history(troubles: &[&str]) -> History {
    let mut history = History {
        statuses: vec![status(0, &[])],
        ..History::default()
    };
    for (node, name) in troubles.iter().enumerate() {
        let span = TAKEOVER..50_000;
        history.events.push(Event {
            trouble: Trouble::named(name).unwrap(),
            node,
            name: ["a", "b"][node].into(),
            was_active: node == 0,
            held: span.clone(),
            span,
        });
    }
    let times = (0..60_000).step_by(20);
    history.answers = times
        .clone()
        .map(|at| answer(at, if at < TAKEOVER { "a" } else { "b" }))
        .collect();
    history.cluster.activity.served = times.collect();
    history.cluster.activity.calls = vec![CallOutcome {
        name: "call",
        has_connection: false,
        is_recoverable: true,
        has_lived: true,
        longest_silence: 0,
    }];
    history.control = history.cluster.clone();
    assert_eq!(violations(&history), []);
    history
}

pub(super) fn status(at: Ms, reasons: &[&str]) -> Status {
    let problems = reasons.iter().map(|reason| Problem {
        reason: pbx_crds::Reason::named(reason),
        message: String::new(),
    });
    Status {
        asked: at,
        answered: at,
        state: "Degraded".into(),
        problems: problems.collect(),
        ..Status::default()
    }
}

fn violations(history: &History) -> Vec<Check> {
    let findings = checks::judge(history).into_iter();
    findings
        .filter(|finding| finding.exemption.is_none())
        .map(|finding| finding.check)
        .collect()
}

pub(super) fn refuse(outcome: &mut history::Outcome, span: Range<Ms>) {
    outcome.activity.served.retain(|at| !span.contains(at));
}

#[test]
fn a_panic_is_a_violation_unless_memory_was_denied() {
    let with_panic = |trouble| History {
        panics: vec!["thread 'core' panicked at header.rs".into()],
        ..history(&[trouble])
    };
    assert_eq!(violations(&with_panic("kill-sidecar")), [Check::NeverWorse]);
    assert_eq!(violations(&with_panic("no-memory-sidecar")), []);
}

#[test]
fn second_node_that_answers_or_takes_a_call_is_a_violation() {
    for trouble in ["partition", "restart-firewall", "freeze-kube-proxy"] {
        let mut history = history(&[trouble]);
        history.events[0].was_active = false;
        history.answers.push(answer(50_510, "a"));
        history.answers.sort();
        assert_eq!(violations(&history), [Check::OneActive], "{trouble}");
    }
    let rung = History {
        double_calls: vec![20_000],
        ..history(&["provider-rings-bindings"])
    };
    assert_eq!(violations(&rung), [Check::OneActive]);
}

#[test]
fn only_a_crash_has_a_window_and_only_for_what_no_disk_has() {
    for (trouble, kind, age, exists, found, expected) in [
        ("kill-asterisk", Kind::Key, 1000, true, 0, 0),
        ("kill-asterisk", Kind::Key, 2500, true, 0, 1),
        ("switchover", Kind::Key, 50, true, 0, 1),
        ("power-off", Kind::Message, 1000, true, 0, 1),
        ("replace-server", Kind::Message, 1000, true, 0, 0),
        ("power-off", Kind::CallRecord, 1000, true, 2, 1),
        ("power-off", Kind::Message, 5000, false, 1, 1),
    ] {
        let (mut history, item, at) =
            (history(&[trouble]), Item::new(kind, "1000"), TAKEOVER - age);
        let after = Inventory([(item.clone(), vec![Occurrence::default(); found])].into());
        history.cluster.activity.writes.push(Write {
            item,
            exists,
            content: None,
            sent: at,
            acknowledged: Some(at),
        });
        history
            .cluster
            .compare(&Inventory::default(), &after, 60_000);
        assert_eq!(
            violations(&history),
            [Check::Data].repeat(expected),
            "{trouble} {kind:?} {age}"
        );
    }
}

#[test]
fn call_that_is_silent_long_after_new_calls_are_served_is_a_violation() {
    let mut history = history(&["partition"]);
    history.cluster.activity.calls[0].longest_silence = 3000;
    assert_eq!(violations(&history), []);
    history.cluster.activity.calls[0].longest_silence = 3100;
    assert_eq!(violations(&history), [Check::NeverWorse]);
    history.control = history.cluster.clone();
    assert_eq!(violations(&history), []);
}

#[test]
fn lost_call_and_outage_are_violations_unless_plain_has_them() {
    for (troubles, expected) in [
        (&["partition"][..], 2),
        (&["partition", "link-down"], 1),
        (&["upgrade"], 2),
    ] {
        let mut history = history(troubles);
        history.cluster.activity.calls[0].has_lived = false;
        refuse(&mut history.cluster, TAKEOVER..20_000);
        assert_eq!(
            violations(&history),
            [Check::NeverWorse].repeat(expected),
            "{troubles:?}"
        );
        history.control = history.cluster.clone();
        assert_eq!(violations(&history), []);
    }
}

#[test]
fn status_may_neither_hide_a_trouble_nor_blame_another() {
    for (at, reason, expected) in [
        (12_000, "DataReset", 0),
        (17_000, "DataReset", 1),
        (45_000, "DataReset", 1),
        (45_000, "CannotWrite", 0),
        (45_000, "ConfigRejected", 1),
    ] {
        let mut history = history(&["disk-full"]);
        refuse(&mut history.cluster, TAKEOVER..20_000);
        history.control = history.cluster.clone();
        history.statuses.push(status(at, &[reason]));
        assert_eq!(
            violations(&history),
            [Check::Status].repeat(expected),
            "{reason} at {at}"
        );
    }
}

#[test]
fn status_may_be_healthy_while_a_new_call_waits_for_the_recovery() {
    // The PBX is back at 20 s. The first call that it serves is placed at `sent`.
    let violations = |healthy_at, sent, served, change: fn(&mut History)| {
        let mut history = history(&["all-off"]);
        history.statuses.push(status(healthy_at, &[]));
        history
            .answers
            .retain(|(at, _)| !(TAKEOVER..20_000).contains(&at.ms()));
        refuse(&mut history.cluster, TAKEOVER..served);
        history.cluster.activity.writes.push(Write {
            item: Item::new(Kind::Key, "1000"),
            exists: true,
            content: None,
            sent,
            acknowledged: Some(served),
        });
        history.control = history.cluster.clone();
        history.settings.recovers_calls = true;
        change(&mut history);
        violations(&history)
    };
    assert_eq!(violations(20_100, 20_200, 22_000, |_| {}), []);
    let without_recovery = |it: &mut History| it.settings.recovers_calls = false;
    let without_takeover = |it: &mut History| it.answers.retain(|(at, _)| at.ms() >= 20_000);
    for (case, found) in [
        ("too early", violations(19_100, 20_200, 22_000, |_| {})),
        ("too long", violations(20_100, 20_200, 22_800, |_| {})),
        ("calls are lost", violations(20_100, 21_900, 22_000, |_| {})),
        (
            "no recovery",
            violations(20_100, 20_200, 22_000, without_recovery),
        ),
        (
            "no takeover",
            violations(20_100, 20_200, 22_000, without_takeover),
        ),
    ] {
        assert_eq!(found, [Check::Status], "{case}");
    }
}

#[test]
fn one_record_of_a_call_that_was_given_up_may_come_in_a_later_round() {
    for (kind, acknowledged, begins, found, expected) in [
        (Kind::CallRecord, None, 61_000, 1, 0),
        (Kind::CallRecord, None, 91_000, 1, 0),
        (Kind::CallRecord, None, 93_000, 1, 1),
        (Kind::CallRecord, None, 61_000, 2, 1),
        (Kind::CallRecord, Some(55_000), 61_000, 1, 1),
        (Kind::Message, None, 61_000, 1, 1),
    ] {
        let (mut earlier, item) = (history(&["partition"]).cluster, Item::new(kind, "1000"));
        earlier.activity.writes.push(Write {
            item: item.clone(),
            exists: true,
            content: None,
            sent: 50_000,
            acknowledged,
        });
        let mut later = history::Outcome {
            open_calls: earlier.open_calls_after(&Inventory::default()),
            ..history::Outcome::default()
        };
        later.activity.served = vec![begins, begins + 10_000];
        let after = Inventory([(item, vec![Occurrence::default(); found])].into());
        later.compare(&Inventory::default(), &after, begins + 10_000);
        assert_eq!(
            later.mismatches.len(),
            expected,
            "{kind:?} {acknowledged:?} {begins} {found}"
        );
    }
}

#[test]
fn exemption_that_is_used_too_often_fails_the_run() {
    let (mut report, mut history) = (
        Report::new(Layout::default(), Settings::default()),
        history(&["partition", "power-off"]),
    );
    history.layout = Layout::Servers {
        count: 3,
        has_voter: true,
        has_database: false,
        has_gui: false,
    };
    history.cluster.activity.calls[0].has_lived = false;
    let verdicts = [(); 4].map(|()| {
        report.add(&[], &history);
        report.has_passed()
    });
    assert_eq!(verdicts, [true, true, true, false]);
}

#[test]
fn the_manual_states_each_exemption() {
    let page = include_str!("../../../contributing/chaos.md");
    for one in exemptions::ALL {
        assert!(
            page.contains(&format!("| {} | {}", one.name, one.sentence)),
            "{one:?}"
        );
    }
}

#[test]
fn drawn_schedule_fits_its_layout_and_can_be_typed_again() {
    for layout in [Layout::default(), Layout::Kubernetes(Network::Host, 2)] {
        let text = Schedule::draw(7, 200, layout, Settings::default()).to_string();
        let typed: Schedule = text.parse().unwrap();
        typed.ensure_fits(layout).unwrap();
        assert_eq!((typed.0.concat().len(), typed.to_string()), (200, text));
    }
    for wrong in ["", "drill@nobody", "drill:9-1", "earthquake"] {
        assert!(wrong.parse::<Schedule>().is_err(), "{wrong}");
    }
}

#[test]
fn long_outage_is_drawn_beyond_the_limit_and_the_command_has_the_settings() {
    for (limit, expected) in [("10s", 15_000), ("0s", 65_000)] {
        let settings = Settings {
            recovers_calls: false,
            suspend_limit: Some(limit.parse().unwrap()),
            makes_backups: true,
            ..Settings::default()
        };
        let schedule = Schedule::draw(7, 200, Layout::default(), settings);
        let mut steps = schedule.0.iter().flatten();
        let outage = steps.find(|step| step.trouble.name == "long-outage");
        assert_eq!(outage.unwrap().lasts, expected);
        let command = schedule.command(Layout::default(), settings);
        assert!(command.contains(&format!(" --no-call-recovery --suspend-limit {limit} ")));
    }
}

#[test]
fn other_content_and_a_lost_extension_are_violations() {
    let stored = |item: &Item, content: &str| {
        let content = content.into();
        let occurrence = Occurrence {
            content,
            ..Occurrence::default()
        };
        Inventory([(item.clone(), vec![occurrence])].into())
    };
    for (kind, overwritten, found, expected) in [
        (Kind::Note, Some("new"), Some("new"), 0),
        (Kind::Note, Some("new"), Some("old"), 1),
        (Kind::Key, Some("new"), Some("old"), 1),
        (Kind::Message, None, Some("old"), 0),
        (Kind::Message, None, Some("other"), 1),
        (Kind::Extension, None, None, 1),
    ] {
        let (mut history, item) = (history(&["kill-asterisk"]), Item::new(kind, "1000"));
        history
            .cluster
            .activity
            .writes
            .extend(overwritten.map(|content| Write {
                item: item.clone(),
                exists: true,
                content: Some(content.into()),
                sent: 1000,
                acknowledged: Some(1000),
            }));
        let after = found.map_or_default(|it| stored(&item, it));
        history
            .cluster
            .compare(&stored(&item, "old"), &after, 60_000);
        assert_eq!(
            violations(&history),
            [Check::Data].repeat(expected),
            "{kind:?} {found:?}"
        );
    }
}

#[test]
fn shrinking_keeps_only_the_troubles_that_the_failure_needs() {
    let schedule = "drill,pause+reboot,delay,fence+upgrade,drill"
        .parse()
        .unwrap();
    let needs = |names: [&str; 2]| {
        shrink(&schedule, 3, |part| {
            Ok(names.iter().all(|name| part.to_string().contains(name)))
        })
        .unwrap()
    };
    assert_eq!(
        needs(["reboot", "fence"]).unwrap().to_string(),
        "reboot@active,fence@active"
    );
    assert!(needs(["reboot", "scale"]).is_none());
}

#[test]
fn a_leak_is_growth_and_a_cache_that_fills_is_not() {
    let samples = (0..40).map(|round: u64| [round.min(8) * 9000, round, 9, 100]);
    let trends = usage::Usage([("a".into(), samples.collect())].into()).trends();
    assert_eq!(
        trends.iter().map(|trend| trend.1).collect::<Vec<_>>(),
        [false, true, false, false]
    );
}

#[test]
fn a_client_that_is_never_answered_fares_worse_than_with_the_control() {
    let mut history = history(&["core-reload"]);
    let unanswered = |sent| Write {
        item: Item::new(Kind::Message, &sent),
        exists: false,
        content: None,
        sent,
        acknowledged: None,
    };
    history.cluster.activity.writes = [1000, 2000, 3000].map(unanswered).into();
    assert_eq!(violations(&history), [Check::NeverWorse]);
    history.control = history.cluster.clone();
    assert_eq!(violations(&history), []);
}

/// The violations of the sixth check in 200 s, with an outage, and with samples in which `alert` fires during `firing`.
fn alert_violations(trouble: &str, outage: Range<Ms>, alert: &str, firing: &Range<Ms>) -> usize {
    let mut history = history(&[trouble]);
    history.cluster.activity.served = (0..200_000).step_by(200).collect();
    refuse(&mut history.cluster, outage);
    let sample = |at| {
        let names = firing
            .contains(&at)
            .then(|| alert.to_owned())
            .into_iter()
            .collect();
        let (critical, failovers) = if alert == alerts::FAILOVER {
            ([].into(), names)
        } else {
            (names, [].into())
        };
        alerts::Alerts {
            at,
            critical,
            failovers,
            is_outage_pending: false,
        }
    };
    history.alerts = (0..200_000).step_by(3000).map(sample).collect();
    reporting_checks::objections(&history).len()
}

#[test]
fn long_outage_needs_its_alert_from_two_minutes_on_until_its_end() {
    for (firing, expected) in [
        (70_000..160_000, 0),
        (0..0, 1),
        (140_000..160_000, 1),
        (70_000..100_000, 1),
        (70_000..200_000, 1),
    ] {
        let found = alert_violations("all-off", 10_000..150_000, alerts::NOBODY_SERVES, &firing);
        assert_eq!(found, expected, "{firing:?}");
    }
}

#[test]
fn alert_without_its_cause_is_a_violation() {
    for (trouble, alert, expected) in [
        ("power-off", alerts::NOBODY_SERVES, 1),
        ("kill-asterisk", "PbxDataLost", 1),
        ("replace-server", "PbxDataLost", 0),
        ("switchover", alerts::FAILOVER, 1),
        ("kill-asterisk", alerts::FAILOVER, 0),
    ] {
        let found = alert_violations(trouble, 10_000..12_000, alert, &(20_000..30_000));
        assert_eq!(found, expected, "{trouble} {alert}");
    }
}

#[test]
fn pause_that_why_tells_must_be_the_measured_one() {
    for (told, expected) in [
        ("about 1.9 s.", 0),
        ("about 808 ms.", 1),
        ("about 3.0 s.", 1),
        ("up to 3.0 s.", 0),
        ("up to 808 ms.", 1),
        (
            "about 20 ms, and before that for as long as Asterisk hung.",
            0,
        ),
    ] {
        let mut history = history(&["power-off"]);
        history
            .answers
            .retain(|(at, _)| !(TAKEOVER..TAKEOVER + 2000).contains(&at.ms()));
        history.reported_pause =
            reporting_checks::ReportedPause::parse(&format!("Phones were not answered for {told}"));
        assert_eq!(
            violations(&history),
            [Check::Reporting].repeat(expected),
            "{told}"
        );
    }
}

#[test]
fn outage_after_the_verb_force_is_a_violation() {
    for (outage, expected) in [(10_000..14_000, false), (10_000..40_000, true)] {
        let mut history = history(&["last-active"]);
        history.events[0].held.start = 13_000;
        refuse(&mut history.cluster, outage);
        assert_eq!(violations(&history).contains(&Check::NeverWorse), expected);
    }
}

#[test]
fn a_healthy_line_is_a_violation_after_ninety_seconds_without_phones_or_trunk() {
    let is_blamed = |trouble, word: &str, at| {
        let mut history = history(&[trouble]);
        history.events[0].held = TAKEOVER..200_000;
        let line = Some(word.into());
        history.statuses.push(Status {
            line,
            ..status(at, &["TrunksDown"])
        });
        history.cluster.activity.served = (0..200_000).step_by(20).collect();
        if trouble == "leave-out-pjsip" {
            refuse(&mut history.cluster, TAKEOVER..190_000);
        }
        violations(&history).contains(&Check::Status)
    };
    for trouble in ["leave-out-pjsip", "provider-refuses"] {
        assert!(is_blamed(trouble, "Healthy", 101_000), "{trouble}");
        assert!(!is_blamed(trouble, "Healthy", 99_000), "{trouble}");
        assert!(!is_blamed(trouble, "TrunksDown", 101_000), "{trouble}");
    }
}
