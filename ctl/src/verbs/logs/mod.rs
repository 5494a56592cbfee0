//! `logs [NODE]`: the logs of sidecars and Asterisks, merged by time. [`source`] fetches them, [`line`](mod@line) reads and shows one.

pub mod line;
pub mod source;

use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, Zoned};

use self::line::Line;
use self::source::{Source, Window};
use crate::cluster::Cluster;
use crate::options::{Format, Options};
use crate::{Outcome, terminal};

/// Lines that arrive within this time are put in order.
const MERGE_DELAY: Duration = Duration::from_millis(200);
const RECONNECT_DELAY: Duration = Duration::from_secs(2);
const QUEUE: usize = 10_000;

#[derive(Args)]
pub struct Arguments {
    /// Only this node [default: all]
    node: Option<String>,
    /// Go on with new lines, also of a pod that is replaced
    #[arg(short, long)]
    follow: bool,
    /// From this time on: 30m, 2d, 03:10, "2026-01-02 03:10" or 2026-01-02T03:10:00Z
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_time)]
    since: Timestamp,
    /// Up to this time
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "follow")]
    until: Option<Timestamp>,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let window = Window {
        since: arguments.since,
        until: arguments.until,
    };
    let since = terminal::local_time(window.since);
    ensure!(
        window.until.is_none_or(|until| until > window.since),
        "--until is not after --since, which is {since}: choose an earlier --since"
    );
    let cluster = Cluster::one(options, arguments.node.as_deref())?;
    if let Cluster::Kubernetes(resource) = &cluster {
        resource.ensure_awake()?;
    }
    let nodes = arguments
        .node
        .clone()
        .map_or_else(|| cluster.nodes(), |node| vec![node]);
    let sources = Source::all_of(&nodes);
    let (lines, missing) = source::merge(&cluster, &sources, window);
    if lines.is_empty() && missing.len() == nodes.len() && !arguments.follow {
        bail!("{}", missing.join("\n"));
    }
    print(&lines, options)?;
    for sentence in &missing {
        terminal::warn(sentence);
    }
    if arguments.follow {
        let last_of = |source: &Source<'_>| {
            let last = lines
                .iter()
                .rfind(|line| line.node == source.node && line.source == source.part.name());
            last.map_or(window.since, |line| line.time)
        };
        follow(
            &cluster,
            sources.iter().map(|source| (*source, last_of(source))),
            options,
        );
    }
    if lines.is_empty() {
        terminal::note(&format!(
            "Nothing was logged since {since}: --since goes further back."
        ));
    }
    Ok(if missing.is_empty() {
        Outcome::Done
    } else {
        Outcome::Problem
    })
}

fn print(lines: &[Line], options: &Options) -> Result<()> {
    let zone = TimeZone::system();
    for line in lines {
        terminal::print(&match options.output {
            Some(Format::Json) => serde_json::to_string(line)?,
            Some(Format::Yaml) => format!("---\n{}", serde_yaml::to_string(line)?.trim_end()),
            Some(Format::Wide) | None => line.text(&zone, true),
        });
    }
    Ok(())
}

/// Prints what each source logs after its time, until the program is ended.
fn follow<'a>(
    cluster: &Cluster,
    sources: impl Iterator<Item = (Source<'a>, Timestamp)>,
    options: &Options,
) {
    let (sender, received) = mpsc::sync_channel(QUEUE);
    thread::scope(|scope| {
        for (source, after) in sources {
            let sender = sender.clone();
            scope.spawn(move || follow_source(cluster, source, after, &sender));
        }
        while let Ok(first) = received.recv() {
            thread::sleep(MERGE_DELAY);
            let mut lines: Vec<Line> = std::iter::once(first)
                .chain(received.try_iter().take(QUEUE))
                .collect();
            lines.sort_by_key(|line| line.time);
            if let Err(error) = print(&lines, options) {
                terminal::warn(&format!("{error:#}"));
            }
        }
    });
}

fn follow_source(
    cluster: &Cluster,
    source: Source<'_>,
    mut after: Timestamp,
    sender: &SyncSender<Line>,
) {
    let mut is_interrupted = false;
    loop {
        let (resumed_after, mut said) = (after, "its log has ended".to_owned());
        let followed = source.follow(cluster, resumed_after, |printed| {
            match Line::parse(source.node, source.part.name(), &printed) {
                // The sources take whole seconds, and so repeat some lines.
                Some(line) if line.time <= resumed_after => {}
                Some(line) => {
                    (after, is_interrupted) = (line.time, false);
                    let _ = sender.send(line);
                }
                None => said = printed,
            }
        });
        if let Err(error) = followed {
            said = format!("{error:#}");
        }
        if !std::mem::replace(&mut is_interrupted, true) {
            terminal::warn(&format!(
                "waiting for {} on {}: {}",
                source.part.name(),
                source.node,
                said.trim()
            ));
        }
        thread::sleep(RECONNECT_DELAY);
    }
}

pub fn parse_time(text: &str) -> Result<Timestamp, String> {
    time_before(&Zoned::now(), text).ok_or_else(|| "write how long ago (30m, 2d), a local time (03:10, \"2026-01-02 03:10\"), or 2026-01-02T03:10:00Z".into())
}

/// A time of day is the last such time before `now`.
fn time_before(now: &Zoned, text: &str) -> Option<Timestamp> {
    if let Ok(time) = text.parse() {
        return Some(time);
    }
    let local = if let Ok(date_time) = text.parse::<DateTime>() {
        date_time.to_zoned(now.time_zone().clone())
    } else if text.contains(':') {
        let time: Time = format!("{}{text}", if text.find(':') == Some(1) { "0" } else { "" })
            .parse()
            .ok()?;
        let today = now.with().time(time).build().ok()?;
        if today > *now {
            today.yesterday()
        } else {
            Ok(today)
        }
    } else {
        now.checked_sub(text.parse::<Span>().ok()?.abs())
    };
    Some(local.ok()?.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_ago_local_or_absolute() {
        let now: Zoned = "2026-01-02T09:00:00+01:00[+01:00]".parse().unwrap();
        for (text, expected) in [
            ("90m", Some("2026-01-02T06:30:00Z")),
            ("1d", Some("2026-01-01T08:00:00Z")),
            ("3:10", Some("2026-01-02T02:10:00Z")),
            ("23:10:05", Some("2026-01-01T22:10:05Z")),
            ("2026-01-01 03:10", Some("2026-01-01T02:10:00Z")),
            ("2026-01-01T03:10:00Z", Some("2026-01-01T03:10:00Z")),
            ("12", None),
            ("last night", None),
        ] {
            assert_eq!(
                time_before(&now, text)
                    .map(|time| time.to_string())
                    .as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
