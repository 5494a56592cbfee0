//! The sentences about one move, for an administrator who knows nothing of votes. Pure.
//!
//! They are in the order of cause and effect, not of their times: each node's time is by its own clock.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use pbx_crds::Cause;
use pbx_crds::asterisk_exit::AsteriskExit;
use pbx_crds::health::SensorKind;
use pbx_recorder::replay::RoleChange;
use serde::Serialize;

use super::advice::advice;
use super::evidence::{Evidence, Outage};
use crate::terminal::{age, counted};
use crate::verbs::history::{
    Move, duration_in_words, exit_in_words, is_crash, milliseconds, pause, words_for,
};

/// A move in words.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Story {
    #[serde(flatten)]
    entry: Move,
    steps: Vec<Step>,
    phones: String,
    calls: String,
    advice: Vec<String>,
    missing: Vec<String>,
    /// The ledger has whole seconds.
    #[serde(skip)]
    has_milliseconds: bool,
}

#[derive(Serialize)]
struct Step {
    /// None: it belongs to the step before.
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<Timestamp>,
    text: String,
}

pub fn tell(evidence: &Evidence) -> Story {
    let mut teller = Teller {
        evidence,
        steps: Vec::new(),
    };
    if evidence.record.forced {
        teller.force();
    } else {
        teller.unfinished_boot();
        match &evidence.outage {
            Some(outage) => teller.outage(outage),
            None => teller.cause(),
        }
        teller.old_side();
        teller.failed_suspension();
        teller.takeover();
        teller.aftermath();
    }
    Story {
        entry: Move::new(
            evidence.cluster.clone(),
            evidence.outage.is_some(),
            evidence.record.clone(),
        ),
        steps: teller.steps,
        phones: phones(evidence),
        calls: calls(evidence),
        advice: advice(evidence),
        missing: evidence.missing.clone(),
        has_milliseconds: evidence.promotion.is_some(),
    }
}

struct Teller<'a> {
    evidence: &'a Evidence,
    steps: Vec<Step>,
}

