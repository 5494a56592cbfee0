//! The registration replica's state machine: tracks registrations, replicates them to the peers, and updates the local Asterisk. Pure: time and events in,
//! steps out.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_support::role::RoleState;

use super::apply::{Applier, ContactRequest};
use super::change_log::{
    ChangeLog, ContactState, MAX_REGISTRATIONS, ROUNDING_SECONDS, UpsertOutcome,
};
use super::cursors::{Batch, Cursors, SEND_TIMEOUT};
use super::merge::{Changes, Merger, Offer, OfferPart};
use super::registration::{BATCH_SIZE, Registration, aor_of, is_connection_bound};
use super::serving_clock::ServingClock;

/// Interval between sweeps for expired registrations.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Asterisk removes expired registrations and the active reports that. After this grace period they are dropped without a report.
const EXPIRY_GRACE_SECONDS: u32 = 60;
/// How long after the removal of a contact a busy Asterisk may send its event.
const REMOVAL_EVENT_WAIT: Duration = Duration::from_secs(2);
/// The longest list, and as many changes.
const MAX_RIVAL_BATCHES: usize = 2 * MAX_REGISTRATIONS / BATCH_SIZE;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send the batch to this peer, then call [`RegistrationReplica::on_sent`].
    Replicate(usize, Batch),
    /// Send the request to Asterisk, then call [`RegistrationReplica::on_done`].
    Request(ContactRequest),
}

/// How much the change log knows of the contacts in Asterisk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Listing {
    /// Asterisk has booted or was demoted, and its list is awaited.
    #[default]
    Unknown,
    /// Listed as a standby and promoted since. Contacts may be written, because only this replica writes to a standby's Asterisk.
    BeforePromotion,
    /// Listed in the present role.
    Current,
}

/// This node's copy of the phones' registrations.
#[derive(Debug, Default)]
pub struct RegistrationReplica {
    role: RoleState,
    clock: ServingClock,
    change_log: ChangeLog,
    peers: Cursors,
    merger: Merger,
    /// Pending work for the running Asterisk.
    applier: Option<Applier>,
    listing: Listing,
    /// The epoch of the list that this node received, if any.
    source_epoch: Option<u64>,
    /// Contacts found in Asterisk before any list came from an active.
    unmatched_contacts: Vec<Arc<str>>,
    /// Contacts that Asterisk had as a standby, and lacked in its first list as the active. Their phones may have just unregistered or moved.
    missing_contacts: BTreeSet<Arc<str>>,
    /// When those of them are written again whose removal no event has reported.
    rewrite_at: Option<BootTime>,
    /// A registration was left out, and there is still no room.
    is_full: bool,
    swept_at: BootTime,
    /// Since when a connected peer has lacked a change.
    unsent_since: Option<BootTime>,
    /// The stream of an active that outranks this one, from the beginning of its list. It may arrive before the heartbeat that demotes this node.
    rival_batches: Vec<Batch>,
}

impl RegistrationReplica {
    /// `astdb_age`: how long ago AstDB was last written before this sidecar started, if it exists.
    pub fn new(now: BootTime, seat: usize, astdb_age: Option<Duration>) -> Self {
        Self {
            merger: Merger::new(now, seat, astdb_age),
            ..Self::default()
        }
    }

    /// The role or the epoch may have changed.
    pub fn on_role_change(&mut self, now: BootTime, role: RoleState) {
        self.clock.set_running(now, role.has_active);
        self.merger.on_role(now, role);
        let before = std::mem::replace(&mut self.role, role);
        if before.is_active == role.is_active {
            return;
        }
        if !role.is_active {
            self.listing = Listing::Unknown;
            self.peers = Cursors::default();
            for batch in std::mem::take(&mut self.rival_batches) {
                self.on_batch(now, batch);
            }
            return;
        }
        if self.listing == Listing::Current {
            self.listing = Listing::BeforePromotion;
        }
        let lost = self
            .change_log
            .remove_where(|entry| entry.is_connection_bound);
        if !lost.is_empty() {
            tracing::info!(
                phones = lost.len(),
                "dropped registrations bound to connections of the previous active: these phones must register again"
            );
        }
        if let Some(applier) = &mut self.applier {
            applier.on_promoted(now);
        }
        self.enqueue_all(now);
    }

