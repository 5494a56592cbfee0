//! This node's ledger of moves: recording its own, merging those of peers and the status, and sending it to peers.
//!
//! A ledger is larger than a datagram, so it travels in parts, each a small ledger of its own; merging is idempotent, so that
//! parts may be lost, doubled and reordered. Peers notice a difference by the digest in every beat.
//!
//! How an Asterisk ended is known only to its own node, which adds it to the successor's entry. The digest leaves it out, as that of 0.6.0
//! does: so that entry is sent unasked. The same holds for the outcomes of calls. That a node was forced follows its entry in the same way.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pbx_core::{BootTime, Cause, MAX_NODES, Seat};
use pbx_crds::asterisk_exit::AsteriskExit;
use pbx_crds::calls::CallOutcomes;
use pbx_crds::error_chain::chain;
use pbx_crds::ledger::Ledger;
use pbx_crds::status::FailoverRecord;
use pbx_crds::suspension::SuspensionRecord;
use pbx_peer::heartbeat::codec::MAX_PAYLOAD_BYTES;
use sha2::{Digest, Sha256};

use crate::state_store::record::RecordStore;

/// Entries in one part: 200 bytes each, in a datagram of 1300.
const ENTRIES_PER_PART: usize = 4;
/// A peer with a different ledger is sent this one at most this often.
const SEND_INTERVAL: Duration = Duration::from_millis(500);

/// Answered calls that were up when the active's Asterisk died.
#[derive(Clone, Copy, Debug)]
pub struct CallCounts {
    /// The total.
    pub before: u32,
    /// The calls that were recovered.
    pub recovered: u32,
    /// Those that ended.
    pub lost: u32,
}

/// This node's ledger.
pub struct History {
    ledger: Ledger,
    store: RecordStore,
    node: String,
    sent_at: [Option<BootTime>; MAX_NODES],
    /// Call counts that wait for their promotion to be recorded, with its epoch.
    pending_calls: Option<(i64, CallCounts)>,
    /// The epoch of this node's last promotion, and its current, possibly raised, epoch.
    own_epochs: Option<(i64, i64)>,
    /// The end of this node's Asterisk, with the epoch that it served under, while it waits for the successor's entry.
    pending_exit: Option<(i64, AsteriskExit)>,
}

/// A promotion as the core reports it.
#[derive(Clone, Copy, Debug)]
pub struct Promotion {
    /// The epoch that began.
    pub epoch: i64,
    /// The cause of the promotion.
    pub cause: Cause,
    /// From the cause to the decision.
    pub detection: Duration,
    /// From the decision to the authority.
    pub took: Duration,
    /// It serves on a person's word (R20).
    pub is_forced: bool,
}

impl History {
    /// Loads the ledger stored during this boot.
    pub fn open(store: RecordStore, node: String) -> Self {
        Self {
            ledger: store.read_ledger(),
            store,
            node,
            sent_at: [None; MAX_NODES],
            pending_calls: None,
            own_epochs: None,
            pending_exit: None,
        }
    }

    /// The ledger.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// First eight bytes of its SHA-256: equal ledgers have equal digests.
    pub fn digest(&self) -> u64 {
        Sha256::digest(to_json(&self.ledger.without_exits()))
            .first_chunk()
            .map(|bytes| u64::from_le_bytes(*bytes))
            .expect("SHA-256 has 32 bytes")
    }

    /// This node became active, in place of `from`.
    pub fn on_promoted(&mut self, time: Time, from: Option<String>, promotion: Promotion) {
        let (cause, planned) = (crd_cause(promotion.cause), promotion.cause.is_planned());
        self.ledger.record(FailoverRecord {
            epoch: promotion.epoch,
            time,
            from,
            to: self.node.clone(),
            cause,
            planned,
            detection_ms: ceil_ms(promotion.detection),
            promotion_ms: ceil_ms(promotion.took),
            traffic_ms: None,
            calls_before: None,
            calls_recovered: None,
            calls_lost: None,
            call_outcomes: None,
            exit: None,
            forced: promotion.is_forced,
        });
        self.save();
        self.own_epochs = Some((promotion.epoch, promotion.epoch));
        self.apply_pending_calls();
    }

