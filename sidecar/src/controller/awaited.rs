//! The event that an action's job waits for, and how the job ends. Pure.

use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::switchover::SwitchoverState;

/// How long a job waits for a new active, after this node gave up the role or asked for a vacant one. A handover takes under a second, and the core's
/// second attempt under three.
const PATIENCE: Duration = Duration::from_secs(10);

/// The event that a job waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaits {
    /// The end of the planned move.
    Move,
    /// Another node becoming active by this deadline, after this node gave up the role.
    Heir(BootTime),
    /// This node becoming active by this deadline.
    Role(BootTime),
    /// The end of Asterisk's reload.
    Reload,
}

/// The node that is active, as this one knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Active<'a> {
    Nobody,
    Own,
    Other(&'a str),
}

/// The state that a job is checked against.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    pub(super) now: BootTime,
    pub(super) active: Active<'a>,
    pub(super) epoch: u64,
    /// How the last planned move ended; none while one is under way.
    pub(super) ended_move: Option<(SwitchoverState, &'a str)>,
}

/// How a job ended, and what its log says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done(String),
    Refused(String),
    NotInTime(String),
}

impl Awaits {
    /// Waits for this node to become active.
    pub(super) fn role(now: BootTime) -> Self {
        Self::Role(now.after(PATIENCE))
    }

    /// When the job times out.
    pub(super) fn deadline(self) -> Option<BootTime> {
        match self {
            Self::Heir(until) | Self::Role(until) => Some(until),
            Self::Move | Self::Reload => None,
        }
    }

    /// The job's outcome, if it has ended. After a completed move the job goes on to wait for the new active.
    pub(super) fn look(&mut self, facts: Facts<'_>) -> Option<Outcome> {
        if *self == Self::Move {
            let (state, message) = facts.ended_move?;
            if state != SwitchoverState::Done {
                return Some(Outcome::Refused(message.to_owned()));
            }
            *self = Self::Heir(facts.now.after(PATIENCE));
        }
        let serves = |name: &str| format!("{name} is active under epoch {}", facts.epoch);
        match (*self, facts.active) {
            (Self::Heir(_), Active::Other(name)) => Some(Outcome::Done(serves(name))),
            (Self::Role(_), Active::Own) => Some(Outcome::Done(serves("this node"))),
            (Self::Role(_), Active::Other(name)) => Some(Outcome::Refused(serves(name))),
            (Self::Heir(until), _) if facts.now >= until => Some(Outcome::NotInTime(format!(
                "no other node became active within {PATIENCE:?}"
            ))),
            (Self::Role(until), _) if facts.now >= until => Some(Outcome::NotInTime(format!(
                "this node did not become active within {PATIENCE:?}: its status says what it lacks"
            ))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000);
    const IDLE: Facts<'_> = Facts {
        now: NOW,
        active: Active::Own,
        epoch: 7,
        ended_move: None,
    };

    fn late() -> BootTime {
        NOW.after(PATIENCE)
    }

    #[test]
    fn a_move_ends_with_the_heir() {
        let mut awaits = Awaits::Move;
        assert_eq!(awaits.look(IDLE), None);
        let moved = Facts {
            active: Active::Nobody,
            ended_move: Some((SwitchoverState::Done, "the role has moved")),
            ..IDLE
        };
        assert_eq!(awaits.look(moved), None);
        assert_eq!(awaits.deadline(), Some(late()));
        let heir = Facts {
            active: Active::Other("b"),
            ..moved
        };
        let done = Outcome::Done("b is active under epoch 7".into());
        assert_eq!(awaits.look(heir), Some(done));
        let nobody = Facts {
            now: late(),
            ..moved
        };
        assert!(matches!(awaits.look(nobody), Some(Outcome::NotInTime(_))));
    }

    #[test]
    fn a_move_that_was_called_off_ends_its_job() {
        let facts = Facts {
            ended_move: Some((SwitchoverState::Cancelled, "called off")),
            ..IDLE
        };
        let refused = Outcome::Refused("called off".into());
        assert_eq!(Awaits::Move.look(facts), Some(refused));
    }

    #[test]
    fn a_node_that_takes_the_role_waits_for_itself() {
        let with = |active| Facts { active, ..IDLE };
        let mut awaits = Awaits::role(NOW);
        assert_eq!(awaits.look(with(Active::Nobody)), None);
        assert!(matches!(
            awaits.look(with(Active::Own)),
            Some(Outcome::Done(_))
        ));
        assert!(matches!(
            awaits.look(with(Active::Other("b"))),
            Some(Outcome::Refused(_))
        ));
    }

    #[test]
    fn a_reload_is_ended_by_its_event_alone() {
        let facts = Facts {
            now: late(),
            active: Active::Other("b"),
            ..IDLE
        };
        assert_eq!(Awaits::Reload.look(facts), None);
    }
}
