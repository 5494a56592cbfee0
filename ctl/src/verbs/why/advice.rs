//! What to do after a move. Pure.

use jiff::SignedDuration;
use pbx_core::Timing;
use pbx_crds::Cause;
use pbx_recorder::entry::Obstacle;

use super::evidence::{Evidence, Outage};
use crate::verbs::history::{duration_in_words, is_crash};

/// How much of the logs before and after a move is worth reading.
const LOG_MARGIN: SignedDuration = SignedDuration::from_secs(60);

pub fn advice(evidence: &Evidence) -> Vec<String> {
    if evidence.record.forced {
        return for_force(evidence);
    }
    if let Some(outage) = &evidence.outage {
        return for_outage(outage, &evidence.program);
    }
    let record = &evidence.record;
    let mut lines: Vec<String> = for_cause(evidence).into_iter().collect();
    lines.extend(for_obstacle(evidence));
    if evidence.count_that_day > 1 && !record.planned {
        lines.push(format!(
            "This cause moved the role {} times within 24 hours, so expect it again.",
            evidence.count_that_day
        ));
    }
    if record
        .call_outcomes
        .iter()
        .any(|it| !it.loss_reasons.is_empty() || !it.fallback_reasons.is_empty())
    {
        lines.push(
            "calls.md of the manual says under \"Lost calls\" what to look at for each reason."
                .into(),
        );
    } else if record.calls_lost > Some(0) && record.calls_recovered == Some(0) {
        lines.push(if record.planned {
            "To keep calls in a planned move, choose the strategy Drain, WhenIdle or Move.".into()
        } else {
            "Answered calls go on only with calls.recover. If that is set, the log of the new active says why these did not.".into()
        });
    }
    if record.call_outcomes.iter().any(|it| it.one_way > 0) {
        lines.push("Calls with one-way audio were not ended: those people have to call again. The log of the new active names their endpoints.".into());
    }
    if record.call_outcomes.iter().any(|it| it.without_program > 0) {
        lines.push("An ARI program has to connect again when its websocket closes, within calls.reconnectTimeout: see ari.md of the manual.".into());
    }
    if !record.planned {
        let whole_seconds = |time: jiff::Timestamp| time.strftime("%Y-%m-%dT%H:%M:%SZ");
        let (since, until) = (
            whole_seconds(evidence.caused_at() - LOG_MARGIN),
            whole_seconds(record.time.0 + LOG_MARGIN),
        );
        lines.push(format!(
            "The logs of that time: {} logs --since {since} --until {until}",
            evidence.program
        ));
    }
    lines
}

fn for_force(evidence: &Evidence) -> Vec<String> {
    let program = &evidence.program;
    if evidence.rival_stopped_at().is_none() {
        let new = &evidence.record.to;
        return vec![format!(
            "Start servers that are still off only where they reach {new}."
        )];
    }
    vec![
        "Force a server only while the others are off: the status cannot tell that from a cut network.".into(),
        format!("What both sides saved is merged. Where both changed the same item, {program} set-aside has the other version."),
    ]
}

fn for_outage(outage: &Outage, program: &str) -> Vec<String> {
    let mut lines = Vec::new();
    if outage.is_paused {
        lines.push(format!(
            "The cluster is paused, and during a pause no standby takes over. To end it: {program} resume"
        ));
    }
    if outage.is_manual {
        lines.push("failover.mode is Manual, so no standby takes over by itself.".into());
    }
    if lines.is_empty() {
        lines.push("No standby takes over during a pause, without a majority of the nodes, or while it is not ready.".into());
    }
    lines.push(format!(
        "The logs show when the outage began: {program} logs"
    ));
    lines
}

