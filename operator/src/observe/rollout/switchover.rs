//! Moves the role away from the last old pod before that is deleted, so that its calls are taken along or waited for. Pure.
//!
//! The request is the annotation that people use, which the sidecars of every release carry out, whatever the pod's grace period. Its comment names
//! the pod, the attempt and the time, so that another operator can go on from there.

use jiff::{SignedDuration, Timestamp};
use pbx_crds::copies::why_behind;
use pbx_crds::status::AsteriskState;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStatus, SwitchoverStrategy};
use pbx_planner::facts::{Facts, Missing, Standby};
use pbx_planner::objection::Objection;
use pbx_planner::rule::{SPARE_CALLS, Settings, Trigger, WAIT_FOR_DATA};
use pbx_planner::{Wish, plan};

use super::step::{Rollout, rolling};
use crate::facts::{Observed, PodFacts};

/// Begins the comment of a rollout's request.
const MARK: &str = "#rollout";
/// Longer than a standby takes to try changed files, the usual cause of a refusal.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(15);
/// Five minutes of refusals.
const MAX_ATTEMPTS: u32 = 20;

/// The wait of a rollout whose new pods all lack data. The active asks the planner again, at the moment of the move.
pub fn wait_for_successor(
    observed: &Observed,
    new: &[&PodFacts],
    active: &PodFacts,
) -> Option<Rollout> {
    let release = &observed.connected(&active.name)?.release;
    let reports = new.iter().filter_map(|pod| observed.connected(&pod.name));
    let standbys = reports.enumerate().map(|(seat, report)| Standby {
        seat,
        name: report.node.clone(),
        is_ready: report.ready,
        can_take_address: true,
        has_other_release: report.release != *release,
        missing: Missing::of(&report.copies, |_| false),
        ..Standby::default()
    });
    let facts = Facts {
        is_serving: true,
        standbys: standbys.collect(),
        ..Facts::default()
    };
    let wish = Wish::of(trigger(observed, active));
    let objection = plan(&wish, &Settings::default(), &facts).objection?;
    let Objection::LacksData { node, .. } = &objection else {
        return None;
    };
    let cause = why_behind(node, &observed.connected(node)?.copies)?;
    let (name, namespace) = (&observed.name, &observed.rollout.namespace);
    Some(Rollout::Stuck {
        message: format!(
            "the role stays at pod {}, since {cause}. To go on anyway: kubectl pbx switchover {node} --pbx {name} --namespace {namespace}",
            active.name
        ),
    })
}

/// An owner who has given the pod's data up has asked for the move.
fn trigger(observed: &Observed, active: &PodFacts) -> Trigger {
    if observed.rollout.accepted_loss.as_ref() == Some(&active.uid) {
        Trigger::Request
    } else {
        Trigger::Rollout
    }
}

/// The step before the `active` pod may be deleted; `None` if it needs none.
pub fn step(observed: &Observed, active: &PodFacts, now: Timestamp) -> Option<Rollout> {
    let (facts, name) = (&observed.rollout, &active.name);
    let strategies = facts.strategies?;
    let report = observed.connected(name)?;
    if report.asterisk.state != AsteriskState::Running {
        return None;
    }
    let request = |strategy: SwitchoverStrategy, attempt: u32| {
        let strategy = strategy.as_str();
        let mut request = format!("any {strategy} {MARK} {} {attempt} {now:.0}", active.uid);
        if trigger(observed, active) == Trigger::Rollout {
            if strategies.spares_calls {
                request = format!("{request} {SPARE_CALLS}");
            }
            request = format!("{request} {WAIT_FOR_DATA}");
        }
        Rollout::Switchover {
            request,
            message: format!("moving the role away from pod {name} ({strategy})"),
        }
    };
    let annotation = facts.request.as_deref();
    // The attempts of an earlier rollout were made before this one's pods.
    let is_of_this_rollout =
        |(_, at): &(u32, Timestamp)| observed.pods.values().all(|pod| pod.created_at <= *at);
    let asked = annotation.and_then(|value| parse(value, active));
    let Some((attempt, asked_at)) = asked.filter(is_of_this_rollout) else {
        return Some(request(strategies.preferred, 1));
    };
    let refusal = report.switchover.as_ref().filter(|answer| {
        answer.state == SwitchoverState::Refused && annotation == Some(&answer.requested_by)
    });
    let why = refusal.map_or("no answer yet", |refusal| &refusal.message);
    if attempt >= MAX_ATTEMPTS && now >= asked_at + RETRY_INTERVAL {
        let message = format!(
            "pod {name} does not hand over ({why}): ask for a switchover yourself, or delete the pod, which may end its calls, and without a volume loses what only that pod has"
        );
        return Some(Rollout::Stuck { message });
    }
    Some(match refusal {
        Some(refusal) if attempt == 1 && refusal.strategy != strategies.fallback => {
            request(strategies.fallback, 2)
        }
        _ if now < asked_at + RETRY_INTERVAL => {
            rolling(format!("waiting for pod {name} to hand over: {why}"))
        }
        Some(_) => request(strategies.fallback, attempt + 1),
        None => request(strategies.preferred, attempt + 1),
    })
}

