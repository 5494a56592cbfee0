//! `why [EPOCH]`: the story of a move. This file gathers the [`evidence`], from the ledger, the [`flights`] of the two nodes, their reports and their logs;
//! [`story`] makes the sentences, and [`advice`] says what to do. Whatever cannot be had is named, and the ledger alone is enough.

mod advice;
mod evidence;
pub mod flights;
mod story;

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use pbx_crds::Cause;
use pbx_crds::Reason;
use pbx_crds::ledger::Ledger;
use pbx_crds::reason::Mark;
use pbx_crds::report::Report;
use pbx_crds::status::FailoverRecord;
use pbx_crds::status::untracked_calls;
use pbx_crds::timing::DeadtimeStatus;
use serde::Serialize;

use self::evidence::{Evidence, Outage};
use self::story::Story;
use super::history::{self, Statuses};
use super::logs::source::{Part, Source, Window};
use crate::cluster::api::Kind;
use crate::cluster::{Cluster, active_of, deadtime_of};
use crate::options::{Options, Program};
use crate::sidecar::Status;
use crate::{Outcome, terminal};

/// What a node or Kubernetes noted this close to a move belongs to it.
const NEAR: SignedDuration = SignedDuration::from_secs(30);

/// A record's time is in whole seconds.
const SETTLE_TIME: Duration = Duration::from_secs(4);

/// The newest ones; `history` has all.
const SUSPENSIONS_TOLD: usize = 3;

#[derive(Args)]
pub struct Arguments {
    /// The move's epoch, as `history` shows it [default: the last move]
    epoch: Option<i64>,
}

/// The answer.
#[derive(Serialize)]
pub struct Answer {
    /// None: the role has never moved.
    story: Option<Story>,
    /// The present state, and what else the user may be looking for.
    notes: Vec<String>,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let spinner = terminal::spinner("asking the nodes");
    let answer = answer(
        &cluster,
        &statuses_after_move(&cluster, arguments.epoch),
        arguments.epoch,
    );
    spinner.finish_and_clear();
    let answer = answer?;
    options.print(&answer, || answer.text())?;
    Ok(Outcome::Done)
}

/// Right after a move its calls are not counted yet, and the former active has not told how its Asterisk ended.
fn statuses_after_move(cluster: &Cluster, epoch: Option<i64>) -> Vec<(String, Result<Status>)> {
    let statuses = cluster.statuses();
    let ledger = history::ledger(cluster, &statuses).ok();
    let last = ledger.and_then(|mut it| it.entries.pop_last());
    let last = last.filter(|(_, record)| epoch.is_none_or(|epoch| epoch == record.epoch));
    let age = last.map(|(_, record)| Timestamp::now().duration_since(record.time.0));
    match age.and_then(|it| SETTLE_TIME.checked_sub(it.unsigned_abs())) {
        Some(rest) => {
            std::thread::sleep(rest);
            cluster.statuses()
        }
        None => statuses,
    }
}

pub fn answer(cluster: &Cluster, statuses: &Statuses, epoch: Option<i64>) -> Result<Answer> {
    let ledger = history::ledger(cluster, statuses)?;
    let current = active_of(statuses).map(|active| active.report.epoch);
    let record = choose(&ledger, epoch.filter(|epoch| Some(*epoch) != current))?;
    let story = record.map(|record| story::tell(&gather(cluster, statuses, &ledger, record)));
    let mut notes = Vec::new();
    match record {
        None => notes.push(no_move(cluster, &ledger)),
        Some(record) if record.planned && epoch.is_none() => {
            notes.extend(last_failover(cluster, &ledger));
        }
        Some(_) => {}
    }
    notes.extend(history::reached(statuses).filter_map(|status| restarts(&status.report, &ledger)));
    notes.extend(history::suspensions(&ledger).take(SUSPENSIONS_TOLD));
    notes.extend(history::why_incomplete(cluster, statuses));
    notes.extend(deadtime_of(statuses).and_then(DeadtimeStatus::note));
    notes.push(present(statuses));
    Ok(Answer { story, notes })
}

