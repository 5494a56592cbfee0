//! Every finding that is no violation, each with the manual's sentence and the count up to which it is tolerated. No IO.

use std::ops::Range;

use super::causes::End;
use super::history::{Event, History, How, Mismatch, length, reaches};
use crate::clock::Ms;
use crate::office::CallOutcome;
use crate::office::data::Kind;
use crate::troubles::Trait::{
    EndsSidecar, Hibernates, LosesDisk, MovesFiles, OnOthers, Planned, RestoresData, StopsCopies,
    StopsDatabase, StopsDns, StopsNode, StopsRecords, StopsWrites,
};

/// The changes that a crash may lose.
const WINDOW: Ms = 2000;
/// What Asterisk takes to write a call record after its BYE, and the probe to notice.
const SAVING: Ms = 100;
/// In which a new active reads AstDB.
const MOMENT: Ms = 1000;
/// How long the sidecar watches for the rest of a snapshot, and its last scan.
pub(super) const REPAIR_TIME: Ms = 11_000;
/// How far back the trouble `restore-trash` goes, and the time that a deletion takes to reach the trash.
const RESTORED_TIME: Ms = 10_000 + WINDOW;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Exemption {
    pub(super) name: &'static str,
    /// In how many of 100 rounds it may be used.
    pub(super) limit: usize,
    /// Of contributing/chaos.md, which links to the details.
    pub(super) sentence: &'static str,
}

macro_rules! exemptions {
    ($($constant:ident $name:literal $limit:literal $sentence:literal)*) => {
        $(const $constant: &Exemption = &Exemption { name: $name, limit: $limit, sentence: $sentence };)*
        pub(super) const ALL: &[&Exemption] = &[$($constant),*];
    };
}

exemptions! {
    LAST_SECONDS "last seconds" 50 "A crash of the active can lose the last two seconds of changes."
    UNFINISHED "unfinished call" 70 "A call that a takeover interrupts may leave no message or recording, two messages, or a further call record. One that ends in that instant may leave no record."
    UNSEEN_END "end not replicated" 5 "A call that ends while the standby is cut off gets a second call record, if that standby then takes over."
    IN_ENGINE "record in a deadlock" 5 "The record of a call that ends during a deadlock of the CDR engine is lost when that Asterisk is replaced."
    FRESH_KEY "key deleted at a move" 10 "A key that is deleted in the first second after a takeover can come back."
    ONLY_COPY "only copy" 10 "Data is lost if every disk that has it is lost, unless a rollout has taken the last."
    CANNOT_WRITE "cannot write" 15 "An active that cannot write loses what is saved until the role has moved."
    NO_TABLE "contact not stored" 50 "While its database is away, Asterisk can acknowledge a registration that it has not stored."
    REPAIR "deleted during a repair" 10 "A file that is deleted or moved within ten seconds of a rollback or mount can come back in its old place."
    SIDECAR_RESTART "deleted at a restart" 5 "A file that is deleted within two seconds before the active's sidecar is killed or reloaded can come back."
    RESTORED "restored" 10 "A restore brings back what was deleted or overwritten since its backup, or is in the trash."
    NO_QUORUM "no quorum" 30 "New calls are refused while no majority of the votes is up, or no node is fit to serve."
    HIBERNATED "hibernated" 10 "A hibernated cluster has no calls."
    TRAFFIC "traffic does not follow" 15 "A Service follows a move of the role only while the API server and kube-proxy work."
    CONNECTION "TCP and TLS" 30 "In mode Pod, a call over TCP or TLS can end at a failover, or at a move that a person has asked for, since nothing resets its connection."
    MOVED "another node serves" 80 "A call that cannot be recovered ends when a trouble of the active beyond the tolerated pause moves the role, or a person does so by Immediate, Move or a stop."
    ENDED "Asterisk ended" 15 "A call that cannot be recovered ends when a trouble ends its Asterisk, guard or pod."
    HUNG "hung Asterisk" 5 "A call that cannot be recovered ends when its Asterisk hangs for a second or more, also if no other node takes over."
    FROZEN_LEASH "frozen leash" 10 "A call that cannot be recovered ends when the leash cannot run at the deadline."
    LIMIT "suspension limit" 10 "A call that cannot be recovered ends when no node can serve for as long as `failover.suspendLimit`."
    DOUBT "doubt" 15 "A call that cannot be recovered ends when a voter that is needed has lost its record, or has voted for another node."
    CALLS_UNKNOWN "calls not known" 5 "A node that has lost its record while there was no quorum knows no calls to recover, unless another standby does."
}

