//! Registrations that an active missed before its promotion, from a node that has them. Pure.
//!
//! ```text
//!  active   ── in sync ──┤······· gap ·······├── serves ──► its list names the gap
//!  standby  ── in sync ───────────┤                         it offers its own list, before the active's replaces that
//! ```
//!
//! Only a list from within the gap counts: an older one has phones that unregistered or moved since, and so has one of a node that was cut off from
//! this active. An ordinary failover has no gap. Nothing is stored for this: after a restart, a node's list is that of its Asterisk, and is as
//! old as AstDB's file. Times travel as ages, because the nodes' clocks differ.
//!
//! A node that went on serving after the gap offers its list too, with the times of its changes: see [`super::rivals`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pbx_core::{BootTime, MAX_NODES};
use pbx_support::role::RoleState;
use serde::{Deserialize, Serialize};

use super::change_log::{ChangeLog, Entry, MAX_HISTORY, MAX_REGISTRATIONS, ROUNDING_SECONDS};
use super::registration::{BATCH_SIZE, Registration, aor_of, is_connection_bound};
use super::rivals::{PhoneChange, PhoneChanges, Receivers};

/// Milliseconds of this node's boot clock; negative before the boot.
pub type Moment = i64;

/// Nodes notice the loss of an active at different times, and Asterisk commits AstDB a second after a write.
const TOLERANCE_MS: i64 = 2000;

/// The time whose registrations the active has missed, as it tells its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Gap {
    /// The active's seat.
    seat: usize,
    /// `None`: it never had any.
    began_ms_ago: Option<i64>,
    ended_ms_ago: i64,
}

/// A standby's whole list, for the active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The active's seat.
    pub to: usize,
    from: usize,
    coverage: Coverage,
    registrations: Vec<Registration>,
    /// From a node that served beside the active.
    changes: Vec<(Box<str>, Moment)>,
}

/// One message of an [`Offer`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OfferPart {
    /// The sender's seat.
    seat: usize,
    /// As [`Coverage`].
    since_ms_ago: Option<i64>,
    until_ms_ago: i64,
    registrations: Vec<Registration>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    changes: Vec<PhoneChange>,
    is_first: bool,
    is_last: bool,
}

/// What an offer changes on the active.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub registrations: Vec<Registration>,
    pub ended: Vec<Arc<str>>,
}

/// A span of time: the changes that a list has, or a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Coverage {
    /// `None`: from the beginning.
    since: Option<Moment>,
    until: Moment,
}

impl Coverage {
    fn of_ages(now: BootTime, since_ms_ago: Option<i64>, until_ms_ago: i64) -> Self {
        let at = |age: i64| moment(now).saturating_sub(age);
        Self {
            since: since_ms_ago.map(at),
            until: at(until_ms_ago),
        }
    }

    fn ages(self, now: BootTime) -> (Option<i64>, i64) {
        let age = |at: Moment| moment(now).saturating_sub(at);
        (self.since.map(age), age(self.until))
    }

    /// Whether a list of that moment is from within this gap.
    fn contains(self, at: Moment) -> bool {
        let early = at.saturating_sub(TOLERANCE_MS);
        self.since.is_none_or(|since| early > since) && early < self.until
    }

    /// Whether a list of that moment is from after this gap.
    fn ends_before(self, at: Moment) -> bool {
        at.saturating_sub(TOLERANCE_MS) >= self.until
    }
}

/// Where this node's own list is.
#[derive(Debug, Default)]
enum Source {
    /// In its Asterisk, which has not been listed yet.
    #[default]
    Unread,
    /// Read from its Asterisk at this service time, and not in the change log.
    AstDb(Vec<Registration>, u32),
    ChangeLog,
}

#[derive(Debug, Default)]
pub struct Merger {
    seat: usize,
    /// `None` before the first.
    role: Option<RoleState>,
    source: Source,
    /// Until when this node had every change. `None`: it never had any.
    synced_until: Option<Moment>,
    /// When it was promoted without a list from another node: it may lack anything older.
    synced_since: Option<Moment>,
    /// The epoch of the active whose whole list and stream of changes this node has.
    followed_epoch: Option<u64>,
    /// AstDB's list is wanted by the active in this seat, once it is read.
    wanted_from_astdb: Option<(usize, Coverage)>,
    offer: Option<Offer>,
    /// On the active.
    gap: Option<Coverage>,
    /// AORs whose phones have registered or unregistered at this active. That is newer than any offer.
    changed_aors: BTreeSet<Box<str>>,
    /// AORs with a contact from the former active's last batches. Those are read from AstDB, and so can be newer than its offer.
    handed_over_aors: BTreeSet<Box<str>>,
    /// Offers that are being received, by seat.
    received: BTreeMap<usize, Received>,
    phone_changes: PhoneChanges,
    /// How this node has lost the role, if that was after its last list from an active.
    demotion: Option<Demotion>,
}

