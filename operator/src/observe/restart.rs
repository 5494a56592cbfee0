//! Keeps an operator that has just started from writing what it does not know yet, and from repeating its predecessor's Events. Pure.

use std::time::Duration;

use pbx_crds::PbxClusterStatus;
use tokio::time::Instant;

use crate::events::ClusterEvent;
use crate::facts::Observed;

/// The longest wait for first reports. A blocked port and a refused pod are found again within this time, so their status stays too.
const FIRST_REPORTS_TIMEOUT: Duration = Duration::from_secs(5);

/// The beginning of one observer.
#[derive(Debug, Default)]
pub struct Restart {
    deadline: Option<Instant>,
    is_over: bool,
    /// The messages of the conditions that the observer found.
    announced: Vec<String>,
}

impl Restart {
    /// When to ask again; `None` once the observer may act. It waits for the first reconcile and for a report from each node, but not with the news
    /// of a failover. A new cluster has no status to keep, so its reports are not awaited.
    pub fn waits_until(
        &mut self,
        observed: &Observed,
        status: &PbxClusterStatus,
        now: Instant,
    ) -> Option<Instant> {
        if self.is_over {
            return None;
        }
        let stored = &observed.status;
        let deadline = *self.deadline.get_or_insert(now + FIRST_REPORTS_TIMEOUT);
        if status.epoch <= stored.epoch {
            let mut names = observed.node_names();
            let lacks_report = names.any(|name| observed.node(&name).1.is_none());
            if lacks_report && !stored.nodes.is_empty() && now < deadline {
                return Some(deadline);
            }
            if observed.objects.generation.is_none() {
                return Some(now + FIRST_REPORTS_TIMEOUT);
            }
        }
        self.is_over = true;
        let conditions = stored.conditions.iter();
        self.announced = conditions.map(|one| one.message.clone()).collect();
        None
    }

    /// The Events about problems that are `due`; the first time without those that the stored status already showed.
    pub fn without_announced(&mut self, mut due: Vec<ClusterEvent>) -> Vec<ClusterEvent> {
        let announced = std::mem::take(&mut self.announced);
        due.retain(|event| !announced.iter().any(|text| text.contains(&event.message)));
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::cluster_events::ReportedProblems;
    use crate::observe::status::status_of;
    use crate::testing::{self, observed, take_over, uid};

    fn waits(restart: &mut Restart, observed: &Observed, at: Instant) -> bool {
        let (status, _) = status_of(observed, testing::now());
        restart.waits_until(observed, &status, at).is_some()
    }

    #[test]
    fn status_waits_for_the_first_reports_only_once_and_not_for_ever() {
        let (mut lacking, start) = (observed(), Instant::now());
        lacking.reports.remove(&uid("office-1"));
        let mut restart = Restart::default();
        assert!(waits(&mut restart, &lacking, start));
        assert!(!waits(&mut restart, &observed(), start));
        assert!(!waits(&mut restart, &lacking, start));
        let mut restart = Restart::default();
        assert!(waits(&mut restart, &lacking, start));
        assert!(!waits(
            &mut restart,
            &lacking,
            start + FIRST_REPORTS_TIMEOUT
        ));
    }

    #[test]
    fn status_waits_for_the_first_reconcile_unless_the_role_has_moved() {
        let mut observed = observed();
        observed.objects.generation = None;
        assert!(waits(&mut Restart::default(), &observed, Instant::now()));
        take_over(&mut observed);
        observed.reports.remove(&uid("office-0"));
        assert!(!waits(&mut Restart::default(), &observed, Instant::now()));
    }

    #[test]
    fn problem_that_the_stored_status_shows_is_announced_again_only_when_it_returns() {
        let mut observed = observed();
        observed.objects.problem = Some(pbx_crds::report::Problem {
            reason: pbx_crds::Reason::ConfigMapMissing,
            message: "ConfigMap default/a does not exist".into(),
        });
        observed.status = status_of(&observed, testing::now()).0;
        let mut restart = Restart::default();
        assert!(!waits(&mut restart, &observed, Instant::now()));
        let due = ReportedProblems::default().due_events(&observed, crate::testing::now());
        assert_eq!(restart.without_announced(due.clone()), []);
        assert_eq!(restart.without_announced(due).len(), 1);
    }
}
