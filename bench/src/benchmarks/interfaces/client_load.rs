//! Measures one host alternately with and without a crowd of clients.

use std::time::Duration;

use anyhow::Result;
use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::interfaces;
use pbx_tests::interfaces::client_load::impact::{self, LOADED_HOST, Memory};
use pbx_tests::interfaces::client_load::{ClientCounts, ClientLoad};
use pbx_tests::measure::{Figure, Goal};

use super::{Arguments, HOSTS, figure, ratio, repeat};

const CLIENT_COUNTS: ClientCounts = ClientCounts {
    websockets: 1_000,
    heartbeats: 200,
    stalled_websockets: 100,
    stalled_heartbeats: 100,
    reconnecting: 100,
};
/// Rounds, each with one phase without the crowd and one with it.
const TURNS: usize = 2;
const JITTER_RUNS: usize = 3;
const JITTER_TIME: Duration = Duration::from_secs(5);
const STALLED_KIB: f64 = 64.0;

/// Failover times and jitter samples, each with the errors of failed runs.
#[derive(Default)]
struct Samples {
    failovers: (Vec<f64>, Vec<String>),
    jitters: (Vec<f64>, Vec<String>),
}

/// Measures memory first, before the other runs raise the allocator's high-water mark.
pub(super) fn figures(arguments: &Arguments) -> Result<Vec<Figure>> {
    let hosts = interfaces::start(HOSTS)?;
    let memory = impact::memory(&hosts, CLIENT_COUNTS)?;
    eprintln!("    {memory:?}");
    let (mut without, mut with) = (Samples::default(), Samples::default());
    let (mut lost, mut visits) = (0, 0);
    for _ in 0..TURNS {
        sample(&hosts, arguments.runs.div_ceil(TURNS), &mut without);
        let crowd = ClientLoad::start(&hosts, LOADED_HOST, CLIENT_COUNTS)?;
        sample(&hosts, arguments.runs.div_ceil(TURNS), &mut with);
        lost += crowd.lost();
        visits += crowd.reconnects();
    }
    let mut figures = rows(&without, &with, (lost, visits));
    figures.extend(memory_figures(memory));
    Ok(figures)
}

fn sample(hosts: &BareHosts, failovers: usize, seen: &mut Samples) {
    let found = repeat("jitter", JITTER_RUNS, || {
        impact::jitter_ms(hosts, JITTER_TIME)
    });
    seen.jitters.0.extend(found.0);
    seen.jitters.1.extend(found.1);
    let found = repeat("failover", failovers, || impact::failover_ms(hosts));
    seen.failovers.0.extend(found.0);
    seen.failovers.1.extend(found.1);
}

fn rows(without: &Samples, with: &Samples, (lost, visits): (usize, usize)) -> Vec<Figure> {
    let ms = |name: &str, what: &str, found: &(Vec<f64>, Vec<String>)| {
        Figure::new(name, what, "ms", Goal::None, &found.0, &found.1)
    };
    let calm = ms(
        "doors.crowd.failover_ms.without",
        "kill of the active's Asterisk until another core serves, no clients",
        &without.failovers,
    );
    let crowded = ms(
        "doors.crowd.failover_ms",
        "… with 1,000 subscribers, 200 Heartbeat clients, 100 of each stalled, 100 coming and going",
        &with.failovers,
    );
    let name = "doors.crowd.failover_ms.ratio";
    let of_failovers = figure(
        name,
        "… with, times without",
        "×",
        Goal::None,
        &ratio(&crowded, &calm),
    );
    let calm_jitter = ms(
        "doors.crowd.jitter_ms.without",
        "jitter of the heartbeats' round trip, jobs told four times a second, no clients",
        &without.jitters,
    );
    let jitter = ms("doors.crowd.jitter_ms", "… with the crowd", &with.jitters);
    let name = "doors.crowd.jitter_ms.ratio";
    let of_jitters = figure(
        name,
        "… with, times without",
        "×",
        Goal::None,
        &ratio(&jitter, &calm_jitter),
    );
    let what = "clients that read and were cut off";
    let lost = figure(
        "doors.crowd.lost",
        what,
        "clients",
        Goal::Max(0.0),
        &[count(lost)],
    );
    let what = "visits of those who come and go";
    let visits = figure(
        "doors.crowd.visits",
        what,
        "visits",
        Goal::None,
        &[count(visits)],
    );
    vec![
        calm,
        crowded,
        of_failovers,
        calm_jitter,
        jitter,
        of_jitters,
        lost,
        visits,
    ]
}

fn memory_figures(memory: Memory) -> Vec<Figure> {
    let kib = |name: &str, what: &str, goal: Goal, value: f64| {
        figure(&format!("doors.crowd.{name}"), what, "KiB", goal, &[value])
    };
    let most = Goal::Max(STALLED_KIB);
    vec![
        kib(
            "websocket_kib",
            "memory for each subscriber",
            Goal::None,
            memory.of_websocket,
        ),
        kib(
            "heartbeat_kib",
            "memory for each Heartbeat client",
            Goal::None,
            memory.of_heartbeat,
        ),
        kib(
            "stalled_websocket_kib",
            "memory for each stalled subscriber, at its highest",
            most,
            memory.of_stalled_websocket,
        ),
        kib(
            "stalled_heartbeat_kib",
            "memory for each stalled Heartbeat client, at its highest",
            most,
            memory.of_stalled_heartbeat,
        ),
        kib(
            "before_kib",
            "the sidecar's memory before the crowd",
            Goal::None,
            memory.before,
        ),
        kib("after_kib", "… after it", Goal::None, memory.after),
        figure(
            "doors.crowd.after.ratio",
            "… after, times before",
            "×",
            Goal::None,
            &[memory.after / memory.before],
        ),
    ]
}

#[allow(clippy::cast_precision_loss, reason = "fewer than 2^52 are counted")]
fn count(number: usize) -> f64 {
    number as f64
}
