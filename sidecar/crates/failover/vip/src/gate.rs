//! Joins leash and fence for the core: a deadline is confirmed only when the leash is armed and the fence is open, or known to be broken. Also announces the
//! addresses at a promotion, and again when neighbours may have learned a wrong mapping, and tells the routes the role.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pbx_core::{BootTime, Effect, Epoch, GuardEvent, Holder, Notice, Role, SuspensionEnd, View};
use tokio::sync::watch;

use super::announce::Announcers;
use super::defence::{Defence, DefenceStep, QuorumEvidence, ReannounceReason};
use super::fence::{Fence, FenceEvent};

/// The latest deadline that the core ordered for the current run. Other threads can read it, also before the core has noticed that it has passed.
#[derive(Clone, Debug, Default)]
pub struct RequestedDeadline(Arc<AtomicU64>);

impl RequestedDeadline {
    /// Whether this node may serve at `now`, so that no other can.
    pub fn is_after(&self, now: BootTime) -> bool {
        self.get().is_some_and(|deadline| now < deadline)
    }

    fn get(&self) -> Option<BootTime> {
        let nanoseconds = self.0.load(Ordering::Relaxed);
        (nanoseconds != 0).then_some(BootTime(nanoseconds))
    }

    fn set(&self, deadline: Option<BootTime>) {
        let nanoseconds = deadline.unwrap_or_default().0;
        self.0.store(nanoseconds, Ordering::Relaxed);
    }
}

/// Opens the fence for each deadline, once the leash has confirmed a first one, and combines both confirmations. Without a fence, guard events pass unchanged.
#[derive(Default)]
pub struct FenceGate {
    fence: Option<Fence>,
    announcers: Announcers,
    /// The epoch that this node serves under.
    serving: watch::Sender<Option<Epoch>>,
    requested_deadline: RequestedDeadline,
    confirmations: Confirmations,
    /// The fence opens before a suspended Asterisk goes on: behind it, the first things that Asterisk sends would fail.
    is_resuming: bool,
    defence: Defence,
    /// The send time of the last Lease read, and the holder that it showed.
    witness: Option<(BootTime, Holder)>,
}

impl FenceGate {
    /// Creates a gate for this fence and the announcers of its addresses.
    pub fn new(fence: Fence, announcers: Announcers) -> Self {
        Self {
            fence: Some(fence),
            announcers,
            ..Self::default()
        }
    }

    /// The epoch that this node serves under, for the [routes](super::route).
    pub fn serving(&self) -> watch::Receiver<Option<Epoch>> {
        self.serving.subscribe()
    }

    /// For the controller, which tells a conflict from a successor by it.
    pub fn requested_deadline(&self) -> RequestedDeadline {
        self.requested_deadline.clone()
    }

    /// Call before carrying out the effect. Returns a confirmation for the core once both fence and guard have confirmed a later deadline.
    pub fn on_effect(&mut self, effect: &Effect) -> Option<GuardEvent> {
        match effect {
            Effect::Arm { deadline } | Effect::RestartInPlace { deadline } => {
                self.requested_deadline.set(Some(*deadline));
                return self.open();
            }
            Effect::Resume { deadline } => {
                self.requested_deadline.set(Some(*deadline));
                self.is_resuming = true;
                return self.open();
            }
            Effect::Stop => self.close(),
            // Announce at once. The controller sends the repeats, but may be delayed on a busy host.
            Effect::Notice(
                Notice::Promoted { epoch, .. }
                | Notice::SuspensionEnded {
                    epoch,
                    end: SuspensionEnd::Resumed,
                    ..
                },
            ) => {
                self.announcers.announce();
                self.serving.send_replace(Some(*epoch));
            }
            Effect::Notice(Notice::Resumed { epoch }) => {
                self.serving.send_replace(Some(*epoch));
            }
            Effect::Notice(Notice::EpochRaised { epoch }) => {
                self.serving
                    .send_modify(|serving| *serving = serving.and(Some(*epoch)));
            }
            Effect::Notice(Notice::Demoted { .. } | Notice::Suspended { .. }) => {
                self.serving.send_replace(None);
            }
            _ => {}
        }
        None
    }

