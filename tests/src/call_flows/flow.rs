//! A flow of steps with the moment of the kill, and the generator that makes one from a seed. No IO.

use std::collections::BTreeMap;
use std::fmt;

use sha2::{Digest as _, Sha256};

use super::exemptions;
use super::model::Model;
use super::step::{Entry, Phone, Step, Target, Transport};

/// The steps of a generated flow before it begins to end its calls.
const FREE_STEPS: usize = 7;

/// Steps that begin and end without a call.
#[derive(Clone, Debug)]
pub struct Flow {
    /// Names the flow in a failure.
    pub name: String,
    /// That of two of the phones.
    pub transport: Transport,
    /// The steps before the kill.
    pub before: Vec<Step>,
    /// The steps after the kill.
    pub after: Vec<Step>,
    /// The first of those is taken while no Asterisk answers.
    pub acts_in_gap: bool,
}

impl Flow {
    /// The same flow for the same seed, on every machine.
    pub fn generate(seed: u64) -> Self {
        let mut state = Sha256::digest(seed.to_be_bytes());
        let mut below = |limit: usize| {
            state = Sha256::digest(state);
            usize::from(u16::from_be_bytes([state[0], state[1]])) % limit
        };
        let transport = [
            Transport::Udp,
            Transport::Udp,
            Transport::Tcp,
            Transport::Tls,
        ][below(4)];
        let (mut model, mut steps, mut moments) = (Model::default(), Vec::new(), Vec::new());
        while steps.len() < FREE_STEPS || !model.is_idle() {
            let is_free = steps.len() < FREE_STEPS;
            let mut kinds = BTreeMap::<_, Vec<Step>>::new();
            let possible = model.possible_steps().into_iter();
            for step in
                possible.filter(|it| !exemptions::refer_in_new_call_needs_udp(*it, transport))
            {
                if is_free
                    || matches!(
                        step,
                        Step::Answer(_) | Step::AttendedTransfer(_) | Step::HangUp(_)
                    )
                {
                    kinds.entry(kind(step)).or_default().push(step);
                }
            }
            let weighted = kinds
                .iter()
                .flat_map(|((_, weight), steps)| vec![steps; *weight]);
            let weighted: Vec<_> = weighted.collect();
            let of_kind = weighted[below(weighted.len())];
            let step = match of_kind[below(of_kind.len())] {
                Step::Dial(phone, Target::Queue(agent, Entry::Direct))
                    if (seed + u64::from(phone)).is_multiple_of(2) =>
                {
                    Step::Dial(phone, Target::FreeQueue(agent))
                }
                step => step,
            };
            model.apply(step);
            steps.push(step);
            let is_exempt = exemptions::has_no_kill(&model, transport);
            if (is_free || moments.is_empty()) && !model.is_idle() && !is_exempt {
                moments.push(steps.len());
            }
        }
        if moments.is_empty() {
            moments.push(0);
        }
        // The later of two draws: the first moments of all flows are much alike.
        let moment = moments[below(moments.len()).max(below(moments.len()))];
        let acts_in_gap = match steps[moment] {
            _ if matches!(steps[..moment], [.., Step::PayAndWait(_)]) => false,
            step @ (Step::Answer(phone) | Step::HangUp(phone)) => {
                let is_exempt = exemptions::leaves_queue_to_chance(&steps[..moment], step);
                transport.of(phone) == Transport::Udp && !is_exempt && below(2) == 0
            }
            _ => false,
        };
        Self {
            name: format!("seed {seed}"),
            acts_in_gap,
            transport,
            after: steps.split_off(moment),
            before: steps,
        }
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.before.iter().chain(&self.after)
    }

    /// The step that is taken while no Asterisk answers.
    pub(super) fn step_in_gap(&self) -> Option<Step> {
        self.after.first().copied().filter(|_| self.acts_in_gap)
    }

    /// The phone whose booking has not returned at the kill. The takeover has to end its call, which the phone ends in the control.
    pub(super) fn phone_in_booking(&self) -> Option<Phone> {
        match self.before[..] {
            [.., Step::PayAndWait(phone)] => Some(phone),
            _ => None,
        }
    }

    /// The calls at the kill.
    pub(super) fn model_at_kill(&self) -> Model {
        Model::after(&self.before)
    }
}

impl fmt::Display for Flow {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}, {:?}: {:?}, kill{}, {:?}",
            self.name,
            self.transport,
            self.before,
            if self.acts_in_gap {
                " with a step in the gap"
            } else {
                ""
            },
            self.after
        )
    }
}

/// A step's kind, and the weight with which that kind is drawn. Kinds that are seldom possible weigh more.
fn kind(step: Step) -> (&'static str, usize) {
    match step {
        Step::Dial(_, Target::Queue(..)) => ("queue", 2),
        Step::Dial(_, Target::Conference(..)) => ("conference", 2),
        Step::Dial(_, Target::Pickup(_)) => ("pickup", 5),
        Step::Dial(_, Target::Unpark) => ("unpark", 10),
        Step::Dial(_, Target::Payment) => ("payment menu", 1),
        Step::Dial(_, Target::Page(_)) => ("page", 1),
        Step::Dial(..) => ("dial", 5),
        Step::Pay(_) => ("pay", 6),
        Step::PayAndWait(_) => ("pay and wait", 6),
        Step::Answer(_) => ("answer", 14),
        Step::Hold(_) => ("hold", 7),
        Step::Resume(_) => ("resume", 4),
        Step::Consult(..) => ("consult", 14),
        Step::AttendedTransfer(_) | Step::TransferInConsultation(_) => ("attended transfer", 20),
        Step::BlindTransfer(_, Target::Park | Target::ParkingExtension) => ("park", 3),
        Step::BlindTransfer(_, Target::Payment) => ("transfer to the payment menu", 1),
        Step::BlindTransfer(..) => ("blind transfer", 5),
        Step::ToggleMute(_) => ("mute", 10),
        Step::HangUp(_) => ("hang up", 1),
    }
}