    /// Asterisk has booted, with the AORs that it does not qualify as a standby; or has exited (`None`).
    pub fn on_asterisk(&mut self, now: BootTime, unqualified_aors: Option<Arc<BTreeSet<String>>>) {
        self.change_log.reset_states();
        self.listing = Listing::Unknown;
        self.applier = unqualified_aors.map(Applier::new);
        if let (Some(applier), true) = (&mut self.applier, self.role.is_active) {
            applier.on_promoted(now);
        }
    }

    /// As a standby's, that Asterisk does not see the AORs of its database, and so qualifies none of their contacts.
    pub fn hide_aors(&mut self) {
        if let Some(applier) = &mut self.applier {
            applier.hides_aors = true;
        }
    }

    /// Handles Asterisk's full list of contacts. The first list after a boot or role change shows which contacts Asterisk lacks; later lists show changes
    /// that raised no event.
    pub fn on_list(&mut self, now: BootTime, list: Vec<Registration>) {
        let Some(applier) = &self.applier else { return };
        let is_busy = !applier.is_idle();
        let service_time = self.clock.seconds(now);
        let before = std::mem::replace(&mut self.listing, Listing::Current);
        let is_first = before != Listing::Current;
        let found: BTreeSet<Box<str>> = list.iter().map(|entry| entry.id.clone()).collect();
        self.unmatched_contacts.clear();
        if is_first {
            self.missing_contacts.clear();
            self.merger.on_asterisk_list(service_time, &list);
        }
        for registration in list {
            if is_first && !self.is_new(before, &registration) {
                // A standby with an active's list has no contacts left from its own time as the active.
                if before == Listing::BeforePromotion
                    && self.source_epoch.is_some()
                    && self.is_from_phone(now, &registration)
                {
                    self.on_changed(now, &registration.id);
                }
                self.compare(service_time, registration);
            } else {
                self.on_registration(now, &registration.id.clone(), Some(registration));
            }
        }
        let missing = self
            .change_log
            .after(None)
            .filter(|(id, entry)| entry.state != ContactState::Absent && !found.contains(&***id));
        let missing: Vec<Arc<str>> = missing.map(|(id, _)| id.clone()).collect();
        for id in missing {
            if before == Listing::BeforePromotion && self.is_written_and_unexpired(now, &id) {
                self.missing_contacts.insert(id);
                self.rewrite_at = Some(now.after(REMOVAL_EVENT_WAIT));
            } else if is_first {
                self.change_log.set_state(&id, ContactState::Absent);
            } else if !is_busy && !self.missing_contacts.contains(&id) {
                self.on_registration(now, &id, None);
            }
        }
        if is_first {
            self.enqueue_all(now);
        }
    }

    fn is_written_and_unexpired(&self, now: BootTime, id: &str) -> bool {
        self.change_log.get(id).is_some_and(|entry| {
            entry.state == ContactState::Current
                && entry.expires_at > self.clock.seconds_with_stops(now)
        })
    }

    /// Without an event, a missing contact counts as damage to the standby's AstDB.
    fn rewrite_missing_contacts(&mut self, now: BootTime) {
        if self.rewrite_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        for id in std::mem::take(&mut self.missing_contacts) {
            self.change_log.set_state(&id, ContactState::Absent);
            self.enqueue(now, id);
        }
    }

    /// Whether a contact in the active's first list is newer than all that the change log has of it. A standby's Asterisk has only what this replica
    /// has written, and a connection outlives no Asterisk.
    fn is_new(&self, before: Listing, found: &Registration) -> bool {
        let known = self.change_log.get(&found.id);
        let was_absent = before == Listing::BeforePromotion
            && known.is_some_and(|it| it.state == ContactState::Absent);
        self.role.is_active && (was_absent || is_connection_bound(&found.fields))
    }

