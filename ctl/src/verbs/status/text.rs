//! Lays an [`Overview`] out for a terminal. Pure, but for the time zone.

use std::fmt::Write as _;

use console::style;
use jiff::Timestamp;
use pbx_crds::Reason;
use pbx_crds::copies::{CopyLevel, names_at};
use pbx_crds::report::VOTER;
use pbx_crds::status::{FailoverRecord, LinkState, NodeState};

use super::overview::{Node, Overview, State};
use crate::terminal::{age, counted, local_time, plain, table};
use crate::verbs::history::cause_in_words;

const NONE: &str = "-";

/// One cluster.
pub fn screen(overview: &Overview, is_wide: bool, now: Timestamp) -> String {
    let mut text = format!(
        "{}: {}",
        style(plain(&overview.cluster)).bold(),
        state(overview)
    );
    if let Some(active) = &overview.active {
        let calls = overview
            .calls
            .map(|calls| format!(", with {}", counted(calls.into(), "call")));
        let _ = write!(
            text,
            ". {} is active{}",
            plain(active),
            calls.unwrap_or_default()
        );
    }
    text.push_str(".\n");
    if let Some(phones) = overview.phones {
        let _ = writeln!(text, "Phones: {phones} registered.");
    }
    if let Some(trunks) = overview.trunks {
        let counts = [
            (trunks.registered, "registered"),
            (trunks.unregistered, "not registered"),
            (trunks.unreachable, "unreachable"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let counts: Vec<_> = counts
            .map(|(count, what)| format!("{count} {what}"))
            .collect();
        let _ = writeln!(text, "Trunks: {}.", counts.join(", "));
    }
    if let Some(switchover) = &overview.switchover {
        let _ = writeln!(
            text,
            "A switchover ({}) is under way: {}{}.",
            switchover.strategy.as_str(),
            plain(&switchover.message),
            switchover
                .calls_left
                .map_or_default(|calls| format!(" ({} left)", counted(calls.into(), "call")))
        );
    }
    if let Some(backups) = &overview.backups {
        let _ = match &backups.last_good_at {
            Some(time) => writeln!(
                text,
                "Last backup: {} ({} ago){}{}.",
                local_time(time.0),
                age(time.0, now),
                if backups.left_out.is_empty() {
                    ""
                } else {
                    ", without "
                },
                plain(&backups.left_out.join(", "))
            ),
            None => writeln!(text, "Last backup: none is known."),
        };
    }
    for note in &overview.notes {
        let _ = writeln!(text, "{}", plain(note));
    }
    let heading = [
        "NODE", "STATE", "DETAIL", "SINCE", "HEALTH", "DATA", "LINKS", "ASTERISK", "CONFIG",
        "MACHINE",
    ];
    let rows: Vec<_> = overview.nodes.iter().map(|node| row(node, now)).collect();
    let _ = write!(
        text,
        "\n{}",
        table(&heading[..if is_wide { 10 } else { 7 }], &rows)
    );
    if !overview.last_moves.is_empty() {
        let _ = writeln!(text, "\n{}", style("Last moves").bold());
    }
    for record in &overview.last_moves {
        let _ = writeln!(text, "  {}", plain(&describe_move(record)));
    }
    if !overview.problems.is_empty() {
        let _ = writeln!(
            text,
            "\n{} (docs/reference/reasons.md has more on each)",
            style("Problems").bold()
        );
    }
    for problem in &overview.problems {
        let _ = writeln!(
            text,
            "  {}: {}",
            style(plain(problem.reason.as_str())).yellow(),
            plain(&problem.message)
        );
    }
    text
}

/// Several clusters, a line each.
pub fn list(overviews: &[Overview], now: Timestamp) -> String {
    let row = |overview: &Overview| {
        let ready = overview.nodes.iter().filter(|node| node.ready).count();
        let moved = overview
            .last_moves
            .first()
            .map(|record| format!("{} ago ({})", age(record.time.0, now), record.cause));
        let problem = overview
            .problems
            .first()
            .map(|problem| plain(problem.reason.as_str()));
        let cells = [
            overview.namespace.clone(),
            Some(overview.cluster.clone()),
            Some(state(overview)),
            overview.active.as_deref().map(plain),
            Some(format!("{ready}/{}", overview.nodes.len())),
            moved,
            problem,
        ];
        cells
            .map(|cell| cell.unwrap_or_else(|| NONE.into()))
            .to_vec()
    };
    table(
        &[
            "NAMESPACE",
            "NAME",
            "STATE",
            "ACTIVE",
            "NODES READY",
            "LAST MOVE",
            "PROBLEM",
        ],
        &overviews.iter().map(row).collect::<Vec<_>>(),
    )
}

fn state(overview: &Overview) -> String {
    let styled = match overview.state {
        _ if overview
            .problems
            .iter()
            .any(|it| it.reason == Reason::Hibernated) =>
        {
            style("hibernated").yellow()
        }
        State::Healthy => style("healthy").green(),
        State::Degraded => style("needs attention").yellow(),
        State::NotServing => style("NOT SERVING").red().bold(),
        State::Unknown => style("unknown").red().bold(),
    };
    styled.to_string()
}

fn row(node: &Node, now: Timestamp) -> Vec<String> {
    let state = style(node.state.map_or("unknown", NodeState::as_str));
    let state = match node.state {
        Some(NodeState::Active) if node.ready => state.green().bold(),
        Some(NodeState::Standby) if node.ready => state,
        Some(NodeState::Active | NodeState::Standby) => state.yellow(),
        Some(NodeState::Dead) | None => state.red(),
    };
    let cells = [
        Some(node.detail.clone()),
        node.since.map(|since| age(since, now)),
        node.health
            .as_ref()
            .filter(|_| node.detail != VOTER)
            .map(|health| health.level.as_str().to_owned()),
        data(node),
        links(node),
        node.asterisk
            .as_ref()
            .and_then(|asterisk| asterisk.version.clone()),
        node.config_hash.clone(),
        node.machine.clone(),
    ];
    let cells = cells
        .into_iter()
        .map(|cell| plain(cell.as_deref().unwrap_or(NONE)));
    [plain(&node.name), state.to_string()]
        .into_iter()
        .chain(cells)
        .collect()
}

fn data(node: &Node) -> Option<String> {
    let at =
        |level, word: &str| names_at(&node.copies, level).map(|names| format!("{word}: {names}"));
    let is_current = node
        .copies
        .iter()
        .any(|copy| copy.level == CopyLevel::Current);
    let own = (node.state == Some(NodeState::Active)).then(|| "source".to_owned());
    own.or(at(CopyLevel::Behind, "behind"))
        .or(at(CopyLevel::CatchingUp, "copying"))
        .or(is_current.then(|| "current".into()))
}

fn links(node: &Node) -> Option<String> {
    let up = node.links.iter().filter(|link| link.state == LinkState::Up);
    let times = node
        .link_times
        .iter()
        .filter(|time| up.clone().any(|link| link.name == time.name));
    let slowest = times
        .map(|time| time.round_trip_ms)
        .reduce(f64::max)
        .map(|milliseconds| format!(", {milliseconds:.1} ms"));
    (!node.links.is_empty()).then(|| {
        format!(
            "{}/{} up{}",
            up.count(),
            node.links.len(),
            slowest.unwrap_or_default()
        )
    })
}

fn describe_move(record: &FailoverRecord) -> String {
    let from = record.from.as_ref().map(|from| format!("{from} to "));
    let mut text = format!(
        "{}   {}{}: {}",
        local_time(record.time.0),
        from.unwrap_or_default(),
        record.to,
        cause_in_words(record)
    );
    if let Some(before @ 1..) = record.calls_before {
        let _ = write!(
            text,
            ", {} of {} went on",
            record.calls_recovered.unwrap_or(0),
            counted(before.into(), "call")
        );
    }
    if let Some(unknown @ 1..) = record.call_outcomes.as_ref().map(|it| it.unknown) {
        let _ = write!(text, ", {unknown} unknown");
    }
    text
}