fn for_cause(evidence: &Evidence) -> Option<String> {
    let old = evidence.old_name();
    if let Some((name, _)) = evidence
        .ended_containers
        .iter()
        .find(|(_, reason)| reason.contains("OOMKilled"))
    {
        return Some(format!(
            "The container {name} ran out of memory: raise its limit in spec.asterisk, or free memory on its machine."
        ));
    }
    let paused = format!(
        "Find what paused {old}: a CPU limit, an overloaded machine, swapping, or a virtual machine's snapshot or migration.{}",
        outlasting_deadtime(evidence).unwrap_or_default()
    );
    let cut_off = format!(
        "Check the network between {old} and the others (UDP 6940); {} check tries it.",
        evidence.program
    );
    let demotion = evidence.demotion.as_ref();
    Some(match evidence.record.cause {
        Cause::AsteriskExited => for_exit(evidence),
        Cause::NodeSilent | Cause::QuorumLost if demotion.is_some_and(|it| it.stall.is_some()) => paused,
        Cause::NodeSilent if demotion.is_none() => {
            format!("Find out whether the machine of {old} was off, rebooted or cut off from the network, or whether its sidecar was killed.")
        }
        Cause::NodeSilent | Cause::QuorumLost => cut_off,
        Cause::GuardExpired => paused,
        Cause::AsteriskHung => format!("Look in Asterisk's log on {old} for what it waited for: often a database, DNS, an AGI script, or a deadlock."),
        Cause::HealthFailed => format!("Mend what the failing sensors watch on {old}, so that it can take over again."),
        Cause::SidecarRestarted => format!("Read in the log of {old} why its sidecar ended, and keep recordDir across its restarts."),
        Cause::Contention => "Look for a pause of a whole virtual machine, or a cut network with failover.onQuorumLoss: Continue.".into(),
        Cause::TrafficFailed => format!("Check that {old} reaches the API server, and that its Role lets it write the EndpointSlice."),
        Cause::Startup | Cause::PodDeleted | Cause::Switchover | Cause::Drill | Cause::Preferred => return None,
    })
}

/// Up to `maxDeadtime` the cluster needs no advice.
fn outlasting_deadtime(evidence: &Evidence) -> Option<String> {
    let demotion = evidence.demotion.as_ref()?;
    let deadtime =
        Timing::deadtime_to_outlast(demotion.stall? + demotion.keepalive, demotion.keepalive);
    (deadtime > evidence.max_deadtime?).then(|| {
        format!(
            " If pauses cannot be avoided, raise failover.maxDeadtime: {}ms would have outlasted this one, and a lost machine is then replaced after up to {}.",
            deadtime.as_millis(),
            duration_in_words(deadtime)
        )
    })
}

fn for_obstacle(evidence: &Evidence) -> Option<String> {
    let old = evidence.old_name();
    match evidence.demotion.as_ref()?.obstacle? {
        Obstacle::LeashLate => None,
        Obstacle::ThreadLate => Some(format!(
            "Look for a CPU limit of Asterisk on {old}, or for programs that keep its processors busy."
        )),
        Obstacle::Debugger => Some(
            "Attach gdb or strace to the active's Asterisk only for as long as you need it.".into(),
        ),
        Obstacle::PendingCall => Some(format!(
            "Look in the kernel's log of {old} for the disk or share that did not answer."
        )),
        Obstacle::NoPtrace => Some(format!(
            "Let the guard on {old} use ptrace: see fencing.md of the manual."
        )),
    }
}

fn for_exit(evidence: &Evidence) -> String {
    let old = evidence.old_name();
    let exit = evidence.record.exit.as_ref();
    match (
        exit.and_then(|exit| exit.signal.as_deref()),
        exit.and_then(|exit| exit.exit_code),
    ) {
        (Some(signal), _) if is_crash(signal) => {
            format!(
                "A crash is a fault of Asterisk or one of its modules: look for a core dump on the machine of {old} (coredumpctl, or the file core in /var/lib/asterisk), and for a newer Asterisk."
            )
        }
        (Some("SIGKILL"), _) => format!(
            "Somebody ran kill -9, or the machine of {old} ran out of memory: journalctl -k there would say \"Killed process\"."
        ),
        (Some(_), _) => format!("Find what sent that signal on {old}."),
        (_, Some(0)) => format!(
            "Somebody or a script ran \"core stop now\" or sent SIGTERM on {old}. To move the role on purpose, use {} switchover.",
            evidence.program
        ),
        (_, Some(_)) => format!("Asterisk's log on {old} says why it gave up."),
        (None, None) => "How Asterisk ended is not recorded, as when its guard was killed with it: read its log.".into(),
    }
}