impl Teller<'_> {
    fn say(&mut self, time: Option<Timestamp>, text: String) {
        self.steps.push(Step { time, text });
    }

    /// The two nodes did not hear each other, so only the times give an order.
    fn force(&mut self) {
        let evidence = self.evidence;
        let (old, new) = (evidence.old_name(), &evidence.record.to);
        if evidence.record.cause == Cause::NodeSilent {
            let text = format!("{new} heard from {old} for the last time.");
            self.say(Some(evidence.caused_at()), text);
        }
        self.say(
            Some(evidence.promoted_at()),
            format!("{new} became active without a majority, since a person had run pbxctl force."),
        );
        if let Some(time) = evidence.rival_stopped_at() {
            self.say(
                Some(time),
                format!("{old} was not off, and had served all the time. It heard {new} again, and stopped its Asterisk."),
            );
        }
        self.aftermath();
        self.steps.sort_by_key(|step| step.time);
    }

    fn outage(&mut self, outage: &Outage) {
        let starts = outage.starts.iter().map(|(time, node)| {
            (
                *time,
                format!("The sidecar of {node} started, and has run since."),
            )
        });
        let earlier = outage.earlier.iter();
        let earlier = earlier.map(|(time, node)| (*time, format!("{node} became active.")));
        let mut facts: Vec<_> = starts.chain(earlier).collect();
        facts.sort_by_key(|(time, _)| *time);
        for (time, text) in facts {
            self.say(Some(time), text);
        }
        let old = outage
            .earlier
            .as_ref()
            .map_or("the active", |(_, node)| node);
        self.say(
            None,
            format!(
                "Some time after its promotion {old} ceased to be active, and no node took over. The history does not say when."
            ),
        );
    }

    fn unfinished_boot(&mut self) {
        let (evidence, old) = (self.evidence, self.evidence.old_name());
        if let Some(before) = unanswered_before(evidence) {
            self.say(
                Some(evidence.caused_at() - before),
                format!("No phone was answered from then on. {old} kept or got the role, but its new Asterisk did not finish booting."),
            );
        }
    }

    fn cause(&mut self) {
        let evidence = self.evidence;
        let (record, old, new) = (&evidence.record, evidence.old_name(), &evidence.record.to);
        let sensors = evidence
            .sensors
            .as_ref()
            .map_or_default(|names| format!(" (failing: {names})"));
        let requester = evidence
            .requested_by
            .as_ref()
            .map_or_default(|who| format!(" ({})", requester_in_words(who)));
        let text = match record.cause {
            Cause::Startup => {
                "No node was active: the cluster was new, or all its nodes had been down.".into()
            }
            Cause::AsteriskExited => {
                format!("Asterisk on {old} {}.", exit_in_words(record.exit.as_ref()))
            }
            Cause::AsteriskHung => format!(
                "Asterisk on {old} was running but had stopped answering its sidecar{sensors}, which killed it."
            ),
            Cause::HealthFailed => {
                format!("The health checks of {old} had failed{sensors}, and {new} was healthier.")
            }
            Cause::NodeSilent => format!("{new} heard from {old} for the last time."),
            Cause::PodDeleted if evidence.is_kubernetes => {
                format!("The pod {old} was ending: it was deleted, evicted or replaced.")
            }
            Cause::PodDeleted => {
                format!("pbx-ha on {old} was being stopped, by systemctl or a shutdown.")
            }
            Cause::Switchover => format!("A switchover had been asked for{requester}."),
            Cause::Drill => "A drill was due, which proves that the standby can take over.".into(),
            Cause::Preferred => format!("{new}, the preferred node, was ready again."),
            Cause::QuorumLost => {
                format!("{old} gave the role up, since it had lost contact with the others.")
            }
            Cause::GuardExpired => format!(
                "The kernel stopped Asterisk on {old}, since its sidecar had not confirmed in time that it may go on."
            ),
            Cause::SidecarRestarted => format!(
                "The sidecar of {old} had restarted and could not be sure that it was still the active, so it stopped Asterisk."
            ),
            Cause::Contention => {
                format!("{old} found that another node was active too, and stopped its Asterisk.")
            }
            Cause::TrafficFailed => format!(
                "{old} had become active, but for 2 s could not point the Service at itself."
            ),
        };
        self.say(Some(evidence.caused_at()), text);
        // What Asterisk had logged says nothing of who killed or stopped it.
        let is_own_fault = |exit: &&AsteriskExit| {
            exit.signal
                .as_deref()
                .map_or(exit.exit_code != Some(0), is_crash)
        };
        let last_words = record
            .exit
            .as_ref()
            .filter(is_own_fault)
            .map_or(&[][..], |exit| &exit.log);
        if !last_words.is_empty() {
            self.say(
                None,
                "Its last warnings and errors, which may be older than the cause:".into(),
            );
        }
        for line in last_words {
            self.say(None, format!("  {line}"));
        }
        for (name, reason) in &evidence.ended_containers {
            self.say(
                None,
                format!("Kubernetes saw the container {name} of {old} end: {reason}."),
            );
        }
    }

    /// The successor sees only silence. Whether that was the network, a pause or the machine's end, the old active knows.
    fn old_side(&mut self) {
        let (evidence, old) = (self.evidence, self.evidence.old_name());
        let Some(demotion) = evidence
            .demotion
            .as_ref()
            .filter(|_| evidence.is_unannounced())
        else {
            return;
        };
        if let Some(stall) = demotion.stall {
            let stall = duration_in_words(stall);
            self.say(None, format!("{old} was not off, but its sidecar did not run for {stall}: it was paused, or got no processor time."));
            return;
        }
        let api = demotion
            .is_api_failing
            .then(|| "the Kubernetes API server".to_owned());
        let lost: Vec<String> = demotion.silent.iter().cloned().chain(api).collect();
        let text = match demotion.cause {
            pbx_core::Cause::QuorumLost if lost.is_empty() => {
                format!("{old} was still running, but got no answer from the others.")
            }
            pbx_core::Cause::QuorumLost => format!(
                "{old} was still running, but had lost contact with {}.",
                lost.join(" and ")
            ),
            pbx_core::Cause::AsteriskExited => format!(
                "Asterisk on {old} ended, and word of that did not reach {}.",
                evidence.record.to
            ),
            _ => {
                return self.say(
                    Some(demotion.time),
                    format!(
                        "{old} ceased to be active{}.",
                        demotion_in_words(demotion.cause)
                    ),
                );
            }
        };
        self.say(Some(demotion.time), text);
        if demotion.cause == pbx_core::Cause::QuorumLost {
            self.say(
                None,
                "It stopped its Asterisk, so that two nodes never answer at once.".into(),
            );
        }
    }

    fn failed_suspension(&mut self) {
        let old = self.evidence.old_name();
        if let Some(obstacle) = self.evidence.demotion.as_ref().and_then(|it| it.obstacle) {
            let why = obstacle.in_words();
            self.say(None, format!("Asterisk on {old} was to be suspended with its calls, but was killed, since {why}."));
        }
    }

    fn takeover(&mut self) {
        let evidence = self.evidence;
        let (record, old, new) = (&evidence.record, evidence.old_name(), &evidence.record.to);
        let detection = duration_in_words(milliseconds(record.detection_ms));
        let decision = match record.cause {
            Cause::Startup | Cause::QuorumLost => None,
            _ if old == new => None,
            Cause::NodeSilent => Some(format!(
                "After {detection} of silence {new} took {old} for lost."
            )),
            Cause::AsteriskExited => Some(format!(
                "The sidecar of {old} saw that, and after {detection} handed the role to {new}."
            )),
            _ => Some(format!("{old} handed the role to {new}.")),
        };
        if let Some(text) = decision {
            self.say(Some(evidence.decided_at()), text);
        }
        let promotion = evidence
            .promotion
            .as_ref()
            .filter(|_| evidence.is_unannounced());
        let consent = promotion.map(|promotion| {
            let api = promotion
                .has_witness
                .then(|| "the Kubernetes API server".to_owned());
            promotion
                .voters
                .iter()
                .cloned()
                .chain(api)
                .collect::<Vec<_>>()
                .join(" and ")
        });
        let consent = consent
            .filter(|names| !names.is_empty())
            .map(|names| format!(", once {names} had agreed"));
        let again = if old == new { " again" } else { "" };
        self.say(
            Some(evidence.promoted_at()),
            format!("{new} became active{again}{}.", consent.unwrap_or_default()),
        );
    }

    fn aftermath(&mut self) {
        let evidence = self.evidence;
        let (old, new) = (evidence.old_name(), &evidence.record.to);
        if let Some(traffic_ms) = evidence.record.traffic_ms {
            let time = evidence.promoted_at() + milliseconds(traffic_ms);
            let sentence = if evidence.has_kube_proxy {
                format!("The Service pointed at {new}.")
            } else {
                format!("The traffic went to {new}.")
            };
            self.say(Some(time), sentence);
        }
        if let Some(time) = evidence
            .promotion
            .as_ref()
            .and_then(|promotion| promotion.booted_at)
        {
            self.say(
                Some(time),
                format!("Asterisk on {new}, which had not been running, had booted."),
            );
        }
        let started_at = evidence
            .old_started_at
            .filter(|time| *time >= evidence.record.time.0);
        match (&evidence.demotion, started_at) {
            (
                Some(RoleChange {
                    booted_at: Some(time),
                    ..
                }),
                _,
            ) if old != new => {
                self.say(Some(*time), format!("Asterisk on {old} was running again."));
            }
            (None, Some(time)) => {
                self.say(Some(time), format!("The sidecar of {old} started anew."));
            }
            _ => {}
        }
    }
}

