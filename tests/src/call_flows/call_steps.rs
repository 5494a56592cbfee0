//! The steps of a flow, divided by the call that each belongs to. No IO.

use std::collections::BTreeMap;

use super::flow::Flow;
use super::model::{CallCounts, Model};
use super::step::{Phone, Step, Target};

/// The steps of one call, with its transfers, consultations, pickups and parking.
#[derive(Debug, Default)]
pub(super) struct CallSteps {
    pub(super) before: Vec<Step>,
    pub(super) after: Vec<Step>,
    /// The place of each of these among the flow's steps.
    pub(super) places: Vec<usize>,
    pub(super) at_kill: CallCounts,
    /// After each step of the flow, also of other calls.
    pub(super) counts: Vec<CallCounts>,
    /// A party hangs up while no Asterisk answers, or the takeover has to end it.
    pub(super) ends_at_kill: bool,
}

impl CallSteps {
    /// In the order in which the calls begin. A call's place is its number in the dialplan's variable `CALL`.
    pub(super) fn of(flow: &Flow) -> Vec<Self> {
        let numbers = call_numbers(flow);
        let count = numbers.iter().max().map_or(0, |last| last + 1);
        let mut calls: Vec<_> = (0..count).map(|_| Self::default()).collect();
        let (mut model, mut call_of) = (Model::default(), BTreeMap::<Phone, usize>::new());
        for (at, (&step, number)) in flow.steps().zip(numbers).enumerate() {
            let (call, is_before) = (&mut calls[number], at < flow.before.len());
            if is_before {
                call.before.push(step);
            } else {
                call.after.push(step);
            }
            call.places.push(at);
            call.ends_at_kill |= at == flow.before.len()
                && matches!(step, Step::HangUp(_))
                && (flow.acts_in_gap || flow.phone_in_booking().is_some());
            call_of.insert(step.phone(), number);
            model.apply(step);
            for (number, call) in calls.iter_mut().enumerate() {
                let counts = model.counts(|caller| call_of[&caller] == number);
                call.counts.push(counts);
                if is_before {
                    call.at_kill = counts;
                }
            }
        }
        calls
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = Step> {
        self.before.iter().chain(&self.after).copied()
    }
}

/// For each step of the flow, the number of its call.
pub(super) fn call_numbers(flow: &Flow) -> Vec<usize> {
    let (mut model, mut count) = (Model::default(), 0);
    let mut call_of = BTreeMap::<Phone, usize>::new();
    let number_of = |step: &Step| {
        let caller_of = |rung| model.caller_of(rung).map(|(caller, _)| caller);
        let member = match *step {
            Step::Answer(rung) | Step::Dial(_, Target::Pickup(rung)) => caller_of(rung),
            Step::Dial(_, Target::Unpark) => model.parked_phone(),
            Step::Dial(..) => None,
            _ => Some(step.phone()),
        };
        let number = member.map_or(count, |it| call_of[&it]);
        count = count.max(number + 1);
        call_of.insert(step.phone(), number);
        model.apply(*step);
        number
    };
    flow.steps().map(number_of).collect()
}

#[cfg(test)]
mod tests {
    use super::super::step::{Route, Transport};
    use super::*;

    #[test]
    fn a_call_keeps_its_steps_through_parking_beside_another() {
        let parked = [
            Step::Dial(1, Target::Extension(2, Route::Plain)),
            Step::Answer(2),
            Step::BlindTransfer(2, Target::Park),
        ];
        let other = [
            Step::Dial(2, Target::Extension(3, Route::FollowMe)),
            Step::Answer(3),
        ];
        let fetched = [Step::Dial(4, Target::Unpark), Step::HangUp(4)];
        let flow = Flow {
            name: String::new(),
            transport: Transport::Udp,
            before: [&parked[..], &other].concat(),
            after: [&fetched[..], &[Step::HangUp(2)]].concat(),
            acts_in_gap: false,
        };
        let calls = CallSteps::of(&flow);
        let steps: Vec<_> = calls.iter().map(|it| [&*it.before, &*it.after]).collect();
        assert_eq!(
            steps,
            [[&parked[..], &fetched], [&other, &[Step::HangUp(2)]]]
        );
        assert!(calls.iter().all(|it| it.at_kill.answered == 1));
    }
}
