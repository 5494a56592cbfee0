//! Traffic in the services: carries out the steps of the [signpost](crate::controller::endpoint_reconciler) and reports their results to it.

use std::time::Duration;

use pbx_asterisk::supervisor;
use pbx_core::{BootTime, Command, Epoch, Input};
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_recorder::entry::Mark;
use tokio::task::{AbortHandle, spawn_local};

use super::{Done, Services, now};
use crate::controller::endpoint_reconciler::{Signpost, Step};
use crate::daemon::ToCore;
use crate::kubernetes::KubeError;
use crate::kubernetes::ports::{self, SlicePort, Sockets};
use crate::kubernetes::slice::{Moved, Traffic, TrafficView};

/// How long to retry moving the traffic before giving up the role.
const TRAFFIC_PATIENCE: Duration = Duration::from_secs(2);
const TRAFFIC_RETRY: Duration = Duration::from_millis(50);
const TRAFFIC_DEADLINE: Duration = Duration::from_millis(500);

/// The state for moving traffic by an EndpointSlice.
pub(super) struct Road {
    traffic: Traffic,
    signpost: Signpost,
    /// The ports that the resource asks for.
    ports: Vec<SlicePort>,
    task: Option<AbortHandle>,
    /// The traffic cannot be moved here.
    problem: Option<Problem>,
}