/// The sidecar names a client of HTTP `http ADDRESS:PORT`, and adds `via NODE` if another node passed the request on.
fn requester_in_words(who: &str) -> String {
    let (client, via) = who
        .split_once(" via ")
        .map_or((who, None), |(client, node)| (client, Some(node)));
    let address = client
        .strip_prefix("http ")
        .and_then(|address| address.parse::<SocketAddr>().ok());
    match (address.map(|address| address.ip().to_canonical()), via) {
        (None, _) => who.to_owned(),
        (Some(ip), _) if !ip.is_loopback() => format!("over HTTP, from {ip}"),
        (Some(_), via) => format!(
            "with pbxctl or another client of HTTP, at {}",
            via.unwrap_or("the active")
        ),
    }
}

/// The core's causes have the names of the resource's.
fn demotion_in_words(cause: pbx_core::Cause) -> String {
    let cause = serde_json::to_value(cause).and_then(serde_json::from_value);
    cause.map_or_default(|cause| format!(": {}", words_for(cause)))
}

/// The part of the pause that precedes this move's cause.
fn unanswered_before(evidence: &Evidence) -> Option<Duration> {
    evidence.demotion.as_ref()?.unanswered_before
}

/// Asterisk still serves while any other sensor fails.
fn has_stopped_answering(evidence: &Evidence) -> bool {
    let kinds = [SensorKind::SipOptions, SensorKind::CallSetup];
    let mut names = evidence.sensors.iter().flat_map(|it| it.split(", "));
    names.any(|name| kinds.iter().any(|kind| kind.as_str() == name))
}

