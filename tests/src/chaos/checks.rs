//! The first five checks of a history. They know nothing of how pbx-ha should react to a trouble. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::causes;
use super::exemptions::{self, Exemption};
use super::history::{History, Outcome, length};
use super::reporting_checks;
use super::status::Status;
use crate::clock::Ms;
use crate::office::data::Kind;
use crate::split_brain::overlaps;
use crate::troubles::Trait::{
    self, ChangesFiles, DeniesMemory, EndsPod, LosesDisk, OnKubernetes, OpensFence, StopsCopies,
    StopsDatabase, StopsDns, StopsNode, StopsVote, StopsWrites, Visible,
};

/// The slowest failover: a hung Asterisk is replaced within 2 s, and kube-proxy follows within another.
const ONE_FAILOVER: Ms = 3000;
/// The office's slowest phone takes so long to connect again.
const RECONNECT_TIME: Ms = 2000;
/// How long the status may say healthy while no new call is served.
const OUTAGE_SHOWN: Ms = 5000;
/// After a takeover a new call waits for the recovery of the others, for up to two seconds. Then its dialplan has to run.
const NEW_CALL_WAIT: Ms = 2000 + 500;
/// How long the line of `kubectl get pbx` may say Healthy while phones or trunk do not work.
const DEAD_LINE_SHOWN: Ms = 90_000;
/// How long the status may say healthy while a node is missing or its copy is not kept up.
pub(super) const STALENESS_SHOWN: Ms = 30_000;

/// Reasons that blame a particular thing, and the troubles of which one must have happened. All others tell a consequence, such as `NotReady`.
const BLAME: &[(&[&str], &[Trait])] = &[
    (
        &["CannotWrite", "CallRecordsFailed", "DataSkipped"],
        &[StopsWrites, LosesDisk],
    ),
    (
        &["DataReset", "DataLost"],
        &[StopsWrites, LosesDisk, EndsPod],
    ),
    (
        &["ConfigInvalid", "ConfigRejected", "ConfigIgnored"],
        &[ChangesFiles, StopsDns],
    ),
    (
        &[
            "HeartbeatsBlocked",
            "HearsNobody",
            "AddressNotOnLink",
            "AddressNotAdded",
            "CannotAnnounce",
            "PortsBlocked",
        ],
        &[StopsVote, StopsCopies],
    ),
    (
        &[
            "AddressConflict",
            "FenceChanged",
            "FenceNotLoaded",
            "FenceNotRenewed",
            "FenceUnreachable",
        ],
        &[OpensFence],
    ),
    (
        &["DatabaseUnreachable"],
        &[StopsDatabase, StopsNode, StopsVote],
    ),
    (
        &["DatabaseDegraded"],
        &[StopsDatabase, StopsNode, StopsVote, Trait::WithGui],
    ),
    (
        &["BackupFailed", "BackupOverdue"],
        &[
            Trait::StopsBackups,
            StopsNode,
            StopsVote,
            StopsWrites,
            LosesDisk,
            Trait::OnPlain,
            Trait::RestoresData,
        ],
    ),
    (&["GuardMissing"], &[StopsNode, OnKubernetes]),
    (
        &[
            "AddressInUse",
            "AsteriskIncomplete",
            "ConfigOverwritten",
            "InvalidSpec",
            "KernelSetting",
            "MissingRight",
            "PathRefused",
            "RestartDue",
            "TimingsDiffer",
        ],
        &[],
    ),
];

/// What is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// Two nodes never answer.
    OneActive = 1,
    /// Nothing acknowledged is lost, doubled, changed or brought back.
    Data,
    /// Nothing goes worse than with a plain Asterisk.
    NeverWorse,
    /// The status tells the truth.
    Status,
    /// After healing, the cluster is whole again.
    Recovery,
    /// The alerts and `why` tell what the phones have seen.
    Reporting,
}

/// Something that a check objects to. Without an exemption it is a violation.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub(super) check: Check,
    pub(super) text: String,
    pub(super) exemption: Option<&'static Exemption>,
}

