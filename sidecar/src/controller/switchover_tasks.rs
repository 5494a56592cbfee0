//! What a planned move waits for: a successor, its data, the trunks and the calls. [`switchover_steps`](super::switchover_steps) orders these steps.

use std::time::Duration;

use pbx_asterisk::drain;
use pbx_asterisk::flush::Commit;
use pbx_call_state::leg_store::Relayed;
use pbx_call_state::redial::original_channel_id;
use pbx_call_state::tracker::{self, HandoverForecast};
use pbx_calls::HandoverNotice;
use pbx_core::{BootTime, Cause, Seat};
use pbx_crds::switchover::SwitchoverStrategy;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, spawn_local};

use super::asterisk_lifecycle::AsteriskLifecycle;
use super::config_state::ConfigState;
use super::context::Context;
use super::endpoints::Endpoints;
use super::health_monitor::HealthState;
use super::traffic_wait::TrafficWait;
use super::{TaskEvent, data, now};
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

/// A move to a standby that runs a changed configuration.
struct ConfigSwitchover {
    hash: String,
    what: String,
    strategy: Option<SwitchoverStrategy>,
    /// Until when such a standby is waited for.
    until: BootTime,
}

#[derive(Default)]
pub(super) struct SuccessorWait {
    /// The move for a changed configuration, until a successor is ready.
    config_switchover: Option<ConfigSwitchover>,
    /// Brings its successor up to date.
    sync_task: Option<AbortHandle>,
}

impl SuccessorWait {
    pub(super) fn sync(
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
        let task = context.spawn(async move {
            if waits {
                delay.await;
            }
            let _ = tokio::time::timeout(CALL_STREAM_TIMEOUT, call_stream).await;
            TaskEvent::SuccessorSynced(sync.await)
        });
        // The answer for a move that was called off says nothing of this one.
        if let Some(previous) = self.sync_task.replace(task) {
            previous.abort();
        }
    }

    pub(super) fn await_verifier(
        &mut self,
        hash: String,
        what: String,
        strategy: Option<SwitchoverStrategy>,
    ) {
        self.config_switchover = Some(ConfigSwitchover {
            hash,
            what,
            strategy,
            until: now().after(SUCCESSOR_TIMEOUT),
        });
    }

    /// The successor, strategy and requester of the move for a changed configuration, once that is due.
    pub(super) fn take_config_move(
        &mut self,
        context: &Context,
        configs: &ConfigState,
    ) -> Option<(Option<String>, Option<SwitchoverStrategy>, String)> {
        let is_active = context.is_active();
        let pending = self.config_switchover.take().filter(|_| is_active)?;
        // Another standby may still count as ready, though it has just begun its own trial.
        let is_ready = |node: &&str| {
            context
                .seat_of(node)
                .is_ok_and(|seat| context.has_successor(Some(seat)))
        };
        let to = configs
            .verifiers(&pending.hash)
            .find(is_ready)
            .map(str::to_owned);
        if to.is_none() && now() < pending.until {
            self.config_switchover = Some(pending);
            return None;
        }
        let who = format!("configuration {}, for {}", pending.hash, pending.what);
        Some((to, pending.strategy, who))
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.config_switchover.as_ref().map(|pending| pending.until)
    }
}

pub(super) fn unregister_and_flush(
    context: &Context,
    asterisk: &mut AsteriskLifecycle,
    traffic_wait: &TrafficWait,
    switchover: &Switchover,
) {
    let commit = match switchover.strategy() {
        Some(SwitchoverStrategy::Drain) => Commit::Transaction,
        _ => Commit::EachWrite,
    };
    let (unregister, flushed) = (
        asterisk.unregister_trunks(context, traffic_wait),
        data::flush_asterisk(context, asterisk, commit),
    );
    context.spawn(async move {
        unregister.await;
        TaskEvent::TrunksUnregistered(flushed.await)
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
        TaskEvent::CallsReplicated(forecast)
    });
}

/// A standby that was cut off is ready before it gets the calls again. It would take over those that it knew then.
fn wait_for_call_stream(
    context: &Context,
    successor: Option<Seat>,
) -> impl Future<Output = Option<()>> + use<> {
    let requests = context.channels.call_count_requests.clone();
    async move {
        loop {
            let (reply, summary) = oneshot::channel();
            requests.send(reply).await.ok()?;
            let summary = summary.await.ok()?;
            if summary.by_kind.is_empty() || summary.connected_seats.contains(&successor?.0.into())
            {
                return Some(());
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
    let _ = context.channels.handover_notices.try_send(HandoverNotice {
        mode: kind,
        reply: acked,
    });
    async move {
        let acked = tokio::time::timeout(CALL_REPLICATION_TIMEOUT, forecast).await;
        acked.ok()?.ok()
    }
}

/// The core wants this Asterisk closed to new work, and waits for the answer under the kernel's deadline.
pub(super) fn close_asterisk(context: &Context, configs: &ConfigState, health: &mut HealthState) {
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
        let count = |calls| task_events.send(TaskEvent::CallCount(calls));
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

pub(super) fn count_calls(context: &Context, asterisk: &AsteriskLifecycle) {
    let (Some(booted), task_events) = (asterisk.booted().cloned(), context.task_events.clone())
    else {
        return;
    };
    spawn_local(async move {
        // A failed count is requested again later.
        if let Ok(calls) = drain::count(&booted.ami).await {
            let _ = task_events.send(TaskEvent::CallCount(calls)).await;
        }
    });
}