#[derive(Debug, Default)]
struct Received {
    list: Vec<Registration>,
    changes: Vec<(Box<str>, Moment)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Demotion {
    WhileServing,
    WhileSuspended,
}

impl Merger {
    /// `astdb_age`: how long ago AstDB was last written before this sidecar started, if it exists.
    pub fn new(now: BootTime, seat: usize, astdb_age: Option<Duration>) -> Self {
        Self {
            seat,
            synced_until: astdb_age.map(|age| moment(now).saturating_sub(milliseconds(age))),
            ..Self::default()
        }
    }

    pub fn on_role(&mut self, now: BootTime, role: RoleState) {
        self.advance(now);
        // A restarted sidecar whose Asterisk went on serving has missed nothing.
        let Some(before) = self.role.replace(role) else {
            self.gap = role.is_active.then(|| Coverage {
                since: Some(moment(now)),
                until: moment(now),
            });
            return;
        };
        // The stream of a dead active stays open for a while.
        if !before.has_active && role.has_active {
            self.followed_epoch = self.followed_epoch.filter(|epoch| *epoch == role.epoch);
        }
        if before.is_active == role.is_active {
            return;
        }
        self.demotion = before.is_active.then_some(if before.is_suspended {
            Demotion::WhileSuspended
        } else {
            Demotion::WhileServing
        });
        self.gap = role.is_active.then(|| Coverage {
            since: self.synced_until,
            until: moment(now),
        });
        if role.is_active && !matches!(self.source, Source::ChangeLog) {
            self.source = Source::Unread;
            self.synced_since = Some(moment(now));
        }
        (self.followed_epoch, self.wanted_from_astdb) = (None, None);
        self.changed_aors.clear();
        self.handed_over_aors.clear();
        self.received.clear();
    }

    /// This node's Asterisk has listed its contacts, for the first time since its boot or a change of the role.
    pub fn on_asterisk_list(&mut self, service_time: u32, list: &[Registration]) {
        if self.role.is_some_and(|role| role.is_active) {
            self.source = Source::ChangeLog;
        } else if let Some((seat, coverage)) = self.wanted_from_astdb.take() {
            self.offer_astdb(seat, coverage, list.to_vec());
        } else if matches!(self.source, Source::Unread) {
            self.source = Source::AstDb(list.to_vec(), service_time);
        }
    }

    /// An active's list begins, and is about to replace this node's.
    pub fn on_list_begins(
        &mut self,
        now: BootTime,
        gap: Option<Gap>,
        change_log: &ChangeLog,
        service_time: u32,
    ) {
        self.on_stream_ended(now);
        let phone_changes = std::mem::take(&mut self.phone_changes);
        let demotion = self.demotion.take();
        let Some((gap, until)) = gap.zip(self.synced_until) else {
            return;
        };
        let missed = Coverage::of_ages(now, gap.began_ms_ago, gap.ended_ms_ago);
        let mut changes = Vec::new();
        if demotion.is_some() && !missed.contains(until) {
            // The gap alone is too short if the active's sidecar has restarted, or the role has moved on its side, even while the two met.
            changes = phone_changes.select(|at, receivers| {
                let is_in_gap = missed.ends_before(until)
                    && missed.since < Some(at.saturating_add(TOLERANCE_MS));
                let was_sent = receivers.get(gap.seat) == Some(&true);
                is_in_gap || (!was_sent && demotion == Some(Demotion::WhileServing))
            });
        }
        if !missed.contains(until) && changes.is_empty() {
            return;
        }
        let since = self.synced_since;
        let coverage = Coverage { since, until };
        match &mut self.source {
            Source::Unread => self.wanted_from_astdb = Some((gap.seat, coverage)),
            Source::AstDb(list, listed_at) => {
                let age = service_time.saturating_sub(*listed_at);
                let mut list = std::mem::take(list);
                for one in &mut list {
                    one.seconds_left = one.seconds_left.saturating_sub(age);
                }
                self.offer_astdb(gap.seat, coverage, list);
            }
            Source::ChangeLog => {
                let entries = change_log.after(None);
                let list = entries.filter_map(|(id, entry)| entry.registration(id, service_time));
                self.set_offer(gap.seat, coverage, list.collect(), changes);
            }
        }
    }

