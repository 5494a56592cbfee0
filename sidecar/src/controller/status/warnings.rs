//! The warnings that can stand for good, without those that the owner has acknowledged.

use pbx_asterisk_config::join_names;
use pbx_crds::Reason;
use pbx_crds::copies::DataProblemStatus;
use pbx_crds::report::Problem;
use pbx_crds::status::AsteriskStatus;
use pbx_health::Assessment;
use pbx_support::watch::Latest as _;

use super::report::slow_link_problem;
use crate::controller::{Controller, data};
use crate::daemon::CoreView;

pub(crate) struct Warnings {
    pub problems: Vec<Problem>,
    pub data_problems: Vec<DataProblemStatus>,
    /// With what it lacks.
    pub asterisk: AsteriskStatus,
    pub acknowledged: Vec<Problem>,
}

impl Controller {
    pub(crate) fn warnings(&self, view: &CoreView) -> Warnings {
        let (context, configs) = (&self.context, &self.asterisk.config);
        let (node, mut acknowledged) = (&context.config.node, Vec::new());
        let mut is_new = |problem: &Problem| {
            let is_known = configs
                .current()
                .is_some_and(|it| it.snapshot.acknowledged.covers(problem));
            acknowledged.extend(is_known.then(|| problem.clone()));
            !is_known
        };
        let mut of_services = context.replication().service_warnings.clone();
        of_services.retain(&mut is_new);
        let mut data_problems = data::data_problems(context);
        data_problems.retain(|it| is_new(&it.to_problem(node)));
        let mut asterisk = self.diagnosis.status(context, &self.asterisk);
        if asterisk.problem(node).is_some_and(|it| !is_new(&it)) {
            asterisk.missing.clear();
        }
        let host = context.channels.host.latest();
        let of_files = self.asterisk.load_checks.ignored_problem(context, configs);
        let others = [
            slow_link_problem(&context.config, view),
            host.ami.problem,
            host.http.problem,
            of_files,
            trunks_problem(node, self.health.assessment()),
        ];
        let mut problems: Vec<_> = others.into_iter().flatten().filter(is_new).collect();
        problems.extend(of_services);
        problems.extend(data_problems.iter().map(|it| it.to_problem(node)));
        problems.extend(asterisk.problem(node));
        Warnings {
            problems,
            data_problems,
            asterisk,
            acknowledged,
        }
    }
}

/// `on NODE:` lets an acknowledgement hold on every node.
fn trunks_problem(node: &str, health: &Assessment) -> Option<Problem> {
    let kinds = [
        (
            &health.unregistered_trunks,
            "not registered",
            "registrations",
        ),
        (&health.unreachable_trunks, "no answer", "contacts"),
    ];
    let parts: Vec<String> = kinds
        .into_iter()
        .filter(|(names, ..)| !names.is_empty())
        .map(|(names, what, list)| {
            format!(
                "{what} for over a minute: {} (see `pjsip show {list}`)",
                join_names(names)
            )
        })
        .collect();
    (!parts.is_empty()).then(|| {
        let message = format!("Trunks on {node}: {}; calls by them fail: check the account, the provider, and the way to it", parts.join("; "));
        Problem::new(Reason::TrunksDown, message)
    })
}
