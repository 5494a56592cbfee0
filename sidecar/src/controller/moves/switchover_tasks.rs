//! What a planned move waits for: a successor, its data, the trunks and the calls. [`switchover_steps`](super::switchover_steps) orders these steps.

use std::time::Duration;

use pbx_asterisk::drain;
use pbx_call_state::leg_store::Relayed;
use pbx_call_state::redial::original_channel_id;
use pbx_call_state::tracker::{self, HandoverForecast};
use pbx_calls::HandoverNotice;
use pbx_core::{BootTime, Cause, Seat};
use pbx_crds::switchover::SwitchoverStrategy;
use pbx_planner::Wish;
use pbx_planner::rule::Trigger;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, spawn_local};

use super::MoveEvent;
use super::call_survey::{CallSurvey, calls_of};
use crate::controller::asterisk::lifecycle::AsteriskLifecycle;
use crate::controller::configuration::Change;
use crate::controller::context::Context;
use crate::controller::health::monitor::HealthState;
use crate::controller::traffic::endpoints::Endpoints;
use crate::controller::traffic::wait::TrafficWait;
use crate::controller::{TaskEvent, data, now};
use crate::daemon::ToCore;
use crate::switchover::state_machine::Switchover;

/// Closing Asterisk to new calls takes a few milliseconds; the kernel's deadline is slightly later than this one.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(400);

/// How long to wait for the peers to acknowledge the calls. Without that, the new active would end calls that stay here, and miss the newest calls that move.
const CALL_REPLICATION_TIMEOUT: Duration = Duration::from_millis(200);

/// A stream is open again at most two seconds after its peer has returned.
const CALL_STREAM_TIMEOUT: Duration = Duration::from_millis(2500);

/// Before a draining Asterisk is killed, its last call's record is written and AstDB is committed, which happens once a second.
const LAST_CALL_DELAY: Duration = Duration::from_secs(2);

/// A standby announces a configuration as soon as its trial has passed, and its readiness follows with a heartbeat; a cold one stops its Asterisk first.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);

/// A move for a configuration is asked for again every 30 s for as long as it is needed.
const CONFIG_MOVE_LIFETIME: Duration = Duration::from_secs(35);

/// After a move was called off, or given up.
const FAILBACK_RETRY_DELAY: Duration = Duration::from_secs(30);

/// A move to a standby that runs a changed configuration.
pub(crate) struct ConfigMove {
    hash: String,
    what: String,
    asked_at: BootTime,
    /// Until then it does not go to a standby that has not announced the configuration.
    awaits_verifier_until: BootTime,
}

impl ConfigMove {
    /// `earlier` is the move that it repeats or replaces.
    pub(crate) fn new(hash: String, what: String, earlier: Option<Self>) -> Self {
        let earlier = earlier.filter(|it| it.hash == hash);
        let until = earlier.map(|it| it.awaits_verifier_until);
        Self {
            hash,
            what,
            asked_at: now(),
            awaits_verifier_until: now()
                .after(SUCCESSOR_TIMEOUT)
                .max(until.unwrap_or_default()),
        }
    }

    pub(crate) fn wish(&self, context: &Context, configs: &Change) -> Wish {
        wish_for_config(context, configs, &self.hash)
    }

    pub(crate) fn requester(&self) -> String {
        format!("configuration {}, for {}", self.hash, self.what)
    }

    /// A rollout may delete the awaited standby. A new pod runs the former files until its trial, so a move there would have to be repeated.
    pub(crate) fn waits(&mut self, now: BootTime, has_verifier: bool, is_awaited: bool) -> bool {
        if has_verifier {
            self.awaits_verifier_until = now.after(CONFIG_MOVE_LIFETIME);
            is_awaited && now.since(self.asked_at) < CONFIG_MOVE_LIFETIME
        } else {
            now < self.awaits_verifier_until
        }
    }
}

/// Only the ready standbys that run the configuration: another may still count as ready, though it has just begun its own trial.
pub(crate) fn wish_for_config(context: &Context, configs: &Change, hash: &str) -> Wish {
    let seats = configs.verifiers(hash);
    let seats = seats.filter_map(|node| context.seat_of(node).ok());
    let ready = seats.filter(|seat| context.has_successor(Some(*seat)));
    Wish {
        among: ready.map(|seat| seat.0.into()).collect(),
        ..Wish::of(Trigger::ChangedFiles)
    }
}

