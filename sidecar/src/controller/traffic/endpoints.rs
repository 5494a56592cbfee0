//! Moves the traffic of a Service: carries out the steps of the [endpoint reconciler](super::endpoint_reconciler) and reports their results to it.

use std::time::Duration;

use pbx_asterisk::supervisor::{self, Supervisor};
use pbx_core::{BootTime, Command, Epoch};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_recorder::entry::Mark;
use tokio::task::AbortHandle;

use super::TrafficEvent;
use super::endpoint_reconciler::{EndpointReconciler, ReconcileStep};
use super::wait::TrafficWait;
use crate::config::ValidatedConfig;
use crate::controller::context::Context;
use crate::controller::{TaskEvent, now};
use crate::daemon::ToCore;
use crate::kubernetes::KubeError;
use crate::kubernetes::endpoint_slice::{MoveOutcome, SliceClient, SliceView};
use crate::kubernetes::ports::{self, ListeningPorts, SlicePort};
use crate::state_store::history::History;

/// Deleting a pod loads kubelet, the API server and kube-proxy. The move needs all three and is not urgent, so it waits until most of that work is done.
const POD_DELETION_DELAY: Duration = Duration::from_millis(500);

/// How long to retry moving the traffic before giving up the role.
const TRAFFIC_TIMEOUT: Duration = Duration::from_secs(2);
const TRAFFIC_RETRY: Duration = Duration::from_millis(50);
const TRAFFIC_CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// The state for moving traffic by an EndpointSlice.
struct EndpointState {
    slice_client: SliceClient,
    reconciler: EndpointReconciler,
    /// The ports that the resource asks for.
    ports: Vec<SlicePort>,
    task: Option<AbortHandle>,
}

impl EndpointState {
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

/// Does nothing outside Pod mode.
pub(crate) struct Endpoints {
    state: Option<EndpointState>,
}

impl Endpoints {
    pub(crate) fn new(config: &ValidatedConfig, slice: Option<SliceClient>) -> Self {
        let state = slice.map(|slice_client| EndpointState {
            reconciler: EndpointReconciler::new(slice_client.own_address().to_owned()),
            slice_client,
            ports: config.slice_ports(),
            task: None,
        });
        Self { state }
    }

    /// The ports that the resource asks for, and those that the slice keeps until Asterisk has moved. `None` without a Service.
    pub(crate) fn target_ports(&self) -> Option<Vec<pbx_asterisk_config::Port>> {
        let state = self.state.as_ref()?;
        let kept = state
            .reconciler
            .cached()
            .into_iter()
            .flat_map(|view| &view.ports);
        let mut ports = Vec::new();
        for port in state
            .ports
            .iter()
            .chain(kept)
            .map(|it| (it.protocol, it.port))
        {
            if !ports.contains(&port) {
                ports.push(port);
            }
        }
        Some(ports)
    }

    /// Why the traffic does not come here.
    pub(crate) fn problem(&self) -> Option<&Problem> {
        self.state.as_ref()?.reconciler.problem()
    }

    /// Lets a pod's active wait until the load of its deletion has passed.
    pub(crate) fn pod_deletion_delay(&self, context: &Context) -> impl Future<Output = ()> + use<> {
        let waits = context.is_active() && self.state.is_some();
        async move {
            if waits {
                tokio::time::sleep(POD_DELETION_DELAY).await;
            }
        }
    }

    /// When the next traffic step is due.
    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.state.as_ref()?.reconciler.next_deadline()
    }

    /// Runs the traffic step that is due.
    pub(crate) fn tick(&mut self, context: &Context) {
        let Some(endpoints) = &mut self.state else {
            return;
        };
        match endpoints.reconciler.on_tick(now()) {
            Some(ReconcileStep::Read(epoch)) => self.verify_traffic(context, epoch),
            Some(ReconcileStep::Write(epoch, cached)) => self.move_traffic(context, epoch, cached),
            None => {}
        }
    }

    pub(super) fn on_seen(&mut self, context: &Context, view: SliceView) {
        report_seen_epoch(context, view.epoch);
        if let Some(endpoints) = &mut self.state {
            endpoints.reconciler.on_watch_event(view);
            endpoints.compare_ports();
        }
    }

    /// The Service's ports or Asterisk's listening ports have changed.
    pub(crate) fn on_ports(&mut self, wanted: Option<Vec<SlicePort>>) {
        let Some(endpoints) = &mut self.state else {
            return;
        };
        endpoints.ports = wanted.unwrap_or_else(|| std::mem::take(&mut endpoints.ports));
        endpoints.compare_ports();
    }

    pub(super) fn on_verified(&mut self, context: &Context, epoch: Epoch, view: Option<SliceView>) {
        if let Some(view) = &view {
            report_seen_epoch(context, view.epoch);
        }
        if let Some(endpoints) = &mut self.state {
            endpoints.reconciler.on_read(now(), epoch, view);
            endpoints.compare_ports();
        }
    }

