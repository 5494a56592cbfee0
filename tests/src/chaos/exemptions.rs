//! Every finding that is no violation, each with the manual's sentence and the count up to which it is tolerated. No IO.

use std::ops::Range;

use super::history::{History, How, Mismatch, reaches};
use super::schedule::Layout;
use crate::clock::Ms;
use crate::office::CallOutcome;
use crate::office::data::Kind;
use crate::troubles::Trait::{
    self, EndsPod, EndsSidecar, LosesDisk, MovesFiles, OpensFence, Planned, RestoresData, StopsApi,
    StopsCopies, StopsDatabase, StopsDns, StopsNode, StopsTraffic, StopsVote, StopsWrites,
};
use crate::troubles::Trouble;

/// The changes that a crash may lose.
const WINDOW: Ms = 2000;
/// What Asterisk takes to write a call record after its BYE, and the probe to notice.
const SAVING: Ms = 100;
/// How long the sidecar watches for the rest of a snapshot, and its last scan.
pub(super) const REPAIR_TIME: Ms = 11_000;
/// After the last vote is back: the Lease's longest hold, and the start of a node.
const QUORUM_BACK: Ms = 25_000;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Exemption {
    pub(super) name: &'static str,
    /// In how many of 100 rounds it may be used.
    pub(super) limit: usize,
    /// Of docs/chaos.md, which links to the details.
    pub(super) sentence: &'static str,
}

macro_rules! exemptions {
    ($($constant:ident $name:literal $limit:literal $sentence:literal)*) => {
        $(const $constant: &Exemption = &Exemption { name: $name, limit: $limit, sentence: $sentence };)*
        pub(super) const ALL: &[&Exemption] = &[$($constant),*];
    };
}

exemptions! {
    FLUSHED_RULES "flushed rules" 5 "After its nftables rules were flushed, a standby can answer for up to a second."
    LAST_SECONDS "last seconds" 50 "A crash can lose the last two seconds of changes."
    UNFINISHED "unfinished call" 70 "A call that a takeover interrupts may leave no message, two messages, or a further call record."
    UNSEEN_END "end not replicated" 5 "A call that ends while the standby is cut off gets a second call record, if that standby then takes over."
    FRESH_KEY "key deleted at a move" 10 "A key that is deleted in the first moment after a move can come back."
    ONLY_COPY "only copy" 10 "Data is lost if every disk that has it is lost."
    CANNOT_WRITE "cannot write" 15 "An active that cannot write loses what is saved until the role has moved."
    NO_TABLE "contact not stored" 50 "While its table of contacts is away, Asterisk can acknowledge a registration that it has not stored."
    REPAIR "deleted during a repair" 10 "A file that is deleted or moved within ten seconds of a rollback or mount can come back in its old place."
    SIDECAR_RESTART "deleted at a restart" 5 "A file that is deleted within two seconds before the active's sidecar is killed or reloaded can come back."
    RESTORED "restored" 10 "A restore brings back what was deleted."
    NO_QUORUM "no quorum" 20 "No node serves while no majority of the votes is up, or no node is fit to serve."
    HIBERNATED "hibernated" 10 "A hibernated cluster has no calls."
    TRAFFIC "traffic does not follow" 15 "A Service follows the role only while the API server and kube-proxy work."
    CONNECTION "TCP and TLS" 30 "In mode Pod, a call over TCP or TLS can end at a takeover, since nothing resets its connection."
}

pub(super) fn of_overlap(history: &History, at: Ms) -> Option<&'static Exemption> {
    let follows = |cause, slack| {
        history
            .with(cause)
            .any(|event| reaches(&event.span, slack, &(at..at)))
    };
    first([
        (follows(OpensFence, 1000), FLUSHED_RULES),
        (follows(StopsTraffic, QUORUM_BACK), TRAFFIC),
    ])
}

