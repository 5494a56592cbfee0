//! Where logs come from: a container's from the API server, a unit's by journalctl, which runs on another server by ssh.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use kube::api::LogParams;

use super::line::Line;
use crate::cluster::Cluster;
use crate::cluster::server::Server;
use crate::cluster::supervisor::Supervisor;
use crate::parallel::{at_once, both};
use crate::terminal;

/// Of each log the newest are kept, since all must be in memory to be merged.
const MAX_LINES: usize = 100_000;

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

    fn journalctl(self, server: &Server, since: Timestamp) -> Result<Command> {
        let unit = format!("--unit=pbx-ha-{}.service", self.part.name());
        let since = format!("--since=@{}", since.as_second());
        let format = [
            "--output=json",
            "--output-fields=MESSAGE",
            "--all",
            "--no-pager",
        ];
        let words = [&["journalctl", &unit, &since][..], &format].concat();
        server.command_on(self.node, &words, false)
    }

    fn container(self, after: Timestamp) -> LogParams {
        LogParams {
            container: Some(self.part.name().into()),
            ..since(after)
        }
    }

    /// Oldest first; with the lines of a container's run before its last restart.
    pub fn read(self, cluster: &Cluster, window: Window) -> Result<Vec<Line>> {
        let api = match cluster {
            Cluster::Servers(server) => return self.read_journal(server, window),
            Cluster::Kubernetes(resource) => &resource.api,
        };
        let run = |previous| {
            let options = LogParams {
                previous,
                ..self.container(window.since)
            };
            let log = api.log(self.node, options)?;
            anyhow::Ok(read_lines(log, self.node, self.part.name(), window))
        };
        // Most containers have no earlier run; for one that waits for its restart, both are the same.
        let (current, earlier) = both(|| run(false), || run(true));
        let (current, mut lines) = (current?, earlier.unwrap_or_default());
        lines.retain(|line| current.first().is_none_or(|first| line.time < first.time));
        lines.extend(current);
        Ok(lines)
    }

    fn read_journal(self, server: &Server, window: Window) -> Result<Vec<Line>> {
        let mut command = self.journalctl(server, window.since)?;
        let program = command.get_program().to_string_lossy().into_owned();
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child = child.with_context(|| format!("cannot start {program}"))?;
        let printed = BufReader::new(child.stdout.take().expect("it is piped"));
        let lines = read_lines(printed, self.node, self.part.name(), window);
        let output = child
            .wait_with_output()
            .with_context(|| format!("wait for {program}"))?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let last = errors.trim().lines().last();
        ensure!(
            output.status.success(),
            "{}",
            last.unwrap_or("journalctl failed")
        );
        // journalctl succeeds when it may not read the journal, or finds none.
        let is_refused = lines.is_empty() && errors.contains("journal");
        ensure!(
            !is_refused,
            "journalctl shows nothing, and says: {}",
            errors.split_whitespace().collect::<Vec<_>>().join(" ")
        );
        Ok(lines)
    }

    /// Passes each line on as it is logged, until the log ends.
    pub fn follow(
        self,
        cluster: &Cluster,
        since: Timestamp,
        on_line: impl FnMut(String),
    ) -> Result<()> {
        match cluster {
            Cluster::Kubernetes(resource) => {
                let options = LogParams {
                    follow: true,
                    ..self.container(since)
                };
                text_lines(resource.api.log(self.node, options)?).for_each(on_line);
            }
            Cluster::Servers(server) => {
                let mut command = self.journalctl(server, since)?;
                let (_supervisor, output) = Supervisor::spawn(command.arg("--follow"))?;
                text_lines(output).for_each(on_line);
            }
        }
        Ok(())
    }
}

/// Kubernetes takes whole seconds.
pub fn since(time: Timestamp) -> LogParams {
    LogParams {
        since_time: Timestamp::from_second(time.as_second()).ok(),
        ..LogParams::default()
    }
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
    log: impl BufRead,
    node: &str,
    source: &'static str,
    window: Window,
) -> Vec<Line> {
    let (mut lines, mut is_cut) = (VecDeque::new(), false);
    let is_wanted = |line: &Line| {
        line.time >= window.since && window.until.is_none_or(|until| line.time <= until)
    };
    for line in text_lines(log)
        .filter_map(|printed| Line::parse(node, source, &printed))
        .filter(is_wanted)
    {
        if lines.len() == MAX_LINES {
            is_cut = lines.pop_front().is_some();
        }
        lines.push_back(line);
    }
    if is_cut {
        terminal::warn(&format!(
            "only the newest {MAX_LINES} lines of {source} on {node} are taken: choose a shorter time"
        ));
    }
    lines.into()
}

/// Asterisk logs callers' bytes, which need not be UTF-8.
fn text_lines(reader: impl BufRead) -> impl Iterator<Item = String> {
    reader
        .split(b'\n')
        .map_while(Result::ok)
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}
