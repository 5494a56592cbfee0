//! Runs an action of a sidecar and waits for its end; and for those that move the role, the forecast and the question before.

use std::fmt::Write as _;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pbx_api::forecast::{Fate, Forecast};
use pbx_api::{Action, Job, JobState};
use pbx_crds::Reason;
use pbx_crds::copies::{CopyLevel, CopyStatus};
use pbx_crds::health::HealthLevel;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::options::{Options, Program};
use crate::sidecar::{Refusal, Sidecar, Status, with_query};
use crate::terminal::{self, counted, plain};
use crate::{Outcome, firewall};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The new active reports its calls once each is recovered or given up, which takes up to 5 s.
const RECOVERY_POLLS: u32 = 70;

#[derive(Deserialize)]
struct Accepted {
    job: u64,
}

/// What a verb without another result prints.
#[derive(Serialize)]
pub struct Done {
    pub message: String,
}

impl Done {
    pub fn print(options: &Options, message: String) -> Result<Outcome> {
        let done = Self { message };
        options.print(&done, || plain(&done.message))?;
        Ok(Outcome::Done)
    }
}

/// Runs the action `name`, and returns the log of its job. A switchover that drains counts as ended once the role has moved.
pub fn run(sidecar: &Sidecar, name: &str, details: &Value) -> Result<String> {
    let accepted: Accepted = sidecar
        .post(&format!("/v1/actions/{name}"), details)
        .map_err(|error| under_way(sidecar, &error).map_or(error, anyhow::Error::msg))?;
    let unknown = || {
        format!(
            "the action was begun, and its end is not known: see {} status",
            Program::running().name()
        )
    };
    let spinner = terminal::spinner(name);
    loop {
        let jobs: Vec<Job> = sidecar.json("/v1/jobs").with_context(unknown)?;
        let job = jobs.into_iter().find(|job| job.id == accepted.job);
        if let Some(job) = job.as_ref().filter(|job| job.state == JobState::Finished) {
            let step = job.steps.last().with_context(unknown)?;
            ensure!(step.return_code == Some(0), "{}", step.log);
            return Ok(step.log.clone());
        }
        let report = sidecar.status().with_context(unknown)?.report;
        if let Some(switchover) = report
            .switchover
            .filter(|switchover| !switchover.state.is_final())
        {
            let has_moved = switchover.state == SwitchoverState::Draining
                && report.active.as_ref().is_some_and(|it| *it != report.node);
            if has_moved && job.is_some_and(|job| job.action != Action::Fence) {
                let is_named = details["to"].is_string();
                ensure!(
                    !is_named || switchover.to == report.active,
                    "{}",
                    switchover.message
                );
                return Ok(switchover.message);
            }
            let left = switchover
                .calls_left
                .map(|calls| format!(" ({} left)", counted(calls.into(), "call")));
            spinner.set_message(plain(&format!(
                "{}{}",
                switchover.message,
                left.unwrap_or_default()
            )));
        } else if job.is_none() {
            // A forwarded job is listed with the peer's first update; one that stays away was lost with a restart of the sidecar.
            ensure!(spinner.elapsed() < Duration::from_secs(5), unknown());
        }
        sleep(POLL_INTERVAL);
    }
}

/// What keeps the sidecar busy, if that is why it refused. The refusal names only a job's number.
fn under_way(sidecar: &Sidecar, error: &anyhow::Error) -> Option<String> {
    Refusal::reason_of(error).filter(|reason| *reason == "Busy")?;
    let jobs: Vec<Job> = sidecar.json("/v1/jobs").ok()?;
    let job = jobs.into_iter().find(|job| {
        job.state != JobState::Finished
            && error.to_string() == pbx_api::Refusal::Busy(job.id).to_string()
    })?;
    let (node, program) = (&sidecar.node, Program::running().name());
    let switchover = sidecar.status().ok()?.report.switchover;
    let advice = match switchover.map(|switchover| switchover.state) {
        Some(SwitchoverState::Waiting) => {
            format!("It waits for the end of calls; `{program} switchover --cancel` calls it off")
        }
        Some(SwitchoverState::Draining) => format!(
            "The role has moved, and {node} is draining: wait for the end of its calls, or cut them with `{program} fence {node}`"
        ),
        _ => "Wait for its end".to_owned(),
    };
    let (command, who) = (&job.steps.first()?.command, &job.who);
    Some(plain(&format!(
        "{node} is busy with `{command}`, asked for by {who}. {advice}"
    )))
}

/// A move of the role.
#[derive(Default)]
pub struct Move<'a> {
    pub to: Option<&'a str>,
    pub strategy: Option<SwitchoverStrategy>,
    pub is_drill: bool,
}

