//! The queue's scheduling logic, without file, clock or threads.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::record::{NewAction, Record, ScopedKey, State};
use crate::class::Classes;
use crate::hub::{OriginatedChannel, Outcome, Submission};

/// Actions under way at a time.
pub(super) const IN_FLIGHT_LIMIT: usize = 64;
/// The most unfinished actions; further ones are refused.
pub(super) const WAITING_LIMIT: usize = 100_000;
/// Ended records that are kept, and for how long.
pub(super) const RETAINED_LIMIT: usize = 10_000;
const RETENTION_MS: u64 = 24 * 3600 * 1000;

/// The unfinished records, and an index of the finished ones.
#[derive(Debug, Default)]
pub(super) struct Scheduler {
    next_id: u64,
    open: BTreeMap<u64, Record>,
    ready: BTreeSet<u64>,
    busy_lanes: HashSet<String>,
    in_flight: usize,
    /// Finished records, oldest first.
    ended: BTreeMap<u64, Ended>,
    /// Record numbers by user and idempotency key.
    by_key: HashMap<ScopedKey, u64>,
    changed: HashSet<u64>,
}

/// The part of a finished record that stays in memory.
#[derive(Debug)]
struct Ended {
    at_ms: u64,
    key: Option<ScopedKey>,
}

/// The changes that a batch has made.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// To be written before anything else.
    pub(super) records: Vec<Record>,
    /// Records to delete.
    pub(super) expired: Vec<u64>,
    /// Actions to send once `records` is on disk.
    pub(super) submissions: Vec<Submission>,
}

impl Scheduler {
    /// Restores the queue after a restart. Records in state `Sent` become `Unknown`, and are returned for the caller to write.
    pub(super) fn load(records: Vec<Record>, now_ms: u64) -> (Self, Vec<Record>) {
        let mut scheduler = Self::default();
        let mut unknown = Vec::new();
        for mut record in records {
            scheduler.next_id = scheduler.next_id.max(record.id + 1);
            scheduler
                .by_key
                .extend(record.scoped_key().zip(Some(record.id)));
            if record.state == State::Sent {
                record.error = Some("the sidecar was restarted between the action and its answer; it is not repeated".into());
                record.enter(State::Unknown, now_ms);
                unknown.push(record.clone());
            }
            if record.state.is_final() {
                scheduler.record_end(&record);
            } else {
                scheduler.ready.insert(record.id);
                scheduler.open.insert(record.id, record);
            }
        }
        (scheduler, unknown)
    }

    pub(super) fn skip_ids_below(&mut self, lowest: u64) {
        self.next_id = self.next_id.max(lowest);
    }

    /// Accepts all of the actions or none. `None` if the queue is full.
    pub(super) fn enqueue(
        &mut self,
        arrivals: &[NewAction],
        lane: Option<&str>,
        now_ms: u64,
    ) -> Option<Vec<u64>> {
        if self.open.len() + arrivals.len() > WAITING_LIMIT {
            return None;
        }
        let mut ids = Vec::new();
        for arrival in arrivals {
            let id = self.next_id;
            self.next_id += 1;
            self.by_key.extend(arrival.scoped_key().zip(Some(id)));
            self.open.insert(id, Record::new(id, arrival, lane, now_ms));
            self.changed.insert(id);
            ids.push(id);
        }
        Some(ids)
    }

    /// The record with the same user and idempotency key.
    pub(super) fn by_key(&self, arrival: &NewAction) -> Option<u64> {
        self.by_key.get(&arrival.scoped_key()?).copied()
    }

    fn record_end(&mut self, record: &Record) {
        let ended = Ended {
            at_ms: record.changed_ms,
            key: record.scoped_key(),
        };
        self.ended.insert(record.id, ended);
    }

    /// Records the channel of an Originate.
    pub(super) fn on_channel(&mut self, originated: &OriginatedChannel) {
        if let Some(record) = self.open.get_mut(&originated.number) {
            record.set_channel(originated);
            self.changed.insert(originated.number);
        }
    }

    /// Records the outcome of an action.
    pub(super) fn on_outcome(&mut self, outcome: &Outcome, now_ms: u64) {
        let Some(record) = self.open.get_mut(&outcome.number) else {
            return;
        };
        record.complete(outcome, now_ms);
        self.in_flight -= 1;
        if let Some(lane) = &record.lane {
            self.busy_lanes.remove(lane);
        }
        self.changed.insert(outcome.number);
    }