impl Answer {
    pub fn text(&self) -> String {
        let story = self.story.as_ref();
        let mut text = story.map_or_default(|story| story.text(&TimeZone::system()) + "\n");
        for note in &self.notes {
            let _ = writeln!(text, "{note}");
        }
        terminal::plain(&text)
    }
}

/// The move of `epoch`, or else the last one that was not the first start.
fn choose(ledger: &Ledger, epoch: Option<i64>) -> Result<Option<&FailoverRecord>> {
    let Some(epoch) = epoch else {
        let is_only = ledger.entries.len() == 1 && ledger.through_epoch == 0;
        return Ok(ledger
            .entries
            .values()
            .next_back()
            .filter(|last| !is_only || last.cause != Cause::Startup));
    };
    if !ledger.entries.contains_key(&epoch) {
        let known: Vec<String> = ledger.entries.keys().rev().map(i64::to_string).collect();
        bail!(
            "the history has no move with epoch {epoch}; it has: {}",
            if known.is_empty() {
                "none".into()
            } else {
                known.join(", ")
            }
        );
    }
    Ok(ledger.entries.get(&epoch))
}

fn gather(
    cluster: &Cluster,
    statuses: &Statuses,
    ledger: &Ledger,
    record: &FailoverRecord,
) -> Evidence {
    let mut missing = Vec::new();
    let mut find = |node: &str, is_promotion, epochs: [i64; 2]| {
        let found = match history::unreachable(statuses).find(|(name, _)| *name == node) {
            Some((_, error)) => Err(anyhow::anyhow!(error)),
            None => cluster.sidecar(node).and_then(|sidecar| {
                flights::find(
                    &sidecar,
                    is_promotion,
                    &(epochs[0].unsigned_abs()..=epochs[1].unsigned_abs()),
                )
            }),
        };
        found
            .map_err(|error| missing.push(format!("the recording of {node}: {error:#}")))
            .ok()
    };
    let earlier = ledger.entries.range(..record.epoch).next_back();
    let previous_epoch = earlier.map_or(ledger.through_epoch, |(epoch, _)| *epoch);
    let promotion = find(&record.to, true, [record.epoch; 2]);
    let demotion = record
        .from
        .as_ref()
        .and_then(|old| find(old, false, [previous_epoch, record.epoch - 1]));
    let old = history::reached(statuses)
        .map(|status| &status.report)
        .find(|report| Some(&report.node) == record.from.as_ref());
    // While the old active's Asterisk is away, the others stand for it: they have the same modules.
    let mut reports = old
        .into_iter()
        .chain(history::reached(statuses).map(|status| &status.report));
    let untracked = reports.find_map(|report| {
        let lack = untracked_calls(&report.asterisk.missing)?;
        Some(format!("Asterisk on {}: {lack}", report.node))
    });
    let is_near = |time: Timestamp| time.duration_since(record.time.0).abs() < NEAR;
    // A rollout replaces the pod that knew.
    let of_resource = match cluster {
        Cluster::Kubernetes(resource) => resource.status.switchover.as_ref(),
        Cluster::Servers(_) => None,
    };
    let switchover = old
        .and_then(|report| report.switchover.as_ref())
        .or(of_resource);
    let is_alike = |other: &&FailoverRecord| {
        other.cause == record.cause
            && other.epoch <= record.epoch
            && record.time.0.duration_since(other.time.0) < SignedDuration::from_hours(24)
    };
    let timings = history::reached(statuses).find_map(|status| status.report.timings);
    Evidence {
        max_deadtime: timings.map(|it| it.longest_deadtime()),
        cluster: cluster.full_name(),
        program: program(cluster),
        is_kubernetes: matches!(cluster, Cluster::Kubernetes(_)),
        has_kube_proxy: matches!(cluster, Cluster::Kubernetes(resource) if resource.object["spec"]["network"]["mode"] != "Host"),
        waits_for_traffic: waits_for_traffic(cluster, statuses),
        outage: history::ends_outage(ledger, record).then(|| {
            outage(
                cluster,
                statuses,
                earlier.map(|(_, earlier)| earlier),
                record,
            )
        }),
        promotion,
        demotion,
        old_started_at: old.and_then(|report| Some(report.started_at.as_ref()?.0)),
        requested_by: switchover
            .filter(|it| is_near(it.since.0))
            .map(|it| it.requested_by.clone()),
        sensors: failed_sensors(cluster, record).unwrap_or_else(|error| {
            missing.push(format!("which sensors failed: {error:#}"));
            None
        }),
        ended_containers: ended_containers(cluster, record, is_near),
        count_that_day: ledger.entries.values().filter(is_alike).count(),
        untracked,
        record: record.clone(),
        missing,
    }
}

