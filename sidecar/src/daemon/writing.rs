//! Whether an Asterisk that has served on this node can still write its data, according to the guard. Pure.
//!
//! The role does not tell: a draining Asterisk outlives it, and an active has none before a restart in place.

use pbx_guard::protocol::Event;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Writing {
    run: Run,
    is_guard_lost: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Run {
    /// No Asterisk, or a standby's.
    #[default]
    Unarmed,
    /// It has a deadline, and the promotion may follow.
    Armed,
    Served,
}

impl Writing {
    pub(super) fn on_event(&mut self, event: &Event) {
        self.is_guard_lost = false;
        self.run = match event {
            // A run that is found with a deadline serves or drains.
            Event::State {
                run: Some(_),
                deadline_ns: 1..,
                ..
            } => Run::Served,
            Event::State { .. } | Event::Exited { .. } => Run::Unarmed,
            Event::Armed { .. } if self.run == Run::Unarmed => Run::Armed,
            _ => self.run,
        };
    }

    pub(super) fn on_guard_lost(&mut self) {
        self.is_guard_lost = true;
    }

    /// `has_role`: this node is active, or is stopping its Asterisk. Without a guard no exit is reported, but the core keeps the role until the kernel
    /// has killed Asterisk.
    pub(super) fn on_role(&mut self, has_role: bool) {
        self.run = match self.run {
            Run::Armed if has_role => Run::Served,
            _ if self.is_guard_lost && !has_role => Run::Unarmed,
            run => run,
        };
    }

    pub(super) fn is_writing(self) -> bool {
        self.run == Run::Served
    }
}

#[cfg(test)]
mod tests {
    use pbx_guard::protocol::{ExitKind, RunId};

    use super::*;

    const RUN: RunId = RunId(7);
    const ARMED: Event = Event::Armed {
        run: RUN,
        deadline_ns: 9,
    };
    const EXITED: Event = Event::Exited {
        run: RUN,
        status: ExitKind::Code(0),
        at_ns: 1,
        requested: false,
    };

    fn found(deadline_ns: u64) -> Event {
        Event::State {
            run: Some(RUN),
            pid: 1,
            deadline_ns,
            terminating: false,
            boot_now_ns: 1,
        }
    }

    /// Whether the node writes after each event, in the role beside it.
    fn after(steps: &[(Event, bool)]) -> Vec<bool> {
        let mut writing = Writing::default();
        let step = |(event, has_role): &(Event, bool)| {
            writing.on_event(event);
            writing.on_role(*has_role);
            writing.is_writing()
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn node_writes_from_its_promotion_through_a_drain() {
        let steps = [
            (found(0), false),
            (ARMED, false),
            (ARMED, true),
            (ARMED, false),
            (EXITED, false),
        ];
        assert_eq!(after(&steps), [false, false, true, true, false]);
    }

    #[test]
    fn active_does_not_write_before_its_restart_in_place() {
        let steps = [(ARMED, true), (EXITED, true), (ARMED, true)];
        assert_eq!(after(&steps), [true, false, true]);
    }

    #[test]
    fn asterisk_found_draining_writes_until_its_guard_is_gone() {
        let mut writing = Writing::default();
        writing.on_event(&found(9));
        writing.on_role(false);
        assert!(writing.is_writing());
        writing.on_guard_lost();
        writing.on_role(true);
        assert!(writing.is_writing(), "the kernel's deadline is still ahead");
        writing.on_role(false);
        assert!(!writing.is_writing());
    }
}