    /// The list of the active of this epoch is complete.
    pub fn on_list_ends(&mut self, epoch: u64) {
        self.source = Source::ChangeLog;
        self.synced_since = None;
        self.followed_epoch = Some(epoch);
    }

    pub fn on_stream_ended(&mut self, now: BootTime) {
        self.advance(now);
        self.followed_epoch = None;
    }

    /// Whether this standby has the active's list, and has made its offer if it has one.
    pub fn is_following(&self) -> bool {
        self.followed_epoch.is_some() && self.offer.is_none()
    }

    pub fn take_offer(&mut self) -> Option<Offer> {
        self.offer.take()
    }

    /// What this active tells its peers with its list.
    pub fn gap(&self, now: BootTime) -> Option<Gap> {
        let (began_ms_ago, ended_ms_ago) = self.gap?.ages(now);
        Some(Gap {
            seat: self.seat,
            began_ms_ago,
            ended_ms_ago,
        })
    }

    /// A phone has registered or unregistered this contact at this active.
    pub fn on_changed(&mut self, now: BootTime, id: &str, receivers: Receivers) {
        self.changed_aors.insert(aor_of(id).into());
        self.phone_changes.note(id, moment(now), receivers);
    }

    /// The same at the active that sends this node its batches. The contacts of a list are of any age.
    pub fn on_changed_at_active(&mut self, now: BootTime, id: &str) {
        if self.followed_epoch.is_some() {
            self.phone_changes.note(id, moment(now), [true; MAX_NODES]);
        }
    }

    /// The former active has sent this contact after the promotion.
    pub fn on_handed_over(&mut self, id: &str) {
        self.handed_over_aors.insert(aor_of(id).into());
    }

    /// Whether the AOR of this contact has changed at this active.
    pub fn has_changed(&self, id: &str) -> bool {
        self.changed_aors.contains(aor_of(id))
    }

    /// Takes a part of an offer; returns the changes after the last. `is_on_standbys`: whether a standby's Asterisk would have this contact.
    pub fn on_offer(
        &mut self,
        now: BootTime,
        part: OfferPart,
        (change_log, service_time): (&ChangeLog, u32),
        is_on_standbys: impl Fn(&str, &Entry) -> bool,
    ) -> Option<Changes> {
        let gap = self.gap.as_mut()?;
        if part.is_first {
            self.received.insert(part.seat, Received::default());
        }
        let Received { list, changes } = self.received.get_mut(&part.seat)?;
        let room = (MAX_REGISTRATIONS + MAX_HISTORY).saturating_sub(changes.len());
        let dated = |it: PhoneChange| (it.id, moment(now).saturating_sub(it.ms_ago));
        changes.extend(part.changes.into_iter().take(room).map(dated));
        let room = MAX_REGISTRATIONS.saturating_sub(list.len());
        list.extend(part.registrations.into_iter().take(room));
        if !part.is_last {
            return None;
        }
        let Received { list, changes } = self.received.remove(&part.seat)?;
        if !changes.is_empty() {
            let taken = self.phone_changes.merge(&list, &changes, change_log);
            let registered = taken.registrations.iter().map(|one| &*one.id);
            let ids = registered.chain(taken.ended.iter().map(|id| &**id));
            self.changed_aors.extend(ids.map(|id| aor_of(id).into()));
            return Some(taken);
        }
        let coverage = Coverage::of_ages(now, part.since_ms_ago, part.until_ms_ago);
        if !gap.contains(coverage.until) {
            return None;
        }
        // Otherwise the sender may never have known the contacts that it lacks.
        let knew_ours = coverage.since <= gap.since;
        gap.since = Some(coverage.until);
        let mut aors: BTreeMap<&str, Contacts<'_>> = BTreeMap::new();
        for one in &list {
            aors.entry(aor_of(&one.id)).or_default().offered.push(one);
        }
        let live = change_log.after(None);
        for (id, entry) in live.filter(|(_, entry)| entry.fields.is_some()) {
            aors.entry(aor_of(id)).or_default().own.push((id, entry));
        }
        let mut changes = Changes::default();
        for (aor, contacts) in aors {
            if !self.changed_aors.contains(aor) && !self.handed_over_aors.contains(aor) {
                let has_ended = |id: &str, entry: &Entry| knew_ours && is_on_standbys(id, entry);
                contacts.merge(service_time, has_ended, &mut changes);
            }
        }
        Some(changes)
    }

