//! `networks.metallb`: the local Kubernetes with the real `MetalLB` in layer 2 mode.

use anyhow::Result;
use pbx_tests::measure::Goal;
use pbx_tests::networks::Fault;
use pbx_tests::networks::metallb::{self, Announced};
use pbx_tests::test_cluster;

use super::{Arguments, Group, ms};
use crate::benchmarks::measured::{Definition, Measured, count, figure};
use crate::benchmarks::on_cluster;

pub(super) const GROUP: Group = Group {
    name: "metallb",
    figures: &FIGURES,
    measure: |arguments, measured| on_cluster(|| measure(arguments, measured)),
};

const KILL: &str = "networks.metallb.kill_ms";
const OFF: &str = "networks.metallb.off_ms";
const LOST: &str = "networks.metallb.lost";
const FIGURES: [Definition; 3] = [
    figure(
        KILL,
        "MetalLB in layer 2 mode; `kill -9` of Asterisk: longest pause in either direction",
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
];

fn measure(arguments: &Arguments, measured: &mut Measured) -> Result<()> {
    metallb::build()?;
    let cluster = test_cluster::ready()?.cluster;
    let pbx = Announced::start(&cluster)?;
    for (row, fault) in [(KILL, Fault::Kill), (OFF, Fault::MachineOff)] {
        measured.repeat(&FIGURES, row, arguments.runs, || {
            let call = pbx.call_through(fault)?;
            if let Some(why) = &call.lost {
                eprintln!("    the call is lost: {why}");
            }
            let lost = count(usize::from(call.lost.is_some()));
            Ok(vec![(row, ms(call.pause())), (LOST, lost)])
        });
    }
    Ok(())
}
