//! `cargo xtask bench ami`: compares the AMI hub with Asterisk's own manager in alternating runs on a real Asterisk.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use pbx_tests::ami::fanout::{self, Load};
use pbx_tests::ami::{AmiEndpoint, AmiHubFixture, DIRECT, HUB, abuse, crash, ping};
use pbx_tests::measure::{Figure, Goal, median};

use super::measured::chosen;
use super::output::Output;

const CLIENTS: usize = 30;
const PINGS: usize = 5_000;
/// Pings per client in `ami.oneByOne`.
const PINGS_PER_CLIENT: usize = 2_000;
const NAMES: [&str; 7] = [
    "ami.ping",
    "ami.latency_us",
    "ami.oneByOne",
    "ami.fanout",
    "ami.stalled",
    "ami.abuse",
    "ami.crash_safe",
];

/// Command-line options of the benchmark.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// This figure only, such as ami.ping; may be repeated
    #[arg(long)]
    only: Vec<String>,
    /// Runs of each figure
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Seconds of each run of ami.ping and ami.fanout
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Seconds of ami.abuse
    #[arg(long, default_value_t = 90)]
    abuse_seconds: u64,
}

/// Measures, prints the table, and fails when a goal is missed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let names = chosen(&NAMES, &arguments.only, |name| name)?;
    let mut stand = AmiHubFixture::start("amibench")?;
    let mut figures = Vec::new();
    for name in names {
        eprintln!("==> {name}");
        let measured = match *name {
            "ami.ping" => pings(&stand, arguments),
            "ami.latency_us" => latency(&stand, arguments),
            "ami.oneByOne" => sequential_pings(&stand, arguments),
            "ami.fanout" => fan_out(&stand, arguments),
            "ami.stalled" => stalled(&stand, arguments),
            "ami.abuse" => abused(&stand, arguments),
            _ => crashed(&mut stand),
        };
        figures.extend(measured.with_context(|| (*name).to_owned())?);
    }
    arguments.output.publish("ami", &figures)
}

fn figure(name: &str, what: &str, unit: &str, goal: Goal, values: &[f64]) -> Figure {
    Figure::new(name, what, unit, goal, values, &[])
}

/// Appends one run's values to the series of each table row.
fn note<const ROWS: usize>(values: &mut [Vec<f64>], run: [f64; ROWS]) {
    values
        .iter_mut()
        .zip(run)
        .for_each(|(all, one)| all.push(one));
}

/// Builds figures from table rows (name, description, unit, goal) and their values.
fn figures_of<const ROWS: usize>(
    rows: [(&str, &str, &str, Goal); ROWS],
    values: &[Vec<f64>],
) -> Vec<Figure> {
    let rows = rows.into_iter().zip(values);
    rows.map(|((name, what, unit, goal), values)| figure(name, what, unit, goal, values))
        .collect()
}

/// Throughput of plain pings, which the hub coalesces when they queue back to back, and of pings with an extra header, which it
/// forwards like any other action. Runs alternate between the hub and Asterisk's own manager.
fn pings(stand: &AmiHubFixture, arguments: &Arguments) -> Result<Vec<Figure>> {
    let time = Duration::from_secs(arguments.seconds);
    let mut values = [const { Vec::new() }; 6];
    for _ in 0..arguments.runs {
        for (headers, values) in [&[], ping::FORCE_FORWARD]
            .into_iter()
            .zip(values.chunks_mut(3))
        {
            let own = ping::rate(stand, DIRECT, headers, CLIENTS, time).context("directly")?;
            let through =
                ping::rate(stand, HUB, headers, CLIENTS, time).context("through the hub")?;
            eprintln!("    direct {own:.0}/s, through the hub {through:.0}/s");
            let row = [through, own, through / own];
            note(values, row);
        }
    }
    let (rate, share) = (Goal::AtLeast(100_000.0), Goal::AtLeast(0.8));
    let direct = "… of Asterisk's own manager, in turns with it";
    let ratio = "… the hub's share of it";
    let rows = [
        (
            "ami.ping",
            "Pings through the hub, 30 clients pipelined",
            "1/s",
            rate,
        ),
        ("ami.ping.direct", direct, "1/s", Goal::None),
        ("ami.ping.ratio", ratio, "", share),
        (
            "ami.ping.alone",
            "… pings of one header more, which share no answer: any other action",
            "1/s",
            Goal::None,
        ),
        ("ami.ping.alone.direct", direct, "1/s", Goal::None),
        ("ami.ping.alone.ratio", ratio, "", Goal::None),
    ];
    Ok(figures_of(rows, &values))
}

