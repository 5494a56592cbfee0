//! A hung or unhealthy active asks the standbys whether they could do better, and they answer by a probe. [`StandbyCheck`] judges the answers.

use std::time::Duration;

use pbx_core::{BootTime, Seat};
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_health::{Answer, Scope, Standby, StandbyCheck, StandbyVerdict, probe_dependencies};
use tokio::task::{AbortHandle, spawn_local};

use super::HealthEvent;
use super::monitor::HealthState;
use crate::controller::context::Context;
use crate::controller::peer_message::{PeerMessage, ProbeMessage};
use crate::controller::status::quorum_diagnosis::peer_seats;
use crate::controller::{TaskEvent, now};

/// A question that is repeated sooner gets the last answer.
const MIN_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Both sides of the exchange.
#[derive(Default)]
pub(crate) struct StandbyProbes {
    /// While this active has a fault.
    check: Option<StandbyCheck>,
    shared_fault_ended_at: Option<BootTime>,
    verdict: StandbyVerdict,
    next_deadline: Option<BootTime>,
    /// This node's present or last probe.
    probe: Option<Probe>,
}

struct Probe {
    /// Who has asked last, and for which fault.
    asker: (Seat, u64),
    began_at: BootTime,
    answer: Answer,
    task: AbortHandle,
}

