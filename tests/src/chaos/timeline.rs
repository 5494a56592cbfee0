//! A round as a picture in SVG: its troubles, who answered, when calls were refused, and what the status said. No IO.

use std::fmt::Write as _;
use std::ops::Range;

use super::history::{History, Outcome, length};
use crate::clock::Ms;

const LABELS: Ms = 230;
const WIDTH: Ms = 900;
const ROW: usize = 18;
/// Shorter pauses are those between two requests.
const VISIBLE_GAP: Ms = 350;

/// Its time, its colour, and its details.
type Bar = (Range<Ms>, &'static str, String);

pub(super) fn timeline(history: &History) -> String {
    let (span, rows) = (history.span(), rows(history));
    let x = |at: Ms| {
        LABELS + (at.clamp(span.start, span.end) - span.start) * WIDTH / length(&span).max(1)
    };
    let mut svg = format!(
        "<svg width={} height={}>",
        LABELS + WIDTH + 40,
        (rows.len() + 1) * ROW
    );
    for (number, (label, bars)) in rows.iter().enumerate() {
        let top = number * ROW;
        let _ = writeln!(svg, "<text y={}>{}</text>", top + 12, escape(label));
        for (time, colour, details) in bars {
            let (left, title) = (
                x(time.start),
                format!(
                    "{} to {} {}",
                    history.clock(time.start),
                    history.clock(time.end),
                    escape(details)
                ),
            );
            let _ = writeln!(
                svg,
                "<rect x={left} y={top} width={} height=14 fill={colour}><title>{title}</title></rect>",
                (x(time.end) - left).max(2)
            );
        }
    }
    let seconds = length(&span) / 1000;
    for second in (0..=seconds).step_by(seconds as usize / 15 + 1) {
        let _ = write!(
            svg,
            "<text x={} y={}>{second} s</text>",
            x(span.start + second * 1000),
            rows.len() * ROW + 12
        );
    }
    svg + "</svg>\n"
}

fn rows(history: &History) -> Vec<(String, Vec<Bar>)> {
    let events = history.events.iter();
    let mut rows: Vec<_> = events
        .map(|one| {
            (
                format!("{}, node {}", one.trouble.name, one.node),
                vec![(one.span.clone(), "black", String::new())],
            )
        })
        .collect();
    let mut answers: Vec<_> = history
        .answers
        .iter()
        .map(|(at, node)| (node, at.ms()))
        .collect();
    answers.sort();
    for of_node in answers.chunk_by(|one, next| one.0 == next.0) {
        let runs = of_node.chunk_by(|one, next| next.1 - one.1 < VISIBLE_GAP);
        rows.push((
            format!("{} answers", of_node[0].0),
            runs.map(|run| (run[0].1..run[run.len() - 1].1, "steelblue", String::new()))
                .collect(),
        ));
    }
    let refusals = |outcome: &Outcome| {
        outcome
            .gaps()
            .filter(|gap| length(gap) > VISIBLE_GAP)
            .map(|gap| (gap, "crimson", String::new()))
            .collect()
    };
    rows.push(("no new calls".into(), refusals(&history.cluster)));
    rows.push((
        "no new calls, plain Asterisk".into(),
        refusals(&history.control),
    ));
    let statuses = history.statuses.iter().map(|status| {
        let colour = match &*status.state {
            _ if status.says_healthy() => "seagreen",
            "Degraded" => "orange",
            "NotServing" => "crimson",
            _ => "gray",
        };
        (status.asked..status.answered, colour, status.text())
    });
    rows.push(("status".into(), statuses.collect()));
    rows
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
