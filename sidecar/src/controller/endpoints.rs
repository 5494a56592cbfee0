//! Moves the traffic of a Service: carries out the steps of the [endpoint reconciler](crate::controller::endpoint_reconciler) and reports their results to it.

use std::time::Duration;

use pbx_asterisk::supervisor;
use pbx_core::{BootTime, Command, Epoch, Input};
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_recorder::entry::Mark;
use tokio::task::{AbortHandle, spawn_local};

use super::{Controller, TaskEvent, now};
use crate::controller::endpoint_reconciler::{EndpointReconciler, ReconcileStep};
use crate::daemon::ToCore;
use crate::kubernetes::KubeError;
use crate::kubernetes::endpoint_slice::{MoveOutcome, SliceClient, SliceView};
use crate::kubernetes::ports::{self, ListeningPorts, SlicePort};

/// How long to retry moving the traffic before giving up the role.
const TRAFFIC_TIMEOUT: Duration = Duration::from_secs(2);
const TRAFFIC_RETRY: Duration = Duration::from_millis(50);
const TRAFFIC_CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// The state for moving traffic by an EndpointSlice.
pub(super) struct EndpointState {
    slice_client: SliceClient,
    reconciler: EndpointReconciler,
    /// The ports that the resource asks for.
    ports: Vec<SlicePort>,
    task: Option<AbortHandle>,
    /// The traffic cannot be moved here.
    problem: Option<Problem>,
}

impl EndpointState {
    pub(super) fn new(slice_client: SliceClient, ports: Vec<SlicePort>) -> Self {
        Self {
            reconciler: EndpointReconciler::new(slice_client.own_address().to_owned()),
            slice_client,
            ports,
            task: None,
            problem: None,
        }
    }

    /// Why the traffic does not come here.
    pub(super) fn problem(&self) -> Option<&Problem> {
        self.problem.as_ref()
    }

    /// Checks whether the slice's ports need an update. Called on changes only, so that a pending port change does not poll the socket tables.
    fn compare_ports(&mut self) {
        let is_due = self.reconciler.cached().is_some_and(|view| {
            !self.reconciler.is_elsewhere()
                && ports::change(&self.ports, &view.ports, ListeningPorts::read).is_some()
        });
        self.reconciler.on_ports(is_due);
    }

