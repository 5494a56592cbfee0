//! The stages of this node's graceful shutdown. Pure.
//!
//! ```text
//!            asked              no planned move keeps calls here        the core has left
//!  Serving ────────► Handing over ─────────────────────────► Leaving ────────────────────► Left, then SIGTERM: over
//! ```
//!
//! In a pod the guard requests the shutdown, because its container stops before the sidecar's. On a server SIGTERM may come first.
//! It may also never come: only Asterisk's container is stopped, or `systemctl start` cancels the sidecar's stop that a `systemctl stop` of Asterisk's
//! unit has queued. A new guard then ends this process in its place, and the next one takes part again.
//!
//! Beside the last two stages the node delivers its last changes to the active, if there is one, once its own Asterisk can write no more.

use std::time::Duration;

use pbx_core::BootTime;

/// At a machine's shutdown systemd signals both containers, in any order. A failed liveness probe leaves 5 s.
const GUARD_NOTICE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Shutdown {
    stage: Stage,
    /// This process has received SIGTERM.
    is_signalled: bool,
    /// Until when the guard may still say that this SIGTERM is the pod's end.
    notice_due: Option<BootTime>,
    guard: Guard,
    /// It left as the active, with a successor. A node that has left may not learn any more that this one serves.
    has_handed_over: bool,
    delivery: Delivery,
}

/// Asterisk's guard since the shutdown began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Guard {
    #[default]
    Same,
    Gone,
    Replaced,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Delivery {
    /// Not begun, or not needed.
    #[default]
    Idle,
    Running,
    Over,
}

/// What decides on the delivery of this node's last changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliveryConditions {
    /// An Asterisk that has served here can still write.
    pub(crate) is_writing: bool,
    /// Another node serves, and this one holds data.
    pub(crate) has_recipient: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Serving,
    HandingOver,
    Leaving,
    /// The pod is about to be killed.
    Departing,
    Left,
}

impl Shutdown {
    /// A shutdown was requested.
    pub(super) fn on_requested(&mut self) {
        if self.stage == Stage::Serving {
            self.stage = Stage::HandingOver;
        }
        self.notice_due = None;
    }

    /// SIGTERM has come.
    pub(crate) fn on_signal(&mut self) {
        self.is_signalled = true;
    }

    /// A pod's SIGTERM has come before any notice of the guard.
    pub(super) fn await_guard_notice(&mut self, now: BootTime) {
        self.notice_due.get_or_insert(now.after(GUARD_NOTICE_TIME));
    }

    /// Whether that notice has not come in time; true only once.
    pub(crate) fn take_overdue_notice(&mut self, now: BootTime) -> bool {
        self.notice_due.take_if(|due| *due <= now).is_some()
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.notice_due
    }

    /// The guard is gone or silent.
    pub(crate) fn on_guard_lost(&mut self) {
        if self.is_started() && self.guard == Guard::Same {
            self.guard = Guard::Gone;
        }
    }

    /// A guard is connected.
    pub(crate) fn on_guard(&mut self) {
        if self.guard == Guard::Gone {
            self.guard = Guard::Replaced;
        }
    }

    /// Whether to leave now; true only once.
    pub(crate) fn on_tick(&mut self, is_switching_over: bool) -> bool {
        let is_due = self.stage == Stage::HandingOver && !is_switching_over;
        if is_due {
            self.stage = Stage::Leaving;
        }
        is_due
    }

    /// Whether to depart without waiting for anybody; true only once. The guard stays until the core has left, so its container was killed: the
    /// pod's grace period is over, and kubelet kills this process a second or two after its SIGTERM.
    pub(crate) fn must_depart(&mut self) -> bool {
        let is_due = self.is_signalled
            && self.guard == Guard::Gone
            && matches!(self.stage, Stage::HandingOver | Stage::Leaving);
        if is_due {
            self.stage = Stage::Departing;
        }
        is_due
    }

    /// The core has left the cluster.
    pub(crate) fn on_left(&mut self) {
        self.stage = Stage::Left;
    }

    /// Whether the shutdown has begun.
    pub(crate) fn is_started(&self) -> bool {
        self.stage != Stage::Serving
    }

    /// This active leaves, and another node can take over.
    pub(super) fn on_handover(&mut self) {
        self.has_handed_over = true;
    }

    /// That node can no longer take over. Returns whether there was one.
    pub(super) fn take_handover(&mut self) -> bool {
        std::mem::take(&mut self.has_handed_over)
    }

    /// Whether to deliver the last changes now; true only once.
    pub(super) fn begins_delivery(&mut self, conditions: DeliveryConditions) -> bool {
        let is_due = matches!(self.stage, Stage::Leaving | Stage::Departing | Stage::Left)
            && self.delivery == Delivery::Idle
            && self.has_recipient(conditions)
            && !conditions.is_writing;
        if is_due {
            self.delivery = Delivery::Running;
        }
        is_due
    }