impl StandbyProbes {
    pub(crate) fn verdict(&self) -> &StandbyVerdict {
        &self.verdict
    }

    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.next_deadline
    }

    /// Why this active's Asterisk gets nothing from a database or one of its tables.
    pub(super) fn own_fault(&self) -> Option<&str> {
        self.check.as_ref()?.own_fault()
    }

    /// Why the role stays, for the status.
    pub(crate) fn obstacle(&self, context: &Context) -> String {
        let standby = self.check.as_ref().and_then(StandbyCheck::standby_fault);
        match (&self.verdict, standby) {
            (_, Some((seat, why))) => {
                let standby = context.config.name_of(Seat(seat as u8));
                // A database's error is in that standby's own problem.
                if self.own_fault().is_some() {
                    format!("{standby} does no better")
                } else {
                    format!("on {standby} too, {why}")
                }
            }
            (StandbyVerdict::Pending, None) => "Asterisk may recover by itself".into(),
            (_, None) => "no standby is known to do better".into(),
        }
    }

    /// The problem of a hung active that is left alone.
    pub(crate) fn problem(&self, context: &Context, health: &HealthState) -> Option<Problem> {
        let assessment = health.assessment();
        let check = self.check.as_ref().filter(|_| assessment.is_hung)?;
        let obstacle = self.obstacle(context);
        let state = if !assessment.is_sip_stalled {
            format!(
                "does not answer AMI, and its calls may be silent; the role stays: {obstacle}; a switchover with Immediate moves it within about 10 s"
            )
        } else if check.busy_until(now()).is_some() {
            "works off a backlog of SIP requests: its calls go on, but new ones wait; a standby would get the same requests, so this counts as a hang only after two minutes: look for their source, or for a slow database".to_owned()
        } else {
            format!(
                "does not answer its probes, and is left to carry its calls: {obstacle}; look at what it waits for"
            )
        };
        Some(Problem {
            reason: Reason::AsteriskStalled,
            message: format!("Asterisk on {} {state}", context.config.node),
        })
    }

    /// `rank` is this node's, or `None` while no standby may take over.
    pub(crate) fn tick(&mut self, context: &Context, health: &HealthState, rank: Option<u8>) {
        let (at, assessment) = (now(), health.assessment());
        let has_call_fault = assessment.call_fault.is_some();
        let has_fault = assessment.is_hung
            || assessment.is_failing
            || has_call_fault
            || assessment.database_fault.is_some();
        if !has_fault || !context.is_active() || health.sensor_context().asterisk.is_none() {
            if !has_fault && self.check.as_ref().is_some_and(StandbyCheck::was_shared) {
                self.shared_fault_ended_at = Some(at);
            }
            (self.check, self.verdict, self.next_deadline) = (None, StandbyVerdict::Pending, None);
            return;
        }
        let has_database = health.sensor_context().databases.is_needed();
        let standbys = standbys(context, rank);
        let check = self
            .check
            .get_or_insert_with(|| StandbyCheck::new(at, has_database));
        if let Some(ended_at) = self.shared_fault_ended_at.take() {
            check.on_previous_shared_fault(ended_at);
        }
        if let Some(answer) = assessment.late_answer {
            check.on_late_answer(answer);
        }
        let (id, is_due) = (check.id(), check.take_due_question(at, &standbys));
        self.verdict = check.verdict(
            at,
            &standbys,
            assessment.is_sip_stalled || !assessment.is_hung,
        );
        self.next_deadline = Some(check.next_deadline(at, &standbys));
        if !is_due {
            return;
        }
        let own = context.config.settings.seat;
        let request = PeerMessage::Probe(ProbeMessage::ProbeRequest {
            seat: own.0,
            id,
            is_sip_stalled: assessment.is_sip_stalled || has_call_fault,
        });
        for standby in standbys {
            context.send_to_peer(Seat(standby.seat as u8), &request);
        }
        let scope = if assessment.is_hung {
            Scope::Backlog
        } else if has_call_fault {
            Scope::AllDatabases
        } else {
            Scope::Databases
        };
        self.begin_probe(context, health, (own, id), scope);
    }

    /// Handles a peer's question or answer.
    pub(crate) fn on_message(
        &mut self,
        context: &Context,
        health: &HealthState,
        is_cold: bool,
        message: ProbeMessage,
    ) {
        let is_peer = |seat| context.other_seats().contains(&Seat(seat));
        match message {
            ProbeMessage::ProbeRequest { seat, id, .. } if is_peer(seat) && is_cold => {
                self.deliver(context, (Seat(seat), id), Answer::Unknown);
            }
            ProbeMessage::ProbeRequest {
                seat,
                id,
                is_sip_stalled,
            } if is_peer(seat) && !context.is_active() => {
                let scope = if is_sip_stalled {
                    Scope::Sip
                } else {
                    Scope::Calls
                };
                self.begin_probe(context, health, (Seat(seat), id), scope);
            }
            ProbeMessage::ProbeAnswer { seat, id, answer } => {
                if let Some(check) = self.check.as_mut().filter(|check| check.id() == id) {
                    check.on_answer(now(), seat.into(), answer);
                }
            }
            ProbeMessage::ProbeRequest { .. } => {}
        }
    }

    /// This node's probe has found something.
    pub(crate) fn on_probed(&mut self, context: &Context, answer: Answer) {
        if let Some(probe) = &mut self.probe {
            probe.answer = answer.clone();
            let asker = probe.asker;
            self.deliver(context, asker, answer);
        }
    }

    /// Its Asterisk has ended.
    pub(crate) fn forget_probe(&mut self) {
        if let Some(probe) = self.probe.take() {
            probe.task.abort();
        }
    }

    /// One probe runs at a time, since a stalled one blocks a thread of Asterisk.
    fn begin_probe(
        &mut self,
        context: &Context,
        health: &HealthState,
        asker: (Seat, u64),
        scope: Scope,
    ) {
        let is_current = |it: &&mut Probe| {
            !it.task.is_finished()
                || it.asker == asker && now().since(it.began_at) < MIN_PROBE_INTERVAL
        };
        let answer = if let Some(probe) = self.probe.as_mut().filter(is_current) {
            probe.asker = asker;
            probe.answer.clone()
        } else {
            let events = context.task_events.clone();
            // A full queue is tolerated, because the question is repeated.
            let report =
                move |answer| drop(events.try_send(TaskEvent::Health(HealthEvent::Probed(answer))));
            let task = spawn_local(probe_dependencies(
                health.sensor_context().clone(),
                scope,
                report,
            ));
            self.probe = Some(Probe {
                asker,
                began_at: now(),
                answer: Answer::Probing,
                task: task.abort_handle(),
            });
            Answer::Probing
        };
        self.deliver(context, asker, answer);
    }

    fn deliver(&mut self, context: &Context, (asker, id): (Seat, u64), answer: Answer) {
        let own = context.config.settings.seat;
        if asker != own {
            let seat = own.0;
            let answer = ProbeMessage::ProbeAnswer { seat, id, answer };
            context.send_to_peer(asker, &PeerMessage::Probe(answer));
        } else if let Some(check) = self
            .check
            .as_mut()
            .filter(|check| check.id() == id && answer != Answer::Probing)
        {
            check.on_own_answer(now(), answer);
        }
    }
}

/// In the order of the core's `ranking_key`.
fn standbys(context: &Context, own_rank: Option<u8>) -> Vec<Standby> {
    let view = context.view();
    let mut seats: Vec<_> = peer_seats(&context.config, &view)
        .filter(|seat| view.is_peer_up[*seat] && !context.is_voter(*seat))
        .collect();
    let preferred = context
        .config
        .settings
        .preferred_seat
        .map(|seat| usize::from(seat.0));
    seats.sort_by_key(|seat| (view.peer_ranks[*seat], preferred != Some(*seat)));
    let standby = |seat: usize| Standby {
        seat,
        is_eligible: view.is_peer_ready[seat]
            && own_rank.is_some_and(|rank| view.peer_ranks[seat] < rank),
    };
    seats.into_iter().map(standby).collect()
}