fn outage(
    cluster: &Cluster,
    statuses: &Statuses,
    earlier: Option<&FailoverRecord>,
    record: &FailoverRecord,
) -> Outage {
    let reports = || history::reached(statuses).map(|status| &status.report);
    let starts = reports().filter_map(|it| Some((it.started_at.as_ref()?.0, it.node.clone())));
    Outage {
        earlier: earlier.map(|earlier| (earlier.time.0, earlier.to.clone())),
        starts: starts.filter(|(time, _)| *time <= record.time.0).collect(),
        is_paused: reports().any(|report| report.paused),
        is_manual: match cluster {
            Cluster::Kubernetes(resource) => {
                resource.object["spec"]["failover"]["mode"] == "Manual"
            }
            // Another server's file may have set it.
            Cluster::Servers(_) => reports().any(|report| report.manual),
        },
    }
}

/// Only the old active's log names them.
fn failed_sensors(cluster: &Cluster, record: &FailoverRecord) -> Result<Option<String>> {
    let is_for_health = matches!(record.cause, Cause::HealthFailed | Cause::AsteriskHung);
    let Some(node) = record.from.as_ref().filter(|_| is_for_health) else {
        return Ok(None);
    };
    let window = Window {
        // A planned move first brings the successor up to date.
        since: record.time.0 - 3 * NEAR,
        until: Some(record.time.0 + NEAR),
    };
    let lines = Source {
        node,
        part: Part::Sidecar,
    }
    .read(cluster, window)?;
    let decisions = lines
        .iter()
        .filter(|line| line.level.as_deref() == Some("ERROR"));
    let Some(sensors) = decisions
        .filter_map(|line| line.fields.get("sensors")?.as_str())
        .next_back()
    else {
        bail!("the log of {node} does not reach back that far");
    };
    Ok(Some(sensors.replace(['[', ']', '"'], "")).filter(|names| !names.is_empty()))
}

/// The old active's containers that ended at the move, with kubelet's reason: only kubelet knows of `OOMKilled`.
fn ended_containers(
    cluster: &Cluster,
    record: &FailoverRecord,
    is_near: impl Fn(Timestamp) -> bool,
) -> Vec<(String, String)> {
    let (Cluster::Kubernetes(resource), Some(old), false) = (cluster, &record.from, record.planned)
    else {
        return Vec::new();
    };
    // A pod that is gone is named with its recording.
    let pod = resource.api.get(Kind::POD, old).unwrap_or_default();
    let lists =
        ["initContainerStatuses", "containerStatuses"].map(|list| pod["status"][list].as_array());
    let ended = lists
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|container| {
            let end = &container["lastState"]["terminated"];
            let reason = format!("{}, exit code {}", end["reason"].as_str()?, end["exitCode"]);
            is_near(end["finishedAt"].as_str()?.parse().ok()?)
                .then_some((container["name"].as_str()?.to_owned(), reason))
        });
    ended.collect()
}

/// How the user begins a command for this cluster.
pub fn program(cluster: &Cluster) -> String {
    let name = Program::running().name();
    match cluster {
        Cluster::Kubernetes(resource) => {
            format!("{name} -n {} --pbx {}", resource.namespace, resource.name)
        }
        Cluster::Servers(_) => name.to_owned(),
    }
}

fn no_move(cluster: &Cluster, ledger: &Ledger) -> String {
    let Some(start) = ledger.entries.values().next() else {
        return format!(
            "No node of {} has been active yet: see {} status",
            cluster.name(),
            program(cluster)
        );
    };
    let forgets = match cluster {
        Cluster::Kubernetes(_) => "",
        Cluster::Servers(_) => " Moves before a reboot of all servers are only in their journals.",
    };
    format!(
        "{} has not failed over: {} became active at the start, {}.{forgets}",
        cluster.name(),
        start.to,
        terminal::local_time(start.time.0)
    )
}

