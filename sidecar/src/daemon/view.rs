//! The core's state for the listeners and the controller: a copy, taken after a step. Pure.

use std::time::Duration;

use pbx_core::{BootTime, PastStall, Role, Seat, Seats, Stall, Timing, View};
use pbx_peer::heartbeat::LinkViews;
use pbx_peer::heartbeat::network::{Addresses, KeyView};
use pbx_support::role::RoleState;

/// The core's state: published when it changes, not with every beat.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoreView {
    /// The core has started: before it, nothing here means anything.
    pub has_started: bool,
    /// The node's role.
    pub role: Role,
    /// The epoch of this node's bid, or else the highest seen.
    pub epoch: u64,
    /// The active, if known.
    pub active: Option<Seat>,
    /// The preferred node, while this active should hand the role back to it.
    pub failback_to: Option<Seat>,
    /// An Asterisk that has served here can still write.
    pub is_writing: bool,
    /// Its Asterisk is suspended, or is being suspended, or is being killed after that.
    pub is_suspended: bool,
    /// As [`View::known_lease_version`].
    pub known_lease_version: Option<u64>,
    /// Whether it counts on the witness.
    pub holds_witness: bool,
    /// It serves without a quorum (`onQuorumLoss: Continue`, or forced).
    pub is_without_quorum: bool,
    /// As [`View::is_forced`].
    pub is_forced: bool,
    /// As [`View::has_departed`].
    pub has_departed: bool,
    /// The word that forced it has lapsed, and no node has been known to serve since.
    pub has_force_lapsed: bool,
    /// Whether each peer is up.
    pub is_peer_up: [bool; pbx_core::MAX_NODES],
    /// Whether each peer is up, and reports that it could take over.
    pub is_peer_ready: [bool; pbx_core::MAX_NODES],
    /// Whether each peer was heard since [`super::ToCore::LinkDown`].
    pub is_peer_heard_anew: [bool; pbx_core::MAX_NODES],
    /// Each peer's last reported health rank.
    pub peer_ranks: [u8; pbx_core::MAX_NODES],
    /// Whether each peer was ever seen.
    pub is_peer_known: [bool; pbx_core::MAX_NODES],
    /// The state of the links to each peer.
    pub links: LinkViews,
    /// The core's seat map; none until this node is seated.
    pub seats: Option<Seats>,
    /// Each peer's last source address, by link.
    pub addresses: Addresses,
    /// The heartbeat keys.
    pub keys: KeyView,
    /// While the timings change: whether each peer has not reported this node's yet.
    pub lacks_timings: [bool; pbx_core::MAX_NODES],
    /// The timings in force.
    pub timing: Timing,
    /// As [`pbx_core::Adaptation::causes`].
    pub stalls: [Option<DatedStall>; 2],
}

/// A stall that lengthens the deadtime. Unlike its age, its time does not change with each step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatedStall {
    /// The stall.
    pub stall: Stall,
    /// When it was, in nanoseconds of the boot clock. It may have been before the boot.
    at_ns: i128,
}

impl DatedStall {
    pub(super) fn new(now: BootTime, PastStall { stall, age }: PastStall) -> Self {
        let at_ns = i128::from(now.0) - age.as_nanos().cast_signed();
        Self { stall, at_ns }
    }

    /// How long ago it was.
    pub fn age(&self, now: BootTime) -> Duration {
        Duration::from_nanos((i128::from(now.0) - self.at_ns).unsigned_abs() as u64)
    }
}

impl From<&CoreView> for RoleState {
    fn from(view: &CoreView) -> Self {
        let is_active = view.role == Role::Active || view.is_suspended;
        Self {
            has_started: view.has_started,
            is_active,
            is_suspended: view.is_suspended,
            has_active: is_active || view.active.is_some(),
            epoch: view.epoch,
            node_count: view.seats.map(|seats| seats.count.into()),
        }
    }
}

/// The view of a core that has not started.
pub fn view_before_start(timing: Timing) -> CoreView {
    CoreView {
        has_started: false,
        role: Role::Quarantined,
        epoch: 0,
        active: None,
        failback_to: None,
        is_writing: false,
        is_suspended: false,
        known_lease_version: None,
        holds_witness: false,
        is_without_quorum: false,
        is_forced: false,
        has_departed: false,
        has_force_lapsed: false,
        is_peer_up: [false; pbx_core::MAX_NODES],
        is_peer_ready: [false; pbx_core::MAX_NODES],
        is_peer_heard_anew: [false; pbx_core::MAX_NODES],
        peer_ranks: [0; pbx_core::MAX_NODES],
        is_peer_known: [false; pbx_core::MAX_NODES],
        links: LinkViews::default(),
        seats: None,
        addresses: Addresses::default(),
        keys: KeyView::default(),
        lacks_timings: [false; pbx_core::MAX_NODES],
        timing,
        stalls: [None; 2],
    }
}

/// Builds the current view. A peer silent for longer than `silence` counts as down.
pub(super) fn core_view(
    view: &View,
    now: BootTime,
    (timing, silence): (Timing, Duration),
    links: LinkViews,
) -> CoreView {
    CoreView {
        has_started: true,
        role: view.role,
        epoch: view.epoch.unwrap_or(view.highest_epoch).0,
        active: view.active.map(|(seat, _)| seat),
        failback_to: view.failback_to,
        is_writing: false,
        is_suspended: view.is_suspended,
        known_lease_version: view.known_lease_version,
        holds_witness: view.holds_witness,
        is_without_quorum: view.is_without_quorum,
        is_forced: view.is_forced,
        has_departed: view.has_departed,
        has_force_lapsed: false,
        is_peer_up: view.peers.map(|peer| {
            peer.last_seen_at
                .is_some_and(|last_seen_at| now.since(last_seen_at) < silence)
        }),
        is_peer_ready: view.peers.map(|peer| {
            let is_fresh = |last_seen_at| now.since(last_seen_at) < silence;
            peer.condition.is_ready && !peer.is_leaving && peer.last_seen_at.is_some_and(is_fresh)
        }),
        is_peer_heard_anew: [false; pbx_core::MAX_NODES],
        peer_ranks: view.peers.map(|peer| peer.condition.rank),
        is_peer_known: view.peers.map(|peer| peer.last_seen_at.is_some()),
        links,
        seats: view.seats,
        addresses: Addresses::default(),
        keys: KeyView::default(),
        lacks_timings: [false; pbx_core::MAX_NODES],
        timing,
        stalls: [None; 2],
    }
}