fn phones(evidence: &Evidence) -> String {
    let record = &evidence.record;
    if record.forced {
        return phones_after_force(evidence);
    }
    let Some(mut pause) = pause(record) else {
        return "While no node was active, no phone was answered.".into();
    };
    if let Some(booted_at) = evidence
        .promotion
        .as_ref()
        .and_then(|promotion| promotion.booted_at)
    {
        pause = pause.max(
            booted_at
                .duration_since(evidence.caused_at())
                .unsigned_abs(),
        );
    }
    // A node that wakes in time to hand over counts from its waking.
    let machine_pause = evidence.machine_pause();
    pause = pause.max(machine_pause.unwrap_or_default());
    pause += unanswered_before(evidence).unwrap_or_default();
    let is_booting = evidence
        .promotion
        .as_ref()
        .is_some_and(|it| it.had_to_boot && it.booted_at.is_none());
    let more = match record.cause {
        _ if evidence.waits_for_traffic && record.traffic_ms.is_none() => {
            ", and then until the address had moved, which no packet has dated"
        }
        _ if is_booting => ", and then until Asterisk had booted",
        Cause::AsteriskHung => ", and before that for as long as Asterisk hung",
        Cause::HealthFailed if has_stopped_answering(evidence) => {
            ", and before that for as long as Asterisk failed its health checks"
        }
        // The log that names the sensors has gone with a deleted pod.
        Cause::HealthFailed if evidence.sensors.is_none() => {
            ", and before that if Asterisk had stopped answering"
        }
        Cause::TrafficFailed => ", and before that for 2 s",
        _ => "",
    };
    let proxy = if evidence.has_kube_proxy && record.traffic_ms.is_some() {
        " kube-proxy adds up to a second to that."
    } else {
        ""
    };
    // Without calls, the first packet may come long after the address.
    let was_idle = !evidence.has_kube_proxy
        && record.traffic_ms.is_some()
        && record.calls_before.unwrap_or(0) == 0;
    let bound = if record.cause == Cause::NodeSilent || was_idle || machine_pause.is_some() {
        "up to"
    } else {
        "about"
    };
    format!(
        "Phones were not answered for {bound} {}{more}.{proxy}",
        duration_in_words(pause)
    )
}