    /// An empty AstDB may be that of a new server, which knows nothing.
    fn offer_astdb(&mut self, to: usize, coverage: Coverage, list: Vec<Registration>) {
        if !list.is_empty() {
            self.set_offer(to, coverage, list, Vec::new());
        }
    }

    fn set_offer(
        &mut self,
        to: usize,
        coverage: Coverage,
        mut registrations: Vec<Registration>,
        changes: Vec<(Box<str>, Moment)>,
    ) {
        registrations.retain(|one| !is_connection_bound(&one.fields));
        self.offer = Some(Offer {
            to,
            from: self.seat,
            coverage,
            registrations,
            changes,
        });
    }

    fn advance(&mut self, now: BootTime) {
        let role = self.role.unwrap_or_default();
        let is_fed = role.is_active || (role.has_active && self.followed_epoch.is_some());
        if is_fed && matches!(self.source, Source::ChangeLog) {
            self.synced_until = Some(moment(now));
        }
    }
}

/// The contacts of one AOR.
#[derive(Default)]
struct Contacts<'a> {
    offered: Vec<&'a Registration>,
    own: Vec<(&'a Arc<str>, &'a Entry)>,
}

impl Contacts<'_> {
    /// The side with the newest refresh wins as a whole, so that `max_contacts` holds. Asterisk does not store when a contact was refreshed, so its
    /// expiry stands for that. `has_ended`: whether a contact is gone if nothing is offered for its AOR.
    fn merge(
        &self,
        service_time: u32,
        has_ended: impl Fn(&str, &Entry) -> bool,
        changes: &mut Changes,
    ) {
        let Some(newest) = self.offered.iter().map(|one| one.seconds_left).max() else {
            let ended = self.own.iter().filter(|(id, entry)| has_ended(id, entry));
            return changes.ended.extend(ended.map(|(id, _)| Arc::clone(id)));
        };
        let newest_expiry = service_time.saturating_add(newest.saturating_add(ROUNDING_SECONDS));
        if self
            .own
            .iter()
            .any(|(_, own)| own.expires_at > newest_expiry)
        {
            return;
        }
        let unexpired = self.offered.iter().filter(|one| one.seconds_left > 0);
        changes
            .registrations
            .extend(unexpired.map(|one| (*one).clone()));
        let is_offered = |id: &str| self.offered.iter().any(|one| &*one.id == id);
        let ended = self.own.iter().filter(|(id, _)| !is_offered(id));
        changes.ended.extend(ended.map(|(id, _)| Arc::clone(id)));
    }
}

impl Offer {
    /// Whether its node has served beside the active.
    pub fn is_of_rival(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Its messages, to be sent at `now`.
    pub fn parts(&self, now: BootTime) -> impl Iterator<Item = OfferPart> {
        let (since_ms_ago, until_ms_ago) = self.coverage.ages(now);
        let longest = self.registrations.len().max(self.changes.len());
        let count = longest.div_ceil(BATCH_SIZE).max(1);
        (0..count).map(move |number| {
            let rest = self.registrations.iter().skip(number * BATCH_SIZE);
            let changes = self.changes.iter().skip(number * BATCH_SIZE);
            let changes = changes.map(|(id, at)| PhoneChange {
                id: id.clone(),
                ms_ago: moment(now).saturating_sub(*at),
            });
            OfferPart {
                seat: self.from,
                since_ms_ago,
                until_ms_ago,
                registrations: rest.take(BATCH_SIZE).cloned().collect(),
                changes: changes.take(BATCH_SIZE).collect(),
                is_first: number == 0,
                is_last: number + 1 == count,
            }
        })
    }
}

fn moment(time: BootTime) -> Moment {
    milliseconds(time.since(BootTime(0)))
}

fn milliseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