fn latency(stand: &AmiHubFixture, arguments: &Arguments) -> Result<Vec<Figure>> {
    let median = |endpoint: AmiEndpoint| median(&ping::times_us(stand, endpoint, PINGS)?);
    let (mut added, mut direct) = (Vec::new(), Vec::new());
    for _ in 0..arguments.runs {
        let own = median(DIRECT)?;
        added.push(median(HUB)? - own);
        direct.push(own);
    }
    Ok(vec![
        figure(
            "ami.latency_us",
            "Ping of one client, one after the other: what the hub adds to the median",
            "µs",
            Goal::Median(100.0),
            &added,
        ),
        figure(
            "ami.latency_us.direct",
            "… median of Asterisk's own manager",
            "µs",
            Goal::None,
            &direct,
        ),
    ])
}

/// Latency with many clients that each wait for a response before the next request, as most programs do. Covers both plain pings
/// and pings that cannot be coalesced.
fn sequential_pings(stand: &AmiHubFixture, arguments: &Arguments) -> Result<Vec<Figure>> {
    let mut values = [const { Vec::new() }; 6];
    for _ in 0..arguments.runs {
        for (headers, values) in [&[], ping::FORCE_FORWARD]
            .into_iter()
            .zip(values.chunks_mut(3))
        {
            let time_ms = |endpoint: AmiEndpoint| -> Result<f64> {
                let times =
                    ping::times_of_many_us(stand, endpoint, headers, CLIENTS, PINGS_PER_CLIENT)?;
                Ok(median(&times)? / 1e3)
            };
            let (own, through) = (time_ms(DIRECT)?, time_ms(HUB)?);
            eprintln!("    direct {own:.3} ms, through the hub {through:.3} ms");
            note(values, [through / own, through, own]);
        }
    }
    let (hub, direct) = (
        "… through the hub",
        "… of Asterisk's own manager, in turns with it",
    );
    let rows = [
        (
            "ami.oneByOne",
            "30 clients, each with one Ping after the other: the median time of one, times that of Asterisk's own manager",
            "×",
            Goal::Median(1.2),
        ),
        ("ami.oneByOne.hub", hub, "ms", Goal::None),
        ("ami.oneByOne.direct", direct, "ms", Goal::None),
        (
            "ami.oneByOne.alone",
            "… pings of one header more, which share no answer: any other action",
            "×",
            Goal::None,
        ),
        ("ami.oneByOne.alone.hub", hub, "ms", Goal::None),
        ("ami.oneByOne.alone.direct", direct, "ms", Goal::None),
    ];
    Ok(figures_of(rows, &values))
}

fn fan_out(stand: &AmiHubFixture, arguments: &Arguments) -> Result<Vec<Figure>> {
    let load = Load {
        endpoint: HUB,
        readers: CLIENTS,
        stalled: 0,
        trickling: 0,
        rate: 10_000,
        size: 150,
        time: Duration::from_secs(arguments.seconds),
    };
    let mut values = [const { Vec::new() }; 5];
    for _ in 0..arguments.runs {
        let own = fanout::measure(
            stand,
            Load {
                endpoint: DIRECT,
                ..load
            },
        )?;
        let seen = fanout::measure(stand, load)?;
        eprintln!(
            "    {:.0} events/s to {CLIENTS}: {} lost, p99 {:.0} µs (direct {:.0}/s, {:.0} µs), {:.0} % of a core",
            seen.rate,
            seen.lost,
            seen.p99_us(),
            own.rate,
            own.p99_us(),
            seen.hub_cpu_percent
        );
        let row = [
            seen.p99_us() / 1e3,
            own.p99_us() / 1e3,
            count(seen.lost),
            seen.hub_cpu_percent,
            seen.rate,
        ];
        note(&mut values, row);
    }
    let whole = "30 clients, 10,000 events/s: from raising to arrival, p99";
    let own = "… by Asterisk's own manager, in turns with it";
    let rows = [
        ("ami.fanout", whole, "ms", Goal::Median(5.0)),
        ("ami.fanout.direct", own, "ms", Goal::None),
        ("ami.fanout.lost", "… events lost", "events", Goal::Max(0.0)),
        (
            "ami.fanout.cpu",
            "… the hub's share of a core",
            "%",
            Goal::Median(50.0),
        ),
        ("ami.fanout.rate", "… events raised", "1/s", Goal::None),
    ];
    Ok(figures_of(rows, &values))
}