/// The wait for a switchover of an old pod, whoever has asked for it.
pub fn under_way(observed: &Observed) -> Option<Rollout> {
    observed.old_pods().find_map(|pod| {
        let switchover = last_switchover(observed, pod).filter(|one| !one.state.is_final())?;
        let (name, strategy) = (&pod.name, switchover.strategy.as_str());
        Some(rolling(match switchover.state {
            SwitchoverState::Waiting | SwitchoverState::Draining => format!(
                "waiting for the calls of pod {name} to end ({strategy}), for up to failover.switchover.timeout"
            ),
            _ => format!("waiting for pod {name} to hand over"),
        }))
    })
}

/// Whether `pod` has given up the role for this rollout, and has no call left.
pub fn has_handed_over(observed: &Observed, pod: &PodFacts) -> bool {
    last_switchover(observed, pod).is_some_and(|switchover| {
        switchover.state == SwitchoverState::Done && parse(&switchover.requested_by, pod).is_some()
    })
}

/// The request that calls off a rollout's waiting switchover: the rollout is held, stuck or undone, or has another strategy now.
pub fn cancellation(observed: &Observed, rollout: &Rollout) -> Option<String> {
    let facts = &observed.rollout;
    let annotation = facts.request.as_deref()?;
    let mut pods = observed.pods.values();
    let pod = pods.find(|pod| parse(annotation, pod).is_some())?;
    let waiting = last_switchover(observed, pod)
        .filter(|one| one.state == SwitchoverState::Waiting && one.requested_by == annotation)?;
    let is_strategy_kept = facts.strategies.is_some_and(|all| {
        all.spares_calls && annotation.contains(SPARE_CALLS)
            || [all.preferred, all.fallback].contains(&waiting.strategy)
    });
    let is_wanted = is_strategy_kept
        && !matches!(rollout, Rollout::Held { .. } | Rollout::Stuck { .. })
        && pod.revision != observed.template.revision;
    (!is_wanted).then(|| format!("cancel {MARK}"))
}

fn last_switchover<'a>(observed: &'a Observed, pod: &PodFacts) -> Option<&'a SwitchoverStatus> {
    observed.connected(&pod.name)?.switchover.as_ref()
}

