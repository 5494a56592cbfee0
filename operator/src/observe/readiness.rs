//! Which nodes could take over, and what is wrong with one that could not. Pure.

use pbx_crds::Reason;
use pbx_crds::reason::Subject;
use pbx_crds::report::{Problem, Report, ReportedRole};

use super::network_paths;
use crate::facts::Observed;

/// The problems of node `name`: of its pod, of its sidecar's report, and of a blocked network path. Problems of its data are listed apart: they explain
/// no unready node.
pub fn node_problems(observed: &Observed, name: &str) -> Vec<Problem> {
    let (pod, _) = observed.node(name);
    let of_pod = pod.and_then(|pod| pod.problem.clone());
    let reported = observed.connected(name).map(|it| it.problems.clone());
    let mut problems = Vec::from_iter(of_pod);
    problems
        .extend((reported.into_iter().flatten()).filter(|it| !it.reason.is_about(Subject::Data)));
    // A pod that cannot start is not reached either. A blocked path comes before any warning.
    if !problems.iter().any(|it| it.reason.is_fault()) {
        problems.splice(..0, network_paths::problem_of(observed, name));
    }
    problems
}

/// The first of [`node_problems`] whose reason passes the test.
pub fn find_problem(
    observed: &Observed,
    name: &str,
    test: impl Fn(&Reason) -> bool,
) -> Option<Problem> {
    let mut problems = node_problems(observed, name).into_iter();
    problems.find(|it| test(&it.reason))
}

/// The first of [`node_problems`].
pub fn node_problem(observed: &Observed, name: &str) -> Option<Problem> {
    find_problem(observed, name, |_| true)
}

/// How many standbys could take over now. The former active's last report, from the previous epoch, does not count: it was ready
/// only as the active.
pub(super) fn ready_standbys(
    observed: &Observed,
    active: Option<&str>,
    epoch: Option<i64>,
) -> usize {
    let is_outdated = |report: &Report| active.is_some() && Some(report.epoch) < epoch;
    let others = observed
        .node_names()
        .filter(|name| Some(name.as_str()) != active && !observed.is_cut_off(name));
    others
        .filter(|name| match observed.connected(name) {
            Some(report) => is_successor(report) && !is_outdated(report),
            None => is_ready_to_peers(observed, name),
        })
        .count()
}

/// Whether the peers report a sidecar as ready that the operator cannot reach.
fn is_ready_to_peers(observed: &Observed, name: &str) -> bool {
    let mut reported = observed
        .all_connected()
        .flat_map(|(_, report)| report.peers.iter().flatten());
    reported.any(|peer| peer.name == name && peer.ready)
}

/// The problem of a standby that could take the role, but probably not the address.
pub(super) fn failing_commands(report: &Report) -> Option<&Problem> {
    report
        .problem_of(&Reason::CommandFailed)
        .filter(|_| report.role == ReportedRole::Standby)
}

pub(super) fn is_successor(report: &Report) -> bool {
    report.role == ReportedRole::Standby && report.ready
}