    /// Compares a contact found in Asterisk after a boot or role change with the change log. Asterisk's database may lack the last moments before a crash, and
    /// may hold stale contacts from this node's last time as active.
    fn compare(&mut self, service_time: u32, found: Registration) {
        let id: Arc<str> = Arc::from(&*found.id);
        let found_expires_at = service_time.saturating_add(found.seconds_left);
        let state = match self.change_log.get(&id) {
            None if self.role.is_active => ContactState::Current,
            None if self.source_epoch.is_some() => return self.change_log.add_tombstone(id),
            None => return self.unmatched_contacts.push(id),
            Some(known) if known.fields.is_none() => ContactState::Outdated,
            Some(known)
                if found_expires_at > known.expires_at + ROUNDING_SECONDS
                    && self.role.is_active =>
            {
                ContactState::Current
            }
            Some(known) if found_expires_at.abs_diff(known.expires_at) <= ROUNDING_SECONDS => {
                return self.change_log.set_state(&id, ContactState::Current);
            }
            Some(_) => ContactState::Outdated,
        };
        if state == ContactState::Current {
            // It registered here.
            self.upsert(service_time, found);
        }
        self.change_log.set_state(&id, state);
    }

    /// Handles a registration that changed in the local Asterisk, or ended (`None`).
    pub fn on_registration(&mut self, now: BootTime, id: &str, found: Option<Registration>) {
        if !self.role.is_active {
            return;
        }
        self.missing_contacts.remove(id);
        let service_time = self.clock.seconds(now);
        let is_writing = self.applier.as_ref().is_some_and(|it| it.is_writing(id));
        if let Some((entry, found)) = self.change_log.get(id).zip(found.as_ref())
            && entry.supersedes(found, service_time, is_writing)
        {
            return;
        }
        let known = self.change_log.get(id).filter(|one| one.fields.is_some());
        // Its absence was read before the write. The event is that of an earlier removal.
        if found.is_none() && known.is_some_and(|it| is_writing || it.state == ContactState::Absent)
        {
            return;
        }
        let is_by_phone = self.is_by_phone(now, id, found.as_ref());
        if is_by_phone {
            self.on_changed(now, id);
        }
        if let Some(found) = found {
            self.upsert(service_time, found);
            let state = if is_by_phone && is_writing {
                ContactState::Outdated
            } else {
                ContactState::Current
            };
            self.change_log.set_state(id, state);
        } else if self
            .change_log
            .get(id)
            .is_some_and(|entry| entry.state != ContactState::Absent)
        {
            self.change_log.set_state(id, ContactState::Absent);
            self.change_log.remove(id);
        }
    }

    /// Neither an expiry nor the result of OPTIONS is news from the phone.
    fn is_by_phone(&self, now: BootTime, id: &str, found: Option<&Registration>) -> bool {
        let known = self.change_log.get(id).filter(|one| one.fields.is_some());
        let seconds_left = known.map(|it| it.expires_at.saturating_sub(self.clock.seconds(now)));
        match (found, seconds_left) {
            (Some(found), Some(left)) => found.seconds_left.abs_diff(left) > ROUNDING_SECONDS,
            (None, Some(left)) => left > ROUNDING_SECONDS,
            (found, None) => found.is_some(),
        }
    }

    fn on_changed(&mut self, now: BootTime, id: &str) {
        self.merger.on_changed(now, id, self.peers.connected());
    }

    /// The request in flight removes this contact. If its phone has just registered it again, the event may come too late, so it is written back.
    pub fn on_removing(&mut self, now: BootTime, found: Registration) {
        if self.is_from_phone(now, &found) {
            self.on_registration(now, &found.id.clone(), Some(found));
        }
    }

