//! `networks.late_call`: calls of the AWS CLI that land late, or fail. A run in which the status is not true fails.

use anyhow::Result;
use pbx_tests::measure::Goal;
use pbx_tests::networks::cloud::Trouble;
use pbx_tests::networks::elastic_ip::{Cli, ElasticIp};

use super::{Arguments, Group, call_values, ms};
use crate::benchmarks::measured::{Definition, Measured, count, figure};

pub(super) const GROUP: Group = Group {
    name: "late_call",
    figures: &FIGURES,
    measure,
};

const REPAIR: &str = "networks.late_call.repair_ms";
const REFUSED: &str = "networks.late_call.refused_ms";
const THROTTLED: &str = "networks.late_call.throttled_ms";
const IGNORED: &str = "networks.late_call.ignored_ms";
const LOST: &str = "networks.late_call.lost";
const DUAL: &str = "networks.late_call.dual";
const FIGURES: [Definition; 6] = [
    figure(
        REPAIR,
        "an old active's call of the AWS CLI lands after the new one's: until the address is back",
        "ms",
        Goal::None,
    ),
    figure(
        REFUSED,
        "… `kill -9` of Asterisk; the API refuses all calls until active and standby have reported it: longest pause",
        "ms",
        Goal::None,
    ),
    figure(
        THROTTLED,
        "… it throttles `take` until the active has reported it",
        "ms",
        Goal::None,
    ),
    figure(
        IGNORED,
        "… it accepts `take` without effect until then",
        "ms",
        Goal::None,
    ),
    figure(LOST, "… calls that did not go on", "calls", Goal::Max(0.0)),
    figure(DUAL, "… answers by two nodes", "answers", Goal::Max(0.0)),
];

fn measure(arguments: &Arguments, measured: &mut Measured) -> Result<()> {
    let start = || ElasticIp::start("lateBen", Cli::Aws);
    measured.repeat(&FIGURES, REPAIR, arguments.runs, || {
        let late = start()?.late_call()?;
        let lost = count(usize::from(late.call.lost.is_some()));
        Ok(vec![(REPAIR, ms(late.repair)), (LOST, lost)])
    });
    for (row, trouble) in [
        (REFUSED, Trouble::Refused),
        (THROTTLED, Trouble::Throttled),
        (IGNORED, Trouble::Ignored),
    ] {
        let mut network = start()?;
        measured.repeat(&FIGURES, row, arguments.runs, || {
            let outcome = network.call_through_trouble(trouble)?.moved.outcome;
            Ok(call_values([row, LOST, DUAL], &outcome))
        });
    }
    Ok(())
}
