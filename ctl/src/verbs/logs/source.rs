//! Where logs come from: a container's by kubectl, a unit's by journalctl, which runs on another server by ssh.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;

use super::line::Line;
use crate::cluster::Cluster;
use crate::cluster::kubectl::last_message;
use crate::parallel::at_once;
use crate::terminal;

/// Of each log the newest are kept, since all must be in memory to be merged.
const MAX_LINES: usize = 100_000;
/// The API server waits much longer for a machine that is off.
pub const REQUEST_TIMEOUT: &str = "--request-timeout=15s";

/// The two logs of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Sidecar,
    Asterisk,
}

/// One log.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub node: &'a str,
    pub part: Part,
}

/// The time of which lines are wanted.
#[derive(Clone, Copy)]
pub struct Window {
    pub since: Timestamp,
    pub until: Option<Timestamp>,
}

impl Part {
    /// The container's name, and the end of the unit's.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sidecar => "sidecar",
            Self::Asterisk => "asterisk",
        }
    }
}

impl<'a> Source<'a> {
    pub fn all_of(nodes: &'a [String]) -> Vec<Self> {
        nodes
            .iter()
            .flat_map(|node| [Part::Sidecar, Part::Asterisk].map(|part| Self { node, part }))
            .collect()
    }

    /// Takes `--follow` as a further argument, for kubectl and journalctl alike.
    pub fn command(self, cluster: &Cluster, since: Timestamp) -> Result<Command> {
        let part = self.part.name();
        if let Cluster::Kubernetes(resource) = cluster {
            return Ok(resource.kubectl.command(&[
                "logs",
                self.node,
                "--container",
                part,
                "--timestamps",
                &since_flag(since),
            ]));
        }
        let (unit, since) = (
            format!("--unit=pbx-ha-{part}.service"),
            format!("--since=@{}", since.as_second()),
        );
        cluster.command_on(
            self.node,
            &[
                "journalctl",
                &unit,
                &since,
                "--output=json",
                "--output-fields=MESSAGE",
                "--all",
                "--no-pager",
            ],
            false,
        )
    }

    /// Oldest first; with the lines of a container's run before its last restart.
    pub fn read(self, cluster: &Cluster, window: Window) -> Result<Vec<Line>> {
        let run = |more: &[&str]| {
            read_lines(
                self.command(cluster, window.since)?.args(more),
                self.node,
                self.part.name(),
                window,
            )
        };
        if let Cluster::Servers(_) = cluster {
            return run(&[]);
        }
        // Most containers have no earlier run; for one that waits for its restart, both are the same.
        let current = run(&[REQUEST_TIMEOUT])?;
        let mut lines = run(&[REQUEST_TIMEOUT, "--previous"]).unwrap_or_default();
        lines.retain(|line| current.first().is_none_or(|first| line.time < first.time));
        lines.extend(current);
        Ok(lines)
    }
}

pub fn since_flag(since: Timestamp) -> String {
    format!("--since-time={}", since.strftime("%Y-%m-%dT%H:%M:%SZ"))
}

/// The lines of all sources by their time, and a sentence for each node of which some are missing.
pub fn merge(
    cluster: &Cluster,
    sources: &[Source<'_>],
    window: Window,
) -> (Vec<Line>, Vec<String>) {
    let (mut lines, mut missing) = (Vec::new(), Vec::new());
    let read = || at_once(sources, |source| source.read(cluster, window));
    let logs = match cluster {
        Cluster::Kubernetes(_) => terminal::with_progress("reading the logs", read),
        // A spinner would write over a question of ssh.
        Cluster::Servers(_) => read(),
    };
    let mut failed_node = None;
    for (source, log) in sources.iter().zip(logs) {
        match log {
            Ok(read) => lines.extend(read),
            Err(_) if failed_node == Some(source.node) => {}
            Err(error) => {
                failed_node = Some(source.node);
                missing.push(format!("logs of {} are missing: {error:#}", source.node));
            }
        }
    }
    lines.sort_by_key(|line| line.time);
    (lines, missing)
}

pub fn read_lines(
    command: &mut Command,
    node: &str,
    source: &'static str,
    window: Window,
) -> Result<Vec<Line>> {
    let program = command.get_program().to_string_lossy().into_owned();
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.with_context(|| format!("cannot start {program}"))?;
    let printed = text_lines(BufReader::new(child.stdout.take().expect("it is piped")));
    let (mut lines, mut is_cut) = (VecDeque::new(), false);
    let is_wanted = |line: &Line| {
        line.time >= window.since && window.until.is_none_or(|until| line.time <= until)
    };
    for line in printed
        .filter_map(|printed| Line::parse(node, source, &printed))
        .filter(is_wanted)
    {
        if lines.len() == MAX_LINES {
            is_cut = lines.pop_front().is_some();
        }
        lines.push_back(line);
    }
    let output = child
        .wait_with_output()
        .with_context(|| format!("wait for {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", last_message(&errors).trim());
    // journalctl succeeds when it may not read the journal, or finds none.
    let is_refused = lines.is_empty() && errors.contains("journal");
    ensure!(
        !is_refused,
        "journalctl shows nothing, and says: {}",
        errors.split_whitespace().collect::<Vec<_>>().join(" ")
    );
    if is_cut {
        terminal::warn(&format!(
            "only the newest {MAX_LINES} lines of {source} on {node} are taken: choose a shorter time"
        ));
    }
    Ok(lines.into())
}

/// Asterisk logs callers' bytes, which need not be UTF-8.
pub fn text_lines(reader: impl BufRead) -> impl Iterator<Item = String> {
    reader
        .split(b'\n')
        .map_while(Result::ok)
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}
