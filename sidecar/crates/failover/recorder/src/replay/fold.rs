//! Folds routine steps into counts instead of listing each.

use pbx_core::{ApiAnswer, ApiCall, Body, Effect, GuardEvent, Input, Message};

use super::StepReport;
use super::describe::Describer;
use crate::entry::Mark;

/// Counts of consecutive routine steps.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    counts: Vec<(String, usize)>,
}

impl Tally {
    pub(crate) fn add(&mut self, step: &StepReport) {
        let Some(label) = &step.routine_label else {
            return;
        };
        match self.counts.iter_mut().find(|(known, _)| known == label) {
            Some((_, count)) => *count += 1,
            None => self.counts.push((label.clone(), 1)),
        }
    }

    /// Returns the counts as text and resets them; `None`: nothing was counted.
    pub(crate) fn take(&mut self) -> Option<String> {
        let counts = std::mem::take(&mut self.counts);
        let parts: Vec<_> = counts
            .iter()
            .map(|(label, count)| format!("{count} {label}"))
            .collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

/// The label under which a step without changes is counted; `None`: list the step separately.
pub(crate) fn routine_label(
    describer: &Describer<'_>,
    input: &Input,
    effects: &[Effect],
) -> Option<String> {
    if !effects.iter().all(is_routine) {
        return None;
    }
    match input {
        Input::Tick if effects.iter().any(|effect| is_sent(effect, is_beat)) => {
            Some("rounds of beats".into())
        }
        Input::Tick if !effects.is_empty() => Some("rounds of signs of life".into()),
        Input::Tick => Some("ticks".into()),
        Input::Message(message) | Input::LongMessage(message, _) => {
            routine_message_label(describer, message, effects)
        }
        Input::Guard(GuardEvent::Armed { .. }) => Some("deadlines confirmed".into()),
        Input::Api {
            answer: ApiAnswer::Lease(_),
            ..
        } => Some("answers about the Lease".into()),
        Input::Api { .. }
        | Input::Guard(_)
        | Input::Condition(_)
        | Input::Command(_)
        | Input::Timings(_)
        | Input::Lengthened(..)
        | Input::SuspendLimit(_) => None,
    }
}

/// Lease calls are routine; any change that an answer causes is shown with its step.
pub(crate) fn routine_mark_label(mark: Mark) -> Option<&'static str> {
    match mark {
        Mark::LeaseRequested(_) => Some("calls sent"),
        Mark::LeaseAnswered(_) => Some("calls answered"),
        Mark::ExitDetected
        | Mark::AsteriskReaped
        | Mark::HandoverSent { .. }
        | Mark::TrafficRequested(_)
        | Mark::TrafficWritten(_)
        | Mark::AsteriskStarted
        | Mark::AsteriskBooted
        | Mark::NotSuspended(_) => None,
    }
}

fn routine_message_label(
    describer: &Describer<'_>,
    message: &Message,
    effects: &[Effect],
) -> Option<String> {
    let name = describer.name(message.from);
    match message.body {
        Body::Beat { .. } => effects
            .iter()
            .any(|effect| is_sent(effect, is_ack))
            .then(|| format!("beats of {name} acknowledged")),
        Body::Ack { .. } => Some(format!("acknowledgements of {name}")),
        Body::Hello | Body::SuspendedHello => Some(format!("signs of life of {name}")),
        Body::SuspendedBeat
        | Body::Attestation { .. }
        | Body::Nack { .. }
        | Body::Handover { .. }
        | Body::Release
        | Body::Leave
        | Body::Dismiss => None,
    }
}

fn is_routine(effect: &Effect) -> bool {
    match effect {
        Effect::Send(message) => {
            matches!(message.body, Body::Hello | Body::SuspendedHello)
                || is_beat(message)
                || is_ack(message)
        }
        Effect::Call { call, .. } => matches!(call, ApiCall::Read),
        Effect::Arm { .. } => true,
        Effect::Record(_)
        | Effect::Resume { .. }
        | Effect::Stop
        | Effect::RestartInPlace { .. }
        | Effect::Notice(_) => false,
    }
}

fn is_sent(effect: &Effect, is_kind: fn(&Message) -> bool) -> bool {
    matches!(effect, Effect::Send(message) if is_kind(message))
}

fn is_beat(message: &Message) -> bool {
    matches!(message.body, Body::Beat { .. })
}

fn is_ack(message: &Message) -> bool {
    matches!(message.body, Body::Ack { .. })
}
