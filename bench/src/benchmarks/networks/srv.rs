//! `networks.srv`: two sites with two addresses, which phones find by SRV records.

use anyhow::Result;
use pbx_tests::measure::Goal;
use pbx_tests::networks::Fault;
use pbx_tests::networks::srv::TwoSites;

use super::{Arguments, Group, call_values};
use crate::benchmarks::measured::{Definition, Measured, figure};

pub(super) const GROUP: Group = Group {
    name: "srv",
    figures: &FIGURES,
    measure,
};

/// The least that Asterisk accepts by default.
const REGISTRATION_SECONDS: u32 = 60;
#[rustfmt::skip]
const FIGURES: [Definition; 11] = [
    figure("networks.srv.udp_kill.registered_s", "two addresses, baresip behind NAT over UDP, `kill -9` → registered and callable at the other site", "s", Goal::None),
    figure("networks.srv.udp_kill.call_s", "… then it dials → half a second of sound", "s", Goal::None),
    figure("networks.srv.udp_off.registered_s", "… the active's machine loses its power → registered and callable", "s", Goal::None),
    figure("networks.srv.udp_off.call_s", "… then it dials", "s", Goal::None),
    figure("networks.srv.tcp_kill.registered_s", "the same over TCP, `kill -9` → registered and callable", "s", Goal::None),
    figure("networks.srv.tcp_kill.call_s", "… then it dials", "s", Goal::None),
    figure("networks.srv.tcp_off.registered_s", "… the active's machine loses its power → registered and callable", "s", Goal::None),
    figure("networks.srv.tcp_off.call_s", "… then it dials", "s", Goal::None),
    figure("networks.srv.trunk_ms", "a call between two parties that accept both addresses, `kill -9`: longest pause in either direction", "ms", Goal::None),
    figure("networks.srv.lost", "… calls that did not go on", "calls", Goal::Max(0.0)),
    figure("networks.srv.dual", "… answers by two nodes", "answers", Goal::Max(0.0)),
];

#[allow(clippy::unnecessary_wraps, reason = "the signature of all groups")]
fn measure(arguments: &Arguments, measured: &mut Measured) -> Result<()> {
    let start = || TwoSites::start("srvBen");
    let cases = ["udp", "tcp"].map(|it| [(it, Fault::Kill), (it, Fault::MachineOff)]);
    let (phone, trunk) = FIGURES.split_at(8);
    let (pairs, _) = phone.as_chunks::<2>();
    for ((transport, fault), rows @ [registered, call]) in cases.concat().into_iter().zip(pairs) {
        // The phone's timers decide these, and a run takes up to two minutes.
        measured.repeat(rows, "", arguments.runs.div_ceil(3), || {
            let found = start()?.register_through(fault, transport, REGISTRATION_SECONDS)?;
            Ok(vec![
                (registered.name, found.registered_after.as_secs_f64()),
                (call.name, found.call_setup.as_secs_f64()),
            ])
        });
    }
    measured.repeat(trunk, "", arguments.runs, || {
        let outcome = start()?.trunk_call_through(Fault::Kill)?;
        Ok(call_values([0, 1, 2].map(|row| trunk[row].name), &outcome))
    });
    Ok(())
}
