//! A node's state for the rest of the sidecar: a copy, taken after a step.

use serde::{Deserialize, Serialize};

use crate::{BootTime, Epoch, Incarnation, MAX_NODES, PeerCondition, Seat, Seats};

/// A node's role.
///
/// ```text
///              quarantine over, seat held        grant free, ready
///  Quarantined ─────────────────────────► Standby ───────────────► Bidding
///                                          ▲ ▲ │ ▲     handover      │ │
///                        yields, no quorum │ │ └─────────────────────┘ │ quorum, and the
///                          └───────────────┘ │                         ▼ deadline is confirmed
///                                            └── Stopping ◄───────── Active
///                       handed over, released                (stops Asterisk before giving up)
///  Active ── its votes end ──► Suspended ── attested quorum ──► Active; otherwise Stopping
///  any ── Leave, or its seat was given away ──► Leaving ──► Left
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Neither votes nor bids: booted within the quarantine, or its seat is not yet its own.
    Quarantined,
    /// Votes; serves nothing.
    Standby,
    /// Asks for votes, or for the deadline that lets it serve.
    Bidding,
    /// Serves, under a confirmed deadline (or starts Asterisk again under the same authority).
    Active,
    /// Has ordered the guard to stop Asterisk; gives nothing up before that is confirmed (R4).
    Stopping,
    /// Goes for good; still votes as long as the active needs it.
    Leaving,
    /// Has left the cluster: sends and grants nothing.
    Left,
    /// Has served until its votes ended. Its Asterisk is suspended, and goes on if this node gets them back (R17).
    Suspended,
}

/// A node at one moment.
#[allow(clippy::struct_excessive_bools, reason = "independent flags")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    /// The node's role.
    pub role: Role,
    /// The epoch under which its suspended Asterisk has served, else that of its bid; `None` without one.
    pub epoch: Option<Epoch>,
    /// The highest epoch that it has seen.
    pub highest_epoch: Epoch,
    /// The active, if known.
    pub active: Option<(Seat, Epoch)>,
    /// The preferred node, while this active should hand the role back to it.
    pub failback_to: Option<Seat>,
    /// Until when its votes let it serve; zero without a bid.
    pub authority_until: BootTime,
    /// The kernel's deadline as confirmed.
    pub deadline: Option<BootTime>,
    /// Its Asterisk is suspended, or the leash is about to report that. It stays so while a suspended Asterisk is being killed.
    pub is_suspended: bool,
    /// The resourceVersion of the Lease as it was read last; `None` without a witness, and while the node renews the Lease itself. The shell has
    /// the core read a newer one, since only a Lease that the core knows can attest that it is unchanged (R18).
    pub known_lease_version: Option<u64>,
    /// It counts on the witness.
    pub holds_witness: bool,
    /// The node serves without a quorum (`onQuorumLoss: Continue`, R20), so another node may serve too.
    pub is_without_quorum: bool,
    /// A person has told it to serve without a majority, and that still holds (R20).
    pub is_forced: bool,
    /// It never votes again, and Asterisk gets no further deadline (R13 2c).
    pub has_departed: bool,
    /// The node uses the long hold: it has depended on the witness for long, or no other node stays.
    pub is_alone: bool,
    /// Since when a quorum has confirmed its bid; zero without one.
    pub confirmed: Confirmed,
    /// The send time of the last beat of its bid that a quorum has answered. Zero before the first, since a handover lets a node serve without one
    /// (R5). The end of time while the node serves whether or not its peers answer.
    pub acknowledged_at: BootTime,
    /// The adopted seat map; `None`: not read yet.
    pub seats: Option<Seats>,
    /// The number of seats in the Lease is not the configured one.
    pub is_count_mismatched: bool,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// Until when it is in quarantine.
    pub quarantine_until: BootTime,
    /// The others, by seat.
    pub peers: [PeerView; MAX_NODES],
}

/// How recently voters confirmed a bid. This is stricter than authority: after a pause of the whole machine a node may still appear to have
/// authority although another node serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Confirmed {
    /// A quorum of nodes has acknowledged messages sent at or after this time.
    pub by_nodes_at: BootTime,
    /// The same for a quorum less the witness. Counts only if a fresh read of the Lease shows this node as holder.
    pub beside_witness_at: BootTime,
}

impl Confirmed {
    /// Whether a quorum has confirmed the bid since `moment`, when the Lease was last asked at `witness_at` and named this node.
    pub fn is_since(self, moment: BootTime, witness_at: Option<BootTime>) -> bool {
        let is_witnessed = witness_at.is_some_and(|asked_at| asked_at >= moment);
        self.by_nodes_at >= moment || (is_witnessed && self.beside_witness_at >= moment)
    }
}

/// A peer at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerView {
    /// When the peer's last message arrived.
    pub last_seen_at: Option<BootTime>,
    /// The peer's advertised condition.
    pub condition: PeerCondition,
    /// The peer's incarnation; zero when unknown.
    pub incarnation: Incarnation,
    /// This node's vote is given to it.
    pub is_granted: bool,
    /// It has said that it leaves for good.
    pub is_leaving: bool,
}
