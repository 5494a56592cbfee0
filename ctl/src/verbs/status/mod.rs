//! `status`: the cluster on one screen. [`overview`] decides what is true and what is a problem; [`text`] lays it out.

pub mod overview;
mod text;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use console::Term;
use jiff::Timestamp;
use pbx_crds::ShortDuration;

use self::overview::{Facts, Overview, State};
use super::history::{Statuses, reached};
use crate::action::Move;
use crate::cluster::{Cluster, active_of, operator};
use crate::options::{Options, Program};
use crate::parallel::both;
use crate::sidecar::Status;
use crate::{Outcome, terminal};

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct Arguments {
    /// Only this cluster [default: all of the namespace]
    name: Option<String>,
    /// Keep the screen current
    #[arg(short, long, conflicts_with = "wait")]
    watch: bool,
    /// First wait until a node serves and all others are ready and have had their first copy
    #[arg(long)]
    wait: bool,
    /// How long --wait waits
    #[arg(long, default_value = "5m", requires = "wait")]
    timeout: ShortDuration,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let options = &Options {
        pbx: arguments.name.clone().or(options.pbx.clone()),
        ..options.clone()
    };
    let mut clusters = Cluster::all(options)?;
    if arguments.watch {
        return watch(options, &mut clusters);
    }
    let mut overviews = gather(&clusters);
    let (began, spinner) = (
        Instant::now(),
        arguments.wait.then(|| terminal::spinner("waiting")),
    );
    while let Some(spinner) = &spinner
        && let Some(awaited) = overviews.iter().find(|overview| !overview.is_ready)
        && began.elapsed() < arguments.timeout.get()
    {
        let reason = awaited
            .problems
            .first()
            .map_or("", |problem| &problem.message);
        spinner.set_message(terminal::plain(&format!(
            "waiting for {}: {reason}",
            awaited.cluster
        )));
        sleep(INTERVAL);
        clusters.iter_mut().try_for_each(Cluster::refresh)?;
        overviews = gather(&clusters);
    }
    drop(spinner);
    print(options, &overviews)?;
    let outcome = |overview: &Overview| match overview.state {
        _ if arguments.wait && overview.is_ready => Outcome::Done,
        State::Healthy => Outcome::Done,
        State::Degraded => Outcome::Problem,
        State::NotServing | State::Unknown => Outcome::NotServing,
    };
    Ok(overviews.iter().map(outcome).max().unwrap_or(Outcome::Done))
}

/// On a terminal the screen is redrawn; elsewhere each change is printed.
fn watch(options: &Options, clusters: &mut [Cluster]) -> Result<Outcome> {
    let (screen, mut shown) = (Term::stdout(), Vec::new());
    let redraws = screen.is_term() && !options.is_structured();
    loop {
        let refreshed = clusters.iter_mut().try_for_each(Cluster::refresh);
        let overviews = gather(clusters);
        let lasting: Vec<Overview> = overviews
            .iter()
            .map(Overview::without_round_trips)
            .collect();
        if redraws {
            screen.clear_screen()?;
        }
        if redraws || lasting != shown {
            print(options, &overviews)?;
            if let Err(error) = refreshed {
                terminal::warn(&format!(
                    "the PbxCluster is shown as it was last read: {error:#}"
                ));
            }
        }
        shown = lasting;
        sleep(INTERVAL);
    }
}

fn print(options: &Options, overviews: &[Overview]) -> Result<()> {
    match overviews {
        [overview] if !options.kubectl.all_namespaces => options.print(overview, || {
            text::screen(overview, options.is_wide(), Timestamp::now())
        }),
        _ => options.print(&serde_json::json!({"items": overviews}), || {
            text::list(overviews, Timestamp::now())
        }),
    }
}

/// Of several clusters only the operator's status is read: a fleet would need a connection to each pod.
fn gather(clusters: &[Cluster]) -> Vec<Overview> {
    let overview = |cluster: &Cluster| {
        let statuses = if clusters.len() == 1 {
            statuses_to_judge(cluster)
        } else {
            Vec::new()
        };
        let forecast = active_of(&statuses)
            .and_then(|active| Move::default().forecast(cluster, &active.report.node).ok());
        let calls = forecast
            .as_ref()
            .map(|forecast| forecast.calls.iter().map(|group| group.count).sum());
        Overview {
            calls,
            phones: forecast.as_ref().and_then(|it| it.phones),
            trunks: forecast.and_then(|it| it.trunks),
            ..judge(cluster, &statuses)
        }
    };
    clusters.iter().map(overview).collect()
}

/// The nodes' statuses. Meanwhile the operator's Lease is read, which [`judge`] then finds.
pub fn statuses_to_judge(cluster: &Cluster) -> Vec<(String, Result<Status>)> {
    let Cluster::Kubernetes(resource) = cluster else {
        return cluster.statuses();
    };
    both(
        || cluster.statuses(),
        || operator::liveness(resource, false),
    )
    .0
}

/// What is known of the cluster, for `status` and `check` alike. Calls are not counted.
pub fn judge(cluster: &Cluster, statuses: &Statuses) -> Overview {
    let resource = match cluster {
        Cluster::Kubernetes(resource) => Some(resource),
        Cluster::Servers(_) => None,
    };
    let is_only_source = reached(statuses).next().is_none();
    let operator = resource.map(|resource| operator::liveness(resource, is_only_source));
    // The waits for the nodes and the operator take seconds, in which a new operator may have corrected the status.
    let trusted =
        resource.filter(|_| is_only_source && operator == Some(operator::Liveness::Running));
    let (operator, latest) = match trusted.map(|resource| resource.latest()).transpose() {
        Ok(latest) => (operator, latest),
        Err(error) => {
            let why = format!("the status cannot be read again: {error:#}");
            (Some(operator::Liveness::Unknown(why)), None)
        }
    };
    let latest = latest.as_ref().map(|(object, status)| (object, status));
    let mut overview = Overview::of(&Facts {
        cluster: cluster.name(),
        nodes: &cluster.nodes(),
        statuses,
        resource: latest.or(resource.map(|resource| (&resource.object, &resource.status))),
        operator,
        program: Program::running().name(),
    });
    if let Some(problem) = resource.and_then(|resource| resource.missing_token()) {
        overview.add_problem(problem);
    }
    overview
}