    pub(super) fn on_moved(
        &mut self,
        context: &Context,
        traffic_wait: &TrafficWait,
        history: &mut History,
        epoch: Epoch,
        moved: MoveOutcome,
        took: Duration,
    ) {
        let Some(endpoints) = &mut self.state else {
            return;
        };
        match moved {
            MoveOutcome::Here(view) => {
                endpoints.reconciler.on_written(epoch, Some(view));
                endpoints.compare_ports();
                if !traffic_wait.is_enabled() {
                    history.on_traffic_moved(epoch.0.cast_signed(), took);
                    context.update_ledger_metrics(history);
                }
            }
            MoveOutcome::Superseded(view) => {
                endpoints.reconciler.on_written(epoch, None);
                self.on_seen(context, view);
            }
        }
    }

    /// Returns whether this active should give up the role.
    pub(crate) fn on_failed(&mut self, context: &Context, epoch: Epoch, error: &KubeError) -> bool {
        let Some(endpoints) = &mut self.state else {
            return false;
        };
        endpoints.reconciler.on_written(epoch, None);
        // If the traffic already points here, a failed write loses no call and is simply retried.
        if context.active_epoch != Some(epoch) || !endpoints.reconciler.is_elsewhere() {
            return false;
        }
        tracing::error!(
            error = %chain(error),
            epoch = epoch.0,
            "cannot point the EndpointSlice at this node"
        );
        endpoints.reconciler.on_problem(Problem {
            reason: Reason::TrafficFailed,
            message: format!("{error}: check the sidecar's Role and the API server"),
        });
        true
    }

    /// The supervisor wants to know whether stale paths may lead here.
    pub(crate) fn read(&self, context: &Context) {
        let Some(endpoints) = &self.state else {
            return;
        };
        let traffic = endpoints.slice_client.clone();
        context.spawn(async move {
            let view = traffic.read(supervisor::TRAFFIC_SETTLE_TIME).await.ok();
            TaskEvent::Traffic(TrafficEvent::Read(view))
        });
    }

    /// Handles the result of `read_traffic`.
    pub(super) fn on_read(
        &mut self,
        context: &Context,
        supervisor: &mut Supervisor,
        view: Option<SliceView>,
    ) {
        let is_here = view
            .as_ref()
            .zip(self.state.as_ref())
            .map(|(view, endpoints)| endpoints.slice_client.is_here(view));
        supervisor.on_traffic(now(), is_here);
        if let Some(view) = view {
            self.on_seen(context, view);
        }
    }

    fn verify_traffic(&mut self, context: &Context, epoch: Epoch) {
        let Some(endpoints) = &mut self.state else {
            return;
        };
        let traffic = endpoints.slice_client.clone();
        let task = context.spawn(async move {
            let view = traffic.read(TRAFFIC_CALL_TIMEOUT).await.ok();
            TaskEvent::Traffic(TrafficEvent::Verified(epoch, view))
        });
        endpoints.task = Some(task);
    }

    fn move_traffic(&mut self, context: &Context, epoch: Epoch, mut cached: Option<SliceView>) {
        let Some(endpoints) = &mut self.state else {
            return;
        };
        let (traffic, ports) = (endpoints.slice_client.clone(), endpoints.ports.clone());
        let (to_core, started_at) = (
            context.channels.to_core.clone(),
            tokio::time::Instant::now(),
        );
        let task = context.spawn(async move {
            let mark = |mark| to_core.try_send(ToCore::Mark(now(), mark));
            let _ = mark(Mark::TrafficRequested(epoch));
            loop {
                let moving = traffic.move_here(epoch, cached.take(), &ports, TRAFFIC_CALL_TIMEOUT);
                match moving.await {
                    Ok(moved) => {
                        if let MoveOutcome::Here(_) = moved {
                            let _ = mark(Mark::TrafficWritten(epoch));
                        }
                        break TaskEvent::Traffic(TrafficEvent::Moved(
                            epoch,
                            moved,
                            started_at.elapsed(),
                        ));
                    }
                    Err(error) if started_at.elapsed() > TRAFFIC_TIMEOUT => {
                        break TaskEvent::Traffic(TrafficEvent::Failed(epoch, error));
                    }
                    Err(_) => tokio::time::sleep(TRAFFIC_RETRY).await,
                }
            }
        });
        endpoints.task = Some(task);
    }

    pub(crate) fn on_api_recovered(&mut self) {
        if let Some(endpoints) = &mut self.state {
            endpoints.reconciler.on_api_recovered();
        }
    }

    pub(super) fn on_serving(&mut self, epoch: Epoch, resumes: bool) {
        if let Some(endpoints) = &mut self.state {
            endpoints.abort_task();
            endpoints.reconciler.on_serving(now(), epoch, resumes);
        }
    }

    pub(crate) fn on_demoted(&mut self) {
        if let Some(endpoints) = &mut self.state {
            endpoints.abort_task();
            endpoints.reconciler.on_demoted();
        }
    }

    pub(crate) fn on_epoch_raised(&mut self, epoch: Epoch) {
        if let Some(endpoints) = &mut self.state {
            endpoints.reconciler.on_epoch_raised(epoch);
        }
    }
}

fn report_seen_epoch(context: &Context, epoch: Epoch) {
    if epoch.0 > context.view().epoch {
        context.command(Command::SeenEpoch(epoch));
    }
}
