//! Whether the failover history tells what has become of a flow's calls. No IO.

use pbx_crds::status::FailoverRecord;

use super::flow::Flow;
use super::step::Step;

/// What is wrong in the entry for the flow's kill.
pub(super) fn untruth(flow: &Flow, entry: &FailoverRecord) -> Option<String> {
    let mut model = flow.model_at_kill();
    let before = model.counts(|_| true);
    let (ending, reason) = match (flow.step_in_gap(), flow.phone_in_booking()) {
        (Some(Step::HangUp(phone)), _) => (Some(phone), Some("HungUp")),
        (_, Some(phone)) => (Some(phone), Some("OutsideEffect")),
        _ => (None, None),
    };
    if let Some(phone) = ending {
        model.apply(Step::HangUp(phone));
    }
    let after = model.counts(|_| true);
    let lost = before.answered - after.answered;
    let reason = reason.filter(|_| lost > 0);

    let count = |it: usize| Some(it as u32);
    let outcomes = entry.call_outcomes.clone().unwrap_or_default();
    let troubles = [
        outcomes.unanswered_lost,
        outcomes.in_fallback,
        outcomes.one_way,
        outcomes.unknown,
        outcomes.unknown_parties,
    ];
    // A caller who has given up counts if its replay came before its repeated CANCEL.
    let unanswered = after.unanswered..=before.unanswered;
    let is_true = [entry.calls_before, entry.calls_recovered, entry.calls_lost]
        == [before.answered, after.answered, lost].map(count)
        && unanswered.contains(&(outcomes.unanswered_recovered as usize))
        && troubles == [0; 5]
        && reason.map_or(outcomes.loss_reasons.is_empty(), |reason| {
            outcomes.loss_reasons.iter().any(|it| it == reason)
        });
    (!is_true).then(|| format!("{entry:?}, for {before:?}, of which {lost} end by {reason:?}"))
}