    /// A restarted sidecar serves on under `epoch`, which may be above that of its node's promotion.
    pub fn on_resumed(&mut self, epoch: i64) {
        let last = self.ledger.entries.values().next_back();
        let own = last.filter(|record| record.to == self.node);
        self.own_epochs = own.map(|record| (record.epoch, epoch));
    }

    /// This node goes on under a higher epoch, which is no promotion.
    pub fn on_epoch_raised(&mut self, epoch: i64) {
        if let Some((_, current)) = &mut self.own_epochs {
            *current = epoch;
        }
        self.apply_pending_calls();
    }

    fn apply_pending_calls(&mut self) {
        if let Some((epoch, calls)) = self.pending_calls.take() {
            self.on_calls(epoch, calls);
        }
    }

    /// The record of the promotion to which an epoch belongs, also if the epoch was raised since.
    pub fn promotion_of(&self, epoch: i64) -> Option<FailoverRecord> {
        let own = self.own_epochs;
        let own = own.filter(|(promoted, current)| (promoted..=current).contains(&&epoch));
        let promoted = own.map_or(epoch, |(promoted, _)| promoted);
        self.ledger.entries.get(&promoted).cloned()
    }

    /// Records the outcome of the previous active's calls, which may arrive before the promotion does.
    pub fn on_calls(&mut self, epoch: i64, calls: CallCounts) {
        let Some(known) = self.promotion_of(epoch) else {
            self.pending_calls = Some((epoch, calls));
            return;
        };
        self.ledger.record(FailoverRecord {
            calls_before: Some(calls.before),
            calls_recovered: Some(calls.recovered),
            calls_lost: Some(calls.lost),
            ..known
        });
        self.save();
    }

    /// Adds calls that this node has kept after its last handover, and then lost.
    pub fn on_drained_calls_lost(&mut self, count: u32) {
        let mut entries = self.ledger.entries.values_mut().rev();
        let Some(record) = entries.find(|it| it.from.as_ref() == Some(&self.node)) else {
            return;
        };
        let lost = record.calls_lost.unwrap_or(0) + count;
        record.calls_lost = Some(lost);
        record.calls_before = record
            .calls_before
            .max(Some(lost + record.calls_recovered.unwrap_or(0)));
        self.save();
    }

    /// Adds what has become known of the calls since. Returns that entry as a part for the peers.
    pub fn on_call_outcomes(&mut self, epoch: i64, outcomes: CallOutcomes) -> Option<Vec<u8>> {
        let record = FailoverRecord {
            call_outcomes: Some(outcomes),
            ..self.promotion_of(epoch)?
        };
        let part = part_with_details(&record);
        self.ledger.record(record);
        self.save();
        part
    }

    /// The traffic points here, `took` after the promotion; later times of the same epoch are repairs, and not counted.
    pub fn on_traffic_moved(&mut self, epoch: i64, took: Duration) {
        let known = self.promotion_of(epoch);
        if let Some(known) = known.filter(|known| known.traffic_ms.is_none()) {
            self.ledger.record(FailoverRecord {
                traffic_ms: Some(ceil_ms(took)),
                ..known
            });
            self.save();
        }
    }

    /// Sets how this node's Asterisk ended while it served under an epoch. `None`: it ends again, and how is not known.
    pub fn set_pending_exit(&mut self, exit: Option<(i64, AsteriskExit)>) {
        self.pending_exit = exit;
    }

