//! The simulated operator and StatefulSet: vacating dead pods' seats, resizing, and recreating the Lease.

use std::cmp::Ordering;
use std::time::Duration;

use pbx_core::{Holder, LeaseContent, MAX_NODES, Occupant, Seats};

use super::api::Boot;
use super::event::Event;
use super::pod::Pod;
use super::{MS, SECOND, World};

impl World {
    /// The operator: a requested seat whose occupant is certainly dead for long enough is emptied (R13 2c).
    pub(super) fn run_operator(&mut self) {
        self.schedule(self.now + 500 * MS, Event::Operator);
        self.collect_epochs();
        self.collect_words();
        self.detect_ends();
        let Some(lease) = self.api.lease else { return };
        let (uid, version, _) = self.lease_watched;
        if (uid, version) != (lease.uid, lease.version) {
            self.lease_watched = (lease.uid, lease.version, self.now);
        }
        self.copy_seats_to_status(&lease.content.seats);
        self.is_status_ahead |= lease.content.holder == Holder::Created;
        self.resize(&lease.content);
        let configured = 2 * self.timing_range().longest.quarantine();
        let vacate_delay = configured.max(self.max_deadtime * 9 / 8).as_nanos() as u64;
        for seat in 0..usize::from(lease.content.seats.count) {
            let Some(occupant) = lease.content.seats.occupants[seat] else {
                continue;
            };
            let pod = self
                .pods
                .iter()
                .find(|pod| pod.occupant == occupant)
                .expect("a pod");
            let proven = pod.dead_since.filter(|_| !pod.is_end_unproven);
            let since = proven.or_else(|| self.ended_since(seat));
            let is_gone =
                since.is_some_and(|since| self.vacates_early || self.now > since + vacate_delay);
            let is_superfluous = seat >= usize::from(self.wanted_nodes);
            if is_gone && (lease.content.seats.requested[seat] || is_superfluous) {
                self.api.vacate(seat, occupant);
            }
        }
    }

    /// R13 2c: the pod's object is gone, so kubelet starts it no more, and the occupant has left or its machine has booted since it voted
    /// last. Returns since when that has been known.
    fn ended_since(&self, seat: usize) -> Option<u64> {
        let (occupant, boot) = self.api.boots[seat]?;
        let known =
            |(known, before, _): &&(Occupant, Boot, u64)| (*known, *before) == (occupant, boot);
        self.ended.iter().find(known).map(|(.., since)| *since)
    }

    fn detect_ends(&mut self) {
        for seat in 0..MAX_NODES {
            let Some((occupant, boot)) = self.api.boots[seat] else {
                continue;
            };
            let is_occupant = |pod: &usize| self.pods[*pod].occupant == occupant;
            let pod = (0..self.pods.len()).find(is_occupant).expect("a pod");
            let is_deleted = self.pod_in(self.pods[pod].seat.0) != pod;
            let is_known = self.ended_since(seat).is_some();
            if is_deleted && (boot.has_left || self.pods[pod].boot != boot.id) && !is_known {
                self.ended.push((occupant, boot, self.now));
            }
        }
    }

    /// Collects the highest epoch from the sidecars that the operator can reach.
    fn collect_epochs(&mut self) {
        let reaches = |pod: &&Pod| pod.paused_until <= self.now && pod.api_cut_until <= self.now;
        let reporting = self.pods.iter().filter(reaches);
        let views = reporting.filter_map(|pod| {
            let node = pod.node.as_ref()?;
            node.view(pod.clock.local(self.now)).epoch
        });
        let newest = views.max().unwrap_or_default();
        self.status_epoch = self.status_epoch.max(newest);
    }

    /// Copies the seat map to the status. A pending new count stays there, unless a seat to be removed has been filled meanwhile.
    fn copy_seats_to_status(&mut self, seats: &Seats) {
        let count = self.status.count;
        self.status = *seats;
        let mut removed = usize::from(count)..usize::from(seats.count);
        let is_over = self.resizes_early || removed.all(|seat| seats.occupants[seat].is_none());
        if count == self.wanted_nodes && is_over {
            self.status.count = count;
        }
        self.is_status_ahead = self.status.count != seats.count;
    }

    /// The operator brings the number of seats to what is wanted (R13): over a free Lease, or when the last seat is empty.
    fn resize(&mut self, content: &LeaseContent) {
        let (count, wanted) = (content.seats.count, self.wanted_nodes);
        let last = content.seats.count - 1;
        let is_due = match wanted.cmp(&count) {
            Ordering::Equal => {
                self.end_pods_above(last);
                return self.make_last_pod(last);
            }
            _ if self.resizes_early => true,
            Ordering::Greater => {
                content.holder == Holder::Nobody || self.is_hold_over(content.hold)
            }
            Ordering::Less => {
                let is_empty = content.seats.occupants[usize::from(last)].is_none();
                if self.has_live_pod(last) {
                    self.roll(self.pod_in(last));
                }
                is_empty && !self.has_live_pod(last)
            }
        };
        if !is_due {
            return;
        }
        if self.status.count != wanted {
            self.status.count = wanted;
            self.is_status_ahead = true;
            return;
        }
        self.api.set_count(wanted);
    }

    /// R9: the operator has seen the Lease unchanged for longer than any holder counts it.
    fn is_hold_over(&self, hold: Duration) -> bool {
        let (.., since) = self.lease_watched;
        let longest = self.timing.observed_hold(hold).as_nanos() as u64;
        self.now - since > longest * 102 / 100
    }

    /// As the StatefulSet does once it has one pod more.
    fn make_last_pod(&mut self, seat: u8) {
        if self.has_resized && !self.has_live_pod(seat) {
            let at = self.now + self.random.between(100 * MS, 2 * SECOND);
            self.schedule(at, Event::NewPod { seat });
        }
    }

    /// Ends pods that were being created when the StatefulSet was scaled down; they never had a seat.
    fn end_pods_above(&mut self, last: u8) {
        for seat in last + 1..MAX_NODES as u8 {
            if self.has_live_pod(seat) {
                self.roll(self.pod_in(seat));
            }
        }
    }

    /// A pod may have taken a seat since the status was written. If the new Lease left that seat empty, a replacement pod could fill it too. So
    /// the watch's last map overrides the status, and an empty seat goes to its existing pod, which may have taken it even later.
    fn seats_of_new_lease(&self) -> Seats {
        let mut seats = self.status;
        if self.forgets_present_pods {
            return seats;
        }
        for seat in 0..seats.count {
            let index = usize::from(seat);
            if let Some(lost) = &self.lost_seats {
                seats.occupants[index] = lost.occupants[index];
                seats.requested[index] = lost.requested[index];
            }
            let occupant = &mut seats.occupants[index];
            if occupant.is_none() && self.has_live_pod(seat) {
                *occupant = Some(self.pods[self.pod_in(seat)].occupant);
            }
        }
        seats
    }

    /// Recreates the Lease from the status and the watch's last map.
    pub fn new_lease(&mut self) {
        if self.api.lease.is_none() {
            self.departures += 1;
            let is_odd = !self.status.count.is_multiple_of(2);
            let hold = self.timing.witness_hold_alone;
            let seats = self.seats_of_new_lease();
            self.api.create(seats, self.status_epoch, hold);
            if is_odd && !self.is_status_ahead {
                self.api.free();
            }
        }
    }
}