pub(super) fn of_mismatch(history: &History, mismatch: &Mismatch) -> Option<&'static Exemption> {
    let (kind, how) = (mismatch.item.kind, mismatch.how);
    let takeovers = history.takeovers();
    let is_file = matches!(kind, Kind::Message | Kind::Recording | Kind::Note);
    let is_not_stored = kind == Kind::Registration
        && history
            .with(StopsDatabase)
            .any(|it| mismatch.precedes(SAVING, &it.span));
    let is_end_unseen = history.with(StopsCopies).any(|event| {
        mismatch.precedes(0, &event.span)
            && history
                .moves()
                .any(|span| reaches(&event.span, WINDOW, &span))
    });
    let is_in_engine = history.with(StopsRecords).any(|event| {
        let replaced = history.moves().find(|it| reaches(&event.span, 0, it));
        has_served(history, event)
            && replaced.is_some_and(|it| mismatch.precedes(0, &(event.span.start..it.start)))
    });
    let is_before_restart = history
        .with(EndsSidecar)
        .any(|event| has_served(history, event) && mismatch.precedes(WINDOW, &event.span));
    let follows_takeover = takeovers
        .iter()
        .any(|span| mismatch.precedes(0, &(span.start..span.end + MOMENT)));
    let has_no_copy = history.without_copy().iter().any(|span| {
        (span.start == 0 && mismatch.written.is_none()) || mismatch.precedes(WINDOW, span)
    });
    first([
        (how == How::Lost && is_not_stored, NO_TABLE),
        (
            takeovers.iter().any(|span| is_unfinished(mismatch, span)),
            UNFINISHED,
        ),
        (
            how != How::Doubled && precedes_crash(history, mismatch),
            LAST_SECONDS,
        ),
        (
            how == How::Doubled && kind == Kind::CallRecord && is_end_unseen,
            UNSEEN_END,
        ),
        (
            how == How::Lost && kind == Kind::CallRecord && is_in_engine,
            IN_ENGINE,
        ),
        (
            how == How::Returned && is_file && is_before_restart,
            SIDECAR_RESTART,
        ),
        (
            how == How::Returned && kind == Kind::Key && follows_takeover,
            FRESH_KEY,
        ),
        (
            how != How::Doubled && could_not_write(history, mismatch),
            CANNOT_WRITE,
        ),
        (is_file && is_in_repair(history, mismatch), REPAIR),
        (
            matches!(how, How::Returned | How::Changed) && is_restored(history, mismatch),
            RESTORED,
        ),
        (how != How::Doubled && has_no_copy, ONLY_COPY),
    ])
}

impl Mismatch {
    /// Whether it was written during `span`, or up to `slack` before.
    fn precedes(&self, slack: Ms, span: &Range<Ms>) -> bool {
        self.written
            .as_ref()
            .is_some_and(|written| reaches(written, slack, span))
    }
}

/// Whether the trouble's node was the active, or may have become it before the trouble was over.
fn has_served(history: &History, event: &Event) -> bool {
    event.befalls_active() || history.moves().any(|span| span.end < event.span.end)
}