pub(super) fn of_mismatch(history: &History, mismatch: &Mismatch) -> Option<&'static Exemption> {
    let Mismatch { item, how, written } = mismatch;
    let precedes = |slack, span: &Range<Ms>| {
        written
            .as_ref()
            .is_some_and(|written| reaches(written, slack, span))
    };
    let precedes_takeover = |slack| history.interruptions().any(|span| precedes(slack, &span));
    let is_during = |cause| {
        history
            .with(cause)
            .any(|event| precedes(WINDOW, &event.span))
    };
    let is_in_astdb = matches!(item.kind, Kind::Key | Kind::Registration);
    let is_only_dns = |trouble: &Trouble| trouble.is(StopsDns) && !trouble.is(StopsNode);
    let is_crash = history
        .events
        .iter()
        .any(|event| !event.trouble.is(Planned) && !is_only_dns(event.trouble));
    let erasing = erasing(history);
    let mut erasures = erasing
        .iter()
        .flat_map(|cause| history.with(*cause))
        .filter(|event| !event.trouble.is(Planned));
    let precedes_erasure = erasures.any(|event| {
        precedes(WINDOW, &(event.span.start..event.held.start))
            || precedes(WINDOW, &(event.held.end..event.span.end))
    });
    let erased = (0..history.layout.asterisks())
        .filter(|node| history.befell(*node, erasing))
        .count();
    // A file on a disk that comes back is merged, so only a deletion or an uncommitted key is lost without the disk.
    let is_volatile = is_in_astdb || *how == How::Returned;
    let is_in_repair = history.with(LosesDisk).any(|event| {
        !is_in_astdb && precedes(0, &(event.span.start..event.span.end + REPAIR_TIME))
    });
    let is_end_unseen = history.with(StopsCopies).any(|event| {
        precedes(0, &event.span)
            && history
                .interruptions()
                .any(|span| reaches(&event.span, WINDOW, &span))
    });
    let plain_lost_too = !history.control.mismatches.is_empty();
    let follows_takeover = history
        .interruptions()
        .any(|span| precedes(0, &(span.start..span.end + 1000)));
    first([
        (
            item.kind == Kind::Registration && is_during(StopsDatabase),
            NO_TABLE,
        ),
        (!is_volatile && precedes_takeover(SAVING), UNFINISHED),
        (
            *how != How::Doubled
                && (precedes_erasure || (is_crash && is_volatile && precedes_takeover(WINDOW))),
            LAST_SECONDS,
        ),
        (
            *how == How::Doubled && item.kind == Kind::CallRecord && is_end_unseen,
            UNSEEN_END,
        ),
        (
            *how == How::Returned && !is_in_astdb && is_during(EndsSidecar),
            SIDECAR_RESTART,
        ),
        (
            *how == How::Returned && is_in_astdb && follows_takeover,
            FRESH_KEY,
        ),
        (
            is_during(StopsWrites) && (plain_lost_too || history.events.len() > 1),
            CANNOT_WRITE,
        ),
        (*how == How::Returned && is_in_repair, REPAIR),
        (
            *how == How::Doubled
                && item.kind == Kind::Recording
                && history.has(MovesFiles)
                && history.has(LosesDisk),
            REPAIR,
        ),
        (*how == How::Returned && history.has(RestoresData), RESTORED),
        (
            history.events.len() > 1
                && (erased == history.layout.asterisks() || (erased > 0 && is_during(StopsCopies))),
            ONLY_COPY,
        ),
        (is_during(StopsTraffic) && history.events.len() > 1, TRAFFIC),
    ])
}

/// The status rightly reports for a day what was lost with its only copy.
pub(super) fn of_unhealed(history: &History) -> Option<&'static Exemption> {
    let is_only_missing = history.statuses.last()?.is_healthy_but_for("DataMissing");
    let has_erased = erasing(history).iter().any(|cause| history.has(*cause));
    let is_double = history.events.len() > 1 && history.has(StopsCopies);
    (is_only_missing && has_erased && is_double).then_some(ONLY_COPY)
}

/// The traits of the troubles that take a node's data.
fn erasing(history: &History) -> &'static [Trait] {
    match history.layout {
        Layout::Kubernetes { has_volumes: false } => &[LosesDisk, EndsPod],
        _ => &[LosesDisk],
    }
}

pub(super) fn of_lost_call(history: &History, call: &CallOutcome) -> Option<&'static Exemption> {
    let is_taken_over = history.interruptions().next().is_some();
    let is_in_pod = matches!(history.layout, Layout::Kubernetes { .. });
    of_outage(history, &history.cluster.longest_gap())
        .or((call.has_connection && is_taken_over && is_in_pod).then_some(CONNECTION))
}

/// No single trouble excuses an outage that a plain Asterisk does not have, unless it befalls all nodes.
pub(super) fn of_outage(history: &History, gap: &Range<Ms>) -> Option<&'static Exemption> {
    let layout = history.layout;
    let lost_votes = (0..layout.nodes())
        .filter(|node| history.befell(*node, &[StopsVote]))
        .count()
        + usize::from(history.has(StopsApi));
    let has_no_node = (0..layout.asterisks()).all(|node| history.befell(node, &[StopsNode]));
    let is_double = history.events.len() > 1;
    let is_own_doing = !is_double && history.has(Planned);
    let healed = history.events.iter().map(|event| event.span.end).max()?;
    let has_volumes = matches!(layout, Layout::Kubernetes { has_volumes: true });
    first([
        (has_volumes && history.has(Trait::Hibernates), HIBERNATED),
        ((lost_votes > 1 || has_no_node) && !is_own_doing, NO_QUORUM),
        (is_double && history.has(StopsTraffic), TRAFFIC),
    ])
    .filter(|_| gap.end < healed + QUORUM_BACK)
}

pub(super) fn of_hidden_outage(history: &History) -> Option<&'static Exemption> {
    history.has(StopsTraffic).then_some(TRAFFIC)
}

fn first<const N: usize>(cases: [(bool, &'static Exemption); N]) -> Option<&'static Exemption> {
    cases
        .into_iter()
        .find_map(|(applies, exemption)| applies.then_some(exemption))
}
