//! The phone replica's state machine: tracks registrations, replicates them to the peers, and updates the local Asterisk. Pure: time and events in, steps
//! out.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_support::role::Office;

use super::book::{Book, MAX_REGISTRATIONS, Placed, Taken};
use super::peers::{Part, Peers};
use super::placing::{Placing, Work};
use super::registration::{Registration, aor_of, is_bound};
use super::served_time::ServedTime;

/// Registrations that have expired are looked for this often.
const SWEEP: Duration = Duration::from_secs(30);
/// Asterisk removes expired registrations and the active reports that. After this grace period they are dropped without a report.
const EXPIRY_GRACE_SECONDS: u32 = 60;
/// Tolerance in seconds: both clocks are read in whole seconds.
const ROUNDING: u32 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send the part to this peer, then call [`PhoneReplica::on_told`].
    Tell(usize, Part),
    /// Send the request to Asterisk, then call [`PhoneReplica::on_done`].
    Do(Work),
}

/// How much the book knows of the contacts in Asterisk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Listing {
    /// Asterisk has booted or was demoted, and its list is awaited.
    #[default]
    Unknown,
    /// Listed as a standby and promoted since. Contacts may be placed, because only this replica writes to a standby's Asterisk.
    BeforePromotion,
    /// Listed in the present role.
    Current,
}

#[derive(Debug, Default)]
pub struct PhoneReplica {
    office: Office,
    time: ServedTime,
    book: Book,
    peers: Peers,
    /// Pending work for the running Asterisk.
    placing: Option<Placing>,
    listing: Listing,
    /// The epoch of the list that this node received, if any.
    told_under: Option<u64>,
    /// Contacts found in Asterisk before any list came from an active.
    strays: Vec<Arc<str>>,
    is_full: bool,
    swept_at: BootTime,
    /// Since when a connected peer has lacked a change.
    untold_since: Option<BootTime>,
}

impl PhoneReplica {
    /// The role or the epoch may have changed.
    pub fn on_office(&mut self, now: BootTime, office: Office) {
        self.time.set_served(now, office.is_served);
        let before = std::mem::replace(&mut self.office, office);
        if before.is_active == office.is_active {
            return;
        }
        if !office.is_active {
            self.listing = Listing::Unknown;
            self.peers = Peers::default();
            return;
        }
        if self.listing == Listing::Current {
            self.listing = Listing::BeforePromotion;
        }
        let lost = self.book.end_where(|entry| entry.is_bound);
        if !lost.is_empty() {
            tracing::info!(
                phones = lost.len(),
                "phones that were reached by a connection to the node before register again"
            );
        }
        if let Some(placing) = &mut self.placing {
            placing.on_promoted(now);
        }
        self.look_at_all(now);
    }

    /// Asterisk has booted, with the AORs that it does not qualify as a standby; or has exited (`None`).
    pub fn on_asterisk(&mut self, now: BootTime, quiet: Option<Arc<BTreeSet<String>>>) {
        self.book.forget_placed();
        self.listing = Listing::Unknown;
        self.placing = quiet.map(Placing::new);
        if let (Some(placing), true) = (&mut self.placing, self.office.is_active) {
            placing.on_promoted(now);
        }
    }

    /// Handles Asterisk's full list of contacts. The first list after a boot or role change shows which contacts Asterisk lacks; later lists show changes
    /// that raised no event.
    pub fn on_list(&mut self, now: BootTime, list: Vec<Registration>) {
        let Some(placing) = &self.placing else { return };
        let is_busy = !placing.is_done();
        let served = self.time.seconds(now);
        let is_first = std::mem::replace(&mut self.listing, Listing::Current) != Listing::Current;
        let found: BTreeSet<Box<str>> = list.iter().map(|one| one.id.clone()).collect();
        self.strays.clear();
        for registration in list {
            if is_first {
                self.compare(served, registration);
            } else {
                self.on_registration(now, &registration.id.clone(), Some(registration));
            }
        }
        let missing = self
            .book
            .after(None)
            .filter(|(id, one)| one.placed != Placed::Absent && !found.contains(&***id));
        let missing: Vec<Arc<str>> = missing.map(|(id, _)| id.clone()).collect();
        for id in missing {
            if is_first {
                self.book.set_placed(&id, Placed::Absent);
            } else if !is_busy {
                self.on_registration(now, &id, None);
            }
        }
        if is_first {
            self.look_at_all(now);
        }
    }