    /// Returns the event to pass to the core, if any.
    pub fn on_guard(&mut self, event: GuardEvent) -> Option<GuardEvent> {
        if self.fence.is_none() {
            return Some(event);
        }
        match event {
            GuardEvent::Armed { deadline } => {
                let is_first = self.confirmations.leash.is_none();
                let confirmed = self.confirmations.on_leash(deadline);
                // For a resumption the fence is open already.
                is_first.then(|| self.open()).flatten().or(confirmed)
            }
            // Asterisk no longer serves: stop answering neighbours for the addresses.
            GuardEvent::Exited { .. } | GuardEvent::Stopped | GuardEvent::Suspended { .. } => {
                self.close();
                Some(event)
            }
            GuardEvent::Adopted { deadline } => {
                self.confirmations.leash = self.confirmations.leash.max(deadline);
                // The event itself confirms this deadline.
                self.open();
                Some(event)
            }
            GuardEvent::Silent => Some(event),
        }
    }

    /// Handles the monitor's report, and opens the fence if a deadline is wanted. Returns any new confirmation for the core.
    pub fn on_rules(&mut self, rules: FenceEvent) -> Option<GuardEvent> {
        self.fence.as_mut()?.on_rules(rules);
        self.open()
    }

    /// Neighbours may map the addresses to the wrong machine. Only the active corrects them.
    pub fn request_announcement(&mut self, now: BootTime, reason: ReannounceReason) {
        self.defence.request_announcement(now, reason);
    }

    /// The Lease was read at this moment or later, and has this holder.
    pub fn on_witness(&mut self, requested_at: BootTime, holder: Holder) {
        self.witness = Some((requested_at, holder));
    }

    /// Sends due announcements. Returns true if the Lease must be read first to confirm this node's role.
    pub fn defend(&mut self, now: BootTime, view: &View) -> bool {
        if self.defence.is_idle() {
            return false;
        }
        if view.role != Role::Active {
            self.defence = Defence::default();
            return false;
        }
        let witness = self.witness.filter(|(_, holder)| is_own(holder, view));
        let evidence = QuorumEvidence {
            by_votes: view.confirmed,
            witness_at: witness.map(|(requested_at, _)| requested_at),
            holds_witness: view.holds_witness,
        };
        while let Some(step) = self.defence.next(now, evidence) {
            match step {
                DefenceStep::AnnounceAll => self.announcers.announce(),
                DefenceStep::Announce(ip) => self.announcers.announce_one(ip),
                DefenceStep::AskWitness => return true,
            }
            tracing::info!(?step, "announcing a floating address again");
        }
        false
    }

    /// To be called whenever the thread is awake.
    pub fn check_if_due(&mut self) {
        if let Some(fence) = &mut self.fence {
            fence.check_if_due();
        }
    }

    /// When [`FenceGate::check_if_due`] is due.
    pub fn next_deadline(&self) -> BootTime {
        let fence = self.fence.as_ref();
        fence.map_or(BootTime::FAR_FUTURE, Fence::next_deadline)
    }

    fn open(&mut self) -> Option<GuardEvent> {
        // Until the leash is armed this node is not promoted, and what its Asterisk saved would count as a standby's.
        if self.confirmations.leash.is_none() && !self.is_resuming {
            return None;
        }
        let (fence, requested_deadline) = (self.fence.as_mut()?, self.requested_deadline.get()?);
        let is_open = fence.open(requested_deadline, self.confirmations.fence.is_none());
        // A node with a broken fence does not bid, but it may have won just before. Unconfirmed, it would keep the votes for ever, and neither
        // serve nor hand over. The leash alone ends its service in time.
        (is_open || fence.is_broken()).then(|| self.confirmations.on_fence(requested_deadline))?
    }

