//! The calls that a sequence of steps leads to: which steps are possible next, and what each phone should show and hear. No IO.

use std::collections::BTreeSet;

use super::step::{AGENTS, Entry, PHONES, Phone, Role, Route, Step, Target};

/// The calls of the office, those in a queue in their order.
#[derive(Debug, Default)]
pub(super) struct Model {
    calls: Vec<Call>,
}

#[derive(Debug)]
struct Call {
    caller: Phone,
    state: State,
    /// What the caller has dialled, or was sent to.
    target: Option<Target>,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Ringing {
        callees: Vec<Phone>,
        is_answered: bool,
    },
    Talking {
        callee: Phone,
        holder: Option<Phone>,
    },
    Queued {
        agent: Phone,
        is_ringing: bool,
    },
    Conference {
        role: Role,
        is_muted: bool,
    },
    Parked,
    /// In the payment menu, or in a booking that does not return.
    Paying {
        is_waiting: bool,
    },
    Paging {
        callee: Phone,
        is_ringing: bool,
    },
}

/// Calls as a takeover counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CallCounts {
    /// A consultation counts by itself, and so does a paged phone.
    pub(super) answered: usize,
    pub(super) unanswered: usize,
    pub(super) ringing_phones: usize,
    /// Those of the answered ones that are in the conference or a page.
    pub(super) members: usize,
    pub(super) parked: usize,
}

/// What a phone shows and hears.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PhoneState {
    pub(super) established: usize,
    pub(super) incoming: usize,
    pub(super) outgoing: usize,
    pub(super) voices: BTreeSet<Phone>,
    pub(super) has_music: bool,
}

impl Call {
    /// The caller, and the phone that has answered.
    fn parties(&self) -> Vec<Phone> {
        match self.state {
            State::Talking { callee, .. }
            | State::Paging {
                callee,
                is_ringing: false,
            } => vec![self.caller, callee],
            _ => vec![self.caller],
        }
    }

    fn ringing(&self) -> Vec<Phone> {
        match &self.state {
            State::Ringing { callees, .. } => callees.clone(),
            State::Queued {
                agent: phone,
                is_ringing: true,
            }
            | State::Paging {
                callee: phone,
                is_ringing: true,
            } => vec![*phone],
            _ => Vec::new(),
        }
    }

    fn has(&self, phone: Phone) -> bool {
        self.parties().contains(&phone) || self.ringing().contains(&phone)
    }

    fn is_answered(&self) -> bool {
        match self.state {
            State::Ringing { is_answered, .. } => is_answered,
            State::Queued { .. } => !matches!(self.target, Some(Target::FreeQueue(_))),
            _ => true,
        }
    }

    fn holder(&self) -> Option<Phone> {
        match self.state {
            State::Talking { holder, .. } => holder,
            _ => None,
        }
    }

    /// The party that remains when `phone` leaves a conversation.
    fn other(&self, phone: Phone) -> Phone {
        let other = self.parties().into_iter().find(|party| *party != phone);
        other.expect("a conversation has two parties")
    }
}

impl Model {
    pub(super) fn after(steps: &[Step]) -> Self {
        let mut model = Self::default();
        for step in steps {
            model.apply(*step);
        }
        model
    }

    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    /// The counts of the calls whose caller is one for which `is_counted` holds.
    pub(super) fn counts(&self, is_counted: impl Fn(Phone) -> bool) -> CallCounts {
        let mut counts = CallCounts::default();
        for call in self.calls.iter().filter(|call| is_counted(call.caller)) {
            let members = match call.state {
                State::Conference { .. } | State::Paging { .. } => call.parties().len(),
                _ => 0,
            };
            counts.members += members;
            counts.parked += usize::from(call.state == State::Parked);
            counts.answered += members.max(usize::from(call.is_answered()));
            counts.unanswered += usize::from(!call.is_answered());
            counts.ringing_phones += call.ringing().len();
        }
        counts
    }

    /// The party that `phone` has put on hold.
    pub(super) fn held_by(&self, phone: Phone) -> Option<Phone> {
        let held = self.calls.iter().find(|it| it.holder() == Some(phone));
        held.map(|call| call.other(phone))
    }