fn stalled(stand: &AmiHubFixture, arguments: &Arguments) -> Result<Vec<Figure>> {
    let calm = Load {
        endpoint: HUB,
        readers: CLIENTS - 2,
        stalled: 0,
        trickling: 0,
        rate: 1_000,
        size: 2_000,
        time: Duration::from_secs(arguments.seconds * 2),
    };
    let mut values = [const { Vec::new() }; 4];
    for _ in 0..arguments.runs {
        let without = fanout::measure(stand, calm)?;
        let with = fanout::measure(
            stand,
            Load {
                stalled: 1,
                trickling: 1,
                ..calm
            },
        )?;
        eprintln!(
            "    p99 {:.0} µs, with them {:.0} µs; hub {:+} KiB against {:+}, asterisk {:+} KiB",
            without.p99_us(),
            with.p99_us(),
            with.hub_growth_kib,
            without.hub_growth_kib,
            with.asterisk_growth_kib
        );
        values[0].push(with.p99_us() / without.p99_us());
        values[1].push(
            f64::from(i32::try_from(
                with.hub_growth_kib - without.hub_growth_kib.max(0),
            )?) / 2.0,
        );
        values[2].push(f64::from(i32::try_from(with.asterisk_growth_kib)?));
        values[3].push(count(with.lost));
    }
    Ok(vec![
        figure(
            "ami.stalled",
            "one stalled and one trickling reader among 30: p99 of the others, times that without",
            "×",
            Goal::Median(1.2),
            &values[0],
        ),
        figure(
            "ami.stalled.hub_kib",
            "… the hub's memory for each",
            "KiB",
            Goal::Max(1024.0),
            &values[1],
        ),
        figure(
            "ami.stalled.asterisk_kib",
            "… growth of Asterisk",
            "KiB",
            Goal::Max(2048.0),
            &values[2],
        ),
        figure(
            "ami.stalled.lost",
            "… events lost by the others",
            "events",
            Goal::Max(0.0),
            &values[3],
        ),
    ])
}

fn abused(stand: &AmiHubFixture, arguments: &Arguments) -> Result<Vec<Figure>> {
    let seen = abuse::measure(stand, CLIENTS, Duration::from_secs(arguments.abuse_seconds))?;
    eprintln!("    {seen:?}");
    Ok(vec![
        figure(
            "ami.abuse",
            "abuse by 25 clients: growth of Asterisk's memory",
            "%",
            Goal::Max(5.0),
            &[seen.asterisk_growth_percent],
        ),
        figure(
            "ami.abuse.unanswered",
            "… actions of 5 well-behaved clients without an answer",
            "actions",
            Goal::Max(0.0),
            &[count(seen.unanswered)],
        ),
        figure(
            "ami.abuse.asked",
            "… their actions",
            "actions",
            Goal::None,
            &[count(seen.asked)],
        ),
        figure(
            "ami.abuse.abuses",
            "… connections of the abusers",
            "connections",
            Goal::None,
            &[count(seen.abuses)],
        ),
        figure(
            "ami.abuse.hub_kib",
            "… growth of the hub's memory",
            "KiB",
            Goal::Max(16_384.0),
            &[f64::from(i32::try_from(seen.hub_growth_kib)?)],
        ),
    ])
}

fn crashed(stand: &mut AmiHubFixture) -> Result<Vec<Figure>> {
    let seen = crash::measure(stand, 1_000, 5)?;
    eprintln!("    {seen:?}");
    Ok(vec![
        figure(
            "ami.crash_safe",
            "1,000 queued actions, five kills: done twice, lost, or told wrongly",
            "actions",
            Goal::Max(0.0),
            &[count(seen.wrong)],
        ),
        figure(
            "ami.crash_safe.done",
            "… done once",
            "actions",
            Goal::None,
            &[count(seen.done)],
        ),
        figure(
            "ami.crash_safe.unknown",
            "… reported unknown",
            "actions",
            Goal::None,
            &[count(seen.unknown)],
        ),
    ])
}

#[allow(
    clippy::cast_precision_loss,
    reason = "fewer than 2^52 things are counted"
)]
fn count(number: usize) -> f64 {
    number as f64
}