    /// The active has the last changes, or the time for that is over.
    pub(super) fn on_delivered(&mut self) {
        self.delivery = Delivery::Over;
    }

    /// This process may end.
    pub(crate) fn can_exit(&self, conditions: DeliveryConditions) -> bool {
        let is_delivered = match self.delivery {
            Delivery::Idle => !self.has_recipient(conditions),
            Delivery::Running => false,
            Delivery::Over => true,
        };
        let is_wanted = self.is_signalled || self.guard == Guard::Replaced;
        self.stage == Stage::Left && is_wanted && is_delivered
    }

    fn has_recipient(&self, conditions: DeliveryConditions) -> bool {
        conditions.has_recipient || self.has_handed_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALONE: DeliveryConditions = DeliveryConditions {
        is_writing: false,
        has_recipient: false,
    };

    #[test]
    fn the_guards_notice_is_awaited_from_the_first_sigterm_until_it_comes() {
        let at = |seconds| BootTime::default().after(Duration::from_secs(seconds));
        let mut shutdown = Shutdown::default();
        shutdown.await_guard_notice(at(10));
        shutdown.await_guard_notice(at(11));
        assert_eq!(shutdown.next_deadline(), Some(at(12)));
        assert!(!shutdown.take_overdue_notice(at(11)));
        assert!(shutdown.take_overdue_notice(at(12)) && !shutdown.take_overdue_notice(at(12)));

        shutdown.await_guard_notice(at(20));
        shutdown.on_requested();
        assert!(!shutdown.take_overdue_notice(at(30)));
    }

    #[test]
    fn last_changes_are_delivered_after_asterisk_and_before_the_exit() {
        let beside_active = |is_writing| DeliveryConditions {
            is_writing,
            has_recipient: true,
        };
        let mut shutdown = Shutdown::default();
        assert!(!shutdown.begins_delivery(beside_active(false)));
        shutdown.on_requested();
        shutdown.on_signal();
        shutdown.on_tick(false);
        shutdown.on_left();
        assert!(!shutdown.begins_delivery(ALONE) && !shutdown.begins_delivery(beside_active(true)));
        assert!(!shutdown.can_exit(beside_active(true)));
        assert!(shutdown.begins_delivery(beside_active(false)));
        assert!(!shutdown.begins_delivery(beside_active(false)) && !shutdown.can_exit(ALONE));
        shutdown.on_delivered();
        assert!(shutdown.can_exit(beside_active(false)));
    }

    #[test]
    fn node_leaves_once_and_after_its_switchover() {
        let mut shutdown = Shutdown::default();
        assert!(!shutdown.on_tick(false) && !shutdown.is_started());
        shutdown.on_requested();
        assert!(!shutdown.on_tick(true), "calls are still waited for");
        assert!(shutdown.on_tick(false) && !shutdown.on_tick(false));
        shutdown.on_requested();
        assert!(!shutdown.on_tick(false), "it leaves once");
    }

    #[test]
    fn pod_departs_once_its_guard_is_killed_and_sigterm_has_come() {
        for (is_guard_lost, is_signalled) in [(true, false), (false, true), (true, true)] {
            let mut shutdown = Shutdown::default();
            shutdown.on_requested();
            if is_guard_lost {
                shutdown.on_guard_lost();
            }
            if is_signalled {
                shutdown.on_signal();
            }
            assert_eq!(shutdown.must_depart(), is_guard_lost && is_signalled);
            assert!(!shutdown.must_depart());
        }
    }

    #[test]
    fn process_exits_after_leaving_when_another_guard_connects() {
        let mut shutdown = Shutdown::default();
        shutdown.on_guard_lost();
        shutdown.on_guard();
        shutdown.on_requested();
        shutdown.on_tick(false);
        shutdown.on_left();
        shutdown.on_guard();
        assert!(
            !shutdown.can_exit(ALONE),
            "this guard asked for the shutdown"
        );
        shutdown.on_guard_lost();
        assert!(!shutdown.can_exit(ALONE));
        shutdown.on_guard();
        assert!(shutdown.can_exit(ALONE));
    }

    /// The sidecar answers probes and votes until kubelet ends it as well.
    #[test]
    fn process_exits_after_leaving_and_sigterm() {
        let mut shutdown = Shutdown::default();
        shutdown.on_requested();
        shutdown.on_tick(false);
        shutdown.on_left();
        assert!(!shutdown.can_exit(ALONE));
        shutdown.on_signal();
        assert!(shutdown.can_exit(ALONE));
        let mut early = Shutdown::default();
        early.on_signal();
        assert!(!early.can_exit(ALONE));
    }
}
