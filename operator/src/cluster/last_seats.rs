//! The seat map that each witness Lease last had, from which a deleted Lease is made again (R13).

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt;
use pbx_crds::quorum::SeatsRecord;

use crate::observe::seats;

/// The seats of each cluster's Lease as last seen by the watch, by cluster UID. A deletion event carries the Lease's final content, while the copy in
/// the status may be a fraction of a second older.
#[derive(Debug, Default)]
pub struct LastSeats(Mutex<HashMap<String, SeatsRecord>>);

impl LastSeats {
    /// Records the seats of `lease`.
    pub fn record(&self, lease: &Lease) {
        let Some(record) = seats::record_of(lease) else {
            return;
        };
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for owner in lease.owner_references() {
            known.insert(owner.uid.clone(), record.seats.clone());
        }
    }

    /// Forgets a cluster that is gone.
    pub fn forget(&self, uid: &str) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.remove(uid);
    }

    /// Updates `seats`, taken from the status, with the last seen occupants. The seat count is kept, because the status gets a new count first.
    pub fn update_occupants(&self, uid: &str, seats: &mut SeatsRecord) {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(last) = known.get(uid) else { return };
        for (seat, occupant) in seats.occupants.iter_mut().enumerate() {
            let seen = last.occupants.get(seat).cloned().flatten();
            let is_kept = *occupant == seen;
            let was_asked = last.requested.get(seat) == Some(&true);
            seats.requested[seat] = was_asked || (is_kept && seats.requested[seat]);
            *occupant = seen;
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
    use pbx_crds::names;
    use pbx_crds::quorum::QuorumRecord;

    use super::*;

    fn lease_of(uid: &str, seats: SeatsRecord) -> Lease {
        let content = serde_json::to_string(&QuorumRecord::created(3, seats)).unwrap();
        let owner = OwnerReference {
            uid: uid.into(),
            ..OwnerReference::default()
        };
        let mut lease = Lease::default();
        lease.metadata.owner_references = Some(vec![owner]);
        lease.metadata.annotations = Some([(names::LEASE_ANNOTATION.to_owned(), content)].into());
        lease
    }

    fn seats(occupants: [&str; 2], requested: [bool; 2]) -> SeatsRecord {
        let occupant = |uid: &str| Some(uid.to_owned()).filter(|uid| !uid.is_empty());
        SeatsRecord {
            count: 2,
            occupants: occupants.map(occupant).to_vec(),
            requested: requested.to_vec(),
        }
    }

    #[test]
    fn r13_pod_seated_after_the_last_status_write_keeps_its_seat_in_a_recreated_lease() {
        let last = LastSeats::default();
        last.record(&lease_of("c", seats(["a", "b"], [false, true])));
        let mut copy = seats(["a", ""], [true, false]);
        last.update_occupants("c", &mut copy);
        assert_eq!(copy, seats(["a", "b"], [true, true]));
        let mut other = seats(["x", ""], [true, false]);
        last.update_occupants("d", &mut other);
        assert_eq!(other, seats(["x", ""], [true, false]), "another cluster");
    }

    #[test]
    fn a_request_is_for_the_occupant_that_it_named() {
        let last = LastSeats::default();
        last.record(&lease_of("c", seats(["new", "b"], [false, false])));
        let mut copy = seats(["old", "b"], [true, false]);
        last.update_occupants("c", &mut copy);
        assert_eq!(copy, seats(["new", "b"], [false, false]));
    }

    #[test]
    fn seats_of_clusters_that_are_gone_are_forgotten() {
        let last = LastSeats::default();
        last.record(&lease_of("gone", seats(["a", ""], [false; 2])));
        last.forget("gone");
        let mut copy = seats(["", ""], [false; 2]);
        last.update_occupants("gone", &mut copy);
        assert_eq!(copy, seats(["", ""], [false; 2]));
    }
}
