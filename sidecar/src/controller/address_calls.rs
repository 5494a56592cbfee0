//! Moves the traffic by `network.commands`: starts the commands that the [address reconciler](super::address_reconciler) asks for, and reports their
//! answers to it. No answer changes the role: another node would ask the same API.

use pbx_core::{BootTime, MAX_NODES, Role};
use pbx_crds::report::Problem;
use pbx_support::metrics::count_reason;
use tokio::task::{AbortHandle, spawn_local};

use super::address_reconciler::{AddressEvent, AddressReconciler};
use super::{Controller, TaskEvent, now};
use crate::address_commands::{AddressCommands, Answer, Request, Verb};

/// The state for moving traffic by commands.
pub(super) struct AddressCalls {
    commands: AddressCommands,
    reconciler: AddressReconciler,
    task: Option<AbortHandle>,
    /// The number of the call whose answer counts. That of an aborted one may be in the queue already.
    call: u64,
    is_peer_heard: [bool; MAX_NODES],
}

impl AddressCalls {
    pub(super) fn new(commands: AddressCommands) -> Self {
        Self {
            commands,
            reconciler: AddressReconciler::new(now()),
            task: None,
            call: 0,
            is_peer_heard: [false; MAX_NODES],
        }
    }

    pub(super) fn on_serving(&mut self, resumes: bool) {
        self.abort_call();
        self.reconciler.on_serving(now(), resumes);
    }

    pub(super) fn on_demoted(&mut self) {
        self.abort_call();
        self.reconciler.on_demoted(now());
    }

    fn abort_call(&mut self) {
        self.call += 1;
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

impl Controller {
    /// When the next command is due.
    pub(super) fn address_deadline(&self) -> Option<BootTime> {
        let reconciler = &self.address_calls.as_ref()?.reconciler;
        reconciler
            .next_deadline()
            .filter(|_| self.is_role_settled())
    }

    /// Starts the command that is due.
    pub(super) fn tick_address(&mut self) {
        let is_role_settled = self.is_role_settled();
        let Some(calls) = &mut self.address_calls else {
            return;
        };
        let view = *self.channels.view.borrow();
        for (was_heard, links) in calls.is_peer_heard.iter_mut().zip(&view.links) {
            let is_heard = links.iter().any(|link| link.is_up);
            if !std::mem::replace(was_heard, is_heard) && is_heard {
                calls.reconciler.on_peer_returned(now());
            }
        }
        let states = *self.channels.peer_states.borrow();
        let peer = view.active.and_then(|seat| states[usize::from(seat.0)]);
        calls.reconciler.on_active_peer(
            peer.is_some_and(|peer| !peer.lacks_address && !peer.has_failing_commands),
        );
        if !is_role_settled {
            return;
        }
        let Some(verb) = calls.reconciler.on_tick(now()) else {
            return;
        };
        let epoch = self.active_epoch.map_or(view.epoch, |epoch| epoch.0);
        let (commands, task_events) = (calls.commands.clone(), self.task_events.clone());
        let call = calls.call;
        let task = spawn_local(async move {
            let answer = commands.call(Request { verb, epoch }).await;
            let event = TaskEvent::AddressAnswer(call, verb, answer);
            let _ = task_events.send(event).await;
        });
        calls.task = Some(task.abort_handle());
    }

    pub(super) fn on_address_answer(&mut self, call: u64, verb: Verb, answer: Answer) {
        let Some(calls) = self.address_calls.as_mut().filter(|it| it.call == call) else {
            return;
        };
        let outcome = match (&answer, verb) {
            (Answer::Here, _) => "Here",
            (Answer::Elsewhere(_), _) => "Elsewhere",
            (Answer::Accepted, _) => "TakeAccepted",
            (Answer::Failed(_), Verb::Check) => "CheckFailed",
            (Answer::Failed(_), Verb::Take) => "TakeFailed",
        };
        count_reason(&self.metrics.address_commands, outcome);
        match &answer {
            Answer::Failed(error) => {
                tracing::warn!(?verb, %error, "a command of the address failed");
            }
            Answer::Elsewhere(why) if self.active_epoch.is_some() => {
                tracing::warn!(%why, "check finds the address elsewhere");
            }
            Answer::Accepted => tracing::info!("take was accepted"),
            Answer::Here | Answer::Elsewhere(_) => {}
        }
        match calls.reconciler.on_answer(now(), answer) {
            Some(AddressEvent::HereAlready) => self.end_traffic_wait(),
            Some(AddressEvent::TakenBack) => self.await_traffic_again(),
            None => {}
        }
    }

    /// Whether a rollout must still wait to learn that this standby's commands work.
    pub(super) fn awaits_first_check(&self) -> bool {
        let calls = self.address_calls.as_ref();
        calls.is_some_and(|calls| calls.reconciler.awaits_first_check())
    }

    /// Whether this active knows that the address is elsewhere.
    pub(super) fn lacks_address(&self) -> bool {
        self.address_problems()[0].is_some()
    }

    /// Whether this standby may be unable to take the address.
    pub(super) fn has_failing_commands(&self) -> bool {
        self.active_epoch.is_none() && self.address_problems()[1].is_some()
    }

    /// The problems of the address and of failing checks; sets their gauges.
    pub(super) fn address_problems(&self) -> [Option<Problem>; 2] {
        let Some(AddressCalls { reconciler, .. }) = &self.address_calls else {
            return [None, None];
        };
        let elsewhere = reconciler.address_problem(&self.config.node);
        let failed = reconciler.check_problem(&self.config.node);
        let metrics = &self.metrics;
        metrics.address_elsewhere.set(elsewhere.is_some().into());
        metrics.address_check_failing.set(failed.is_some().into());
        [elsewhere, failed]
    }

    /// False while the core has demoted this node and its notice is still in the queue.
    fn is_role_settled(&self) -> bool {
        self.active_epoch.is_none() || self.channels.view.borrow().role == Role::Active
    }
}