type Objection = (String, Option<&'static Exemption>);

pub(super) fn judge(history: &History) -> Vec<Finding> {
    let objections = [
        (Check::OneActive, one_active(history)),
        (Check::Data, data(history)),
        (Check::NeverWorse, never_worse(history)),
        (
            Check::Status,
            [false_health(history), false_blame(history)].concat(),
        ),
        (
            Check::Recovery,
            history
                .unhealed
                .iter()
                .map(|why| (why.clone(), exemptions::of_unhealed(history)))
                .collect(),
        ),
        (
            Check::Reporting,
            reporting_checks::objections(history)
                .into_iter()
                .map(|text| (text, None))
                .collect(),
        ),
    ];
    let findings = objections.map(|(check, all)| {
        all.into_iter().map(move |(text, exemption)| Finding {
            check,
            text,
            exemption,
        })
    });
    findings.into_iter().flatten().collect()
}

fn one_active(history: &History) -> Vec<Objection> {
    let found = overlaps(history.answers.iter().map(|(at, node)| (*at, node))).into_iter();
    let answers = found.map(|at| format!("two nodes answered at {}", history.clock(at.ms())));
    let calls = (history.double_calls.iter()).map(|at| {
        format!(
            "two nodes took the provider's call at {}",
            history.clock(*at)
        )
    });
    answers.chain(calls).map(|text| (text, None)).collect()
}

pub(super) fn data(history: &History) -> Vec<Objection> {
    let mismatches = history.cluster.mismatches.iter();
    mismatches
        .map(|one| {
            let when = one
                .written
                .as_ref()
                .map_or("an earlier round".into(), |span| history.clock(span.end));
            (
                format!(
                    "{:?}: {:?} {} of {when}",
                    one.how, one.item.kind, one.item.name
                ),
                exemptions::of_mismatch(history, one),
            )
        })
        .collect()
}

/// Data needs no comparison here: the second check allows no loss beyond the exemptions, which ask the control.
fn never_worse(history: &History) -> Vec<Objection> {
    let pairs = history
        .cluster
        .activity
        .calls
        .iter()
        .zip(&history.control.activity.calls);
    let lost = pairs.filter(|(here, there)| there.has_lived && !here.has_lived);
    let mut found: Vec<_> = lost
        .map(|(call, _)| {
            (
                format!("only pbx-ha lost the {}", call.name),
                exemptions::of_lost_call(history, call),
            )
        })
        .collect();
    let plain = length(&history.control.longest_gap());
    let allowed =
        (ONE_FAILOVER + causes::lengthening(history.settings)) * history.events.len().max(1) as Ms;
    for gap in history
        .cluster
        .gaps()
        .filter(|gap| length(gap) > plain + allowed)
    {
        let text = format!(
            "no new call for {} ms from {}; plain: {plain} ms",
            length(&gap),
            history.clock(gap.start)
        );
        found.push((text, exemptions::of_outage(history, &gap, allowed)));
    }
    found.extend(long_silences(history, allowed));
    // A sidecar is back so soon that the office may not notice.
    if !history.has(DeniesMemory) {
        found.extend(history.panics.iter().map(|line| (line.clone(), None)));
    }
    // What is never acknowledged escapes the second check.
    let plain = unserved_requests(&history.control);
    for (request @ (kind, exists), tried) in unserved_requests(&history.cluster) {
        if !plain.contains_key(&request) {
            let verb = if exists { "store" } else { "delete" };
            let text = format!("no request to {verb} a {kind:?} was acknowledged");
            found.push((text, exemptions::of_outage(history, &tried, allowed)));
        }
    }
    found
}

/// A call may be silent for as long as the control's, or as no new call was served, which is judged by itself. Then it has `allowed` to come back.
fn long_silences(history: &History, allowed: Ms) -> Vec<Objection> {
    let outage = length(&history.cluster.longest_gap());
    let pairs = history
        .cluster
        .activity
        .calls
        .iter()
        .zip(&history.control.activity.calls);
    let lived = pairs.filter(|(here, there)| here.has_lived && there.has_lived);
    let long = lived.filter(|(here, there)| {
        let reconnecting = if here.has_connection {
            RECONNECT_TIME
        } else {
            0
        };
        here.longest_silence > there.longest_silence.max(outage) + allowed + reconnecting
    });
    let texts = long.map(|(here, there)| {
        format!(
            "the {} was silent for {} ms; plain: {} ms",
            here.name, here.longest_silence, there.longest_silence
        )
    });
    texts.map(|text| (text, None)).collect()
}

/// The kinds of writes that were tried several times and never acknowledged, from the first try to the last.
fn unserved_requests(outcome: &Outcome) -> BTreeMap<(Kind, bool), Range<Ms>> {
    let mut requests = BTreeMap::<_, Vec<_>>::new();
    for write in &outcome.activity.writes {
        let of_kind = requests.entry((write.item.kind, write.exists));
        of_kind.or_default().push(write);
    }
    // These are deleted on the disk, and not by the PBX.
    requests.remove(&(Kind::Recording, false));
    requests.remove(&(Kind::Note, false));
    requests.retain(|_, all| all.len() > 2 && all.iter().all(|it| it.acknowledged.is_none()));
    let tried = requests.into_iter().filter_map(|(request, all)| {
        let times = all.iter().map(|write| write.sent);
        Some((request, times.clone().min()?..times.max()?))
    });
    tried.collect()
}

fn false_health(history: &History) -> Vec<Objection> {
    let mut found: Vec<Objection> = history
        .stale_copies
        .iter()
        .map(|how| (format!("healthy, but {how}"), None))
        .collect();
    let healthy_in = |from: Ms, until: Ms| {
        let mut statuses = history.statuses.iter();
        statuses
            .find(|one| one.says_healthy() && from < one.asked && one.answered < until)
            .map(|one| history.clock(one.asked))
    };
    for gap in history.cluster.gaps() {
        // The office's next call comes up to a second after the PBX is back.
        let back_at = taken_at(history, &gap).saturating_sub(1000);
        if let Some(at) = healthy_in(gap.start + OUTAGE_SHOWN, back_at) {
            found.push((
                format!(
                    "healthy at {at}, with no new call since {}",
                    history.clock(gap.start)
                ),
                exemptions::of_hidden_outage(history, &gap),
            ));
        }
    }
    found.extend(false_line(history).into_iter().map(|text| (text, None)));
    for event in history.with(Visible) {
        // Another trouble may have ended this one, as a reboot ends a mount.
        let mut others = history
            .with(StopsVote)
            .chain(history.with(OpensFence))
            .filter(|other| !std::ptr::eq(*other, event));
        let may_have_ended = others.any(|other| other.meets(event) || other.is(Trait::InTurn));
        if let Some(at) = healthy_in(event.held.start + STALENESS_SHOWN, event.held.end)
            .filter(|_| !may_have_ended)
        {
            found.push((
                format!("healthy at {at}, during {}", event.trouble.name),
                None,
            ));
        }
    }
    found
}

/// When the PBX took the call that has ended a gap. That is before its dialplan ran only if it has waited for the recovery after a takeover.
fn taken_at(history: &History, gap: &Range<Ms>) -> Ms {
    let writes = history.cluster.activity.writes.iter();
    let first = writes.filter(|it| it.item.kind == Kind::Key && it.acknowledged == Some(gap.end));
    let may_have_waited = |sent: &Ms| {
        let mut takeovers = history.interruptions().map(|it| it.end);
        history.settings.recovers_calls
            && gap.end - sent <= NEW_CALL_WAIT
            && takeovers.any(|at| at <= gap.end && gap.end - at <= NEW_CALL_WAIT)
    };
    let sent = first.map(|it| it.sent).max();
    sent.filter(may_have_waited).unwrap_or(gap.end)
}

/// The line of `kubectl get pbx` while no phone is answered; and any status while the trunk is refused.
fn false_line(history: &History) -> Vec<String> {
    let healthy_in = |span: Range<Ms>, is_healthy: fn(&Status) -> bool, what: &str| {
        let mut late = history
            .statuses
            .iter()
            .filter(|it| span.start + DEAD_LINE_SHOWN < it.asked && it.answered + 1000 < span.end);
        let at = history.clock(late.find(|it| is_healthy(it))?.asked);
        Some(format!(
            "Healthy at {at}, while {what} since {}",
            history.clock(span.start)
        ))
    };
    let of_phones = history
        .cluster
        .gaps()
        .filter_map(|gap| healthy_in(gap, Status::has_healthy_line, "no phone was answered"));
    let of_trunk = history.with(Trait::BreaksTrunk).filter_map(|event| {
        // A new Asterisk counts its trunks' minute anew.
        let starts = history
            .interruptions()
            .chain(history.moves())
            .map(|it| it.end)
            .filter(|at| event.held.contains(at));
        let span = starts.fold(event.held.start, Ms::max)..event.held.end;
        healthy_in(
            span,
            |it| it.has_healthy_line() || it.says_healthy(),
            "the trunk was refused",
        )
    });
    of_phones.chain(of_trunk).collect()
}

fn false_blame(history: &History) -> Vec<Objection> {
    let earlier = history
        .statuses
        .iter()
        .take(1)
        .flat_map(|status| &status.problems);
    let mut known: BTreeSet<_> = earlier.map(|problem| &problem.reason).collect();
    let problems = history.statuses.iter().flat_map(|status| {
        status
            .problems
            .iter()
            .map(|problem| (status.asked, problem))
    });
    let unfounded = problems.filter(|(_, problem)| {
        let mut blames = BLAME
            .iter()
            .filter(|(reasons, _)| reasons.contains(&problem.reason.as_str()));
        known.insert(&problem.reason)
            && blames.any(|(_, causes)| !causes.iter().any(|cause| history.has(*cause)))
    });
    unfounded
        .map(|(at, problem)| {
            (
                format!(
                    "blamed at {}: {}: {}",
                    history.clock(at),
                    problem.reason,
                    problem.message
                ),
                None,
            )
        })
        .collect()
}