    /// Picks the next actions to send if `may_send`, and returns all changes since the last call. Finished records leave memory.
    pub(super) fn take_changes(&mut self, may_send: bool, now_ms: u64) -> Changes {
        let mut changes = Changes::default();
        for id in &self.changed {
            if let Some(record) = self
                .open
                .get_mut(id)
                .filter(|record| record.state == State::New)
            {
                record.enter(State::Ready, now_ms);
                self.ready.insert(*id);
            }
        }
        while may_send
            && self.in_flight < IN_FLIGHT_LIMIT
            && let Some(id) = self.next_ready()
        {
            changes.submissions.push(self.send(id, now_ms));
        }
        for id in std::mem::take(&mut self.changed) {
            let Some(record) = self.open.get(&id) else {
                continue;
            };
            changes.records.push(record.clone());
            if record.state.is_final()
                && let Some(record) = self.open.remove(&id)
            {
                self.record_end(&record);
            }
        }
        changes.expired = self.expire(now_ms);
        changes
    }

    /// The oldest ready record whose lane is free.
    fn next_ready(&self) -> Option<u64> {
        let is_free = |id: &&u64| {
            let lane = self.open.get(id).and_then(|record| record.lane.as_ref());
            lane.is_none_or(|lane| !self.busy_lanes.contains(lane))
        };
        self.ready.iter().find(is_free).copied()
    }

    fn send(&mut self, id: u64, now_ms: u64) -> Submission {
        self.ready.remove(&id);
        let record = self.open.get_mut(&id).expect("what is ready is open");
        record.enter(State::Sent, now_ms);
        self.busy_lanes.extend(record.lane.clone());
        self.in_flight += 1;
        self.changed.insert(id);
        Submission {
            number: id,
            action: record.wire(),
            write: Classes::from_bits(record.write),
            at_ms: now_ms,
        }
    }

    fn expire(&mut self, now_ms: u64) -> Vec<u64> {
        let mut expired = Vec::new();
        loop {
            let is_over = self.ended.len() > RETAINED_LIMIT;
            let Some(first) = self.ended.first_entry() else {
                return expired;
            };
            let is_old = now_ms.saturating_sub(first.get().at_ms) > RETENTION_MS;
            if !is_old && !is_over {
                return expired;
            }
            let (id, ended) = first.remove_entry();
            if let Some(name) = ended.key {
                self.by_key.remove(&name);
            }
            expired.push(id);
        }
    }

    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// A record that has not ended.
    pub(super) fn open(&self, id: u64) -> Option<&Record> {
        self.open.get(&id)
    }

