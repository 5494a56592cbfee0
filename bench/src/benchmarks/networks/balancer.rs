//! `networks.balancer`: a passthrough load balancer that follows the health URL.

use anyhow::Result;
use pbx_tests::measure::Goal;
use pbx_tests::networks::Fault;
use pbx_tests::networks::balancer::{Balanced, settings};

use super::{Arguments, Group, call_values};
use crate::benchmarks::measured::{Definition, Measured, figure};

pub(super) const GROUP: Group = Group {
    name: "balancer",
    figures: &FIGURES,
    measure,
};

const KILL: &str = "networks.balancer.kill_ms";
const IN_PLACE: &str = "networks.balancer.in_place_ms";
const OFF: &str = "networks.balancer.off_ms";
const LOST: &str = "networks.balancer.lost";
const DUAL: &str = "networks.balancer.dual";
const FIGURES: [Definition; 5] = [
    figure(
        KILL,
        "a balancer that checks every second and follows after two checks; `kill -9` of Asterisk: longest pause in either direction",
        "ms",
        Goal::None,
    ),
    figure(
        IN_PLACE,
        "… the same with `restartInPlace`",
        "ms",
        Goal::None,
    ),
    figure(
        OFF,
        "… the active's machine loses its power",
        "ms",
        Goal::None,
    ),
    figure(LOST, "… calls that did not go on", "calls", Goal::Max(0.0)),
    figure(DUAL, "… answers by two nodes", "answers", Goal::Max(0.0)),
];

fn measure(arguments: &Arguments, measured: &mut Measured) -> Result<()> {
    let start = |restarts_in_place| Balanced::start(&settings("balBen", restarts_in_place)?);
    let mut network = start(false)?;
    for (row, fault) in [(KILL, Fault::Kill), (OFF, Fault::MachineOff)] {
        measured.repeat(&FIGURES, row, arguments.runs, || {
            let outcome = network.call_through(fault)?;
            Ok(call_values([row, LOST, DUAL], &outcome))
        });
    }
    drop(network);
    // New nodes for each run, since a second death within five minutes moves the role.
    measured.repeat(&FIGURES, IN_PLACE, arguments.runs, || {
        let outcome = start(true)?.call_through(Fault::Kill)?;
        Ok(call_values([IN_PLACE, LOST, DUAL], &outcome))
    });
    Ok(())
}