    /// The phones that are muted in a conference or a page.
    pub(super) fn muted_phones(&self) -> BTreeSet<Phone> {
        let muted = self.calls.iter().filter_map(|call| match call.state {
            State::Conference { is_muted: true, .. } => Some(call.caller),
            State::Paging { callee, .. } => Some(callee),
            _ => None,
        });
        muted.collect()
    }

    /// The only step that can follow: a paged phone answers, and a caller whose booking does not return gives up.
    pub(super) fn forced_step(&self) -> Option<Step> {
        self.calls.iter().find_map(|call| match call.state {
            State::Paying { is_waiting: true } => Some(Step::HangUp(call.caller)),
            State::Paging {
                callee,
                is_ringing: true,
            } => Some(Step::Answer(callee)),
            _ => None,
        })
    }

    /// Whether an agent's phone rings while a further caller waits in that queue.
    pub(super) fn has_free_agent_and_two_callers(&self) -> bool {
        let has = |state| self.calls.iter().any(|call| call.state == state);
        let has_both = |agent| {
            [true, false]
                .into_iter()
                .all(|is_ringing| has(State::Queued { agent, is_ringing }))
        };
        AGENTS.into_iter().any(has_both)
    }

    /// The agents for whom callers wait.
    pub(super) fn queues_with_callers(&self) -> impl Iterator<Item = Phone> {
        self.calls.iter().filter_map(|call| match call.state {
            State::Queued { agent, .. } => Some(agent),
            _ => None,
        })
    }

    /// The caller for whom `phone` rings, and what that has dialled.
    pub(super) fn caller_of(&self, phone: Phone) -> Option<(Phone, Target)> {
        let call = self.calls.iter().find(|it| it.ringing().contains(&phone))?;
        Some((call.caller, call.target?))
    }

    pub(super) fn parked_phone(&self) -> Option<Phone> {
        let parked = self.calls.iter().find(|call| call.state == State::Parked);
        parked.map(|call| call.caller)
    }

    /// The number of the conference's members, if one of them is alone or waits, so that no audio shows it to be there.
    pub(super) fn conference_size_if_unheard(&self) -> Option<usize> {
        let is_member = |call: &&Call| matches!(call.state, State::Conference { .. });
        let members = self.calls.iter().filter(is_member);
        let is_unheard = members.clone().any(|call| !self.confers(call.caller));
        is_unheard.then(|| members.count())
    }

    pub(super) fn phone_state(&self, phone: Phone) -> PhoneState {
        let mut state = PhoneState::default();
        for call in self.calls_of(phone) {
            if call.ringing().contains(&phone) {
                state.incoming += 1;
                continue;
            }
            state.established += usize::from(call.is_answered());
            state.outgoing += usize::from(!call.is_answered());
            match call.state {
                State::Ringing { .. } => {}
                State::Paying { is_waiting } => state.has_music = !is_waiting,
                State::Paging { callee, .. } => {
                    state
                        .voices
                        .extend((phone == callee).then_some(call.caller));
                }
                State::Talking { holder: None, .. } => state.voices = [call.other(phone)].into(),
                State::Talking { holder, .. } => state.has_music = holder != Some(phone),
                // Also one who waits for a marked user.
                State::Conference { .. } => {
                    let members = self.conferring().into_iter();
                    let heard = members.filter(|(other, is_muted)| *other != phone && !is_muted);
                    state.voices = heard.map(|(other, _)| other).collect();
                }
                State::Queued { .. } | State::Parked => state.has_music = call.is_answered(),
            }
        }
        state
    }

    pub(super) fn possible_steps(&self) -> Vec<Step> {
        if let Some(step) = self.forced_step() {
            return vec![step];
        }
        let mut steps = Vec::new();
        let mut targets = Vec::new();
        for call in &self.calls {
            steps.extend(call.ringing().into_iter().map(Step::Answer));
            steps.extend(self.steps_in(call));
            match &call.state {
                State::Ringing { callees, .. } => targets.push(Target::Pickup(callees[0])),
                State::Parked => targets.push(Target::Unpark),
                _ => {}
            }
        }
        for phone in self.idle_phones() {
            let others = self.idle_phones().into_iter().filter(|it| *it != phone);
            let all = [
                others.map(Target::Page).collect(),
                self.phone_targets(phone),
                application_targets(&[phone]),
                targets.clone(),
            ];
            steps.extend(all.concat().into_iter().map(|to| Step::Dial(phone, to)));
        }
        steps
    }

