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
use pbx_crds::report::Report;
use pbx_crds::status::{ClusterCounts, FailoverRecord};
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
    let sources = (view, ticks, shared.metrics.clone());
    unfold(sources, move |(mut view, mut ticks, metrics)| async move {
        let event = loop {
            tokio::select! {
                biased;
                changed = view.changed() => {
                    changed.ok()?;
                    let current = view.latest_and_update();
                    break sse_event("overview", &overview(&current, reader));
                }
                // The view of a stuck core is old, and must not pass for live.
                _ = ticks.tick() => if stuck_for(&metrics).is_none() {
                    break sse_event("sample", &sample(&metrics));
                },
            }
        };
        Some((event, (view, ticks, metrics)))
    })
}

fn overview(view: &View, reader: Reader) -> Overview<'_> {
    let nodes = view.nodes.iter().enumerate().map(|(at, node)| Node {
        name: &node.name,
        state: state_of(view, at),
        address: node.address,
        report: node
            .report
            .as_deref()
            .filter(|_| node.is_up)
            .map(|report| reader.view(report)),
    });
    let ledger = &reader.view(view.own_report()).ledger;
    Overview {
        cluster: &view.cluster,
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