fn phones_after_force(evidence: &Evidence) -> String {
    let (old, new) = (evidence.old_name(), &evidence.record.to);
    let promoted_at = evidence.promoted_at();
    let between =
        |one: Timestamp| duration_in_words(one.duration_since(promoted_at).unsigned_abs());
    match evidence.rival_stopped_at() {
        Some(stopped_at) => format!(
            "For {} both {old} and {new} answered the phones that reached them. Calls that began at {old} in that time ended with it, and are not counted.",
            between(stopped_at)
        ),
        None if evidence.record.cause == Cause::NodeSilent => format!(
            "If {old} was off, phones were not answered for up to {}.",
            between(evidence.caused_at())
        ),
        None => "If the other servers were off, no phone was answered until then.".into(),
    }
}

fn calls(evidence: &Evidence) -> String {
    answered_calls(evidence) + &crate::verbs::history::call_outcomes(&evidence.record)
}

fn answered_calls(evidence: &Evidence) -> String {
    let record = &evidence.record;
    let before = record.calls_before.unwrap_or(0);
    let all = counted(before.into(), "answered call");
    match (
        record.calls_recovered.unwrap_or(0),
        record.calls_lost.unwrap_or(0),
    ) {
        (0, 0) if record.cause == Cause::Startup => {
            "Calls that were up when the last active stopped, if any, are not counted: take them as cut off.".into()
        }
        (0, 0) if before == 0 => no_counted_calls(evidence),
        (0, lost) if lost == before => format!("{all} ended."),
        (recovered, 0) if recovered == before => format!("{all} went on through {}.", record.to),
        (recovered, lost) => format!(
            "Of {all}, {recovered} went on through {} and {lost} ended.",
            record.to
        ),
    }
}

fn no_counted_calls(evidence: &Evidence) -> String {
    match (&evidence.untracked, evidence.record.calls_before) {
        (Some(why), _) => format!("Calls were not tracked, so some may have been cut off. {why}."),
        (None, Some(_)) => "No answered call is known to have been cut off.".into(),
        (None, None) if evidence.old_name() == evidence.record.to => format!(
            "Calls were not counted, so some may have been cut off: their recovery has not ended, or {} knew of no calls.",
            evidence.record.to
        ),
        (None, None) => format!(
            "Calls were not counted, so some may have been cut off: their recovery has not ended, or {} had not told {} that it tracked them.",
            evidence.old_name(),
            evidence.record.to
        ),
    }
}