impl Move<'_> {
    pub fn forecast(&self, cluster: &Cluster, active: &str) -> Result<Forecast> {
        let strategy = self.strategy.map(SwitchoverStrategy::as_str);
        let query = [
            ("to", self.to),
            ("strategy", strategy),
            ("drill", self.is_drill.then_some("true")),
        ];
        cluster
            .sidecar(active)?
            .json(&with_query("/v1/switchover", &query))
    }

    /// Prints what the move would do.
    pub fn dry_run(&self, options: &Options, cluster: &Cluster) -> Result<Outcome> {
        let active = cluster.active()?.report.node;
        let forecast = self.forecast(cluster, &active)?;
        options.print(&forecast, || plain(&describe(&forecast)))?;
        let risks = risks(cluster, &forecast).into_iter();
        for risk in risks
            .chain(poor_health(cluster, &forecast))
            .chain(stalled_active(cluster, &forecast))
        {
            terminal::warn(&risk);
        }
        Ok(if forecast.objection.is_some() {
            Outcome::Problem
        } else {
            Outcome::Done
        })
    }

    /// Fails if the move would be refused, and asks if it would cut calls.
    pub fn confirm(&self, options: &Options, cluster: &Cluster, active: &str) -> Result<()> {
        Self::confirm_forecast(options, cluster, &self.forecast(cluster, active)?)
    }

    fn confirm_forecast(options: &Options, cluster: &Cluster, forecast: &Forecast) -> Result<()> {
        if let Some(objection) = &forecast.objection {
            bail!("{objection}");
        }
        for risk in risks(cluster, forecast) {
            terminal::warn_and_confirm(options, &risk)?;
        }
        for warning in missing_data(forecast)
            .into_iter()
            .chain(poor_health(cluster, forecast))
            .chain(stalled_active(cluster, forecast))
            .chain(lost_to_programs(forecast))
            .chain(calls_behind(forecast))
        {
            terminal::warn_or_ask(options, &warning)?;
        }
        let calls = |fate| {
            forecast
                .calls
                .iter()
                .filter(|group| group.fate == fate)
                .map(|group| u64::from(group.count))
                .sum::<u64>()
        };
        if calls(Fate::Awaited) > 0 {
            let (calls, program) = (
                counted(calls(Fate::Awaited), "call"),
                Program::running().name(),
            );
            terminal::note(&format!(
                "Waiting for the end of {calls}. Only `{program} switchover --cancel` calls the move off; Ctrl-C does not."
            ));
        }
        match calls(Fate::Cut) {
            0 => Ok(()),
            cut => terminal::confirm(
                options,
                &format!(
                    "{}This cuts {}, which the strategy WhenIdle would wait for",
                    describe(forecast),
                    counted(cut, "call")
                ),
            ),
        }
    }

    /// Asks if need be, makes the move, and prints its entry of the history.
    pub fn make(&self, options: &Options, cluster: &Cluster) -> Result<Outcome> {
        let mut forecast = None;
        let (asked, epoch) = match (cluster.active(), self.to) {
            (Ok(active), _) => {
                let forecast = forecast.insert(self.forecast(cluster, &active.report.node)?);
                Self::confirm_forecast(options, cluster, forecast)?;
                (active.report.node, active.report.epoch)
            }
            // While no node is active, the named one takes the role.
            (Err(_), Some(node)) if cluster.sidecar(node)?.status()?.report.active.is_none() => {
                (node.to_owned(), 0)
            }
            (Err(error), _) => return Err(error),
        };
        let sidecar = forwarding_sidecar(cluster, &asked)?;
        let log = if self.is_drill {
            run(&sidecar, "drill", &json!({}))?
        } else {
            run(
                &sidecar,
                "switchover",
                &json!({"to": self.to, "strategy": self.strategy}),
            )?
        };
        print_move(options, cluster, epoch, forecast.as_ref(), log)
    }
}

/// The warning of a successor that lacks data.
fn missing_data(forecast: &Forecast) -> Option<String> {
    let what = forecast.missing.join(", ");
    let to = forecast.to.as_deref().unwrap_or("it");
    forecast.may_lack_data.then(|| {
        format!("The successor's data may be outdated: {to} does not have all of the active's {what}. It would serve without that. Keys and files are replicated afterwards")
    })
}

/// The warning of a successor that may not keep the role.
fn poor_health(cluster: &Cluster, forecast: &Forecast) -> Option<String> {
    let to = forecast.to.as_ref()?;
    let report = cluster.sidecar(to).ok()?.status().ok()?.report;
    let health = report.known_health()?;
    // The level outlasts its cause.
    (health.level == HealthLevel::Critical && !health.sensors.is_empty()).then(|| {
        let sensors = health.sensors.join(", ");
        format!(
            "The health of {to} is Critical (failing: {sensors}), so the role may move on by itself"
        )
    })
}

