//! The steps of a flow, divided by the call that each belongs to. No IO.

use std::collections::BTreeMap;

use super::flow::Flow;
use super::model::Model;
use super::step::{Phone, Step, Target};

/// The steps of one call, with its transfers, consultations, pickups and parking.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CallSteps {
    pub(super) before: Vec<Step>,
    pub(super) after: Vec<Step>,
}

impl CallSteps {
    pub(super) fn of(flow: &Flow) -> Vec<Self> {
        let (mut model, mut calls) = (Model::default(), Vec::<Self>::new());
        let mut call_of = BTreeMap::<Phone, usize>::new();
        for (at, &step) in flow.steps().enumerate() {
            let caller_of = |rung| model.caller_of(rung).map(|(caller, _)| caller);
            let member = match step {
                Step::Answer(rung) | Step::Dial(_, Target::Pickup(rung)) => caller_of(rung),
                Step::Dial(_, Target::Unpark) => model.parked_phone(),
                Step::Dial(..) => None,
                _ => Some(step.phone()),
            };
            let call = member.map_or(calls.len(), |it| call_of[&it]);
            if call == calls.len() {
                calls.push(Self::default());
            }
            call_of.insert(step.phone(), call);
            let Self { before, after } = &mut calls[call];
            if at < flow.before.len() {
                before
            } else {
                after
            }
            .push(step);
            model.apply(step);
        }
        calls
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.before.iter().chain(&self.after)
    }

    /// Whether a step of this call has dialled `number`.
    pub(super) fn has_dialled(&self, number: &str) -> bool {
        let mut targets = self.steps().filter_map(|it| it.target());
        targets.any(|it| it.number().to_string() == number)
    }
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
        let call = |before: &[Step], after: &[Step]| CallSteps {
            before: before.to_vec(),
            after: after.to_vec(),
        };
        assert_eq!(
            CallSteps::of(&flow),
            [call(&parked, &fetched), call(&other, &[Step::HangUp(2)])]
        );
    }
}