    /// Whether a contact in Asterisk is newer than rounding and delayed writes explain. The tombstone of a stale contact has no expiry to compare with.
    fn is_from_phone(&self, now: BootTime, found: &Registration) -> bool {
        let known = self.change_log.get(&found.id);
        known.is_none_or(|it| it.expires_at > 0) && self.has_missed(now, found)
    }

    /// Applies a batch from the active.
    pub fn on_batch(&mut self, now: BootTime, batch: Batch) {
        let is_stale = self.source_epoch.is_some_and(|epoch| epoch > batch.epoch);
        if is_stale {
            return;
        }
        let is_of_rival = self.role.is_active && batch.epoch >= self.role.epoch;
        if is_of_rival && (batch.begins_list || !self.rival_batches.is_empty()) {
            if batch.begins_list || self.rival_batches.len() == MAX_RIVAL_BATCHES {
                self.rival_batches.clear();
            }
            if batch.begins_list || !self.rival_batches.is_empty() {
                self.rival_batches.push(batch);
            }
            return;
        }
        let mut changes = Changes {
            registrations: batch.registrations,
            ended: batch.ended.into_iter().map(Arc::from).collect(),
        };
        if self.role.is_active {
            // The handover is a datagram, and may overtake the previous active's last changes.
            if self.source_epoch.is_some() && !batch.begins_list && !batch.ends_list {
                let unchanged = batch.unchanged.into_iter();
                let missed = unchanged.filter(|one| self.has_missed(now, one));
                changes.registrations.extend(missed);
                changes.registrations.retain(|one| {
                    !self.merger.has_changed(&one.id) && !is_connection_bound(&one.fields)
                });
                changes.ended.retain(|id| !self.merger.has_changed(id));
                for one in &changes.registrations {
                    self.merger.on_handed_over(&one.id);
                }
                self.apply(now, changes);
            }
            return;
        }
        if batch.begins_list {
            let service_time = self.clock.seconds(now);
            self.merger
                .on_list_begins(now, batch.gap, &self.change_log, service_time);
            self.change_log.begin_list();
        }
        let registered = changes.registrations.iter().map(|it| (&*it.id, Some(it)));
        for (id, found) in registered.chain(changes.ended.iter().map(|id| (&**id, None))) {
            if self.is_by_phone(now, id, found) {
                self.merger.on_changed_at_active(now, id);
            }
        }
        self.apply(now, changes);
        if batch.ends_list {
            self.merger.on_list_ends(batch.epoch);
            self.source_epoch = Some(batch.epoch);
            self.change_log.end_list();
            for id in std::mem::take(&mut self.unmatched_contacts) {
                if self.change_log.get(&id).is_none() {
                    self.change_log.add_tombstone(id);
                }
            }
            self.enqueue_all(now);
        }
    }

    /// Whether a contact is news to the change log. A former active's file can be older than the stream, which may have refreshed or ended the contact.
    fn has_missed(&self, now: BootTime, contact: &Registration) -> bool {
        let tolerance = SEND_TIMEOUT.as_secs() + u64::from(ROUNDING_SECONDS);
        self.change_log.get(&contact.id).is_none_or(|known| {
            let known_left = known.expires_at.saturating_sub(self.clock.seconds(now));
            u64::from(contact.seconds_left) > u64::from(known_left) + tolerance
        })
    }

    /// Takes a part of a standby's offer, on the active.
    pub fn on_offer(&mut self, now: BootTime, part: OfferPart) {
        let own = (&self.change_log, self.clock.seconds(now));
        let applier = self.applier.as_ref();
        let changes = self.merger.on_offer(now, part, own, |id, entry| {
            applier.is_some_and(|applier| applier.is_wanted(id, entry, false))
        });
        if let Some(changes) = changes {
            tracing::info!(
                phones = changes.registrations.len(),
                ended = changes.ended.len(),
                "took registrations from a node that had newer ones"
            );
            self.apply(now, changes);
        }
    }

