//! `networks.bgp`: two sites, with BIRD and BFD on each node and on a router.

use anyhow::Result;
use pbx_tests::measure::Goal;
use pbx_tests::networks::Fault;
use pbx_tests::networks::bgp::{Routed, settings};

use super::{Arguments, Group, call_values};
use crate::benchmarks::measured::{Definition, Measured, figure};

pub(super) const GROUP: Group = Group {
    name: "bgp",
    figures: &FIGURES,
    measure,
};

const KILL: &str = "networks.bgp.kill_ms";
const POD: &str = "networks.bgp.pod_ms";
const OFF: &str = "networks.bgp.off_ms";
const CUT: &str = "networks.bgp.cut_ms";
const LOST: &str = "networks.bgp.lost";
const DUAL: &str = "networks.bgp.dual";
const FIGURES: [Definition; 6] = [
    figure(
        KILL,
        "two sites with BIRD and BFD; `kill -9` of Asterisk: longest pause in either direction",
        "ms",
        Goal::Max(200.0),
    ),
    figure(
        POD,
        "… all processes of the active's pod are killed, and its BIRD goes on",
        "ms",
        Goal::None,
    ),
    figure(
        OFF,
        "… the active's machine loses its power",
        "ms",
        Goal::None,
    ),
    figure(CUT, "… the active's site is cut off", "ms", Goal::None),
    figure(LOST, "… calls that did not go on", "calls", Goal::Max(0.0)),
    figure(DUAL, "… answers by two nodes", "answers", Goal::Max(0.0)),
];

fn measure(arguments: &Arguments, measured: &mut Measured) -> Result<()> {
    let settings = settings("bgpBen");
    for (row, fault) in [
        (KILL, Fault::Kill),
        (POD, Fault::PodKilled),
        (OFF, Fault::MachineOff),
        (CUT, Fault::SiteCutOff),
    ] {
        let mut network = Routed::start(&settings)?;
        measured.repeat(&FIGURES, row, arguments.runs, || {
            let outcome = network.call_through(fault)?;
            network.repair(fault, outcome.from)?;
            Ok(call_values([row, LOST, DUAL], &outcome))
        });
    }
    Ok(())
}