    /// Compares a contact found in Asterisk after a boot or role change with the book. Asterisk's database may lack the last moments before a crash, and
    /// may hold stale contacts from this node's last time as active.
    fn compare(&mut self, served: u32, found: Registration) {
        let id: Arc<str> = Arc::from(&*found.id);
        let found_until = served.saturating_add(found.seconds_left);
        let placed = match self.book.get(&id) {
            None if self.office.is_active => Placed::Right,
            None if self.told_under.is_some() => return self.book.add_ended(id),
            None => return self.strays.push(id),
            Some(known) if known.fields.is_none() => Placed::Differing,
            Some(known) if found_until > known.expires_at + ROUNDING && self.office.is_active => {
                Placed::Right
            }
            Some(known) if found_until.abs_diff(known.expires_at) <= ROUNDING => {
                return self.book.set_placed(&id, Placed::Right);
            }
            Some(_) => Placed::Differing,
        };
        if placed == Placed::Right {
            // It registered here.
            self.take(served, found);
        }
        self.book.set_placed(&id, placed);
    }

    /// Handles a registration that changed in the local Asterisk, or ended (`None`).
    pub fn on_registration(&mut self, now: BootTime, id: &str, found: Option<Registration>) {
        if !self.office.is_active {
            return;
        }
        let served = self.time.seconds(now);
        if let Some(found) = found {
            self.take(served, found);
            self.book.set_placed(id, Placed::Right);
        } else if self
            .book
            .get(id)
            .is_some_and(|one| one.placed != Placed::Absent)
        {
            self.book.set_placed(id, Placed::Absent);
            self.book.end(id);
        }
    }

    /// Applies a part from the active.
    pub fn on_part(&mut self, now: BootTime, part: Part) {
        let is_old = self.told_under.is_some_and(|epoch| epoch > part.epoch);
        if self.office.is_active || is_old {
            return;
        }
        let served = self.time.seconds(now);
        if part.begins {
            self.book.begin_list();
        }
        for registration in part.registrations {
            let id: Arc<str> = Arc::from(&*registration.id);
            if self.take(served, registration) == Taken::Changed {
                self.look_at(now, id);
            }
        }
        for id in part.ended {
            if self.book.end(&id) {
                self.look_at(now, Arc::from(id));
            }
        }
        if part.is_whole {
            self.told_under = Some(part.epoch);
            self.book.end_list();
            for id in std::mem::take(&mut self.strays) {
                if self.book.get(&id).is_none() {
                    self.book.add_ended(id);
                }
            }
            self.look_at_all(now);
        }
    }

    /// A peer has connected.
    pub fn on_opened(&mut self, seat: usize) {
        self.peers.on_opened(seat);
    }

    /// The previous part has been sent to the peer.
    pub fn on_told(&mut self, seat: usize) {
        self.peers.on_idle(seat);
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        self.peers.on_closed(seat);
    }

    /// Handles the result of the last [`Step::Do`].
    pub fn on_done(&mut self, now: BootTime, is_done: bool) {
        if let Some(placing) = &mut self.placing {
            placing.on_done(now, &mut self.book, is_done);
        }
    }

    /// The next step, until there is none.
    pub fn next_step(&mut self, now: BootTime) -> Option<Step> {
        self.sweep(now);
        let served = self.time.seconds(now);
        let is_active = self.office.is_active;
        if is_active && self.listing == Listing::Current {
            let told = self.peers.next(&self.book, served, self.office.epoch);
            if let Some((seat, part)) = told {
                return Some(Step::Tell(seat, part));
            }
        }
        let may_place = self.listing != Listing::Unknown;
        let placing = self.placing.as_mut().filter(|_| may_place)?;
        let work = placing.next(now, &mut self.book, served, is_active);
        work.map(Step::Do)
    }