fn is_unfinished(mismatch: &Mismatch, takeover: &Range<Ms>) -> bool {
    let has_ended = mismatch
        .written
        .as_ref()
        .is_some_and(|it| it.end <= takeover.end);
    let is_named = match (mismatch.item.kind, mismatch.how) {
        (Kind::Message, How::Lost | How::Doubled)
        | (Kind::Recording, How::Lost)
        | (Kind::CallRecord, How::Doubled) => true,
        (Kind::CallRecord, How::Lost) => has_ended,
        _ => false,
    };
    is_named && mismatch.precedes(SAVING, takeover)
}

/// Whether it was written just before the active lost its disk.
fn precedes_erasure(history: &History, mismatch: &Mismatch) -> bool {
    let mut erasures = history
        .erasures()
        .filter(|it| !it.is(Planned) && has_served(history, it));
    erasures.any(|event| {
        mismatch.precedes(WINDOW, &(event.span.start..event.held.start))
            || mismatch.precedes(WINDOW, &(event.held.end..event.span.end))
    })
}

fn precedes_crash(history: &History, mismatch: &Mismatch) -> bool {
    // A new file on a disk that comes back is merged. Anything else is lost without the disk too.
    let is_volatile = matches!(
        mismatch.item.kind,
        Kind::Key | Kind::Registration | Kind::Extension
    ) || mismatch.how != How::Lost;
    let is_crash = |takeover: &Range<Ms>| {
        history.events.iter().any(|event| {
            let is_only_dns = event.is(StopsDns) && !event.is(StopsNode);
            let stops_active = event.befalls_active()
                || event.is(OnOthers)
                || history.moves().any(|span| span.end < takeover.start)
                || history
                    .without_quorum()
                    .iter()
                    .any(|it| reaches(it, 0, takeover));
            !event.is(Planned)
                && !is_only_dns
                && stops_active
                && reaches(&history.effect(event), 0, takeover)
        })
    };
    let takeovers = history.takeovers();
    precedes_erasure(history, mismatch)
        || (is_volatile
            && takeovers
                .iter()
                .any(|it| mismatch.precedes(WINDOW, it) && is_crash(it)))
}

/// With one trouble, a loss that the control does not have is none that the disk has caused.
fn could_not_write(history: &History, mismatch: &Mismatch) -> bool {
    let is_possible = !history.control.mismatches.is_empty() || history.events.len() > 1;
    let mut faults = history
        .with(StopsWrites)
        .filter(|it| mismatch.precedes(WINDOW, &it.span));
    is_possible
        && faults.any(|event| {
            let mut answers = history
                .answers
                .iter()
                .filter(|(_, node)| *node == event.name);
            answers.any(|(at, _)| mismatch.precedes(0, &(at.ms()..at.ms() + SAVING)))
        })
}

fn is_in_repair(history: &History, mismatch: &Mismatch) -> bool {
    // A disk that is replaced has nothing to bring back.
    let rollbacks = history.with(LosesDisk).filter(|it| !it.is(StopsCopies));
    let mut repairs = rollbacks
        .flat_map(|event| {
            [
                event.span.start..event.held.start,
                event.held.end..event.span.end,
            ]
        })
        .map(|moment| moment.start.saturating_sub(REPAIR_TIME)..moment.end + REPAIR_TIME);
    repairs.any(|repair| match (mismatch.how, mismatch.item.kind) {
        (How::Returned, _) => mismatch.precedes(0, &repair),
        (How::Doubled, Kind::Recording) => history
            .with(MovesFiles)
            .any(|it| reaches(&it.span, 0, &repair)),
        _ => false,
    })
}

fn is_restored(history: &History, mismatch: &Mismatch) -> bool {
    history.with(RestoresData).any(|event| {
        let may_be_of_last_round = event.span.start < history.span().start + RESTORED_TIME;
        mismatch.precedes(RESTORED_TIME, &event.span)
            || (mismatch.written.is_none() && may_be_of_last_round)
    })
}