#[derive(Default)]
pub(crate) struct SuccessorWait {
    /// The move for a changed configuration, until a successor is ready.
    pub(crate) config_move: Option<ConfigMove>,
    /// Brings its successor up to date.
    sync_task: Option<AbortHandle>,
    failback_at: BootTime,
}

impl SuccessorWait {
    pub(crate) fn sync(
        &mut self,
        context: &Context,
        asterisk: &AsteriskLifecycle,
        endpoints: &Endpoints,
        switchover: &Switchover,
        to: Option<Seat>,
    ) {
        // WhenIdle has waited already, and each wait is time for another call to begin.
        let waits = switchover.progress().is_some_and(|progress| {
            progress.request.cause == Cause::PodDeleted
                && progress.request.strategy != SwitchoverStrategy::WhenIdle
        });
        let (delay, sync) = (
            endpoints.pod_deletion_delay(context),
            data::sync(context, asterisk, to),
        );
        let call_stream = wait_for_call_stream(context, to.or_else(|| context.best_standby()));
        let summary = context.call_summary();
        let task = context.spawn(async move {
            if waits {
                delay.await;
            }
            let _ = tokio::time::timeout(CALL_STREAM_TIMEOUT, call_stream).await;
            let is_synced = sync.await;
            let summary = tokio::time::timeout(CALL_REPLICATION_TIMEOUT, summary).await;
            TaskEvent::Move(MoveEvent::SuccessorSynced(
                is_synced,
                calls_of(&summary.unwrap_or_default()),
            ))
        });
        // The answer for a move that was called off says nothing of this one.
        if let Some(previous) = self.sync_task.replace(task) {
            previous.abort();
        }
    }

    pub(super) fn on_called_off(&mut self, now: BootTime) {
        self.failback_at = now.after(FAILBACK_RETRY_DELAY);
    }

    pub(super) fn may_try_failback(&self, now: BootTime) -> bool {
        now >= self.failback_at
    }

    pub(crate) fn next_deadline(&self, now: BootTime) -> Option<BootTime> {
        let of_config = self.config_move.iter().flat_map(|pending| {
            [
                pending.awaits_verifier_until,
                pending.asked_at.after(CONFIG_MOVE_LIFETIME),
            ]
        });
        let all = of_config.chain([self.failback_at]);
        all.filter(|at| *at > now).min()
    }
}

/// Also before a drain: Asterisk is killed at once if it cannot be closed, or has only calls that move.
pub(super) fn unregister_and_flush(
    context: &Context,
    asterisk: &mut AsteriskLifecycle,
    traffic_wait: &TrafficWait,
) {
    let (unregister, flushed) = (
        asterisk.unregister_trunks(context, traffic_wait),
        data::flush_asterisk(context, asterisk),
    );
    context.spawn(async move {
        unregister.await;
        TaskEvent::Move(MoveEvent::TrunksUnregistered(flushed.await))
    });
}

/// The peers learn first that the calls stay here.
pub(super) fn begin_drain(context: &Context, order: ToCore) {
    let acked = send_handover_notice(context, tracker::HandoverMode::Drain);
    let to_core = context.channels.to_core.clone();
    spawn_local(async move {
        acked.await;
        let _ = to_core.send(order).await;
    });
}

/// The peers learn first of the newest calls.
pub(super) fn replicate_calls(context: &Context) {
    let acked = send_handover_notice(context, tracker::HandoverMode::Recover);
    context.spawn(async move {
        let forecast = acked.await;
        TaskEvent::Move(MoveEvent::CallsReplicated(forecast))
    });
}

/// A standby that was cut off is ready before it gets the calls again. It would take over those that it knew then.
fn wait_for_call_stream(
    context: &Context,
    successor: Option<Seat>,
) -> impl Future<Output = ()> + use<> {
    let requests = context.channels.calls.count_requests.clone();
    async move {
        loop {
            let (reply, summary) = oneshot::channel();
            // A request that cannot be sent gets no summary.
            let _ = requests.send(reply).await;
            let (Ok(summary), Some(successor)) = (summary.await, successor) else {
                return;
            };
            if summary.by_kind.is_empty() || summary.connected_seats.contains(&successor.0.into()) {
                return;
            }
            tokio::time::sleep(CALL_REPLICATION_TIMEOUT / 4).await;
        }
    }
}

