//! The event that an action's job waits for, and how the job ends. Pure.

use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::switchover::SwitchoverState;

/// How long a job waits for a new active, after this node gave up the role or asked for a vacant one. A handover takes under a second, and the core's
/// second attempt under three.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The event that a job waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitFor {
    /// The end of the planned move.
    Switchover,
    /// Another node becoming active by this deadline, after this node gave up the role.
    Successor(BootTime),
    /// This node becoming active by this deadline.
    Promotion(BootTime),
    /// The end of Asterisk's reload.
    Reload,
}

/// The node that is active, as this one knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ActiveNode<'a> {
    Nobody,
    Own,
    Other(&'a str),
}

/// The state that a job is checked against.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed<'a> {
    pub(crate) now: BootTime,
    pub(crate) active: ActiveNode<'a>,
    pub(crate) epoch: u64,
    /// How the last planned move ended; none while one is under way.
    pub(crate) finished_switchover: Option<(SwitchoverState, &'a str)>,
}

/// How a job ended, and what its log says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JobOutcome {
    Done(String),
    Refused(String),
    TimedOut(String),
}

impl WaitFor {
    /// Waits for this node to become active.
    pub(crate) fn promotion(now: BootTime) -> Self {
        Self::Promotion(now.after(PROMOTION_TIMEOUT))
    }

    /// When the job times out.
    pub(crate) fn deadline(self) -> Option<BootTime> {
        match self {
            Self::Successor(until) | Self::Promotion(until) => Some(until),
            Self::Switchover | Self::Reload => None,
        }
    }

    /// The job's outcome, if it has ended. After a completed move the job goes on to wait for the new active.
    pub(crate) fn check(&mut self, observed: Observed<'_>) -> Option<JobOutcome> {
        if let (Self::Switchover | Self::Successor(_), Some((state, message))) =
            (*self, observed.finished_switchover)
            && state != SwitchoverState::Done
        {
            return Some(JobOutcome::Refused(message.to_owned()));
        }
        if *self == Self::Switchover && observed.finished_switchover.is_some() {
            *self = Self::Successor(observed.now.after(PROMOTION_TIMEOUT));
        }
        let serves = |name: &str| format!("{name} is active under epoch {}", observed.epoch);
        match (*self, observed.active) {
            (Self::Successor(_), ActiveNode::Other(name)) => {
                // What the successor may lack follows the first clause.
                let message = observed.finished_switchover.map_or("", |(_, it)| it);
                let remarks = message.find(';').map_or("", |at| &message[at..]);
                Some(JobOutcome::Done(serves(name) + remarks))
            }
            (Self::Promotion(_), ActiveNode::Own) => Some(JobOutcome::Done(serves("this node"))),
            (Self::Promotion(_), ActiveNode::Other(name)) => {
                Some(JobOutcome::Refused(serves(name)))
            }
            (Self::Successor(until), _) if observed.now >= until => Some(JobOutcome::TimedOut(
                format!("no other node became active within {PROMOTION_TIMEOUT:?}"),
            )),
            (Self::Promotion(until), _) if observed.now >= until => {
                Some(JobOutcome::TimedOut(format!(
                    "this node did not become active within {PROMOTION_TIMEOUT:?}: its status says what it lacks"
                )))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000);
    const IDLE: Observed<'_> = Observed {
        now: NOW,
        active: ActiveNode::Own,
        epoch: 7,
        finished_switchover: None,
    };

    fn late() -> BootTime {
        NOW.after(PROMOTION_TIMEOUT)
    }

    #[test]
    fn switchover_job_ends_when_successor_is_active() {
        let mut wait_for = WaitFor::Switchover;
        assert_eq!(wait_for.check(IDLE), None);
        let moved = Observed {
            active: ActiveNode::Nobody,
            finished_switchover: Some((SwitchoverState::Done, "the role has moved")),
            ..IDLE
        };
        assert_eq!(wait_for.check(moved), None);
        assert_eq!(wait_for.deadline(), Some(late()));
        let successor = Observed {
            active: ActiveNode::Other("b"),
            ..moved
        };
        let done = JobOutcome::Done("b is active under epoch 7".into());
        assert_eq!(wait_for.check(successor), Some(done));
        let unsynced = Observed {
            finished_switchover: Some((SwitchoverState::Done, "it has moved; b is behind")),
            ..successor
        };
        let done = JobOutcome::Done("b is active under epoch 7; b is behind".into());
        assert_eq!(wait_for.check(unsynced), Some(done));
        let missed = Observed {
            finished_switchover: Some((SwitchoverState::Refused, "b instead of c")),
            ..successor
        };
        let refused = JobOutcome::Refused("b instead of c".into());
        assert_eq!(wait_for.check(missed), Some(refused));
        let nobody = Observed {
            now: late(),
            ..moved
        };
        assert!(matches!(
            wait_for.check(nobody),
            Some(JobOutcome::TimedOut(_))
        ));
    }

    #[test]
    fn cancelled_switchover_ends_its_job() {
        let observed = Observed {
            finished_switchover: Some((SwitchoverState::Cancelled, "called off")),
            ..IDLE
        };
        let refused = JobOutcome::Refused("called off".into());
        assert_eq!(WaitFor::Switchover.check(observed), Some(refused));
    }

    #[test]
    fn promote_job_waits_until_this_node_is_active() {
        let with = |active| Observed { active, ..IDLE };
        let mut wait_for = WaitFor::promotion(NOW);
        assert_eq!(wait_for.check(with(ActiveNode::Nobody)), None);
        assert!(matches!(
            wait_for.check(with(ActiveNode::Own)),
            Some(JobOutcome::Done(_))
        ));
        assert!(matches!(
            wait_for.check(with(ActiveNode::Other("b"))),
            Some(JobOutcome::Refused(_))
        ));
    }

    #[test]
    fn a_reload_is_ended_by_its_event_alone() {
        let observed = Observed {
            now: late(),
            active: ActiveNode::Other("b"),
            ..IDLE
        };
        assert_eq!(WaitFor::Reload.check(observed), None);
    }
}