    /// Adds the pending exit to the change that it caused, once that is known. Returns that entry as a part for the peers.
    pub fn attach_exit(&mut self) -> Option<Vec<u8>> {
        let (served, _) = self.pending_exit.as_ref()?;
        // Entries arrive in any order, so one between other nodes settles nothing.
        let mut later = self.ledger.entries.range_mut(served + 1..);
        let (_, record) = later.find(|(_, record)| record.from.as_ref() == Some(&self.node))?;
        let (_, exit) = self.pending_exit.take()?;
        if record.cause != pbx_crds::Cause::AsteriskExited {
            return None;
        }
        record.exit = Some(exit);
        let part = part_with_details(record);
        self.save();
        part
    }

    /// This node's Asterisk was started again in place, rather than another promoted.
    pub fn on_restarted_in_place(&mut self) {
        let own = self.ledger.own.entry(self.node.clone()).or_default();
        own.asterisk_restarts += 1;
        own.suppressed += 1;
        self.save();
    }

    /// A suspension of this node's Asterisk has ended.
    pub fn on_suspension(&mut self, record: &SuspensionRecord) {
        self.ledger.record_suspension(record);
        self.save();
    }

    /// A move that was asked for does not happen.
    pub fn on_suppressed(&mut self) {
        self.ledger
            .own
            .entry(self.node.clone())
            .or_default()
            .suppressed += 1;
        self.save();
    }

    /// Merges another ledger; returns whether anything was new.
    pub fn merge(&mut self, other: &Ledger) -> bool {
        let is_new = self.ledger.merge(other);
        if is_new {
            self.save();
        }
        is_new
    }

    /// Merges a ledger part from a peer.
    pub fn on_part(&mut self, json: &[u8]) -> bool {
        serde_json::from_slice(json).is_ok_and(|part: Ledger| self.merge(&part))
    }

    /// The ledger parts to send to `seat`, unless they were sent recently.
    pub fn parts_for(&mut self, seat: Seat, now: BootTime) -> Option<Vec<Vec<u8>>> {
        let sent_at = &mut self.sent_at[usize::from(seat.0)];
        if sent_at.is_some_and(|sent_at| now.since(sent_at) < SEND_INTERVAL) {
            return None;
        }
        *sent_at = Some(now);
        Some(parts(&self.ledger))
    }

    fn save(&self) {
        if let Err(error) = self.store.write_ledger(&self.ledger) {
            tracing::warn!(
                error = %chain(&error),
                "the ledger cannot be written; peers and status still know it"
            );
        }
    }
}

/// The counts first, then the entries a few at a time, then again each that has an exit or outcomes of calls, or was forced.
fn parts(ledger: &Ledger) -> Vec<Vec<u8>> {
    let mut head = ledger.without_exits();
    let entries: Vec<_> = std::mem::take(&mut head.entries).into_values().collect();
    let tails = entries.chunks(ENTRIES_PER_PART).map(part_of);
    let exits = ledger.entries.values().filter_map(part_with_details);
    let head = std::iter::once(to_json(&head));
    head.chain(tails).chain(exits).collect()
}

/// `None` if the entry has none of these, or node names are so long that it does not fit into a datagram.
fn part_with_details(record: &FailoverRecord) -> Option<Vec<u8>> {
    if record.exit.is_none() && record.call_outcomes.is_none() && !record.forced {
        return None;
    }
    Some(part_of(std::slice::from_ref(record))).filter(|part| part.len() < MAX_PAYLOAD_BYTES)
}

fn part_of(records: &[FailoverRecord]) -> Vec<u8> {
    let entries = records.iter().map(|record| (record.epoch, record.clone()));
    to_json(&Ledger {
        entries: entries.collect(),
        ..Ledger::default()
    })
}

fn to_json(ledger: &Ledger) -> Vec<u8> {
    serde_json::to_vec(ledger).expect("a ledger of numbers and texts is JSON")
}

/// Rounded up, so that a non-zero duration never shows as zero.
pub fn ceil_ms(duration: Duration) -> i64 {
    duration.as_micros().div_ceil(1000) as i64
}

