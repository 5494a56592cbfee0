//! Judges what the sidecars say: roles, heartbeats, streams, releases, and the timings against the measured round trips. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use pbx_core::Timing;
use pbx_crds::Reason;
use pbx_crds::cluster::FailoverSpec;
use pbx_crds::copies::why_behind;
use pbx_crds::names::HEARTBEAT_PORT;
use pbx_crds::reason::Mark;
use pbx_crds::report::{Report, ReportedRole, VOTER};
use pbx_crds::status::LinkState;
use pbx_crds::timing::{self, Timings};

use super::{Finding, Verdict};
use crate::cluster::api::is_forbidden;
use crate::sidecar::LinkTime;
use crate::verbs::history::{Statuses, reached};

/// What was tried on a node that answers.
pub struct Probe {
    pub node: String,
    pub release: Option<String>,
    /// For each peer, whether a stream to it carried a request.
    pub streams: Vec<(String, Result<()>)>,
}

pub fn check(statuses: &Statuses, probes: &[Probe]) -> Vec<Finding> {
    let mut findings = roles(statuses);
    for report in reached(statuses).map(|status| &status.report) {
        findings.extend(problems(report));
        findings.extend(heartbeats(report, statuses));
    }
    findings.extend(probes.iter().flat_map(streams));
    findings.extend(releases(probes));
    let versions = reached(statuses).filter_map(|status| {
        Some((
            &*status.report.node,
            status.report.asterisk.version.as_deref()?,
        ))
    });
    findings.extend(same_version(
        "Asterisk",
        versions,
        "give all nodes the same Asterisk, unless an upgrade is under way",
    ));
    findings.extend(same_files(statuses));
    findings
}

fn same_files(statuses: &Statuses) -> Option<Finding> {
    let reports = reached(statuses).map(|status| &status.report);
    let hashes = reports.filter_map(|report| Some((&*report.node, report.config_hash.as_deref()?)));
    let fix = "unless a change is under way, give all nodes the same files: after a failover the new active's count";
    let finding = same_version("Asterisk's configuration", hashes, fix)?;
    Some(Finding {
        area: "files",
        ..finding
    })
}

fn roles(statuses: &Statuses) -> Vec<Finding> {
    let errors = statuses
        .iter()
        .filter_map(|(node, status)| Some((node, status.as_ref().err()?)));
    let silent = errors.map(|(node, error)| {
        if is_forbidden(error) {
            let message =
                format!("you lack the right to ask {node}, so it is not checked: {error:#}");
            return Finding::failed("rights", message);
        }
        Finding::failed(
            "nodes",
            format!("{node} cannot be asked, so nothing else of it is checked: {error:#}"),
        )
        .fix(format!(
            "see that the machine and the sidecar of {node} run, and that you may reach them"
        ))
    });
    let mut findings: Vec<Finding> = silent.collect();
    let reports = || reached(statuses).map(|status| &status.report);
    if reports().next().is_none() {
        return findings;
    }
    let newest = reports()
        .filter(|report| report.active.is_some())
        .max_by_key(|report| report.epoch);
    findings.push(match newest.and_then(|report| report.active.as_ref()) {
        Some(active) => Finding::ok("nodes", format!("{active} is active")),
        None => Finding::failed("nodes", "no node is active: no phone is answered")
            .fix("bring back a majority of the nodes, and mend the other lines"),
    });
    let standbys = || {
        reports().filter(|report| report.role == ReportedRole::Standby && report.detail != VOTER)
    };
    let is_any_ready = standbys().any(|report| report.ready);
    findings.extend(standbys().map(
        |Report {
             node,
             ready,
             detail,
             ..
         }| {
            match (ready, is_any_ready) {
                (true, _) => Finding::ok("nodes", format!("{node} could take over")),
                (false, true) => {
                    Finding::warning("nodes", format!("{node} could not take over: {detail}"))
                        .fix(format!("if that lasts, read the logs of {node}"))
                }
                (false, false) => Finding::failed(
                    "nodes",
                    format!("{node} could not take over, nor could another: {detail}"),
                )
                .fix(format!("if that lasts, read the logs of {node}")),
            }
        },
    ));
    findings
}

fn problems(report: &Report) -> Vec<Finding> {
    let node = &report.node;
    // These two get findings of their own below.
    let mut reported = report.problems.clone();
    reported.retain(|it| !matches!(it.reason, Reason::CopyBehind | Reason::AsteriskIncomplete));
    let problem = reported.into_iter().map(|problem| {
        let (result, area) = match &problem.reason {
            Reason::HeartbeatsBlocked => (Verdict::Failed, "ports"),
            // As `check -f` judges such files.
            reason if reason.has(Mark::FilesRefused) => (Verdict::Failed, "files"),
            _ => (Verdict::Warning, "nodes"),
        };
        Finding::new(
            result,
            area,
            format!("{node} reports {}: {}", problem.reason, problem.message),
        )
    });
    let behind = why_behind(node, &report.copies).map(|why| Finding::failed("nodes", why));
    let missing = report
        .asterisk
        .missing
        .iter()
        .map(|lack| Finding::warning("versions", format!("Asterisk on {node}: {lack}")));
    problem.chain(behind).chain(missing).collect()
}