    fn close(&mut self) {
        if let Some(fence) = &mut self.fence {
            fence.close();
        }
        self.requested_deadline.set(None);
        (self.confirmations, self.is_resuming) = (Confirmations::default(), false);
    }
}

/// Whether the Lease names this active's current incarnation.
fn is_own(holder: &Holder, view: &View) -> bool {
    let own = view.active.map(|(seat, _)| (seat, view.incarnation));
    match holder {
        Holder::Node {
            seat, incarnation, ..
        } => own == Some((*seat, *incarnation)),
        Holder::Nobody | Holder::Created => false,
    }
}

/// The deadlines that leash and fence have confirmed for the current run. Pure.
#[derive(Debug, Default)]
struct Confirmations {
    leash: Option<BootTime>,
    fence: Option<BootTime>,
    reported: Option<BootTime>,
}

impl Confirmations {
    fn on_leash(&mut self, deadline: BootTime) -> Option<GuardEvent> {
        self.leash = self.leash.max(Some(deadline));
        self.combined()
    }

    fn on_fence(&mut self, deadline: BootTime) -> Option<GuardEvent> {
        self.fence = self.fence.max(Some(deadline));
        self.combined()
    }

    /// Reports the earlier of the two deadlines if it has advanced.
    fn combined(&mut self) -> Option<GuardEvent> {
        let deadline = self.leash?.min(self.fence?);
        if self.reported >= Some(deadline) {
            return None;
        }
        self.reported = Some(deadline);
        Some(GuardEvent::Armed { deadline })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn armed(at: u64) -> GuardEvent {
        GuardEvent::Armed {
            deadline: BootTime(at),
        }
    }

    #[test]
    fn deadline_passes_by_the_clock_alone_and_ends_with_a_stop() {
        let mut gate = FenceGate::default();
        let requested = gate.requested_deadline();
        assert!(!requested.is_after(BootTime(1)));
        let deadline = BootTime(800);
        gate.on_effect(&Effect::Arm { deadline });
        assert!(requested.is_after(BootTime(799)) && !requested.is_after(deadline));
        gate.on_effect(&Effect::Stop);
        assert!(!requested.is_after(BootTime(1)));
    }

    #[test]
    fn an_armed_leash_alone_promotes_nobody() {
        let mut confirmations = Confirmations::default();
        assert_eq!(confirmations.on_leash(BootTime(100)), None);
        assert_eq!(confirmations.on_fence(BootTime(100)), Some(armed(100)));
    }

    #[test]
    fn earlier_deadline_is_reported_once() {
        let mut confirmations = Confirmations::default();
        assert_eq!(confirmations.on_fence(BootTime(100)), None);
        assert_eq!(confirmations.on_leash(BootTime(200)), Some(armed(100)));
        assert_eq!(confirmations.on_leash(BootTime(300)), None);
        assert_eq!(confirmations.on_fence(BootTime(250)), Some(armed(250)));
    }

    #[test]
    fn raised_epoch_reaches_the_routes_only_while_serving() {
        let mut gate = FenceGate::default();
        let serving = gate.serving();
        let mut after = |notice| {
            gate.on_effect(&Effect::Notice(notice));
            serving.borrow().map(|epoch| epoch.0)
        };
        assert_eq!(after(Notice::EpochRaised { epoch: Epoch(2) }), None);
        assert_eq!(after(Notice::Resumed { epoch: Epoch(2) }), Some(2));
        assert_eq!(after(Notice::EpochRaised { epoch: Epoch(5) }), Some(5));
    }

    #[test]
    fn guard_events_pass_unchanged_without_a_fence() {
        let mut gate = FenceGate::default();
        assert_eq!(gate.on_guard(armed(100)), Some(armed(100)));
        assert_eq!(gate.on_effect(&Effect::Stop), None);
        assert_eq!(gate.next_deadline(), BootTime::FAR_FUTURE);
    }
}