    pub(super) fn apply(&mut self, step: Step) {
        match step {
            Step::Dial(phone, target) | Step::Consult(phone, target) => {
                self.dial(phone, target, false);
            }
            Step::Answer(phone) => {
                let at = self.position(phone);
                match &mut self.calls[at].state {
                    State::Paging { is_ringing, .. } => *is_ringing = false,
                    state => {
                        *state = State::Talking {
                            callee: phone,
                            holder: None,
                        };
                    }
                }
            }
            Step::Pay(_) => {}
            Step::PayAndWait(phone) => {
                let at = self.position(phone);
                self.calls[at].state = State::Paying { is_waiting: true };
            }
            Step::Hold(phone) | Step::Resume(phone) | Step::ToggleMute(phone) => {
                let at = self.position(phone);
                match &mut self.calls[at].state {
                    State::Talking { holder, .. } => *holder = holder.xor(Some(phone)),
                    State::Conference { is_muted, .. } => *is_muted = !*is_muted,
                    state => unreachable!("{step:?} in {state:?}"),
                }
            }
            Step::AttendedTransfer(phone) | Step::TransferInConsultation(phone) => {
                let (held, at) = (self.remove(phone).other(phone), self.position(phone));
                if self.calls[at].parties().len() == 2 {
                    let consulted = self.remove(phone).other(phone);
                    self.connect(held, consulted);
                } else {
                    self.calls[at].caller = held;
                }
            }
            Step::BlindTransfer(phone, target) => {
                let other = self.remove(phone).other(phone);
                self.dial(other, target, true);
            }
            Step::HangUp(phone) => drop(self.remove(phone)),
        }
        for idle in self.idle_phones() {
            let waiting = State::Queued {
                agent: idle,
                is_ringing: false,
            };
            if let Some(first) = self.calls.iter_mut().find(|call| call.state == waiting) {
                first.state = State::Queued {
                    agent: idle,
                    is_ringing: true,
                };
            }
        }
    }

    /// The steps of a call's parties. A consultation always ends in a transfer.
    fn steps_in(&self, call: &Call) -> Vec<Step> {
        let parties = call.parties();
        if let Some(&phone) = parties
            .iter()
            .find(|party| self.calls_of(**party).count() == 2)
        {
            let is_consulting =
                call.holder().is_none() && !matches!(call.state, State::Ringing { .. });
            let transfers = [
                Step::AttendedTransfer(phone),
                Step::TransferInConsultation(phone),
            ];
            return transfers.into_iter().filter(|_| is_consulting).collect();
        }
        let mut steps = Vec::new();
        match call.state {
            State::Paging { .. } => return vec![Step::HangUp(call.caller)],
            State::Paying { .. } => {
                steps.extend([Step::Pay(call.caller), Step::PayAndWait(call.caller)]);
            }
            _ => {}
        }
        for &phone in &parties {
            steps.push(Step::HangUp(phone));
            let mut targets = [self.phone_targets(phone), application_targets(&parties)].concat();
            if self.calls.iter().all(|call| call.state != State::Parked) {
                targets.extend([Target::Park, Target::ParkingExtension]);
            }
            if call.holder() == Some(phone) {
                steps.push(Step::Resume(phone));
                steps.extend(targets.into_iter().map(|to| Step::Consult(phone, to)));
            } else if call.holder().is_none() && parties.len() == 2 {
                steps.push(Step::Hold(phone));
                steps.extend(targets.into_iter().map(|to| Step::BlindTransfer(phone, to)));
            } else if self.confers(phone) {
                steps.push(Step::ToggleMute(phone));
            }
        }
        steps
    }