/// The cause as the resource has it.
pub fn crd_cause(cause: Cause) -> pbx_crds::Cause {
    match cause {
        Cause::Startup => pbx_crds::Cause::Startup,
        Cause::AsteriskExited => pbx_crds::Cause::AsteriskExited,
        Cause::AsteriskHung => pbx_crds::Cause::AsteriskHung,
        Cause::HealthFailed => pbx_crds::Cause::HealthFailed,
        Cause::NodeSilent => pbx_crds::Cause::NodeSilent,
        Cause::PodDeleted => pbx_crds::Cause::PodDeleted,
        Cause::Switchover => pbx_crds::Cause::Switchover,
        Cause::Drill => pbx_crds::Cause::Drill,
        Cause::Preferred => pbx_crds::Cause::Preferred,
        Cause::QuorumLost => pbx_crds::Cause::QuorumLost,
        Cause::GuardExpired => pbx_crds::Cause::GuardExpired,
        Cause::SidecarRestarted => pbx_crds::Cause::SidecarRestarted,
        Cause::Contention => pbx_crds::Cause::Contention,
        Cause::TrafficFailed => pbx_crds::Cause::TrafficFailed,
    }
}

#[cfg(test)]
mod tests {
    use pbx_syntax::last_log_lines::{MAX_LINE_BYTES, MAX_LINES};

    use super::*;

    fn history(folder: &tempfile::TempDir, node: &str) -> History {
        History::open(
            RecordStore::open(&folder.path().join(node)).unwrap(),
            node.into(),
        )
    }

    fn promote(history: &mut History, epoch: i64, from: &str) {
        let promotion = Promotion {
            epoch,
            cause: Cause::AsteriskExited,
            detection: Duration::from_micros(300),
            took: Duration::from_millis(2),
            is_forced: false,
        };
        let time = Time(k8s_openapi::jiff::Timestamp::from_second(1_700_000_000).unwrap());
        history.on_promoted(time, Some(from.into()), promotion);
    }

    #[test]
    fn core_and_crd_causes_have_the_same_names() {
        for cause in pbx_peer::heartbeat::codec::CAUSES {
            assert_eq!(crd_cause(cause).as_str(), format!("{cause:?}"));
        }
    }

    #[test]
    fn parts_fit_a_datagram_and_merge_in_any_order() {
        let folder = tempfile::tempdir().unwrap();
        let mut ours = history(&folder, "a-node-with-a-name-as-long-as-the-rules-allow-0");
        for epoch in 1..=100 {
            promote(
                &mut ours,
                epoch,
                "a-node-with-a-name-as-long-as-the-rules-allow-1",
            );
            ours.on_traffic_moved(epoch, Duration::from_millis(9));
        }
        ours.on_restarted_in_place();
        let mut theirs = history(&folder, "b");
        let mut parts = ours
            .parts_for(Seat(1), BootTime(1_000_000_000_000))
            .unwrap();
        parts.reverse();
        for part in &parts {
            assert!(part.len() < MAX_PAYLOAD_BYTES, "{} bytes", part.len());
            theirs.on_part(part);
        }
        assert_eq!(ours.digest(), theirs.digest());
        assert_eq!(theirs.ledger().cluster_counts().failovers, 100);
    }

    #[test]
    fn lost_calls_belong_to_their_change_whichever_is_known_first() {
        let folder = tempfile::tempdir().unwrap();
        let mut history = history(&folder, "a");
        let of = |before| CallCounts {
            before,
            recovered: 0,
            lost: before,
        };
        history.on_calls(3, of(7));
        promote(&mut history, 3, "b");
        promote(&mut history, 4, "b");
        history.on_calls(4, of(1));
        let lost = |epoch| history.ledger().entries[&epoch].calls_lost;
        assert_eq!((lost(3), lost(4)), (Some(7), Some(1)));
    }

