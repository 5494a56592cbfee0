//! `cargo xtask bench calls`: what two people who talk notice of the death of their Asterisk, and of a planned move.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use pbx_tests::measure::Goal;
use pbx_tests::recovery::{End, Recovery};

use super::measured::{Definition, Measured, count, figure};
use super::output::Output;

/// Name of the network namespaces; at most 8 bytes.
const HOSTS: &str = "calBench";
const FIGURES: [Definition; 18] = [
    figure(
        "calls.one.back_ms",
        "one call, `kill -9` of the active's Asterisk → both phones have agreed to go on through the new one",
        "ms",
        Goal::Median(30.0),
    ),
    figure(
        "calls.one.pause_ms",
        "… longest time in which either of them heard nothing; frames come every 20 ms",
        "ms",
        Goal::Median(60.0),
    ),
    figure(
        "calls.hundred.lost",
        "100 calls, the same: calls that did not go on",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.hundred.half_ms",
        "… until half of them went on",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.hundred.all_ms",
        "… until the last of them went on",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.planned.cut",
        "50 calls with sound, a planned move with the strategy Move: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.planned.pause_ms",
        "… longest time in which anybody heard nothing",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.planned.killed_ms",
        "… the same after `kill -9` of the active's Asterisk, under as many calls",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.planned.ratio",
        "… the one divided by the other",
        "",
        Goal::Median(1.0),
    ),
    figure(
        "calls.node_off.back_ms",
        "one call, the active's machine loses its power → both phones have agreed to go on; deadtime is 800 ms",
        "ms",
        Goal::Median(830.0),
    ),
    figure(
        "calls.twice.cut",
        "20 calls with sound, a second kill 250 ms after the first: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.cost.cpu",
        "50 new calls a second: the active sidecar's share of a core",
        "%",
        Goal::Median(3.0),
    ),
    figure(
        "calls.cost.dropped",
        "… datagrams dropped at its host, copies included",
        "datagrams",
        Goal::Max(0.0),
    ),
    figure(
        "calls.leak.cut",
        "24 kills in a row under 20 calls with sound: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.leak.channels",
        "… channels and known legs beyond the 40",
        "of them",
        Goal::Max(0.0),
    ),
    figure(
        "calls.leak.kib",
        "… growth of the three sidecars together over the last 18 kills",
        "KiB",
        Goal::Max(512.0),
    ),
    figure(
        "calls.thousand.lost",
        "1,000 calls without sound, `kill -9`: calls that did not go on",
        "calls",
        Goal::Max(1.0),
    ),
    figure(
        "calls.thousand.all_ms",
        "… until the last of them went on",
        "ms",
        Goal::None,
    ),
];

/// Command-line options.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// Single calls
    #[arg(long, default_value_t = 20)]
    runs: usize,
    /// Runs with a hundred calls
    #[arg(long, default_value_t = 5)]
    hundreds: usize,
    /// Planned moves, each beside a crash with as many calls
    #[arg(long, default_value_t = 5)]
    planned: usize,
    /// Runs with a thousand calls, with 24 kills in a row, of the cost, and (three times as many) with a power loss and with two kills
    #[arg(long, default_value_t = 1)]
    long: usize,
}

/// Measures, prints the table, and fails when a goal is missed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let mut recovery = Recovery::start(HOSTS)?;
    let mut measured = Measured::default();
    measured.repeat(&FIGURES, "calls.one.", arguments.runs, || {
        let one = recovery.one()?;
        Ok(vec![
            ("calls.one.back_ms", ms(one.back)),
            ("calls.one.pause_ms", ms(one.pause)),
        ])
    });
    measured.repeat(&FIGURES, "calls.hundred.", arguments.hundreds, || {
        let [lost, half, all] = many(&recovery, 100)?;
        Ok(vec![
            ("calls.hundred.lost", lost),
            ("calls.hundred.half_ms", half),
            ("calls.hundred.all_ms", all),
        ])
    });
    measured.repeat(&FIGURES, "calls.planned.", arguments.planned, || {
        let (killed, moved) = (recovery.crowd(End::Kill)?, recovery.crowd(End::Move)?);
        let (pause, beside) = (ms(moved.pause), ms(killed.pause));
        Ok(vec![
            ("calls.planned.cut", count(moved.cut)),
            ("calls.planned.pause_ms", pause),
            ("calls.planned.killed_ms", beside),
            ("calls.planned.ratio", pause / beside),
        ])
    });
    measured.repeat(&FIGURES, "calls.node_off.", 3 * arguments.long, || {
        Ok(vec![("calls.node_off.back_ms", ms(recovery.power_off()?))])
    });
    measured.repeat(&FIGURES, "calls.twice.", 3 * arguments.long, || {
        Ok(vec![("calls.twice.cut", count(recovery.twice()?))])
    });
    measured.repeat(&FIGURES, "calls.cost.", arguments.long, || {
        let (share, dropped) = recovery.cost()?;
        Ok(vec![
            ("calls.cost.cpu", share * 100.0),
            ("calls.cost.dropped", dropped),
        ])
    });
    measured.repeat(&FIGURES, "calls.leak.", arguments.long, || {
        let left = recovery.again_and_again()?;
        Ok(vec![
            ("calls.leak.cut", count(left.cut)),
            ("calls.leak.channels", left.strays),
            ("calls.leak.kib", left.grown_kib),
        ])
    });
    measured.repeat(&FIGURES, "calls.thousand.", arguments.long, || {
        let [lost, _, all] = many(&recovery, 1000)?;
        Ok(vec![
            ("calls.thousand.lost", lost),
            ("calls.thousand.all_ms", all),
        ])
    });
    arguments
        .output
        .publish("calls", &measured.figures(&FIGURES))
}

/// The calls that were lost, and the milliseconds until half and until all of the others went on.
fn many(recovery: &Recovery, calls: usize) -> Result<[f64; 3]> {
    let many = recovery.many(calls)?;
    let mut back = many.back;
    back.sort();
    let lost = calls - back.len().min(many.counted as usize);
    let [half, all] =
        [back.get(back.len() / 2), back.last()].map(|took| took.copied().map_or(f64::NAN, ms));
    Ok([count(lost), half, all])
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