    /// Registrations that this node knows.
    pub fn count(&self) -> usize {
        self.book.len()
    }

    /// Whether this node has all of the active's registrations. Always false if they are not replicated.
    pub fn is_whole(&self) -> bool {
        if self.office.is_active {
            return self.listing == Listing::Current;
        }
        self.told_under.is_some()
    }

    /// Whether this node's Asterisk has all of the active's registrations that belong there.
    pub fn is_in_asterisk(&self) -> bool {
        self.listing == Listing::Current
            && self.is_whole()
            && self.placing.as_ref().is_some_and(Placing::is_done)
    }

    /// Up to `most` registrations following `after`, in order, except those bound to a connection.
    pub fn page(&self, now: BootTime, after: Option<&Arc<str>>, most: usize) -> Vec<Registration> {
        let served = self.time.seconds(now);
        let lasting = self.book.after(after).filter(|(_, one)| !one.is_bound);
        let told = lasting.filter_map(|(id, one)| one.registration(id, served));
        told.take(most).collect()
    }

    /// Restores registrations from a backup on the active; returns the number restored. An AOR with a current registration is skipped: that one is newer, and
    /// an old contact would count towards `max_contacts`.
    pub fn restore(&mut self, now: BootTime, registrations: Vec<Registration>) -> usize {
        let living = self
            .book
            .after(None)
            .filter(|(_, one)| one.fields.is_some());
        let present: BTreeSet<String> = living.map(|(id, _)| aor_of(id).to_owned()).collect();
        let served = self.time.seconds(now);
        let mut taken = 0;
        for registration in registrations {
            let id: Arc<str> = Arc::from(&*registration.id);
            if present.contains(aor_of(&id)) || is_bound(&registration.fields) {
                continue;
            }
            if self.take(served, registration) == Taken::Changed {
                self.look_at(now, id);
                taken += 1;
            }
        }
        taken
    }

    /// The age of the oldest change that waits for a connected peer or for this node's Asterisk, if any waits.
    pub fn lag(&mut self, now: BootTime) -> Option<Duration> {
        let is_untold = self.office.is_active && !self.peers.are_told(&self.book);
        self.untold_since = is_untold.then(|| self.untold_since.unwrap_or(now));
        let unplaced_since = self.placing.as_ref().and_then(Placing::waiting_since);
        let oldest = self.untold_since.into_iter().chain(unplaced_since).min();
        oldest.map(|since| now.since(since))
    }

    /// When the next timer expires.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let may_place = self.listing != Listing::Unknown;
        let placing = self.placing.as_ref().filter(|_| may_place);
        let swept = (self.book.len() > 0).then(|| self.swept_at.after(SWEEP));
        let due = [placing.and_then(Placing::next_deadline), swept];
        due.into_iter().flatten().min()
    }

    fn take(&mut self, served: u32, registration: Registration) -> Taken {
        let taken = self.book.take(registration, served);
        let is_full = taken == Taken::Full;
        if is_full && !self.is_full {
            tracing::error!(
                most = MAX_REGISTRATIONS,
                "more phones are registered than are copied: after a failover, those beyond cannot be called before they register again; \
                 spread them over several clusters"
            );
        }
        self.is_full |= is_full;
        taken
    }

    fn look_at(&mut self, now: BootTime, id: Arc<str>) {
        if let Some(placing) = &mut self.placing {
            placing.look_at(now, id);
        }
    }

    fn look_at_all(&mut self, now: BootTime) {
        if let Some(placing) = &mut self.placing {
            for (id, _) in self.book.after(None) {
                placing.look_at(now, id.clone());
            }
        }
    }

    fn sweep(&mut self, now: BootTime) {
        if now.since(self.swept_at) < SWEEP {
            return;
        }
        self.swept_at = now;
        let served = self.time.seconds(now);
        let is_over = |at: u32| at.saturating_add(EXPIRY_GRACE_SECONDS) < served;
        for id in self.book.end_where(|entry| is_over(entry.expires_at)) {
            self.look_at(now, id);
        }
    }
}

#[cfg(test)]
#[path = "replica_tests.rs"]
mod tests;