    /// Whether a record of this lane has not ended.
    pub(super) fn is_lane_open(&self, lane: &str) -> bool {
        self.open
            .values()
            .any(|record| record.lane.as_deref() == Some(lane))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filter::Filters;
    use crate::hub::Completion;
    use crate::user::{Secret, User};

    fn arrival(text: &str) -> NewAction {
        NewAction::new(vec![text.to_owned()], Classes::ALL).unwrap()
    }

    fn done(number: u64) -> Outcome {
        Outcome {
            number,
            completion: Completion::Answered { is_success: true },
            answer: b"Response: Success\r\nUniqueid: 1.2\r\n\r\n".to_vec(),
        }
    }

    #[test]
    fn the_sent_state_is_written_before_the_action_is_sent() {
        let mut scheduler = Scheduler::default();
        scheduler
            .enqueue(&[arrival("Action: Ping")], None, 5)
            .unwrap();
        let changes = scheduler.take_changes(true, 6);
        assert_eq!(changes.submissions[0].action, b"Action: Ping\r\n\r\n");
        assert_eq!(changes.records[0].state, State::Sent);
        scheduler.on_outcome(&done(0), 7);
        let record = scheduler.take_changes(true, 8).records.remove(0);
        assert_eq!(
            (record.state, record.uniqueid.as_deref()),
            (State::Done, Some("1.2"))
        );
        assert!(scheduler.open(0).is_none());
    }

    #[test]
    fn a_call_has_its_channel_before_it_ends_and_keeps_it_when_it_fails() {
        let mut scheduler = Scheduler::default();
        let lines = ["Action: Originate", "Channel: PJSIP/100"].map(str::to_owned);
        let call = NewAction::new(lines.into(), Classes::ALL).unwrap();
        scheduler.enqueue(&[call], None, 5).unwrap();
        scheduler.take_changes(true, 6);
        let originated = OriginatedChannel {
            number: 0,
            channel: "PJSIP/100-1".into(),
            uniqueid: "6.1".into(),
        };
        scheduler.on_channel(&originated);
        let known = |record: Record| (record.channel, record.uniqueid, record.state, record.error);
        let channel = (
            Some(originated.channel.clone()),
            Some(originated.uniqueid.clone()),
        );
        let record = known(scheduler.take_changes(true, 7).records.remove(0));
        assert_eq!(
            record,
            (channel.0.clone(), channel.1.clone(), State::Sent, None)
        );
        let busy = Outcome {
            number: 0,
            completion: Completion::Answered { is_success: false },
            answer: b"Event: OriginateResponse\r\nResponse: Failure\r\nChannel: PJSIP/100\r\nReason: 5\r\nUniqueid: <unknown>\r\n\r\n".to_vec(),
        };
        scheduler.on_outcome(&busy, 8);
        let record = known(scheduler.take_changes(true, 8).records.remove(0));
        let why = Some("5: busy".to_owned());
        assert_eq!(record, (channel.0, channel.1, State::Failed, why));
    }

    #[test]
    fn a_lane_has_one_action_in_flight_and_blocks_no_other() {
        let mut scheduler = Scheduler::default();
        let two = [arrival("Action: One"), arrival("Action: Two")];
        scheduler.enqueue(&two, Some("a"), 0).unwrap();
        scheduler
            .enqueue(&[arrival("Action: Three")], None, 0)
            .unwrap();
        let sent = |scheduler: &mut Scheduler| -> Vec<u64> {
            scheduler
                .take_changes(true, 0)
                .submissions
                .iter()
                .map(|one| one.number)
                .collect()
        };
        assert_eq!(sent(&mut scheduler), [0, 2]);
        scheduler.on_outcome(&done(0), 1);
        assert!(scheduler.is_lane_open("a"));
        assert_eq!(sent(&mut scheduler), [1]);
        scheduler.on_outcome(&done(1), 1);
        sent(&mut scheduler);
        assert!(!scheduler.is_lane_open("a"));
    }

    #[test]
    fn after_a_restart_sent_actions_are_unknown_and_the_rest_are_sent_once() {
        let mut scheduler = Scheduler::default();
        let many = vec![arrival("Action: Ping"); IN_FLIGHT_LIMIT + 2];
        scheduler.enqueue(&many, None, 0).unwrap();
        let records = scheduler.take_changes(true, 0).records;
        assert_eq!(records.len(), many.len());
        let (mut scheduler, unknown) = Scheduler::load(records, 9);
        assert_eq!(unknown.len(), IN_FLIGHT_LIMIT);
        assert!(unknown.iter().all(|record| record.state == State::Unknown));
        assert_eq!(scheduler.take_changes(true, 9).submissions.len(), 2);
        let id = scheduler.enqueue(&many[..1], None, 9).unwrap()[0];
        assert_eq!(id, many.len() as u64);
    }

    #[test]
    fn a_key_names_its_users_record_for_as_long_as_that_is_kept() {
        let user = |name: &str| User {
            name: name.into(),
            secret: Secret::new("x".into()),
            read: Classes::NONE,
            write: Classes::ALL,
            permit: Vec::new(),
            filters: Filters::default(),
            close_on_crash: false,
            end_queue_calls: false,
        };
        let keyed = |name: &str| {
            arrival("Action: Ping")
                .with_user(&user(name))
                .with_key("k")
                .unwrap()
        };
        let mut scheduler = Scheduler::default();
        assert_eq!(scheduler.by_key(&keyed("a")), None);
        scheduler
            .enqueue(&[arrival("Action: Ping"), keyed("a")], None, 0)
            .unwrap();
        let mut records = scheduler.take_changes(false, 0).records;
        records.sort_unstable_by_key(|record| record.id);
        for scheduler in [&scheduler, &Scheduler::load(records, 0).0] {
            assert_eq!(scheduler.by_key(&keyed("a")), Some(1));
            assert_eq!(scheduler.by_key(&keyed("b")), None);
            assert_eq!(scheduler.by_key(&arrival("Action: Ping")), None);
        }
        scheduler.take_changes(true, 0);
        scheduler.on_outcome(&done(1), 0);
        assert_eq!(
            scheduler.take_changes(true, RETENTION_MS).expired,
            [] as [u64; 0]
        );
        assert_eq!(scheduler.by_key(&keyed("a")), Some(1));
        assert_eq!(scheduler.take_changes(true, RETENTION_MS + 1).expired, [1]);
        assert_eq!(scheduler.by_key(&keyed("a")), None);
    }

    #[test]
    fn ended_records_expire_by_count_and_age() {
        let mut scheduler = Scheduler::default();
        for _ in 0..RETAINED_LIMIT + 10 {
            let id = scheduler
                .enqueue(&[arrival("Action: Ping")], None, 0)
                .unwrap()[0];
            scheduler.take_changes(true, 0);
            scheduler.on_outcome(&done(id), 0);
        }
        assert_ne!(scheduler.take_changes(true, 1).expired, [] as [u64; 0]);
        assert_eq!(
            scheduler.take_changes(true, RETENTION_MS + 2).expired.len(),
            RETAINED_LIMIT
        );
    }

    #[test]
    fn a_line_end_cannot_inject_an_action() {
        let bad = NewAction::new(
            vec!["Action: Ping\r\n\r\nAction: Logoff".into()],
            Classes::ALL,
        );
        assert!(bad.unwrap_err().contains("line end"));
        assert!(NewAction::new(vec!["X: y".into()], Classes::ALL).is_err());
    }
}