impl Road {
    pub(super) fn new(traffic: Traffic, ports: Vec<SlicePort>) -> Self {
        Self {
            signpost: Signpost::new(traffic.own_address().to_owned()),
            traffic,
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
        let is_due = self.signpost.known().is_some_and(|view| {
            !self.signpost.is_elsewhere()
                && ports::change(&self.ports, &view.ports, Sockets::read).is_some()
        });
        self.signpost.on_ports(is_due);
    }

    fn end_task(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

impl Services {
    /// This node serves: the traffic is to come here.
    pub(super) fn attract_traffic(&mut self, epoch: Epoch, resumes: bool) {
        self.announce_addresses();
        if let Some(road) = &mut self.road {
            road.end_task();
            road.signpost.on_serving(now(), epoch, resumes);
        }
        self.tend_traffic();
    }

    pub(super) fn on_epoch_raised(&mut self, epoch: Epoch) {
        self.active_epoch = self.active_epoch.map(|_| epoch);
        self.history.on_epoch_raised(epoch.0.cast_signed());
        if let Some(road) = &mut self.road {
            road.signpost.on_raised(epoch);
        }
    }

    pub(super) fn release_traffic(&mut self) {
        self.silence_addresses();
        if let Some(road) = &mut self.road {
            road.end_task();
            road.signpost.on_demoted();
        }
    }

    /// When the next traffic step is due.
    pub(super) fn traffic_deadline(&self) -> Option<BootTime> {
        self.road.as_ref()?.signpost.next_deadline()
    }

    /// Runs the traffic step that is due.
    pub(super) fn tend_traffic(&mut self) {
        let Some(road) = &mut self.road else { return };
        match road.signpost.on_tick(now()) {
            Some(Step::Look(epoch)) => self.look_at_traffic(epoch),
            Some(Step::Point(epoch, known)) => self.move_traffic(epoch, known),
            None => {}
        }
    }

    pub(super) fn on_api_reachable(&mut self, is_reachable: bool) {
        let was_reachable = std::mem::replace(&mut self.is_api_reachable, is_reachable);
        if let Some(road) = self
            .road
            .as_mut()
            .filter(|_| is_reachable && !was_reachable)
        {
            road.signpost.on_api_back();
        }
    }

    pub(super) fn on_traffic_seen(&mut self, view: TrafficView) {
        self.heed_epoch(view.epoch);
        if let Some(road) = &mut self.road {
            road.signpost.on_seen(view);
            road.compare_ports();
        }
    }

    /// The Service's ports or Asterisk's listening ports have changed.
    pub(super) fn on_ports(&mut self, wanted: Option<Vec<SlicePort>>) {
        let Some(road) = &mut self.road else { return };
        road.ports = wanted.unwrap_or_else(|| std::mem::take(&mut road.ports));
        road.compare_ports();
    }

    pub(super) fn on_traffic_looked(&mut self, epoch: Epoch, view: Option<TrafficView>) {
        if let Some(view) = &view {
            self.heed_epoch(view.epoch);
        }
        if let Some(road) = &mut self.road {
            road.signpost.on_looked(now(), epoch, view);
            road.compare_ports();
        }
    }

    pub(super) fn on_traffic_moved(&mut self, epoch: Epoch, moved: Moved, took: Duration) {
        let Some(road) = &mut self.road else { return };
        match moved {
            Moved::Here(view) => {
                road.signpost.on_ended(epoch, Some(view));
                road.compare_ports();
                road.problem = None;
                self.history.on_traffic_moved(epoch.0.cast_signed(), took);
                self.note_ledger();
            }
            Moved::Overtaken(view) => {
                road.signpost.on_ended(epoch, None);
                self.on_traffic_seen(view);
            }
        }
    }

    pub(super) fn on_traffic_failed(&mut self, epoch: Epoch, error: &KubeError) {
        let Some(road) = &mut self.road else { return };
        road.signpost.on_ended(epoch, None);
        // If the traffic already points here, a failed write loses no call and is simply retried.
        if self.active_epoch != Some(epoch) || !road.signpost.is_elsewhere() {
            return;
        }
        tracing::error!(
            error = %chain(error),
            epoch = epoch.0,
            "the traffic cannot be moved here"
        );
        road.problem = Some(Problem {
            reason: "TrafficFailed".into(),
            message: format!("{error}: check the sidecar's Role and the API server"),
        });
        self.ask(&Input::Command(Command::TrafficFailed { epoch }));
    }

    /// The supervisor wants to know whether stale paths may lead here.
    pub(super) fn read_traffic(&self) {
        let Some(road) = &self.road else { return };
        let (traffic, done) = (road.traffic.clone(), self.done.clone());
        spawn_local(async move {
            let view = traffic.read(supervisor::SETTLING).await.ok();
            let _ = done.send(Done::TrafficRead(view)).await;
        });
    }

    /// Handles the result of `read_traffic`.
    pub(super) fn on_traffic_read(&mut self, view: Option<TrafficView>) {
        let is_here = view
            .as_ref()
            .zip(self.road.as_ref())
            .map(|(view, road)| road.traffic.is_here(view));
        self.supervisor.on_traffic(now(), is_here);
        if let Some(view) = view {
            self.on_traffic_seen(view);
        }
    }

    fn heed_epoch(&self, epoch: Epoch) {
        if epoch.0 > self.channels.view.borrow().epoch {
            self.ask(&Input::Command(Command::SeenEpoch(epoch)));
        }
    }

    fn look_at_traffic(&mut self, epoch: Epoch) {
        let Some(road) = &mut self.road else { return };
        let (traffic, done) = (road.traffic.clone(), self.done.clone());
        let task = spawn_local(async move {
            let view = traffic.read(TRAFFIC_DEADLINE).await.ok();
            let _ = done.send(Done::TrafficLooked(epoch, view)).await;
        });
        road.task = Some(task.abort_handle());
    }

    fn move_traffic(&mut self, epoch: Epoch, mut known: Option<TrafficView>) {
        let Some(road) = &mut self.road else { return };
        let (traffic, ports, done) = (road.traffic.clone(), road.ports.clone(), self.done.clone());
        let (to_core, began) = (self.channels.to_core.clone(), tokio::time::Instant::now());
        let task = spawn_local(async move {
            let mark = |mark| to_core.try_send(ToCore::Mark(now(), mark));
            let _ = mark(Mark::TrafficAsked(epoch));
            let result = loop {
                let moving = traffic.move_here(epoch, known.take(), &ports, TRAFFIC_DEADLINE);
                match moving.await {
                    Ok(moved) => {
                        if let Moved::Here(_) = moved {
                            let _ = mark(Mark::TrafficWritten(epoch));
                        }
                        break Done::TrafficMoved(epoch, moved, began.elapsed());
                    }
                    Err(error) if began.elapsed() > TRAFFIC_PATIENCE => {
                        break Done::TrafficFailed(epoch, error);
                    }
                    Err(_) => tokio::time::sleep(TRAFFIC_RETRY).await,
                }
            };
            let _ = done.send(result).await;
        });
        road.task = Some(task.abort_handle());
    }
}