/// Resolves when the peers have acknowledged what happens to the calls; `None` if they did not in time.
fn send_handover_notice(
    context: &Context,
    kind: tracker::HandoverMode,
) -> impl Future<Output = Option<HandoverForecast>> + use<> {
    let (acked, forecast) = oneshot::channel();
    let _ = context
        .channels
        .calls
        .handover_notices
        .try_send(HandoverNotice {
            mode: kind,
            reply: acked,
        });
    async move {
        let acked = tokio::time::timeout(CALL_REPLICATION_TIMEOUT, forecast).await;
        acked.ok()?.ok()
    }
}

/// The core wants this Asterisk closed to new work, and waits for the answer under the kernel's deadline.
pub(crate) fn close_asterisk(context: &Context, configs: &Change, health: &mut HealthState) {
    let (to_core, task_events) = (
        context.channels.to_core.clone(),
        context.task_events.clone(),
    );
    let Some(built_config) = configs.current().cloned() else {
        return context.send(ToCore::Closed(false));
    };
    let summary = tokio::time::timeout(CALL_REPLICATION_TIMEOUT, context.call_summary());
    health.clear_asterisk_process(context);
    spawn_local(async move {
        let (summary, closed) = tokio::join!(summary, drain::close(&built_config, CLOSE_TIMEOUT));
        let mut closed = match closed {
            Ok(Some(closed)) => closed,
            Ok(None) => return drop(to_core.send(ToCore::Closed(true)).await),
            Err(error) => {
                tracing::warn!(reason = error.reason(), %error, "cannot drain Asterisk: its calls end now");
                return drop(to_core.send(ToCore::Closed(false)).await);
            }
        };
        // The successor takes over the calls that were recovered before. Their channels here would never end, and a hangup would run `h` twice.
        let relayed = summary.unwrap_or_default().relayed;
        closed.calls.leave_out(|id| {
            let call = relayed.get(original_channel_id(id))?;
            (call.share() == Relayed::Wholly).then_some(call.legs)
        });
        let count = |calls| task_events.send(TaskEvent::Move(MoveEvent::CallCount(calls)));
        let _ = count(closed.calls.count()).await;
        let drains = !closed.calls.has_only_moved();
        let _ = to_core.send(ToCore::Closed(drains)).await;
        if !drains {
            return;
        }
        while let Some(calls) = closed.next().await {
            let _ = count(calls).await;
            if closed.calls.has_only_moved() {
                tracing::info!("only calls that have moved are left: ending the drain");
                let exit = async { while closed.next().await.is_some() {} };
                if tokio::time::timeout(LAST_CALL_DELAY, exit).await.is_err() {
                    let _ = to_core.send(ToCore::EndDrain).await;
                }
                return;
            }
        }
    });
}

pub(super) fn survey_calls(context: &Context, asterisk: &AsteriskLifecycle) {
    let (survey, task_events) = (
        CallSurvey::take(context, asterisk),
        context.task_events.clone(),
    );
    spawn_local(async move {
        // A failed survey is requested again later.
        if let Some(survey) = survey.await {
            let _ = task_events
                .send(TaskEvent::Move(MoveEvent::CallsSurveyed(Box::new(survey))))
                .await;
        }
    });
}

pub(crate) fn count_calls(context: &Context, asterisk: &AsteriskLifecycle) {
    let (Some(booted), task_events) = (asterisk.booted().cloned(), context.task_events.clone())
    else {
        return;
    };
    spawn_local(async move {
        // A failed count is requested again later.
        if let Ok(calls) = drain::count(&booted.ami).await {
            let _ = task_events
                .send(TaskEvent::Move(MoveEvent::CallCount(calls)))
                .await;
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_for_files_waits_for_another_trial_when_its_awaited_standby_is_gone() {
        let ask = |earlier| ConfigMove::new("hash".into(), "the transports".into(), earlier);
        let mut pending = ask(None);
        let asked_at = pending.asked_at;
        let after = |seconds| asked_at.after(Duration::from_secs(seconds));
        assert!(!pending.waits(after(6), false, false));
        assert!(pending.waits(after(20), true, true));
        let mut repeated = ask(Some(pending));
        assert!(repeated.waits(after(50), false, false));
        assert!(!repeated.waits(after(55), false, false));
    }
}