    #[test]
    fn counts_under_a_raised_epoch_belong_to_the_promotion() {
        let folder = tempfile::tempdir().unwrap();
        let mut history = history(&folder, "a");
        promote(&mut history, 6, "b");
        let calls = CallCounts {
            before: 2,
            recovered: 2,
            lost: 0,
        };
        history.on_calls(11, calls);
        history.on_epoch_raised(11);
        history.on_traffic_moved(11, Duration::from_millis(9));
        let record = &history.ledger().entries[&6];
        assert_eq!(
            (record.calls_recovered, record.traffic_ms),
            (Some(2), Some(9))
        );
        assert_eq!(history.ledger().entries.len(), 1);
    }

    #[test]
    fn a_restarted_sidecar_remembers() {
        let folder = tempfile::tempdir().unwrap();
        promote(&mut history(&folder, "a"), 3, "b");
        assert_eq!(history(&folder, "a").ledger().cluster_counts().failovers, 1);
    }

    #[test]
    fn malformed_part_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let mut ours = history(&folder, "a");
        assert!(!ours.on_part(b"\xff\xfe"));
        assert!(!ours.on_part(b"[]"));
    }

    fn longest_exit() -> AsteriskExit {
        AsteriskExit {
            time: Time(k8s_openapi::jiff::Timestamp::from_second(1_700_000_000).unwrap()),
            signal: Some("SIGSEGV".into()),
            exit_code: None,
            start_error: None,
            log: vec!["x".repeat(MAX_LINE_BYTES); MAX_LINES],
        }
    }

    #[test]
    fn an_exit_reaches_the_peers_and_leaves_the_digest_of_older_ones_equal() {
        let folder = tempfile::tempdir().unwrap();
        let names = ["0", "1"].map(|seat| format!("{}-{seat}", "n".repeat(61)));
        let (mut ended, mut successor) = (history(&folder, &names[0]), history(&folder, &names[1]));
        ended.set_pending_exit(Some((5, longest_exit())));
        assert_eq!(ended.attach_exit(), None, "the change is not known yet");
        promote(&mut successor, 6, &names[0]);
        ended.merge(successor.ledger());
        let part = ended.attach_exit().unwrap();
        assert_eq!(ended.digest(), successor.digest());
        assert!(successor.on_part(&part));
        assert_eq!(successor.ledger().entries[&6].exit, Some(longest_exit()));
        let mut new = history(&folder, "c");
        for part in parts(history(&folder, &names[1]).ledger()) {
            assert!(part.len() < MAX_PAYLOAD_BYTES, "{} bytes", part.len());
            new.on_part(&part);
        }
        assert_eq!(new.ledger(), ended.ledger());
    }

    #[test]
    fn a_force_reaches_the_peers_and_leaves_the_digest_of_older_ones_equal() {
        let folder = tempfile::tempdir().unwrap();
        let (mut forced, mut peer) = (history(&folder, "a"), history(&folder, "b"));
        promote(&mut forced, 6, "b");
        let digest = forced.digest();
        forced.ledger.entries.get_mut(&6).unwrap().forced = true;
        assert_eq!(forced.digest(), digest);
        for part in parts(forced.ledger()) {
            peer.on_part(&part);
        }
        assert!(peer.ledger().entries[&6].forced);
    }

    #[test]
    fn the_exit_of_a_restart_in_place_does_not_explain_a_later_move() {
        let folder = tempfile::tempdir().unwrap();
        let (mut restarted, mut successor) = (history(&folder, "a"), history(&folder, "b"));
        restarted.set_pending_exit(Some((5, longest_exit())));
        promote(&mut successor, 6, "a");
        let mut moved = successor.ledger().clone();
        moved.entries.get_mut(&6).unwrap().cause = pbx_crds::Cause::Switchover;
        restarted.merge(&moved);
        assert_eq!(restarted.attach_exit(), None);
        assert_eq!(*restarted.ledger(), moved);
    }
}
