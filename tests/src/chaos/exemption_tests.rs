//! Each exemption on made-up rounds: one within its sentence, and some just outside.

use std::ops::Range;

use super::history::{Event, History, How, Mismatch};
use super::tests::{answer, refuse, status};
use super::{Layout, Schedule, checks, exemptions};
use crate::clock::Ms;
use crate::office::CallOutcome;
use crate::office::data::Item;
use crate::office::data::Kind::{self, CallRecord, Key, Message, Note, Recording, Registration};
use crate::site::Network;
use How::{Changed, Doubled, Lost, Returned};

const END: Ms = 150_000;
const POD: Layout = Layout::Kubernetes(Network::Pod { has_volumes: false }, 2);
const VOLUMES: Layout = Layout::Kubernetes(Network::Pod { has_volumes: true }, 2);
const HOST: Layout = Layout::Kubernetes(Network::Host, 2);
const VOTER: Layout = Layout::Servers {
    count: 3,
    has_voter: true,
    has_database: false,
    has_gui: false,
};

/// A round in which the node `a` serves throughout.
fn round(troubles: &str) -> History {
    let mut history = History::default();
    for step in troubles.parse::<Schedule>().unwrap().0.concat() {
        let span = step.begins..step.begins + step.lasts;
        history.events.push(Event {
            trouble: step.trouble,
            node: step.role,
            name: ["a", "b", "c"][step.role].into(),
            was_active: step.role == 0,
            held: span.clone(),
            span,
        });
    }
    let times = (0..END).step_by(40);
    history.answers = times.clone().map(|at| answer(at, "a")).collect();
    history.cluster.activity.served = times.collect();
    history.control = history.cluster.clone();
    history
}

impl History {
    fn on(self, layout: Layout) -> Self {
        Self { layout, ..self }
    }

    fn limit(mut self, limit: &str) -> Self {
        self.settings.suspend_limit = Some(limit.parse().unwrap());
        self
    }

    fn no_recovery(mut self) -> Self {
        self.settings.recovers_calls = false;
        self
    }

    fn moved(mut self, at: Ms) -> Self {
        let later = self.answers.iter_mut().filter(|it| it.0.ms() >= at);
        later.for_each(|it| it.1 = "b".into());
        self
    }

    fn silent(mut self, span: Range<Ms>) -> Self {
        self.answers.retain(|it| !span.contains(&it.0.ms()));
        self
    }

    fn refused(mut self, span: Range<Ms>) -> Self {
        refuse(&mut self.cluster, span);
        self
    }

    /// An outage that the control has too.
    fn hidden(mut self, span: Range<Ms>) -> Self {
        self.statuses.push(status(span.end - 2000, &[]));
        refuse(&mut self.control, span.clone());
        self.refused(span)
    }

    fn overlap(mut self, at: Ms) -> Self {
        self.answers.push(answer(at + 10, "c"));
        self.answers.sort();
        self
    }

    fn wrong(self, how: How, kind: Kind, at: Ms) -> Self {
        self.wrong_of(how, kind, Some(at..at))
    }

    fn wrong_of(mut self, how: How, kind: Kind, written: Option<Range<Ms>>) -> Self {
        let item = Item::new(kind, "1000");
        let mismatch = Mismatch { item, how, written };
        self.cluster.mismatches.push(mismatch);
        self
    }

    fn data_missing(mut self) -> Self {
        self.statuses.push(status(END, &["DataMissing"]));
        self.unhealed = Some("DataMissing".into());
        self
    }

    fn loses(mut self, call: Call) -> Self {
        for (outcome, has_lived) in [(&mut self.cluster, false), (&mut self.control, true)] {
            outcome.activity.calls.push(CallOutcome {
                name: "call",
                has_connection: matches!(call, Call::Tls),
                is_recoverable: !matches!(call, Call::Agi),
                has_lived,
                longest_silence: 0,
            });
        }
        self
    }
}

