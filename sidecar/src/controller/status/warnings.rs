//! The warnings that can stand for good, without those that the owner has acknowledged.

use pbx_crds::copies::DataProblemStatus;
use pbx_crds::report::Problem;
use pbx_crds::status::AsteriskStatus;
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
        let of_ami = context.channels.host.latest().ami.problem;
        let of_files = self.asterisk.load_checks.ignored_problem(context, configs);
        let others = [slow_link_problem(&context.config, view), of_ami, of_files];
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
