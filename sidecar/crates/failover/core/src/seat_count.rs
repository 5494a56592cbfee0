//! The number of seats, and how it changes while the cluster serves (R13).
//!
//! Two nodes with the witness are three voters, and so are three nodes; four with the witness are five, and so are five nodes. Within
//! such a pair the quorum stays as it is, and one vote changes hands:
//!
//! ```text
//!   {0, 1, W} ── the number is raised over a free Lease: W is retired ──► {0, 1, empty} ── filled ──► {0, 1, 2}
//!   {0, 1, W} ◄── the number is lowered, W is free ── {0, 1, empty} ◄── 2 leaves for good, Tq after its last vote ──┘
//! ```
//!
//! The number is stored in the Lease. Only the operator changes it, by compare-and-swap, and only when the removed vote has certainly
//! expired: the witness is free, or the last seat is empty. So a node may adopt the change late or never: under the old number it counts
//! only an expired vote and the votes common to both numbers.
//!
//! Not here: from three nodes to four and back, which changes the quorum itself.

use crate::node::Node;
use crate::{BootTime, Effect, Notice, Seat, Seats};

impl Node {
    /// The shell has seen a seat map that differs from this node's.
    pub(crate) fn on_seat_map_differs(&mut self) {
        self.witness.hinted = true;
    }

    /// Adopts the Lease's number of seats once the remaining votes cover the deadline.
    pub(crate) fn adopt_seat_count(
        &mut self,
        now: BootTime,
        read: &Seats,
        effects: &mut Vec<Effect>,
    ) {
        let Some(seats) = self.membership.seats else {
            return;
        };
        if read.count == seats.count || voter_count(read.count) != voter_count(seats.count) {
            return;
        }
        let is_adopted = if read.count > seats.count {
            self.retire_witness(now)
        } else {
            self.remove_last_seat(now, Seat(seats.count - 1), read)
        };
        if !is_adopted {
            return;
        }
        if let Some(seats) = &mut self.membership.seats {
            seats.count = read.count;
        }
        self.witness.reset_hint_backoff();
        effects.push(Effect::Notice(Notice::SeatsChanged));
    }

    /// Whether the Lease has the same number of seats as this node's map. Only then may the witness's vote be counted.
    pub(crate) fn agrees_on_count(&self, read: &Seats) -> bool {
        read.count == self.node_count()
    }

    fn retire_witness(&mut self, now: BootTime) -> bool {
        let is_covered = self.is_authority_sufficient(now, self.authority_of_nodes(now));
        if is_covered {
            self.uncount_witness();
        }
        is_covered
    }

    fn remove_last_seat(&mut self, now: BootTime, last: Seat, read: &Seats) -> bool {
        let index = usize::from(last.0);
        let is_covered = self.is_authority_sufficient(now, self.authority_without(now, last));
        if !is_covered || read.occupants[index].is_some() {
            return false;
        }
        let Some(seats) = &mut self.membership.seats else {
            return false;
        };
        let old = seats.occupants[index].take();
        seats.requested[index] = false;
        self.forget_occupant(last, old, None);
        true
    }
}

/// The nodes, and the witness of an even number.
pub(crate) fn voter_count(count: u8) -> u8 {
    count + u8::from(count.is_multiple_of(2))
}
