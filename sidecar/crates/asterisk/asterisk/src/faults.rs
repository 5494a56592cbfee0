//! Detects a fault that follows the role: a file, module or call that breaks whichever Asterisk is active. Another move would fix nothing and drop
//! the next node's calls too. Pure.
//!
//! Each node notifies its peers when its Asterisk failed while active. Once two nodes had the same fault within a minute, the role stays in place until
//! a minute passes without that fault. A lost node, pod or guard does not count, nor does an Asterisk killed from outside.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use serde::{Deserialize, Serialize};

/// Two equal faults within this time count as having the same cause.
const WINDOW: Duration = Duration::from_mins(1);

/// How an active's Asterisk failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// It ended by itself.
    Ended,
    /// It did not answer.
    Hung,
    /// Its sensors reported Failure, or it lacked a part of its configuration.
    Sick,
}

/// The known faults of all nodes.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    seen: BTreeMap<String, (Fault, BootTime)>,
    following: Option<Fault>,
}

impl Faults {
    /// Records that the Asterisk of `node` failed while active.
    pub fn on_fault(&mut self, now: BootTime, node: &str, fault: Fault) {
        self.expire(now);
        self.seen.insert(node.to_owned(), (fault, now));
        let same = self.seen.values().filter(|(other, _)| *other == fault);
        if same.count() > 1 {
            self.following = Some(fault);
        }
    }

    /// Whether the role stays where it is.
    pub fn follows_role(&mut self, now: BootTime) -> bool {
        self.expire(now);
        self.following.is_some()
    }

    /// When the role may move again.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let following = self.following?;
        self.newest_of(following).map(|at| at.after(WINDOW))
    }

    /// The problem to report while a fault follows the role.
    pub fn problem(&self) -> Option<Problem> {
        let fault = self.following?;
        let failed = self.seen.iter().filter(|(_, (other, _))| *other == fault);
        let nodes: Vec<&str> = failed.map(|(node, _)| node.as_str()).collect();
        let how = match fault {
            Fault::Ended => "ended by itself",
            Fault::Hung => "stopped answering",
            Fault::Sick => "fell ill",
        };
        Some(Problem {
            reason: Reason::FaultFollowsRole,
            message: format!(
                "Asterisk {how} on {} within a minute: moving does not mend that, so the role stays and Asterisk is started again in \
                 place; its log names the cause: correct the configuration, the module or the call that does it",
                nodes.join(" and ")
            ),
        })
    }

    fn expire(&mut self, now: BootTime) {
        if let Some(following) = self.following {
            let newest = self.newest_of(following);
            if newest.is_some_and(|at| now.since(at) < WINDOW) {
                return;
            }
            self.following = None;
        }
        self.seen.retain(|_, (_, at)| now.since(*at) < WINDOW);
    }

    fn newest_of(&self, fault: Fault) -> Option<BootTime> {
        let same = self.seen.values().filter(|(other, _)| *other == fault);
        same.map(|(_, at)| *at).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime(1).after(Duration::from_secs(seconds))
    }

    #[test]
    fn the_same_fault_on_two_nodes_keeps_the_role_until_it_has_ended() {
        let mut faults = Faults::default();
        faults.on_fault(at(0), "a", Fault::Ended);
        assert!(!faults.follows_role(at(1)));
        faults.on_fault(at(30), "b", Fault::Ended);
        assert!(faults.follows_role(at(31)));
        assert!(faults.problem().unwrap().message.contains("on a and b"));
        faults.on_fault(at(85), "a", Fault::Ended);
        assert!(faults.follows_role(at(144)), "it goes on in place");
        assert_eq!(faults.next_deadline(), Some(at(145)));
        assert!(!faults.follows_role(at(145)));
        assert_eq!(faults.problem(), None);
    }

    #[test]
    fn unrelated_faults_do_not_pin_the_role() {
        let mut faults = Faults::default();
        faults.on_fault(at(0), "a", Fault::Ended);
        faults.on_fault(at(1), "a", Fault::Ended);
        faults.on_fault(at(2), "b", Fault::Hung);
        assert!(!faults.follows_role(at(3)));
        faults.on_fault(at(62), "b", Fault::Ended);
        assert!(!faults.follows_role(at(62)));
    }
}
