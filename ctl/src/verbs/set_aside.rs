//! `set-aside`: where each node keeps data that did not count, as the nodes report it: keys, messages, files, call files, edits and dumps of a database.

use anyhow::Result;
use serde::Serialize;

use pbx_crds::Reason;

use super::history::unreachable;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::{Outcome, terminal};

#[derive(Serialize)]
struct Place<'a> {
    node: &'a str,
    /// The kind of data.
    data: &'a str,
    /// Names the path and the remedy.
    message: &'a str,
}

pub fn run(options: &Options) -> Result<Outcome> {
    let mut statuses = Cluster::one(options, None)?.statuses();
    if statuses.iter().all(|(_, status)| status.is_err())
        && let Some((_, Err(error))) = statuses.pop()
    {
        return Err(error);
    }
    let mut places = Vec::new();
    for (node, status) in &statuses {
        let problems = status.iter().flat_map(|it| &it.report.data_problems);
        let kept = problems.filter(|it| it.reason == Reason::DataKeptAside);
        places.extend(kept.map(|it| Place {
            node,
            data: &it.name,
            message: &it.message,
        }));
    }
    let unknown: Vec<_> = unreachable(&statuses).collect();
    for (node, error) in &unknown {
        terminal::warn(&format!("what {node} has set aside is left out: {error}"));
    }
    options.print(&serde_json::json!({"items": places}), || {
        let row = |it: &Place| [it.node, it.data, it.message].map(terminal::plain).into();
        match places.iter().map(row).collect::<Vec<_>>() {
            rows if !rows.is_empty() => terminal::table(&["NODE", "DATA", "WHERE"], &rows),
            _ if unknown.is_empty() => "Nothing is set aside.".into(),
            _ => "The other nodes have set nothing aside.".into(),
        }
    })?;
    Ok(if unknown.is_empty() {
        Outcome::Done
    } else {
        Outcome::Problem
    })
}