/// The warning of an active whose trouble may follow the role.
fn stalled_active(cluster: &Cluster, forecast: &Forecast) -> Option<String> {
    let from = &forecast.from;
    let report = cluster.sidecar(from).ok()?.status().ok()?.report;
    report.problem_of(&Reason::AsteriskStalled).map(|_| {
        format!("Asterisk on {from} does not answer in time. If it only has too many requests, they will delay its successor too, and calls may be silent for long or end")
    })
}

/// What would keep the successor from serving as the active does.
fn risks(cluster: &Cluster, forecast: &Forecast) -> Vec<String> {
    let Some(to) = &forecast.to else {
        return Vec::new();
    };
    let blocked = firewall::problem_of_move(cluster, &forecast.from, to);
    let mut risks: Vec<_> = blocked.into_iter().map(|it| it.message).collect();
    let Ok(Status { report, .. }) = cluster.sidecar(to).and_then(|it| it.status()) else {
        return risks;
    };
    if report.detail == "AwaitingDatabase" {
        risks.push(format!(
            "{to} does not reach its database, and cannot serve what is kept there"
        ));
    }
    // Unlike files and keys, two histories of a service's data are not merged later.
    if let Cluster::Servers(server) = cluster {
        // A voter's file has no services, and a node reports no position for one that is down.
        let mut positions = report.service_positions;
        if let Ok(active) = cluster.sidecar(&forecast.from).and_then(|it| it.status()) {
            positions.extend(active.report.service_positions);
        }
        let lacking = report.copies.into_iter().filter(|copy| {
            let service = if positions.contains_key(&copy.name) {
                ServiceData::HasPosition
            } else if server.config.services.iter().any(|it| it.name == copy.name) {
                ServiceData::NoPosition
            } else {
                ServiceData::NotConfigured
            };
            // The active knows of a lag before the copy's level shows it.
            (service == ServiceData::HasPosition && forecast.missing.contains(&copy.name))
                || service.is_lacking(copy.level)
        });
        risks.extend(lacking.map(|CopyStatus { name, .. }| {
            format!(
                "{to} has an outdated copy of {name}: the changes that it lacks would be set aside, and not be replicated later"
            )
        }));
    }
    risks
}

/// What is known of the data of the service that a copy is named after.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServiceData {
    HasPosition,
    /// It has no data, or has failed.
    NoPosition,
    NotConfigured,
}

impl ServiceData {
    /// A service without data is `CatchingUp` only while its command runs.
    fn is_lacking(self, level: CopyLevel) -> bool {
        match level {
            CopyLevel::CatchingUp => self == Self::HasPosition,
            CopyLevel::Behind => self != Self::NotConfigured,
            CopyLevel::Current | CopyLevel::NotCopied => false,
        }
    }
}

/// A sidecar that takes a request for `node`. Each forwards a move to the active, and a server reaches its own in every release.
pub fn forwarding_sidecar(cluster: &Cluster, node: &str) -> Result<Sidecar> {
    match cluster {
        Cluster::Servers(server) => cluster
            .authorized(node)
            .or_else(|_| cluster.authorized(&server.node)),
        Cluster::Kubernetes(_) => cluster.authorized(node),
    }
}

fn print_move(
    options: &Options,
    cluster: &Cluster,
    after_epoch: i64,
    forecast: Option<&Forecast>,
    log: String,
) -> Result<Outcome> {
    let mut record = None;
    for poll in 0..RECOVERY_POLLS {
        let entries = cluster
            .active()
            .map_or_default(|active| active.report.ledger.entries);
        record = entries
            .into_values()
            .next_back()
            .filter(|record| record.epoch > after_epoch);
        // A move without calls may never get their numbers.
        if record.as_ref().is_some_and(|record| {
            record.calls_before > Some(0)
                || record
                    .call_outcomes
                    .iter()
                    .any(|it| it.unanswered_recovered + it.unanswered_lost > 0)
                || poll >= 5 && !is_recovering(cluster, &record.to)
        }) {
            break;
        }
        sleep(POLL_INTERVAL);
    }
    let Some(record) = record else {
        return Done::print(options, log);
    };
    options.print(&record, || {
        let mut text = format!("{} is active (epoch {}).", record.to, record.epoch);
        if let Some(before) = record.calls_before.filter(|calls| *calls > 0) {
            let (recovered, lost) = (
                record.calls_recovered.unwrap_or(0),
                record.calls_lost.unwrap_or(0),
            );
            let _ = write!(
                text,
                " Of {}, {recovered} went on and {lost} ended.",
                counted(before.into(), "call")
            );
        } else if record.calls_before.is_none()
            && forecast
                .is_some_and(|it| !it.calls.is_empty() && it.strategy != SwitchoverStrategy::Drain)
            && is_recovering(cluster, &record.to)
        {
            text += " Calls may still be coming back: `why` has the result.";
        }
        text += &crate::verbs::history::call_outcomes(&record);
        text.extend(forecast.and_then(|forecast| drain_remark(cluster, forecast)));
        plain(&text)
    })?;
    // The job's log says after its first clause what the successor may lack.
    if let Some((_, remarks)) = log
        .split_once("; ")
        .filter(|(first, _)| first.contains(" is active under epoch "))
    {
        terminal::warn(&plain(remarks));
    }
    Ok(Outcome::Done)
}