    /// This standby's registrations, once, if the active has missed them.
    pub fn take_offer(&mut self) -> Option<Offer> {
        self.merger.take_offer()
    }

    /// The active's stream has ended.
    pub fn on_stream_ended(&mut self, now: BootTime) {
        self.rival_batches.clear();
        self.merger.on_stream_ended(now);
    }

    /// Whether all that this node knows is on its way to the peer, as `SyncRequest::to` names it.
    pub fn is_synced(&self, to: Option<usize>) -> bool {
        if !self.role.is_active {
            return self.merger.is_following();
        }
        let is_sent = match to {
            Some(seat) => self.peers.is_up_to_date(seat, &self.change_log),
            None => self.peers.are_up_to_date(&self.change_log),
        };
        // Nothing is sent while Asterisk starts again.
        self.applier.is_none() || (self.listing == Listing::Current && is_sent)
    }

    /// Whether registrations are left out because of [`MAX_REGISTRATIONS`].
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// A peer has connected.
    pub fn on_opened(&mut self, seat: usize) {
        self.peers.on_opened(seat);
    }

    /// The previous batch has been sent to the peer.
    pub fn on_sent(&mut self, seat: usize) {
        self.peers.on_sent(seat);
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        self.peers.on_closed(seat);
    }

    /// Handles the result of the last [`Step::Request`].
    pub fn on_done(&mut self, now: BootTime, succeeded: bool) {
        if let Some(applier) = &mut self.applier {
            applier.on_done(now, &mut self.change_log, succeeded);
        }
    }

    /// The next step, until there is none.
    pub fn next_step(&mut self, now: BootTime) -> Option<Step> {
        self.sweep(now);
        self.rewrite_missing_contacts(now);
        self.is_full &= self.change_log.len() == MAX_REGISTRATIONS;
        let service_time = self.clock.seconds(now);
        let is_active = self.role.is_active;
        if is_active && self.listing == Listing::Current {
            let next_batch = self
                .peers
                .next(&self.change_log, service_time, self.role.epoch);
            if let Some((seat, batch)) = next_batch {
                let gap = self.merger.gap(now).filter(|_| batch.begins_list);
                return Some(Step::Replicate(seat, Batch { gap, ..batch }));
            }
        }
        let may_apply = self.listing != Listing::Unknown;
        let applier = self.applier.as_mut().filter(|_| may_apply)?;
        let request = applier.next(now, &mut self.change_log, service_time, is_active);
        request.map(Step::Request)
    }

    /// Registrations that this node knows.
    pub fn count(&self) -> usize {
        self.change_log.len()
    }

    /// Whether this node has all of the active's registrations. Always false if they are not replicated.
    pub fn is_complete(&self) -> bool {
        if self.role.is_active {
            return self.listing == Listing::Current;
        }
        self.source_epoch.is_some()
    }

    /// Whether this node's Asterisk has all of the active's registrations that belong there.
    pub fn is_applied(&self) -> bool {
        self.listing == Listing::Current
            && self.is_complete()
            && self.applier.as_ref().is_some_and(Applier::is_idle)
    }

    /// Up to `limit` registrations following `after`, in order, except those bound to a connection.
    pub fn page(&self, now: BootTime, after: Option<&Arc<str>>, limit: usize) -> Vec<Registration> {
        let service_time = self.clock.seconds(now);
        let unbound = self
            .change_log
            .after(after)
            .filter(|(_, entry)| !entry.is_connection_bound);
        let registrations = unbound.filter_map(|(id, entry)| entry.registration(id, service_time));
        registrations.take(limit).collect()
    }

    /// Names of the contacts that have ended, and would not have expired by now.
    pub fn ended(&self, now: BootTime) -> Vec<Box<str>> {
        let service_time = self.clock.seconds(now);
        self.change_log
            .after(None)
            .filter(|(_, entry)| entry.fields.is_none() && entry.expires_at > service_time)
            .map(|(id, _)| Box::from(&**id))
            .collect()
    }

