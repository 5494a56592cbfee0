//! The events that `/v1/events?details=true` adds, for the web page; `page/api.d.ts` describes them to its scripts.
//!
//! `overview` has the nodes' reports and the history, at once and at every change. `sample` has the figures that change all the time, once a
//! second; by its absence a browser, which does not see the stream's comments, knows that its data is old. A client that does not ask costs nothing here.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::sse::Event;
use futures::Stream;
use futures::stream::unfold;
use jiff::Timestamp;
use pbx_api::View;
use pbx_crds::reason::Severity;
use pbx_crds::report::{Problem, Report};
use pbx_crds::status::{ClusterCounts, FailoverRecord, LinkState, NodeState};
use pbx_crds::{Reason, advice};
use pbx_support::watch::LatestAndUpdate as _;
use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval};

use super::HttpState;
use super::access::Reader;
use super::events::{sse_event, state_of};
use super::status::{LinkTime, link_times, stuck_for};
use crate::metrics::Metrics;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Overview<'a> {
    cluster: &'a str,
    /// What the user types to reach this cluster.
    command: &'a str,
    reporter: &'a str,
    version: &'static str,
    nodes: Vec<Node<'a>>,
    history: Vec<FailoverRecord>,
    counts: ClusterCounts,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Node<'a> {
    name: &'a str,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<std::net::IpAddr>,
    /// None of a dead node: its last report may say that it serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<Cow<'a, Report>>,
    /// The reporter gets its heartbeats.
    is_heard: bool,
    /// It is a standby that could take over.
    ready: bool,
    problems: Vec<ShownProblem>,
}

#[derive(Serialize)]
struct ShownProblem {
    /// Phones get no answer, or the node is dead.
    grave: bool,
    #[serde(flatten)]
    problem: Problem,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Sample {
    time: Timestamp,
    paused: bool,
    /// Items of each kind of data on this node.
    items: BTreeMap<&'static str, i64>,
    link_times: Vec<LinkTime>,
}

/// An overview first, then a sample.
pub fn details(shared: &HttpState, reader: Reader) -> impl Stream<Item = Event> + use<> {
    let mut view = shared.api.view.clone();
    view.mark_changed();
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let sources = (view, ticks, shared.metrics.clone(), shared.command.clone());
    unfold(
        sources,
        move |(mut view, mut ticks, metrics, command)| async move {
            let event = loop {
                tokio::select! {
                    biased;
                    changed = view.changed() => {
                        changed.ok()?;
                        let current = view.latest_and_update();
                        break sse_event("overview", &overview(&current, reader, &command));
                    }
                    // The view of a stuck core is old, and must not pass for live.
                    _ = ticks.tick() => if stuck_for(&metrics).is_none() {
                        break sse_event("sample", &sample(&metrics));
                    },
                }
            };
            Some((event, (view, ticks, metrics, command)))
        },
    )
}

/// A new pod that waits for its seat is heard, but does not count as up.
fn is_heard(view: &View, at: usize) -> bool {
    view.nodes[at].is_up || view.own_report().hears(&view.nodes[at].name) == Some(true)
}

fn node<'a>(view: &'a View, at: usize, reader: Reader, command: &str) -> Node<'a> {
    let (node, is_heard) = (&view.nodes[at], is_heard(view, at));
    // A report that claims more than the heartbeats do is that of the seat's former pod.
    let is_current = |report: &&Report| node.is_up || (is_heard && !report.is_in_service());
    let report = node
        .report
        .as_deref()
        .filter(is_current)
        .map(|it| reader.view(it));
    let state = match &report {
        Some(report) if !node.is_up => report.state().as_str(),
        _ => state_of(view, at),
    };
    // Heartbeats tell that sooner, and also while its reports do not arrive.
    let mut peers = view.own_report().peers.iter().flatten();
    let heard_ready = peers.find(|it| it.name == node.name).map(|it| it.ready);
    let reported_ready = report.as_ref().map(|it| it.ready && !it.fenced);
    let problems = match &report {
        Some(report) => problems_of(view, report, command),
        None if is_heard => vec![advice::no_report(&node.name, &view.own().name)],
        None => vec![advice::no_answer(&node.name, advice::SILENT, command)],
    };
    let shown = |problem: Problem| ShownProblem {
        grave: state == NodeState::Dead.as_str()
            || (view.active == Some(at) && problem.reason.row().severity == Severity::Outage),
        problem,
    };
    Node {
        name: &node.name,
        state,
        address: node.address,
        ready: state == NodeState::Standby.as_str()
            && heard_ready != Some(false)
            && reported_ready.or(heard_ready) == Some(true),
        problems: problems.into_iter().map(shown).collect(),
        report,
        is_heard,
    }
}

fn problems_of(view: &View, report: &Report, command: &str) -> Vec<Problem> {
    let (name, mut problems) = (&report.node, report.problems.clone());
    problems.retain(|it| it.reason != Reason::Fenced);
    problems.extend(report.backups.iter().flat_map(|it| it.problems.clone()));
    if report.is_in_service() {
        problems.extend(
            report
                .known_health()
                .and_then(|it| advice::unhealthy(name, it)),
        );
    } else if report.fenced || !problems.iter().any(|it| it.reason.is_fault()) {
        problems.push(advice::not_in_service(name, report.shown_detail(), command));
    }
    let is_there = |peer: &str| {
        (0..view.nodes.len()).any(|at| view.nodes[at].name == peer && is_heard(view, at))
    };
    let down = report
        .links
        .iter()
        .filter(|it| it.state == LinkState::Down && is_there(it.peer()));
    problems.extend(down.map(|link| advice::link_down(name, &link.name)));
    problems
}

fn overview<'a>(view: &'a View, reader: Reader, command: &'a str) -> Overview<'a> {
    let nodes = (0..view.nodes.len()).map(|at| node(view, at, reader, command));
    let ledger = &reader.view(view.own_report()).ledger;
    Overview {
        cluster: &view.cluster,
        command,
        reporter: &view.own().name,
        version: env!("CARGO_PKG_VERSION"),
        nodes: nodes.collect(),
        history: ledger.history(),
        counts: ledger.cluster_counts(),
    }
}

fn sample(metrics: &Metrics) -> Sample {
    Sample {
        time: Timestamp::now(),
        paused: metrics.paused.get() == 1,
        items: metrics.replication.counts().into(),
        link_times: link_times(metrics),
    }
}