/// What the old active still carries.
fn drain_remark(cluster: &Cluster, forecast: &Forecast) -> Option<String> {
    let from = &forecast.from;
    let switchover = cluster
        .sidecar(from)
        .ok()?
        .status()
        .ok()?
        .report
        .switchover?;
    let is_draining = switchover.state == SwitchoverState::Draining;
    let calls = switchover
        .calls_left
        .filter(|calls| is_draining && *calls > 0)?;
    let timeout = jiff::SignedDuration::from_secs(forecast.timeout_seconds.cast_signed());
    Some(format!(
        "\n{from} still carries {}, for up to {timeout:#}, and stands by afterwards.",
        counted(calls.into(), "call")
    ))
}

fn is_recovering(cluster: &Cluster, active: &str) -> bool {
    Move::default()
        .forecast(cluster, active)
        .is_ok_and(|forecast| !forecast.calls.is_empty())
}

/// In sentences, a line each.
fn describe(forecast: &Forecast) -> String {
    let (from, strategy) = (&forecast.from, forecast.strategy.as_str());
    let to = forecast.to.as_deref().unwrap_or("a standby");
    let mut text = format!("{to} would take over from {from}, with the strategy {strategy}.\n");
    let timeout = jiff::SignedDuration::from_secs(forecast.timeout_seconds.cast_signed());
    for group in &forecast.calls {
        let fate = match group.fate {
            Fate::Recovered => format!("would go on through {to}, after a short silence"),
            Fate::Cut => "would be cut".to_owned(),
            Fate::Awaited => format!("would be waited for, up to {timeout:#}"),
            Fate::Drained => format!("would go on through {from}, for up to {timeout:#}"),
        };
        let _ = writeln!(
            text,
            "  {} {}: {fate}",
            counted(group.count.into(), "call"),
            group.kind
        );
    }
    if forecast.calls.is_empty() {
        text.push_str("  There are no calls.\n");
    }
    for warning in missing_data(forecast)
        .into_iter()
        .chain(lost_to_programs(forecast))
        .chain(calls_behind(forecast))
    {
        let _ = writeln!(text, "{warning}.");
    }
    if let Some(objection) = &forecast.objection {
        let _ = writeln!(text, "It would be refused: {objection}.");
    }
    text
}

/// The other strategies leave the calls where they are.
fn calls_behind(forecast: &Forecast) -> Option<String> {
    let (to, seconds) = (forecast.to.as_ref()?, forecast.calls_behind_seconds?);
    let takes_calls = [SwitchoverStrategy::Move, SwitchoverStrategy::Immediate];
    takes_calls.contains(&forecast.strategy).then(|| {
        format!("{to} knows the calls as they were {seconds} s ago, so newer ones may end or go on without their variables and recordings: wait, or choose Drain or WhenIdle")
    })
}

fn lost_to_programs(forecast: &Forecast) -> Option<String> {
    let calls = counted(forecast.lost_to_programs?.into(), "call");
    Some(match &*forecast.lost_to_programs_reasons.join("; ") {
        "" => format!(
            "ARI programs would lose control of {calls}: choose WhenIdle, or Move with their applications in calls.applications"
        ),
        reasons => {
            format!("ARI programs would lose control of {calls} ({reasons}): choose WhenIdle")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_catches_up_is_a_risk_only_with_data() {
        assert!(ServiceData::HasPosition.is_lacking(CopyLevel::CatchingUp));
        assert!(!ServiceData::NoPosition.is_lacking(CopyLevel::CatchingUp));
        assert!(ServiceData::NoPosition.is_lacking(CopyLevel::Behind));
        assert!(!ServiceData::NotConfigured.is_lacking(CopyLevel::Behind));
    }
}