/// The attempt and its time, if `request` is a rollout's, for `pod`.
fn parse(request: &str, pod: &PodFacts) -> Option<(u32, Timestamp)> {
    let mut words = request.split_once(MARK)?.1.split_whitespace();
    words.next().filter(|uid| *uid == pod.uid)?;
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use SwitchoverStrategy::{Drain, Move, WhenIdle};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use pbx_crds::cluster::FailoverSpec;
    use pbx_crds::copies::CopyLevel;
    use pbx_crds::report::ReportedRole;
    use pbx_crds::timing::Timings;

    use super::*;
    use crate::facts::rollout::Strategies;
    use crate::observe::rollout::decide;
    use crate::observe::rollout::tests::{outdated, replaced};
    use crate::testing::{self, now, pod_mut, report_mut, take_over};

    const NO_RECOVERY: &str = "calls: {recover: false}";
    const ON_HOSTS: &str = "calls: {recover: false}, network: {mode: Host}";

    fn strategies(spec: &str) -> Option<Strategies> {
        let spec = format!("{{asterisk: {{config: {{configMap: a}}}}, {spec}}}");
        Strategies::of(&testing::cluster(&spec).spec)
    }

    /// Only the active is old.
    fn last_pod(spec: &str) -> Observed {
        let mut observed = outdated();
        observed.rollout.strategies = strategies(spec);
        pod_mut(&mut observed, "office-1").revision = Some("r2".into());
        observed
    }

    fn after(observed: &Observed, seconds: i64) -> Rollout {
        let at = now() + SignedDuration::from_secs(seconds);
        decide(observed, Some("office-0"), at)
    }

    /// Writes the request that is due, and lets the active answer it.
    fn ask(
        observed: &mut Observed,
        seconds: i64,
        strategy: SwitchoverStrategy,
        state: SwitchoverState,
    ) {
        let Rollout::Switchover { request, .. } = after(observed, seconds) else {
            panic!("a request is due after {seconds} s");
        };
        assert!(
            request.starts_with(&format!("any {strategy:?} #")),
            "{request}"
        );
        observed.rollout.request = Some(request.clone());
        assert!(matches!(after(observed, seconds), Rollout::Rolling { .. }));
        report_mut(observed, "office-0").report.switchover = Some(SwitchoverStatus {
            requested_by: request,
            to: None,
            strategy,
            state,
            message: "the cause".into(),
            calls_left: None,
            since: Time(now()),
        });
    }

    #[test]
    fn stored_default_immediate_cuts_no_call_in_a_rollout() {
        let stored = "failover: {switchover: {strategy: Immediate}}";
        for (spec, expected) in [
            (stored, Some(Move)),
            (NO_RECOVERY, Some(Drain)),
            (ON_HOSTS, Some(WhenIdle)),
            (
                "calls: {recover: false}, failover: {switchover: {strategy: WhenIdle}}",
                Some(WhenIdle),
            ),
            (
                "calls: {recover: true}, rollout: {strategy: Drain}",
                Some(Drain),
            ),
            ("rollout: {strategy: Immediate}", None),
        ] {
            assert_eq!(
                strategies(spec).map(|all| all.preferred),
                expected,
                "{spec}"
            );
        }
    }

    #[test]
    fn rollout_waits_for_calls_where_the_address_is_slow_to_move() {
        let spec = "calls: {recover: true}, network: {mode: Host, waitForTraffic: 60s}";
        assert_eq!(strategies(spec).map(|all| all.preferred), Some(WhenIdle));
    }

    #[test]
    fn rollout_with_volumes_waits_for_a_successor_that_is_behind() {
        let mut observed = last_pod("");
        let spec = "{asterisk: {config: {configMap: a}, storage: {size: 1Gi}}}";
        observed.data = crate::facts::data::DataFacts::of(&testing::cluster(spec));
        for name in ["office-0", "office-1"] {
            pod_mut(&mut observed, name).own_claim = Some(format!("asterisk-data-{name}"));
            report_mut(&mut observed, name).report.release = Some("1".into());
        }
        testing::set_voicemail_replica_level(&mut observed, "office-1", CopyLevel::Behind);
        let Rollout::Stuck { message } = after(&observed, 0) else {
            panic!("{:?}", after(&observed, 0));
        };
        assert!(message.contains("outdated copy of voicemail"), "{message}");
        assert!(message.contains("pbx switchover office-1"), "{message}");

        let request = |observed: &Observed| match after(observed, 0) {
            Rollout::Switchover { request, .. } => request,
            other => panic!("{other:?}"),
        };
        let mut accepted = observed.clone();
        accepted.rollout.accepted_loss = Some(testing::uid("office-0"));
        assert!(!request(&accepted).contains(WAIT_FOR_DATA));
        let mut upgraded = observed.clone();
        report_mut(&mut upgraded, "office-1").report.release = Some("2".into());
        assert!(request(&upgraded).ends_with(WAIT_FOR_DATA));
        testing::set_voicemail_replica_level(&mut observed, "office-1", CopyLevel::Current);
        assert!(request(&observed).ends_with(&format!("{SPARE_CALLS} {WAIT_FOR_DATA}")));
        observed.rollout.strategies = strategies("rollout: {strategy: Move}");
        assert!(!request(&observed).contains(SPARE_CALLS));
    }

    #[test]
    fn refusals_of_an_earlier_rollout_do_not_count() {
        let mut observed = last_pod("");
        let (uid, at) = (testing::uid("office-0"), testing::ago(60));
        observed.rollout.request = Some(format!("any Drain {MARK} {uid} {MAX_ATTEMPTS} {at:.0}"));
        assert!(matches!(after(&observed, 0), Rollout::Stuck { .. }));
        pod_mut(&mut observed, "office-1").created_at = testing::ago(30);
        assert!(matches!(after(&observed, 0), Rollout::Switchover { .. }));
    }

    #[test]
    fn drained_pod_is_deleted_once_its_calls_have_ended() {
        let mut observed = last_pod(NO_RECOVERY);
        ask(&mut observed, 0, Drain, SwitchoverState::Draining);
        take_over(&mut observed);
        let old = &mut report_mut(&mut observed, "office-0").report;
        old.role = ReportedRole::Standby;
        let next = |observed: &Observed| decide(observed, Some("office-1"), now());
        assert_eq!(replaced(&next(&observed)), None);
        let old = &mut report_mut(&mut observed, "office-0").report;
        old.ready = false;
        old.switchover.as_mut().unwrap().state = SwitchoverState::Done;
        assert_eq!(replaced(&next(&observed)), Some("office-0"));
    }

    #[test]
    fn refused_move_falls_back_to_waiting_and_endless_refusals_are_stuck() {
        let mut observed = last_pod("calls: {recover: true}, network: {mode: Host}");
        ask(&mut observed, 0, Move, SwitchoverState::Refused);
        for retry in 0..i64::from(MAX_ATTEMPTS) - 1 {
            ask(
                &mut observed,
                retry * 15,
                WhenIdle,
                SwitchoverState::Refused,
            );
            assert!(matches!(
                after(&observed, retry * 15 + 14),
                Rollout::Rolling { .. }
            ));
        }
        let Rollout::Stuck { message } = after(&observed, 300) else {
            panic!("the rollout is stuck");
        };
        assert!(message.contains("(the cause)"), "{message}");
    }

    #[test]
    fn waiting_switchover_is_cancelled_by_a_pause_an_undone_change_or_another_strategy() {
        let mut waiting = last_pod(ON_HOSTS);
        ask(&mut waiting, 0, WhenIdle, SwitchoverState::Waiting);
        let cancel = |observed: &Observed| cancellation(observed, &after(observed, 600));
        assert!(matches!(after(&waiting, 600), Rollout::Rolling { .. }));
        assert_eq!(cancel(&waiting), None);
        let (mut paused, mut undone, mut hurried) = (waiting.clone(), waiting.clone(), waiting);
        paused.rollout.is_paused = true;
        undone.template.revision = Some("r1".into());
        hurried.rollout.strategies = None;
        for observed in [paused, undone, hurried] {
            assert_eq!(cancel(&observed).as_deref(), Some("cancel #rollout"));
        }
    }

    #[test]
    fn waiting_switchover_is_cancelled_when_the_successor_falls_behind() {
        let mut observed = last_pod(ON_HOSTS);
        ask(&mut observed, 0, WhenIdle, SwitchoverState::Waiting);
        testing::set_voicemail_replica_level(&mut observed, "office-1", CopyLevel::Behind);
        assert!(cancellation(&observed, &after(&observed, 600)).is_some());
    }

    #[test]
    fn drained_pod_stays_until_its_last_changes_are_merged() {
        let mut observed = last_pod(NO_RECOVERY);
        ask(&mut observed, 0, Drain, SwitchoverState::Done);
        take_over(&mut observed);
        let old = &mut report_mut(&mut observed, "office-0").report;
        old.role = ReportedRole::Standby;
        old.timings = Some(Timings::of(&FailoverSpec::default()));
        testing::set_merged(&mut observed, "office-1", &[]);
        let next = |observed: &Observed, at| decide(observed, Some("office-1"), at);
        assert!(matches!(next(&observed, now()), Rollout::Rolling { .. }));
        assert!(matches!(
            next(&observed, testing::ago(-60)),
            Rollout::Stuck { .. }
        ));
        testing::set_merged(&mut observed, "office-1", &["office-0"]);
        assert_eq!(replaced(&next(&observed, now())), None);
        let scanned = testing::ago(-3);
        assert_eq!(replaced(&next(&observed, scanned)), Some("office-0"));

        let old = &mut report_mut(&mut observed, "office-0").report;
        old.switchover.as_mut().unwrap().requested_by = "its owner".into();
        old.ready = true;
        assert_eq!(replaced(&next(&observed, scanned)), Some("office-0"));
        testing::set_merged(&mut observed, "office-1", &[]);
        assert_eq!(replaced(&next(&observed, scanned)), None);
    }

    #[test]
    fn active_without_a_running_asterisk_has_no_calls_to_wait_for() {
        let mut observed = last_pod("");
        report_mut(&mut observed, "office-0").report.asterisk.state = AsteriskState::Starting;
        assert_eq!(replaced(&after(&observed, 0)), Some("office-0"));
    }
}