/// A voter's file has no `network`, so the nodes' problems count too.
fn waits_for_traffic(cluster: &Cluster, statuses: &Statuses) -> bool {
    let mut problems = history::reached(statuses).flat_map(|status| &status.report.problems);
    if problems.any(|problem| {
        problem.reason == Reason::TrafficPending || problem.reason.has(Mark::NoTraffic)
    }) {
        return true;
    }
    let network = match cluster {
        Cluster::Kubernetes(resource) => resource.object["spec"]["network"].clone(),
        Cluster::Servers(server) => {
            serde_json::to_value(&server.config.network).unwrap_or_default()
        }
    };
    ["waitForTraffic", "commands"]
        .iter()
        .any(|field| !network[field].is_null())
}

fn last_failover(cluster: &Cluster, ledger: &Ledger) -> Option<String> {
    let record = ledger.entries.values().rfind(|record| !record.planned)?;
    Some(format!(
        "The last failover was at {}, from {}: {}. For its story: {} why {}",
        terminal::local_time(record.time.0),
        record.from.as_deref().unwrap_or("an unknown node"),
        history::cause_in_words(record),
        program(cluster),
        record.epoch
    ))
}

/// A restart in place cuts calls as a failover does, and is no move.
fn restarts(report: &Report, ledger: &Ledger) -> Option<String> {
    let count = ledger.node_counts(&report.node).asterisk_restarts;
    let last = report.asterisk.last_exit.as_ref().map(|exit| {
        format!(
            " At {} it {}.",
            terminal::local_time(exit.time.0),
            history::exit_in_words(Some(exit))
        )
    });
    (count > 0).then(|| {
        format!(
            "Asterisk on {} was also started again in place ({}): no standby could take over, the standby lacked a service's data, or failover.restartInPlace is set.{}",
            report.node,
            terminal::counted(count, "time"),
            last.unwrap_or_default()
        )
    })
}

fn present(statuses: &Statuses) -> String {
    let states = statuses.iter().map(|(node, status)| {
        let problem = status
            .as_ref()
            .ok()
            .and_then(|it| it.report.problem_of(&Reason::AddressElsewhere));
        match status.as_ref().map(|status| &*status.report.detail) {
            Ok("Serving") if problem.is_some() => {
                format!("{node} is active but does not have the address (AddressElsewhere)")
            }
            Ok("Serving") => format!("{node} is active"),
            Ok("Ready" | "Cold") => format!("{node} stands by"),
            Ok(detail @ ("Restarting" | "NoSip" | "Stalled")) => {
                format!("{node} is active but answers no phone ({detail})")
            }
            Ok(pbx_crds::report::SUSPENDED) => {
                format!("{node} keeps its Asterisk suspended until it has a majority again")
            }
            Ok(pbx_crds::report::VOTER) => format!("{node} only votes"),
            Ok(detail) => format!("{node} is not ready ({detail})"),
            Err(_) => format!("{node} cannot be asked"),
        }
    });
    format!("Now {}.", states.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::history::tests::record;
    use super::*;

    #[test]
    fn the_first_start_is_no_move_and_a_later_one_is() {
        let mut ledger = Ledger::default();
        let chosen = |ledger: &Ledger, epoch| {
            choose(ledger, epoch).map(|record| record.map(|record| record.epoch))
        };
        ledger.record(record("epoch: 5, cause: Startup"));
        assert_eq!(chosen(&ledger, None).unwrap(), None);
        ledger.record(record("epoch: 10, cause: Startup"));
        assert_eq!(chosen(&ledger, None).unwrap(), Some(10));
        assert_eq!(chosen(&ledger, Some(5)).unwrap(), Some(5));
        assert!(
            chosen(&ledger, Some(7))
                .unwrap_err()
                .to_string()
                .ends_with("it has: 10, 5")
        );
    }
}
