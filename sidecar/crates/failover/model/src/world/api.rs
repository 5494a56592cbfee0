//! The API server: one Lease, compare-and-swap by uid and version.

use pbx_core::{
    ApiAnswer, ApiCall, Epoch, Holder, LeaseContent, LeaseView, MAX_NODES, Occupant, Seat, Seats,
};
use std::time::Duration;

/// What the Lease says of an occupant beside its seat (R13 2c).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Boot {
    /// The boot of its machine in which it has voted last.
    pub id: u32,
    /// The last of its sidecars that has started without a record.
    pub session: u32,
    /// That sidecar never votes again.
    pub has_left: bool,
}

/// The stored Lease and request counters.
pub struct Api {
    /// The object, while there is one.
    pub lease: Option<LeaseView>,
    /// Per seat: the occupant and the boot of its machine (R13 2c).
    pub boots: [Option<(Occupant, Boot)>; MAX_NODES],
    /// GETs so far.
    pub reads: u64,
    /// Writes so far that took effect.
    pub writes: u64,
    /// Writes carry the time at which they were made. Without it a renewal changes nothing (R14 dropped).
    pub writes_are_timed: bool,
    next_uid: u128,
    next_version: u64,
}

impl Api {
    /// The operator's first Lease: all seats empty, and free, since no earlier hold can exist.
    pub fn new(count: u8, hold: Duration) -> Self {
        let mut api = Self {
            lease: None,
            boots: [None; MAX_NODES],
            reads: 0,
            writes: 0,
            writes_are_timed: true,
            next_uid: 1,
            next_version: 1,
        };
        api.create(Self::empty_seats(count), Epoch(0), hold);
        api.free();
        api
    }

    /// A map with all seats empty.
    pub fn empty_seats(count: u8) -> Seats {
        Seats {
            count,
            occupants: [None; MAX_NODES],
            requested: [false; MAX_NODES],
        }
    }

    /// A Lease with another UID: a pseudo-holder that has to be observed.
    pub fn create(&mut self, seats: Seats, epoch: Epoch, hold: Duration) {
        let content = LeaseContent {
            holder: Holder::Created,
            epoch,
            hold,
            seats,
        };
        self.lease = Some(LeaseView {
            uid: self.next_uid,
            version: self.next_version,
            content,
        });
        self.boots = [None; MAX_NODES];
        self.next_uid += 1;
        self.next_version += 1;
    }

    /// Records the pod's boot beside its seat if the map lists the pod, as the sidecar does before it passes an answer to the core.
    pub fn record_boot(&mut self, seat: Seat, occupant: Occupant, boot: Boot) {
        let Some(lease) = &mut self.lease else { return };
        let index = usize::from(seat.0);
        let is_there = lease.content.seats.occupants[index] == Some(occupant);
        if is_there && self.boots[index] != Some((occupant, boot)) {
            self.boots[index] = Some((occupant, boot));
            lease.version = self.next_version;
            self.next_version += 1;
        }
    }

    /// One call.
    pub fn apply(&mut self, call: &ApiCall) -> ApiAnswer {
        let Some(lease) = &mut self.lease else {
            return ApiAnswer::Missing;
        };
        match call {
            ApiCall::Read => {
                self.reads += 1;
                ApiAnswer::Lease(*lease)
            }
            ApiCall::Write(write) if (write.uid, write.version) == (lease.uid, lease.version) => {
                self.writes += 1;
                assert!(
                    write.content.epoch >= lease.content.epoch,
                    "I2: epochs in the Lease grow"
                );
                // Like the real API server: a no-op write succeeds but is not stored.
                if self.writes_are_timed || write.content != lease.content {
                    lease.version = self.next_version;
                    self.next_version += 1;
                    lease.content = write.content;
                }
                ApiAnswer::Lease(*lease)
            }
            ApiCall::Write(_) => ApiAnswer::Conflict,
        }
    }

    /// The operator empties the seat of an occupant that is certainly dead (R13 2c); the holder is kept.
    pub fn vacate(&mut self, seat: usize, occupant: Occupant) {
        if let Some(lease) = &mut self.lease {
            assert_eq!(lease.content.seats.occupants[seat], Some(occupant));
            lease.content.seats.occupants[seat] = None;
            lease.content.seats.requested[seat] = false;
            lease.version = self.next_version;
            self.next_version += 1;
        }
    }

    /// Frees the Lease; for use when no earlier hold can exist.
    pub fn free(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.content.holder = Holder::Nobody;
        }
    }

    /// The operator changes the number of seats (R13).
    pub fn set_count(&mut self, count: u8) {
        if let Some(lease) = &mut self.lease {
            if count > lease.content.seats.count {
                lease.content.holder = Holder::Nobody;
            }
            lease.content.seats.count = count;
            for occupant in &mut lease.content.seats.occupants[usize::from(count)..] {
                *occupant = None;
            }
            lease.version = self.next_version;
            self.next_version += 1;
        }
    }

    /// Whether a node holds the witness.
    pub fn is_held(&self) -> bool {
        self.lease
            .is_some_and(|lease| matches!(lease.content.holder, Holder::Node { .. }))
    }
}