    /// The ways to ring idle phones other than `caller`.
    fn phone_targets(&self, caller: Phone) -> Vec<Target> {
        let routes = [
            Route::Plain,
            Route::Recorded,
            Route::FollowMe,
            Route::Forwarded,
            Route::AnsweredFirst,
        ];
        let mut idle = self.idle_phones();
        idle.retain(|phone| *phone != caller);
        let extensions = idle
            .iter()
            .flat_map(|phone| routes.map(|route| Target::Extension(*phone, route)));
        let groups = idle
            .windows(2)
            .map(|pair| Target::RingGroup(pair[0], pair[1]));
        extensions.chain(groups).collect()
    }

    fn dial(&mut self, caller: Phone, target: Target, is_answered: bool) {
        let state = match target {
            Target::Extension(phone, route) => State::Ringing {
                callees: vec![phone],
                is_answered: is_answered || route == Route::AnsweredFirst,
            },
            Target::RingGroup(first, second) => State::Ringing {
                callees: vec![first, second],
                is_answered,
            },
            Target::Queue(agent, _) | Target::FreeQueue(agent) => State::Queued {
                agent,
                is_ringing: false,
            },
            Target::Conference(role, _) => State::Conference {
                role,
                is_muted: role == Role::StartsMuted,
            },
            Target::Park | Target::ParkingExtension => State::Parked,
            Target::Payment => State::Paying { is_waiting: false },
            Target::Page(phone) => State::Paging {
                callee: phone,
                is_ringing: true,
            },
            Target::Pickup(phone) => {
                let other = self.remove(phone).caller;
                return self.connect(other, caller);
            }
            Target::Unpark => {
                let parked = self
                    .calls
                    .iter()
                    .position(|call| call.state == State::Parked);
                let other = self.calls.remove(parked.expect("a call is parked")).caller;
                return self.connect(other, caller);
            }
        };
        self.calls.push(Call {
            caller,
            state,
            target: Some(target),
        });
    }

    fn connect(&mut self, caller: Phone, phone: Phone) {
        let state = State::Talking {
            callee: phone,
            holder: None,
        };
        self.calls.push(Call {
            caller,
            state,
            target: None,
        });
    }

    /// The members of the conference who do not wait for a marked user, and whether each is muted.
    fn conferring(&self) -> Vec<(Phone, bool)> {
        let members = self.calls.iter().filter_map(|call| match call.state {
            State::Conference { role, is_muted } => Some((call.caller, role, is_muted)),
            _ => None,
        });
        let has_marked = members.clone().any(|(_, role, _)| role == Role::Marked);
        let admitted = members.filter(|(_, role, _)| has_marked || *role != Role::WaitsForMarked);
        admitted
            .map(|(phone, _, is_muted)| (phone, is_muted))
            .collect()
    }

    /// Whether the phone is in the conference with others.
    fn confers(&self, phone: Phone) -> bool {
        let members = self.conferring();
        members.len() > 1 && members.iter().any(|(member, _)| *member == phone)
    }

    fn idle_phones(&self) -> Vec<Phone> {
        let is_idle = |phone: &Phone| self.calls_of(*phone).next().is_none();
        PHONES.into_iter().filter(is_idle).collect()
    }

    fn calls_of(&self, phone: Phone) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(move |call| call.has(phone))
    }

    fn position(&self, phone: Phone) -> usize {
        let at = self.calls.iter().position(|call| call.has(phone));
        at.expect("a step's phone has a call")
    }

    fn remove(&mut self, phone: Phone) -> Call {
        self.calls.remove(self.position(phone))
    }
}

/// The payment menu, the conference, and the queues of agents other than `parties`.
fn application_targets(parties: &[Phone]) -> Vec<Target> {
    let roles = [
        Role::Member,
        Role::StartsMuted,
        Role::Marked,
        Role::WaitsForMarked,
    ];
    let mut targets = vec![Target::Payment];
    for entry in [Entry::Direct, Entry::Local] {
        let agents = AGENTS.into_iter().filter(|agent| !parties.contains(agent));
        targets.extend(agents.map(|agent| Target::Queue(agent, entry)));
        targets.extend(roles.map(|role| Target::Conference(role, entry)));
    }
    targets
}