    /// Restores registrations from a backup on the active; returns the number restored. An AOR with a current registration is skipped: that one is newer, and
    /// an old contact would count towards `max_contacts`.
    pub fn restore(&mut self, now: BootTime, registrations: Vec<Registration>) -> usize {
        let live = self
            .change_log
            .after(None)
            .filter(|(_, entry)| entry.fields.is_some());
        let present: BTreeSet<String> = live.map(|(id, _)| aor_of(id).to_owned()).collect();
        let service_time = self.clock.seconds(now);
        let mut restored = 0;
        for registration in registrations {
            let id: Arc<str> = Arc::from(&*registration.id);
            if present.contains(aor_of(&id)) || is_connection_bound(&registration.fields) {
                continue;
            }
            if self.upsert(service_time, registration) == UpsertOutcome::Changed {
                self.on_changed(now, &id);
                self.enqueue(now, id);
                restored += 1;
            }
        }
        restored
    }

    /// The age of the oldest change that waits for a connected peer or for this node's Asterisk, if any waits.
    pub fn lag(&mut self, now: BootTime) -> Option<Duration> {
        let has_unsent = self.role.is_active && !self.peers.are_up_to_date(&self.change_log);
        self.unsent_since = has_unsent.then(|| self.unsent_since.unwrap_or(now));
        let unapplied_since = self.applier.as_ref().and_then(Applier::pending_since);
        let oldest = self.unsent_since.into_iter().chain(unapplied_since).min();
        oldest.map(|since| now.since(since))
    }

    /// When the next timer expires.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let may_apply = self.listing != Listing::Unknown;
        let applier = self.applier.as_ref().filter(|_| may_apply);
        let next_sweep = (self.change_log.len() > 0).then(|| self.swept_at.after(SWEEP_INTERVAL));
        let due = [
            applier.and_then(Applier::next_deadline),
            next_sweep,
            self.rewrite_at,
        ];
        due.into_iter().flatten().min()
    }

    /// Takes changes from another node into the change log, and from there into Asterisk.
    fn apply(&mut self, now: BootTime, changes: Changes) {
        let service_time = self.clock.seconds(now);
        for id in changes.ended {
            if self.change_log.remove(&id) {
                self.enqueue(now, id);
            }
        }
        for registration in changes.registrations {
            let id: Arc<str> = Arc::from(&*registration.id);
            if self.upsert(service_time, registration) == UpsertOutcome::Changed {
                self.enqueue(now, id);
            }
        }
    }

    fn upsert(&mut self, service_time: u32, registration: Registration) -> UpsertOutcome {
        let outcome = self.change_log.upsert(registration, service_time);
        let is_full = outcome == UpsertOutcome::Full;
        if is_full && !self.is_full {
            tracing::error!(
                most = MAX_REGISTRATIONS,
                "too many registrations to replicate: after a failover, those beyond cannot be called before they register again; \
                 spread them over several clusters"
            );
        }
        self.is_full |= is_full;
        outcome
    }

    fn enqueue(&mut self, now: BootTime, id: Arc<str>) {
        if let Some(applier) = &mut self.applier {
            applier.enqueue(now, id);
        }
    }

    fn enqueue_all(&mut self, now: BootTime) {
        if let Some(applier) = &mut self.applier {
            for (id, _) in self.change_log.after(None) {
                applier.enqueue(now, id.clone());
            }
        }
    }

    fn sweep(&mut self, now: BootTime) {
        if now.since(self.swept_at) < SWEEP_INTERVAL {
            return;
        }
        self.swept_at = now;
        let service_time = self.clock.seconds(now);
        let is_expired = |at: u32| at.saturating_add(EXPIRY_GRACE_SECONDS) < service_time;
        for id in self
            .change_log
            .remove_where(|entry| is_expired(entry.expires_at))
        {
            self.enqueue(now, id);
        }
    }
}

#[cfg(test)]
#[path = "replica_tests.rs"]
mod tests;