fn heartbeats(report: &Report, statuses: &Statuses) -> Vec<Finding> {
    let node = &report.node;
    let peers = statuses.iter().filter(|(peer, _)| peer != node);
    let (heard, unheard): (Vec<_>, Vec<_>) =
        peers.partition(|(peer, _)| report.hears(peer) == Some(true));
    let names: Vec<&str> = heard.iter().map(|(peer, _)| &**peer).collect();
    let mut findings = Vec::new();
    if !names.is_empty() {
        findings.push(Finding::ok(
            "ports",
            format!("{node} hears the heartbeats of {}", names.join(", ")),
        ));
    }
    findings.extend(unheard.iter().map(|(peer, status)| {
        let start = if status.is_ok() { String::new() } else { format!("start {peer}, or ") };
        let fix = format!("{start}open UDP {HEARTBEAT_PORT} from {peer} to {node}; both need the same heartbeat key");
        Finding::failed("ports", format!("{node} does not hear {peer}")).fix(fix)
    }));
    let cut = report
        .links
        .iter()
        .filter(|link| link.state == LinkState::Down && names.contains(&link.peer()));
    findings.extend(cut.map(|link| {
        Finding::warning("ports", format!("the link {} of {node} is down", link.name))
            .fix("check that network's cables and addresses")
    }));
    findings
}

fn streams(probe: &Probe) -> impl Iterator<Item = Finding> {
    let node = &probe.node;
    probe.streams.iter().map(move |(peer, answer)| match answer {
        Ok(()) => Finding::ok("ports", format!("a stream from {node} to {peer} works")),
        Err(error) => Finding::failed("ports", format!("a stream from {node} to {peer} fails, so no data is replicated that way: {error:#}"))
            .fix(format!("open TCP {HEARTBEAT_PORT} from {node} to {peer}, if that runs")),
    })
}

fn releases(probes: &[Probe]) -> Vec<Finding> {
    let known = probes
        .iter()
        .filter_map(|probe| Some((&*probe.node, probe.release.as_deref()?)));
    let own = [("this program", env!("CARGO_PKG_VERSION"))];
    same_version(
        "pbx-ha",
        known.chain(own),
        "finish the upgrade, and use this program in the nodes' release",
    )
    .into_iter()
    .collect()
}

fn same_version<'a>(
    program: &str,
    versions: impl Iterator<Item = (&'a str, &'a str)>,
    fix: &str,
) -> Option<Finding> {
    let mut holders = BTreeMap::<_, Vec<_>>::new();
    for (holder, version) in versions {
        holders.entry(version).or_default().push(holder);
    }
    let list: Vec<String> = holders
        .iter()
        .map(|(version, names)| format!("{version} ({})", names.join(", ")))
        .collect();
    match &list[..] {
        [] => None,
        [one] => Some(Finding::ok("versions", format!("{program} {one}"))),
        _ => Some(
            Finding::warning(
                "versions",
                format!("{program} differs: {}", list.join(", ")),
            )
            .fix(fix),
        ),
    }
}

/// `failover`: as configured, if this release can read it.
pub fn timings(
    statuses: &Statuses,
    failover: Option<&FailoverSpec>,
    is_fenced: bool,
) -> Vec<Finding> {
    let Some(failover) = failover else {
        return vec![
            Finding::warning("timings", "spec.failover cannot be read")
                .fix("use this program in the operator's release"),
        ];
    };
    let configured = Timings::of(failover);
    let mut broken: Vec<String> = timing::problems(failover, is_fenced)
        .into_iter()
        .map(|problem| problem.message)
        .collect();
    if broken.is_empty() {
        broken.extend(
            margins(configured)
                .problems(statuses.len() as u8)
                .iter()
                .map(ToString::to_string),
        );
    }
    let mut findings: Vec<Finding> = broken
        .into_iter()
        .map(|message| Finding::failed("timings", message))
        .collect();
    if findings.is_empty() {
        findings.push(Finding::ok(
            "timings",
            format!("{} keep the rules", in_words(configured)),
        ));
    }
    for status in reached(statuses) {
        let (node, running) = (
            &status.report.node,
            status.report.timings.unwrap_or(configured),
        );
        if running != configured {
            findings.push(
                Finding::warning("timings", format!("{node} runs with {}", in_words(running)))
                    .fix("give all nodes the same timings, and let each restart with them"),
            );
        }
        let slowest = status.link_times.iter().max_by_key(|link| bound(link));
        findings.extend(slowest.map(|link| round_trip(node, link, running)));
    }
    findings
}

