//! `networks.elastic_ip`: the AWS CLI moves an Elastic IP in moto, and a router's NAT follows.

use std::time::Duration;

use anyhow::Result;
use pbx_tests::measure::Goal;
use pbx_tests::networks::Fault;
use pbx_tests::networks::elastic_ip::{Cli, ElasticIp};

use super::{Arguments, Group, call_values, ms};
use crate::benchmarks::measured::{Definition, Measured, figure};

pub(super) const GROUP: Group = Group {
    name: "elastic_ip",
    figures: &FIGURES,
    measure,
};

const AT_ONCE: &str = "networks.elastic_ip.delay_0s_ms";
const AFTER_5: &str = "networks.elastic_ip.delay_5s_ms";
const AFTER_20: &str = "networks.elastic_ip.delay_20s_ms";
const ARRIVAL: &str = "networks.elastic_ip.after_arrival_ms";
const LOST: &str = "networks.elastic_ip.lost";
const DUAL: &str = "networks.elastic_ip.dual";
const FIGURES: [Definition; 6] = [
    figure(
        AT_ONCE,
        "the AWS CLI moves an Elastic IP, and the NAT follows at once; `kill -9` of Asterisk: longest pause in either direction",
        "ms",
        Goal::None,
    ),
    figure(AFTER_5, "… the NAT follows after 5 s", "ms", Goal::None),
    figure(AFTER_20, "… after 20 s", "ms", Goal::None),
    figure(
        ARRIVAL,
        "… from the address's arrival to sound both ways",
        "ms",
        Goal::Max(1000.0),
    ),
    figure(LOST, "… calls that did not go on", "calls", Goal::Max(0.0)),
    figure(DUAL, "… answers by two nodes", "answers", Goal::Max(0.0)),
];

fn measure(arguments: &Arguments, measured: &mut Measured) -> Result<()> {
    for (row, seconds) in [(AT_ONCE, 0), (AFTER_5, 5), (AFTER_20, 20)] {
        let mut network = ElasticIp::start("eipBen", Cli::Aws)?;
        measured.repeat(&FIGURES, row, arguments.runs, || {
            let moved = network.call_through(Fault::Kill, Duration::from_secs(seconds))?;
            let mut values = call_values([row, LOST, DUAL], &moved.outcome);
            values.push((ARRIVAL, ms(moved.after_arrival)));
            Ok(values)
        });
    }
    Ok(())
}