#[derive(Clone, Copy)]
enum Call {
    Udp,
    Tls,
    Agi,
}
use Call::{Agi, Tls, Udp};

/// The exemption's name, the rounds within its sentence, and those outside. Each round has one finding.
type Case = (&'static str, Vec<History>, Vec<History>);

#[rustfmt::skip]
fn of_data() -> Vec<Case> {
    let killed = || round("kill-asterisk:10000").moved(10_000);
    let suspended = || round("all-links-down:10000-18000").silent(10_000..18_000);
    let switched = || round("switchover:10000").moved(10_000);
    vec![
        ("last seconds", vec![killed().wrong(Lost, Key, 8500), killed().wrong(Changed, Note, 8500), round("replace-server:10000-20000").moved(10_800).wrong(Lost, Message, 8500)], vec![
            killed().wrong(Lost, Key, 7800),
            killed().wrong(Lost, Note, 8500),
            suspended().wrong(Lost, Key, 9500),
            round("switchover:10000+packet-loss@standby:9000-12000").moved(10_000).wrong(Lost, Key, 9500),
            round("replace-server@standby:10000-20000").wrong(Lost, Message, 9500),
        ]),
        ("unfinished call", vec![switched().wrong_of(Lost, Message, Some(9500..11_000)), switched().wrong(Lost, CallRecord, 9900)], vec![
            switched().wrong(Lost, Message, 9700),
            switched().wrong_of(Lost, CallRecord, Some(9500..11_000)),
            switched().wrong_of(Doubled, Recording, Some(9500..11_000)),
            suspended().wrong_of(Lost, Message, Some(9500..19_000)),
        ]),
        ("end not replicated", vec![round("block-streams@standby:5000-9000+switchover:10000").moved(10_000).wrong(Doubled, CallRecord, 6000)], vec![
            round("block-streams@standby:5000-7000+switchover:10000").moved(10_000).wrong(Doubled, CallRecord, 6000),
            suspended().wrong(Doubled, CallRecord, 12_000),
        ]),
        ("record in a deadlock", vec![round("deadlock:5000-40000").moved(30_000).wrong(Lost, CallRecord, 6000)], vec![
            round("deadlock:5000-40000").moved(30_000).wrong(Lost, CallRecord, 3000),
            round("deadlock:5000-40000").moved(30_000).wrong(Lost, CallRecord, 35_000),
            round("deadlock:5000-40000").moved(30_000).wrong(Lost, Message, 6000),
            round("deadlock:5000-20000").wrong(Lost, CallRecord, 6000),
        ]),
        ("key deleted at a move", vec![switched().wrong(Returned, Key, 10_900)], vec![switched().wrong(Returned, Key, 11_100), suspended().wrong(Returned, Key, 18_500)]),
        ("only copy", vec![
            round("block-streams@standby:5000-30000+delete-pod:10000").on(POD).moved(10_000).wrong(Lost, Note, 6000),
            round("block-streams@standby:5000-30000+delete-pod:10000").on(POD).moved(10_000).data_missing(),
            round("delete-pod@standby:9000+delete-pod:10000").on(POD).wrong_of(Lost, Message, None),
        ], vec![
            round("block-streams@standby:5000-30000+rollout:10000").on(POD).moved(20_000).wrong(Lost, Note, 6000),
            round("block-streams@standby:5000-30000+rollout:10000").on(POD).moved(20_000).data_missing(),
            round("block-streams@standby:5000-30000+delete-pod:10000").on(POD).moved(10_000).wrong(Lost, Note, 2000),
            round("block-streams@standby:5000-30000+delete-pod:10000").on(VOLUMES).moved(10_000).wrong(Lost, Note, 6000),
            round("block-streams:5000-30000+delete-pod@standby:10000").on(POD).wrong(Lost, Note, 6000),
            round("block-streams@standby:5000-30000+replace-server:10000-12000").moved(10_800).wrong(Lost, Note, 6000),
            round("kill-operator:9000+delete-pod:10000").on(POD).moved(10_000).wrong(Lost, Note, 12_000),
        ]),
        ("cannot write", vec![round("disk-full:5000-30000+delay:5000-6000").moved(15_000).wrong(Lost, Message, 12_000)], vec![
            round("disk-full@standby:5000-30000+delay:5000-6000").wrong(Lost, Message, 12_000),
            round("disk-full:5000-30000+delay:5000-6000").moved(15_000).wrong(Lost, Message, 16_000),
        ]),
        ("contact not stored", vec![round("database-stopped:5000-9000").wrong(Lost, Registration, 6000)], vec![
            round("database-stopped:5000-9000").wrong(Lost, Registration, 4500),
            round("database-stopped:5000-9000").wrong(Lost, Key, 6000),
        ]),
        ("deleted during a repair", vec![round("spool-snapshot:5000-41000").wrong(Returned, Message, 45_000), round("late-mount:5000-6000+move-folder:9000").wrong_of(Doubled, Recording, None)], vec![
            round("spool-snapshot:5000-41000").wrong(Returned, Message, 20_000),
            round("spool-snapshot:5000-41000").wrong(Returned, Message, 53_000),
            round("replace-server@standby:5000-6000").wrong(Returned, Message, 9000),
            round("late-mount:5000-6000+move-folder:18000").wrong_of(Doubled, Recording, None),
        ]),
        ("deleted at a restart", vec![round("kill-sidecar:5000").wrong(Returned, Message, 3500)], vec![
            round("kill-sidecar:5000").wrong(Returned, Message, 2500),
            round("kill-sidecar@standby:5000").wrong(Returned, Message, 3500),
        ]),
        ("restored", vec![round("backup-restore:20000-30000").wrong(Returned, Message, 25_000)], vec![
            round("backup-restore:20000-30000").wrong(Returned, Message, 31_000),
            round("backup-restore:20000-30000").wrong(Returned, Message, 5000),
            round("backup-restore:20000-30000").wrong(Lost, Message, 25_000),
        ]),
    ]
}

#[rustfmt::skip]
fn of_service() -> Vec<Case> {
    let stalled = || round("freeze-kube-proxy:5000-30000+switchover:10000").on(POD).moved(30_000);
    vec![
        ("no quorum", vec![
            round("others-away:10000-40000").refused(10_000..43_000),
            round("partition@standby:5000-40000+partition@third:10000-30000").refused(10_000..33_000),
            round("pause:5000-40000+partition:10000-30000").refused(10_000..31_000),
            round("fence@standby:5000-40000+partition:10000-30000").on(VOTER).refused(10_000..31_000),
            round("power-off@standby:5000-40000+api-down:10000-30000").on(POD).refused(10_000..45_000),
        ], vec![
            round("others-away:10000-40000").refused(10_000..46_000),
            round("others-away:10000-40000").refused(50_000..55_000),
            round("partition@standby:5000-40000+partition@third:10000-20000").refused(10_000..40_000),
            round("partition@standby:5000-8000+partition@third:12000-30000").refused(12_000..30_000),
            round("pause:5000-40000+partition@standby:10000-30000").refused(10_000..30_000),
            round("upgrade:5000-40000+dns-silent:10000-30000").refused(10_000..30_000),
            round("rollout:5000+block-streams:10000-30000").on(POD).refused(10_000..30_000),
            round("power-off@standby:5000-40000+api-cut@standby:10000-30000").on(POD).refused(10_000..30_000),
            round("others-away:10000-18000").silent(10_000..18_000).loses(Agi),
            round("others-away:10000-18000").silent(10_000..18_000).loses(Udp),
        ]),
        ("hibernated", vec![round("hibernate:5000-20000").on(VOLUMES).refused(5000..40_000), round("hibernate:5000-20000").on(HOST).loses(Udp)], vec![
            round("hibernate:5000-20000").on(VOLUMES).refused(5000..50_000),
            round("hibernate:5000-20000").on(POD).refused(5000..20_000),
            round("hibernate:5000-20000").on(POD).loses(Udp),
        ]),
        ("traffic does not follow", vec![stalled().refused(10_000..31_000), stalled().hidden(10_000..31_000)], vec![
            stalled().overlap(32_000),
            stalled().wrong(Lost, Key, 20_000),
            stalled().wrong(Doubled, Message, 20_000),
            stalled().refused(10_000..45_000),
            stalled().hidden(10_000..45_000),
            stalled().on(HOST).refused(10_000..31_000),
            round("freeze-kube-proxy:5000-30000+kill-operator:10000").on(POD).refused(10_000..31_000),
            round("api-down:5000-30000+kill-asterisk@standby:10000").on(POD).wrong(Lost, Key, 20_000),
        ]),
    ]
}

#[rustfmt::skip]
fn of_calls() -> Vec<Case> {
    let killed = || round("kill-asterisk:10000").moved(10_000);
    let pause = |troubles, span| round(troubles).silent(span);
    vec![
        ("TCP and TLS", vec![killed().on(POD).loses(Tls)], vec![
            killed().on(POD).loses(Udp),
            killed().on(HOST).loses(Tls),
            round("rollout:5000").on(POD).moved(10_000).loses(Tls),
            pause("others-away:10000-18000", 10_000..18_000).on(POD).loses(Tls),
        ]),
        ("another node serves", vec![
            killed().loses(Agi),
            killed().no_recovery().loses(Udp),
            round("switchover@standby:10000").moved(10_000).loses(Agi),
            round("link-down:10000-10700").moved(10_800).loses(Agi),
            pause("freeze-guard@standby:9500-16500+switchover:10000", 10_200..11_500).loses(Agi),
        ], vec![
            pause("freeze-guard@standby:9500-16500+switchover:10000", 10_200..11_500).loses(Udp),
            pause("freeze-guard@standby:2000-5000+switchover:10000", 10_200..11_500).loses(Agi),
            pause("switchover:10000", 10_200..11_500).loses(Agi),
            killed().loses(Udp),
            pause("partition:10000-10600", 10_000..10_600).loses(Agi),
            pause("all-links-down:10000-18000", 10_000..18_000).moved(18_000).loses(Agi),
            round("power-off@standby:10000-18000").moved(11_000).loses(Agi),
            round("good-file:10000-11000").moved(11_000).loses(Agi),
            round("link-down:10000-10200+core-reload:10100").moved(10_300).loses(Agi),
            round("edit-transport:10000-11000").moved(11_000).loses(Agi),
            round("drill:10000").moved(11_000).loses(Agi),
            round("switchover-when-idle:10000").moved(11_000).loses(Agi),
            round("link-down:10000-10600").moved(10_800).loses(Agi),
            round("freeze-all:10000-10600").silent(10_000..10_800).moved(10_800).loses(Agi),
            round("packet-loss:10000-20000").moved(15_000).loses(Agi),
        ]),
        ("Asterisk ended", vec![pause("kill-guard:10000+pause:5000-20000", 10_000..12_000).loses(Agi)], vec![
            pause("kill-guard:10000+pause:5000-20000", 10_000..12_000).loses(Udp),
            pause("kill-guard@standby:10000", 10_000..12_000).loses(Agi),
            pause("kill-sidecar:10000", 10_000..12_000).loses(Agi),
        ]),
        ("hung Asterisk", vec![pause("freeze-asterisk:10000-13000", 10_000..14_000).loses(Agi)], vec![
            pause("freeze-asterisk:10000-10900", 10_000..14_000).loses(Agi),
            pause("freeze-asterisk@standby:10000-13000", 10_000..14_000).loses(Agi),
        ]),
        ("frozen leash", vec![pause("all-stalled:10000-13000", 10_000..15_000).loses(Agi)], vec![
            pause("all-stalled:10000-10300", 10_000..12_000).loses(Agi),
            pause("all-stalled:10000-13000", 10_000..15_000).loses(Udp),
            pause("all-sidecars-stalled:10000-13000", 10_500..15_000).loses(Agi),
            pause("freeze-guard@standby:10000-13000+others-away:10000-13000", 10_500..15_000).loses(Agi),
        ]),
        ("suspension limit", vec![pause("long-outage:10000-75000", 10_500..76_000).loses(Agi), pause("long-outage:10000-25000", 10_500..26_000).limit("10s").loses(Agi)], vec![
            pause("others-away:10000-68000", 10_500..69_000).loses(Agi),
            pause("others-away:10000-20000", 10_500..76_000).loses(Agi),
            pause("others-away:10000-25000", 10_500..26_000).limit("0s").loses(Agi),
            pause("long-outage:10000-75000", 10_500..76_000).loses(Udp),
        ]),
        ("doubt", vec![
            pause("others-off:10000-18000", 10_500..22_000).loses(Agi),
            pause("power-off@standby:5000-15000+partition@third:10000-30000", 10_500..18_000).loses(Agi),
            pause("partition:10000-15000+kill-asterisk@standby:10700", 10_500..16_000).on(VOTER).loses(Agi),
        ], vec![
            pause("others-off:10000-18000", 10_500..22_000).loses(Udp),
            pause("power-off@standby:5000-30000+partition@third:10000-15000", 10_500..16_000).loses(Agi),
            pause("power-off@standby:5000-20000+api-down:10000-30000", 10_500..31_000).on(POD).loses(Agi),
            pause("partition:10000-15000+partition@standby:10100-15000", 10_500..16_000).loses(Agi),
        ]),
        ("calls not known", vec![round("partition:10000-40000+reboot@standby:10100").on(VOTER).moved(15_000).loses(Udp)], vec![
            round("partition:10000-40000+reboot@standby:10100").moved(15_000).loses(Udp),
            round("partition:20000-40000+reboot@standby:5000").on(VOTER).moved(21_000).loses(Udp),
            round("partition:10000-40000+partition@standby:10100-14000").on(VOTER).moved(15_000).loses(Udp),
        ]),
    ]
}

#[test]
fn each_exemption_covers_its_sentence_and_nothing_just_outside() {
    let (mut names, mut wrong) = (Vec::new(), Vec::new());
    for (name, inside, outside) in [of_data(), of_service(), of_calls()].into_iter().flatten() {
        assert!(!inside.is_empty() && !outside.is_empty(), "{name}");
        for (rounds, expected) in [(inside, Some(name)), (outside, None)] {
            for (number, history) in rounds.iter().enumerate() {
                let findings = checks::judge(history).into_iter();
                let found: Vec<_> = findings.map(|it| it.exemption.map(|it| it.name)).collect();
                if found != [expected] {
                    wrong.push(format!("{name}, round {number} of {expected:?}: {found:?}"));
                }
            }
        }
        names.push(name);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(exemptions::ALL.iter().all(|it| names.contains(&it.name)));
}

#[test]
fn the_status_may_miss_only_a_file_that_went_with_the_actives_disk() {
    let of_status = |history: History| exemptions::of_unhealed(&history.data_missing());
    let unmounted = || round("late-mount:5000-13000");
    let lost = of_status(unmounted().wrong(Lost, Note, 12_900));
    assert_eq!(lost.map(|it| it.name), Some("last seconds"));
    assert_eq!(of_status(unmounted()), None);
    assert_eq!(of_status(unmounted().wrong(Lost, Key, 12_900)), None);
    assert_eq!(of_status(unmounted().wrong(Lost, Note, 9000)), None);
}