    fn abort_task(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

impl Controller {
    /// This node serves: the traffic is to come here.
    pub(super) fn acquire_traffic(&mut self, epoch: Epoch, resumes: bool) {
        self.announce_vips();
        if let Some(calls) = &mut self.address_calls {
            calls.on_serving(resumes);
        }
        if let Some(endpoints) = &mut self.endpoints {
            endpoints.abort_task();
            endpoints.reconciler.on_serving(now(), epoch, resumes);
        }
        self.tick_traffic();
    }

    pub(super) fn on_epoch_raised(&mut self, epoch: Epoch) {
        self.active_epoch = self.active_epoch.map(|_| epoch);
        self.history.on_epoch_raised(epoch.0.cast_signed());
        if let Some(endpoints) = &mut self.endpoints {
            endpoints.reconciler.on_epoch_raised(epoch);
        }
    }

    pub(super) fn release_traffic(&mut self) {
        self.stop_announcing_vips();
        if let Some(calls) = &mut self.address_calls {
            calls.on_demoted();
        }
        if let Some(endpoints) = &mut self.endpoints {
            endpoints.abort_task();
            endpoints.reconciler.on_demoted();
        }
    }

    /// When the next traffic step is due.
    pub(super) fn traffic_deadline(&self) -> Option<BootTime> {
        self.endpoints.as_ref()?.reconciler.next_deadline()
    }

    /// Runs the traffic step that is due.
    pub(super) fn tick_traffic(&mut self) {
        let Some(endpoints) = &mut self.endpoints else {
            return;
        };
        match endpoints.reconciler.on_tick(now()) {
            Some(ReconcileStep::Read(epoch)) => self.verify_traffic(epoch),
            Some(ReconcileStep::Write(epoch, cached)) => self.move_traffic(epoch, cached),
            None => {}
        }
    }

    pub(super) fn on_api_reachable(&mut self, is_reachable: bool) {
        let was_reachable = std::mem::replace(&mut self.is_api_reachable, is_reachable);
        if let Some(endpoints) = self
            .endpoints
            .as_mut()
            .filter(|_| is_reachable && !was_reachable)
        {
            endpoints.reconciler.on_api_recovered();
        }
    }

    pub(super) fn on_traffic_seen(&mut self, view: SliceView) {
        self.report_seen_epoch(view.epoch);
        if let Some(endpoints) = &mut self.endpoints {
            endpoints.reconciler.on_watch_event(view);
            endpoints.compare_ports();
        }
    }

    /// The Service's ports or Asterisk's listening ports have changed.
    pub(super) fn on_ports(&mut self, wanted: Option<Vec<SlicePort>>) {
        let Some(endpoints) = &mut self.endpoints else {
            return;
        };
        endpoints.ports = wanted.unwrap_or_else(|| std::mem::take(&mut endpoints.ports));
        endpoints.compare_ports();
    }

    pub(super) fn on_traffic_verified(&mut self, epoch: Epoch, view: Option<SliceView>) {
        if let Some(view) = &view {
            self.report_seen_epoch(view.epoch);
        }
        if let Some(endpoints) = &mut self.endpoints {
            endpoints.reconciler.on_read(now(), epoch, view);
            endpoints.compare_ports();
        }
    }

    pub(super) fn on_traffic_moved(&mut self, epoch: Epoch, moved: MoveOutcome, took: Duration) {
        let Some(endpoints) = &mut self.endpoints else {
            return;
        };
        match moved {
            MoveOutcome::Here(view) => {
                endpoints.reconciler.on_written(epoch, Some(view));
                endpoints.compare_ports();
                endpoints.problem = None;
                if !self.traffic_wait.is_enabled() {
                    self.history.on_traffic_moved(epoch.0.cast_signed(), took);
                    self.update_ledger_metrics();
                }
            }
            MoveOutcome::Superseded(view) => {
                endpoints.reconciler.on_written(epoch, None);
                self.on_traffic_seen(view);
            }
        }
    }

    pub(super) fn on_traffic_failed(&mut self, epoch: Epoch, error: &KubeError) {
        let Some(endpoints) = &mut self.endpoints else {
            return;
        };
        endpoints.reconciler.on_written(epoch, None);
        // If the traffic already points here, a failed write loses no call and is simply retried.
        if self.active_epoch != Some(epoch) || !endpoints.reconciler.is_elsewhere() {
            return;
        }
        tracing::error!(
            error = %chain(error),
            epoch = epoch.0,
            "cannot point the EndpointSlice at this node"
        );
        endpoints.problem = Some(Problem {
            reason: "TrafficFailed".into(),
            message: format!("{error}: check the sidecar's Role and the API server"),
        });
        self.send_condition();
        self.send_input(&Input::Command(Command::TrafficFailed { epoch }));
    }

    /// The supervisor wants to know whether stale paths may lead here.
    pub(super) fn read_traffic(&self) {
        let Some(endpoints) = &self.endpoints else {
            return;
        };
        let (traffic, task_events) = (endpoints.slice_client.clone(), self.task_events.clone());
        spawn_local(async move {
            let view = traffic.read(supervisor::TRAFFIC_SETTLE_TIME).await.ok();
            let _ = task_events.send(TaskEvent::TrafficRead(view)).await;
        });
    }

    /// Handles the result of `read_traffic`.
    pub(super) fn on_traffic_read(&mut self, view: Option<SliceView>) {
        let is_here = view
            .as_ref()
            .zip(self.endpoints.as_ref())
            .map(|(view, endpoints)| endpoints.slice_client.is_here(view));
        self.supervisor.on_traffic(now(), is_here);
        if let Some(view) = view {
            self.on_traffic_seen(view);
        }
    }

    fn report_seen_epoch(&self, epoch: Epoch) {
        if epoch.0 > self.channels.view.borrow().epoch {
            self.send_input(&Input::Command(Command::SeenEpoch(epoch)));
        }
    }

    fn verify_traffic(&mut self, epoch: Epoch) {
        let Some(endpoints) = &mut self.endpoints else {
            return;
        };
        let (traffic, task_events) = (endpoints.slice_client.clone(), self.task_events.clone());
        let task = spawn_local(async move {
            let view = traffic.read(TRAFFIC_CALL_TIMEOUT).await.ok();
            let _ = task_events
                .send(TaskEvent::TrafficVerified(epoch, view))
                .await;
        });
        endpoints.task = Some(task.abort_handle());
    }

    fn move_traffic(&mut self, epoch: Epoch, mut cached: Option<SliceView>) {
        let Some(endpoints) = &mut self.endpoints else {
            return;
        };
        let (traffic, ports, task_events) = (
            endpoints.slice_client.clone(),
            endpoints.ports.clone(),
            self.task_events.clone(),
        );
        let (to_core, started_at) = (self.channels.to_core.clone(), tokio::time::Instant::now());
        let task = spawn_local(async move {
            let mark = |mark| to_core.try_send(ToCore::Mark(now(), mark));
            let _ = mark(Mark::TrafficRequested(epoch));
            let result = loop {
                let moving = traffic.move_here(epoch, cached.take(), &ports, TRAFFIC_CALL_TIMEOUT);
                match moving.await {
                    Ok(moved) => {
                        if let MoveOutcome::Here(_) = moved {
                            let _ = mark(Mark::TrafficWritten(epoch));
                        }
                        break TaskEvent::TrafficMoved(epoch, moved, started_at.elapsed());
                    }
                    Err(error) if started_at.elapsed() > TRAFFIC_TIMEOUT => {
                        break TaskEvent::TrafficFailed(epoch, error);
                    }
                    Err(_) => tokio::time::sleep(TRAFFIC_RETRY).await,
                }
            };
            let _ = task_events.send(result).await;
        });
        endpoints.task = Some(task.abort_handle());
    }
}