impl Story {
    pub fn text(&self, zone: &TimeZone) -> String {
        let record = &self.entry.record;
        let moved_at = record.time.0.to_zoned(zone.clone());
        let kind = match (&record.from, record.planned) {
            _ if record.forced => format!("was served by {}", record.to),
            _ if self.entry.ends_outage => "served again".into(),
            (None, true) => "started".into(),
            (Some(old), true) => format!("moved as planned from {old} to {}", record.to),
            (Some(old), false) if *old == record.to => format!("was interrupted on {old}"),
            (old, false) => format!(
                "failed over from {} to {}",
                old.as_deref().unwrap_or("an unknown node"),
                record.to
            ),
        };
        let mut text = format!(
            "{} {kind} on {} ({} ago, epoch {}): {}.\n\n",
            self.entry.cluster,
            moved_at.strftime("%a %Y-%m-%d at %H:%M:%S %Z"),
            age(record.time.0, Timestamp::now()),
            record.epoch,
            self.entry.summary
        );
        let width = if self.has_milliseconds { 12 } else { 8 };
        for step in &self.steps {
            let time = step.time.map(|time| time.to_zoned(zone.clone()));
            let is_precise = self.has_milliseconds
                && step.time.is_some_and(|time| time.subsec_nanosecond() != 0);
            let format = if is_precise {
                "%H:%M:%S.%3f"
            } else {
                "%H:%M:%S"
            };
            let day = time.as_ref().filter(|time| time.date() != moved_at.date());
            let day = day.map_or_default(|time| format!(" (on {})", time.date()));
            let time = time.map_or_default(|time| time.strftime(format).to_string());
            let _ = writeln!(text, "  {time:width$}  {}{day}", step.text);
        }
        let _ = writeln!(text, "\n{} {}", self.phones, self.calls);
        for (heading, lines) in [("What to do", &self.advice), ("Not known", &self.missing)] {
            if !lines.is_empty() {
                let _ = writeln!(text, "\n{heading}:\n  {}", lines.join("\n  "));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verbs::history::tests::record;

    fn evidence(more: &str) -> Evidence {
        Evidence {
            max_deadtime: None,
            cluster: "office".into(),
            program: "pbxctl".into(),
            is_kubernetes: false,
            has_kube_proxy: false,
            waits_for_traffic: false,
            record: record(more),
            outage: None,
            promotion: None,
            demotion: None,
            old_started_at: None,
            requested_by: None,
            sensors: None,
            ended_containers: Vec::new(),
            count_that_day: 1,
            untracked: None,
            missing: Vec::new(),
        }
    }

    fn change(time: &str, cause: pbx_core::Cause) -> RoleChange {
        RoleChange {
            keepalive: Duration::from_millis(100),
            obstacle: None,
            time: format!("2026-01-02T{time}Z").parse().unwrap(),
            epoch: 6,
            is_promotion: true,
            cause,
            voters: vec!["c".into()],
            has_witness: false,
            silent: vec!["b".into(), "c".into()],
            is_api_failing: false,
            stall: None,
            had_to_boot: false,
            booted_at: None,
            unanswered_before: None,
        }
    }

    #[track_caller]
    fn assert_tells(evidence: &Evidence, parts: &[&str]) {
        let text = tell(evidence).text(&TimeZone::fixed(jiff::tz::offset(1)));
        let mut rest = &*text;
        for part in parts {
            rest = rest
                .split_once(part)
                .unwrap_or_else(|| panic!("{part:?} does not follow in\n{text}"))
                .1;
        }
    }

    #[test]
    fn the_ledger_alone_tells_a_crash_in_local_time() {
        let crash = "callsBefore: 3, callsRecovered: 2, callsLost: 1, exit: {time: '2026-01-02T03:04:05Z', signal: SIGSEGV, log: [no memory]}";
        assert_tells(
            &evidence(crash),
            &[
                "failed over from a to b",
                "04:04:05  Asterisk on a crashed (SIGSEGV)",
                "no memory",
                "04:04:05  b became active",
                "about 3 ms",
                "2 went on through b and 1 ended",
                "core dump",
            ],
        );
    }

    #[test]
    fn a_force_is_named_and_no_pause_is_claimed_while_the_old_active_served() {
        let mut forced =
            evidence("cause: NodeSilent, detectionMs: 12000, trafficMs: 5, forced: true");
        forced.promotion = Some(change("03:04:05.1", pbx_core::Cause::NodeSilent));
        assert_tells(&forced, &["a person forced it", "If a was off", "12.0 s"]);
        forced.demotion = Some(change("03:04:25.1", pbx_core::Cause::Contention));
        assert_tells(
            &forced,
            &[
                "04:04:05.100  b became active without a majority",
                "04:04:05.105  The traffic",
                "04:04:25.100  a was not off",
                "For 20.0 s both a and b answered",
                "set-aside",
            ],
        );
    }

    #[test]
    fn the_old_actives_recording_tells_a_cut_network_from_a_pause() {
        let mut silent = evidence("cause: NodeSilent, detectionMs: 800");
        silent.promotion = Some(change("03:04:05.902", pbx_core::Cause::NodeSilent));
        assert_tells(
            &silent,
            &[
                "04:04:05.100  b heard from a for the last time",
                "once c had agreed",
                "up to 802 ms",
                "was off",
            ],
        );
        let mut demotion = change("03:04:05.8", pbx_core::Cause::QuorumLost);
        silent.demotion = Some(demotion.clone());
        assert_tells(
            &silent,
            &[
                "04:04:05.800  a was still running, but had lost contact with b and c",
                "Check the network",
            ],
        );
        demotion.stall = Some(Duration::from_secs(2));
        silent.demotion = Some(demotion);
        assert_tells(&silent, &["did not run for 2.0 s", "Find what paused a"]);
    }

    #[test]
    fn a_move_for_health_names_the_time_before_it_only_if_asterisk_did_not_answer() {
        let mut sick = evidence("cause: HealthFailed");
        assert_tells(&sick, &["about 3 ms, and before that if"]);
        sick.sensors = Some("Disk".into());
        assert_tells(&sick, &["about 3 ms."]);
        sick.sensors = Some("Disk, SipOptions".into());
        assert_tells(&sick, &["about 3 ms, and before that for as long as"]);
    }

    #[test]
    fn an_outage_differs_from_a_new_cluster() {
        let at = |time: &str, node: &str| {
            (
                format!("2026-01-02T{time}Z").parse().unwrap(),
                node.to_owned(),
            )
        };
        let mut back = evidence("cause: Startup, planned: true, from: null, to: a");
        back.outage = Some(Outage {
            earlier: Some(at("01:00:05", "a")),
            starts: vec![at("03:04:00", "a"), at("01:00:00", "b")],
            is_paused: true,
            is_manual: false,
        });
        assert_tells(
            &back,
            &[
                "office served again",
                "02:00:00  The sidecar of b started, and has run since",
                "02:00:05  a became active",
                "04:04:00  The sidecar of a started",
                "a ceased to be active, and no node took over",
                "take them as cut off",
                "pbxctl resume",
            ],
        );
    }

    #[test]
    fn requesters_and_causes_are_in_words() {
        for (who, words) in [
            ("http 127.0.0.1:56834", "client of HTTP, at the active"),
            ("http [::1]:56834 via c", "client of HTTP, at c"),
            ("http 192.0.2.7:56834", "over HTTP, from 192.0.2.7"),
            ("to b", "to b"),
        ] {
            assert!(requester_in_words(who).ends_with(words), "{who}");
        }
        let words = demotion_in_words(pbx_core::Cause::PodDeleted);
        assert_eq!(words, ": the active was shut down");
    }

    #[test]
    fn the_boot_of_a_cold_standby_counts_as_unanswered() {
        let mut cold = evidence("");
        let mut promotion = change("03:04:05.003", pbx_core::Cause::AsteriskExited);
        promotion.had_to_boot = true;
        cold.promotion = Some(promotion.clone());
        assert_tells(&cold, &["3 ms, and then until Asterisk had booted"]);
        promotion.booted_at = Some("2026-01-02T03:04:06.5Z".parse().unwrap());
        cold.promotion = Some(promotion);
        assert_tells(&cold, &["had booted", "about 1.5 s"]);
    }

    #[test]
    fn the_pause_begins_before_a_boot_that_the_old_active_did_not_finish() {
        let mut twice = evidence("");
        twice.promotion = Some(change("03:04:05.003", pbx_core::Cause::AsteriskExited));
        twice.demotion = Some(RoleChange {
            unanswered_before: Some(Duration::from_millis(1500)),
            ..change("03:04:05", pbx_core::Cause::AsteriskExited)
        });
        assert_tells(
            &twice,
            &[
                "04:04:03.500  No phone was answered from then on. a kept",
                "b became active",
                "about 1.5 s",
            ],
        );
    }

    #[test]
    fn no_calls_differ_from_calls_that_were_not_tracked() {
        let mut idle = evidence("callsBefore: 0, callsRecovered: 0, callsLost: 0");
        assert_tells(&idle, &["No answered call"]);
        assert_tells(
            &evidence(""),
            &["Calls were not counted", "a had not told b"],
        );
        idle.untracked = Some("without res_hep.so".into());
        assert_tells(&idle, &["Calls were not tracked", "without res_hep.so"]);
    }
}