fn margins(timings: Timings) -> Timing {
    Timing::from_detection(
        timings.keepalive.get(),
        timings.warntime.get(),
        timings.deadtime.get(),
    )
}

fn in_words(timings: Timings) -> String {
    let longest = timings.max_deadtime.map(|it| format!(" (at most {it})"));
    format!(
        "keepalive {}, warntime {} and deadtime {}{}",
        timings.keepalive,
        timings.warntime,
        timings.deadtime,
        longest.unwrap_or_default()
    )
}

/// The round trip plus four times its jitter, as a sidecar judges a link.
fn bound(link: &LinkTime) -> Duration {
    Duration::try_from_secs_f64((link.round_trip_ms + 4.0 * link.jitter_ms) / 1e3)
        .unwrap_or_default()
}

fn round_trip(node: &str, link: &LinkTime, timings: Timings) -> Finding {
    let longest = margins(timings).lengthened(timings.longest_deadtime());
    let (taken, limit) = (bound(link), longest.max_round_trip());
    let message = format!(
        "the slowest round trip of {node}, to {}, takes {:.1} ms with its jitter; the timings allow {} ms",
        link.name,
        taken.as_secs_f64() * 1e3,
        limit.as_millis()
    );
    if taken <= limit / 2 {
        return Finding::ok("timings", message);
    }
    // Warntime grows with the deadtime.
    let warntime = timings.keepalive.get() + taken * 2;
    let deadtime =
        longest.deadtime.as_millis() * warntime.as_millis() / longest.warntime.as_millis().max(1);
    let result = if taken > limit {
        Verdict::Failed
    } else {
        Verdict::Warning
    };
    Finding::new(result, "timings", message).fix(format!(
        "fix that path, or raise maxDeadtime to {}ms",
        deadtime.next_multiple_of(100)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sidecar::Status;

    fn status(node: &str, more: &str) -> (String, Result<Status>) {
        let text = format!(
            "{{node: {node}, uid: u, role: standby, detail: Ready, since: '2026-01-01T00:00:00Z', epoch: 1, ready: true, active: a, \
             asterisk: {{state: Running}}, holdsWitness: false, terminating: false, ledger: {{}}, {more}}}"
        );
        (node.into(), Ok(serde_yaml::from_str(&text).unwrap()))
    }

    fn not_ok(findings: &[Finding]) -> Vec<String> {
        let found = findings
            .iter()
            .filter(|finding| finding.result != Verdict::Ok);
        found
            .map(|finding| {
                format!(
                    "{:?} {}; {}",
                    finding.result,
                    finding.message,
                    finding.fix.as_deref().unwrap_or_default()
                )
            })
            .collect()
    }

    #[test]
    fn heartbeats_lost_one_way_fail_for_that_way() {
        let statuses = [
            status("a", "peers: [{name: b, heard: false, ready: false}]"),
            status("b", "peers: [{name: a, heard: true, ready: true}]"),
        ];
        assert_eq!(
            not_ok(&check(&statuses, &[])),
            [
                "Failed a does not hear b; open UDP 6940 from b to a; both need the same heartbeat key"
            ]
        );
    }

    #[test]
    fn files_that_differ_warn_and_refused_ones_fail() {
        let refused = "problems: [{reason: ConfigInvalid, message: why}]";
        let statuses = [
            status(
                "a",
                "configHash: one, peers: [{name: b, heard: true, ready: true}]",
            ),
            status(
                "b",
                &format!(
                    "configHash: two, peers: [{{name: a, heard: true, ready: true}}], {refused}"
                ),
            ),
        ];
        let found = not_ok(&check(&statuses, &[]));
        assert!(found[0].starts_with("Failed b reports ConfigInvalid"));
        assert!(found[1].starts_with("Warning Asterisk's configuration differs: one (a), two (b)"));
    }

    #[test]
    fn the_timings_that_are_advised_for_a_slow_path_pass() {
        let judged = |round_trip_ms: u32, failover: &str| {
            let slow = status(
                "a",
                &format!("linkTimes: [{{name: b, roundTripMs: {round_trip_ms}, jitterMs: 10}}]"),
            );
            not_ok(&timings(
                &[slow, status("b", "")],
                Some(&serde_yaml::from_str(failover).unwrap()),
                false,
            ))
        };
        let pinned = "{maxDeadtime: 800ms}";
        assert_eq!(judged(100, pinned), [""; 0]);
        assert_eq!(judged(270, "{}"), [""; 0]);
        assert!(judged(200, pinned)[0].starts_with("Warning"));
        let slow = judged(270, pinned).remove(0);
        assert!(
            slow.starts_with("Failed") && slow.ends_with("maxDeadtime to 1500ms"),
            "{slow}"
        );
        assert_eq!(judged(270, "{maxDeadtime: 1500ms}"), [""; 0]);
        assert!(judged(1, "{warntime: 150ms}")[0].contains("raise warntime"));
    }
}