/// The status rightly reports for a day what was lost with its only copy.
pub(super) fn of_unhealed(history: &History) -> Option<&'static Exemption> {
    let is_only_missing = history.statuses.last()?.is_healthy_but_for("DataMissing");
    let mut mismatches = history.cluster.mismatches.iter();
    let has_lost_last_file = mismatches.any(|it| {
        matches!(it.item.kind, Kind::Message | Kind::Recording | Kind::Note)
            && matches!(it.how, How::Lost | How::Changed)
            && precedes_erasure(history, it)
    });
    first([
        (!history.without_copy().is_empty(), ONLY_COPY),
        (has_lost_last_file, LAST_SECONDS),
    ])
    .filter(|_| is_only_missing)
}

/// A missing quorum alone ends no call: its Asterisk is suspended, and goes on.
pub(super) fn of_lost_call(history: &History, call: &CallOutcome) -> Option<&'static Exemption> {
    let has_moved = history.moves().next().is_some();
    let is_justified = has_moved && history.has_reason_to_cut_calls();
    let end = history.end_of_asterisk();
    if !hibernations(history).is_empty() {
        return Some(HIBERNATED);
    }
    if history.settings.recovers_calls && call.is_recoverable {
        let has_lost_connection =
            call.has_connection && history.layout.has_service() && (is_justified || end.is_some());
        return first([
            (has_lost_connection, CONNECTION),
            (has_moved && !history.misrouting().is_empty(), TRAFFIC),
            (
                has_moved && history.needs_restarted_voter() && !history.spares_a_standby(),
                CALLS_UNKNOWN,
            ),
        ]);
    }
    match end {
        _ if is_justified || history.has_failed_move() => Some(MOVED),
        Some(End::Trouble) => Some(ENDED),
        Some(End::Hang) => Some(HUNG),
        Some(End::FrozenLeash) => Some(FROZEN_LEASH),
        Some(End::Limit) => Some(LIMIT),
        Some(End::Doubt) => Some(DOUBT),
        None => None,
    }
}

/// An exemption takes its own time off a gap. The rest may be longer than what the control has outside that time by `allowed`.
pub(super) fn of_outage(
    history: &History,
    gap: &Range<Ms>,
    allowed: Ms,
) -> Option<&'static Exemption> {
    let mut excused = Vec::new();
    let mut covers = |more: Vec<Range<Ms>>| {
        let is_concerned = more.iter().any(|span| reaches(span, 0, gap));
        excused.extend(more);
        let plain = history
            .control
            .gaps()
            .map(|it| outside(&it, &excused))
            .max();
        is_concerned && outside(gap, &excused) <= plain.unwrap_or(0) + allowed
    };
    first([
        (covers(hibernations(history)), HIBERNATED),
        (covers(history.without_service()), NO_QUORUM),
        (covers(history.misrouting()), TRAFFIC),
    ])
}

pub(super) fn of_hidden_outage(history: &History, gap: &Range<Ms>) -> Option<&'static Exemption> {
    (outside(gap, &history.misrouting()) <= 2 * WINDOW).then_some(TRAFFIC)
}

/// A cluster without volumes refuses to hibernate.
pub(super) fn hibernations(history: &History) -> Vec<Range<Ms>> {
    let granted = history
        .with(Hibernates)
        .filter(|_| history.layout.has_disks());
    granted.map(|event| history.effect(event)).collect()
}

/// How much of `span` lies in none of `others`.
fn outside(span: &Range<Ms>, others: &[Range<Ms>]) -> Ms {
    let covered = span
        .clone()
        .filter(|at| others.iter().any(|other| other.contains(at)));
    length(span) - covered.count() as Ms
}

fn first<const N: usize>(cases: [(bool, &'static Exemption); N]) -> Option<&'static Exemption> {
    cases
        .into_iter()
        .find_map(|(applies, exemption)| applies.then_some(exemption))
}
