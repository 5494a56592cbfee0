//! Reports a new pod whose seat is held by a predecessor whose end is not proven. Only an administrator knows whether that machine is off. Pure.

use pbx_crds::Reason;
use pbx_crds::report::Problem;

use crate::facts::Observed;

/// The decision that a person must make before the pod `name` can take over, with its command.
pub fn seat_taken_problem(observed: &Observed, name: &str) -> Option<Problem> {
    // Where kubelet is down, the old pod goes on, and the new one may not even start.
    let report = observed.connected(name);
    let waits = report.is_none_or(|report| report.detail == "Quarantined");
    let seat = observed.node_names().position(|known| known == name)?;
    let witness = observed.status.witness.as_ref().filter(|_| waits)?;
    let occupant = witness.seats.get(seat).filter(|uid| !uid.is_empty())?;
    // An occupant whose pod still exists either shuts down by itself or is the waiting pod.
    if observed.pods.values().any(|pod| pod.uid == *occupant) {
        return None;
    }
    let machine = witness.node_names.get(seat).filter(|name| !name.is_empty());
    let machine = machine.map_or("NODE", String::as_str);
    Some(Problem {
        reason: Reason::SeatTaken,
        message: format!(
            "{name} waits for the seat of the pod before it, which may still run on {machine}. If this lasts and that machine runs, \
             see that its kubelet does, or kubectl drain {machine} --ignore-daemonsets --delete-emptydir-data --timeout=60s, reboot it even if that fails, and uncordon it. Only if it is certainly off, kubectl taint node {machine} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
        ),
    })
}
