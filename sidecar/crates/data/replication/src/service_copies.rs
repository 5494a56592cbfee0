//! Tells the runner of `pbx-runner` who is active, and makes a copy in the status of each service.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use pbx_api::View;
use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::copies::CopyLevel;
use pbx_crds::report::Problem;
use pbx_crds::role_services::RoleService;
use pbx_runner::protocol::{ORDER_INTERVAL, Order, SOCKET, State, States, write_line};
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::clock::now;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};

use crate::service_lag::ServiceLag;
use crate::status::{DataProblem, Findings, Progress, ProgressReporter, ReplicationStatus};
use crate::{SyncRequest, sync};

/// A service may boot later than the sidecar, and a follower waits for the new leader.
const FAILURE_DELAY: Duration = Duration::from_secs(5);

struct Link {
    services: Vec<Service>,
    view: watch::Receiver<Arc<View>>,
    order: Order,
    /// The serial of the first order with the present active. Earlier states are of another role.
    role_serial: u64,
    /// None without a runner.
    states: Option<States>,
    requests: mpsc::Receiver<SyncRequest>,
    /// With the positions that the peer must reach, once they are known.
    sync: Option<(SyncRequest, Option<BTreeMap<String, u64>>)>,
}

struct Service {
    name: String,
    progress: ProgressReporter,
    failing_since: Option<BootTime>,
    /// By seat, on the active.
    lags: BTreeMap<usize, ServiceLag>,
}

/// Returns the queue for requests to bring a peer up to date, if there are services.
pub(crate) fn start(
    services: &[RoleService],
    view: watch::Receiver<Arc<View>>,
    status: &watch::Sender<ReplicationStatus>,
) -> Option<mpsc::Sender<SyncRequest>> {
    services.first()?;
    let (sender, requests) = mpsc::channel(sync::QUEUE_CAPACITY);
    let service = |service: &RoleService| Service {
        name: service.name.clone(),
        progress: ProgressReporter::add(status, &service.name),
        failing_since: None,
        lags: BTreeMap::new(),
    };
    // Above the serials of an earlier sidecar.
    let serial = now().0;
    let mut link = Link {
        services: services.iter().map(service).collect(),
        view,
        order: Order {
            serial,
            active: None,
        },
        role_serial: serial,
        states: None,
        requests,
        sync: None,
    };
    tokio::spawn(async move {
        loop {
            if let Ok(stream) = UnixStream::connect(SOCKET).await {
                let _ = link.exchange(stream).await;
            }
            link.states = None;
            // Dropping it says that the peer may lack something.
            link.sync = None;
            while link.requests.try_recv().is_ok() {}
            link.report();
            sleep_coalesced(ORDER_INTERVAL).await;
        }
    });
    Some(sender)
}

impl Link {
    async fn exchange(&mut self, mut stream: UnixStream) -> io::Result<()> {
        let (reader, mut writer) = stream.split();
        let mut lines = BufReader::new(reader).lines();
        loop {
            let view = self.view.latest_and_update();
            let active = view.active.map(|seat| view.nodes[seat].name.clone());
            if active != self.order.active {
                self.order = Order {
                    serial: self.order.serial + 1,
                    active,
                };
                self.role_serial = self.order.serial;
            }
            let written = tokio::time::timeout(FAILURE_DELAY, write_line(&mut writer, &self.order));
            written.await??;
            self.report();
            tokio::select! {
                line = lines.next_line() => self.states = Some(serde_json::from_str(&line?.unwrap_or_default())?),
                Ok(()) = self.view.changed() => {}
                Some(request) = self.requests.recv() => {
                    self.order.serial += 1;
                    self.sync = Some((request, None));
                }
                () = sleep_coalesced(ORDER_INTERVAL) => {}
            }
        }
    }

    fn report(&mut self) {
        let view = self.view.latest();
        let (mut positions, mut problem, mut warnings) = (BTreeMap::new(), None, Vec::new());
        let (mut lagging, mut do_follow) = (Vec::new(), view.active != Some(view.own));
        for service in &mut self.services {
            let state = self.states.as_ref().and_then(|all| all.get(&service.name));
            let position = state.and_then(|it| it.check.as_ref()?.position);
            positions.extend(position.map(|it| (service.name.clone(), it)));
            let failure = match (&self.states, state) {
                (None, _) => Some(
                    "its commands are not run: systemctl enable --now pbx-ha-services, and see its journal",
                ),
                (_, None) => {
                    Some("pbx-ha-services does not know it yet: systemctl restart pbx-ha-services")
                }
                (_, Some(state)) => state.failure.as_deref(),
            };
            let is_of_role = state.is_none_or(|it| it.serial >= self.role_serial);
            do_follow |= !(is_of_role && state.is_some_and(|it| it.is_met));
            let of_service = service.report(
                &view,
                state.filter(|_| is_of_role),
                failure.filter(|_| is_of_role),
            );
            service.report_findings(&view, state, position);
            let seats = service.lagging_seats(&view, position).into_iter();
            lagging.extend(seats.map(|seat| (seat, service.name.clone())));
            problem = problem.or(of_service);
            warnings.extend(state.into_iter().flat_map(|it| service.warnings(&view, it)));
        }
        self.answer_sync(&view, &positions);
        let status = &self.services[0].progress;
        status.set(|it| &mut it.service_positions, positions);
        status.set(|it| &mut it.lagging_services, lagging);
        status.set(|it| &mut it.do_services_follow, do_follow);
        status.set(|it| &mut it.service_problem, problem);
        status.set(|it| &mut it.service_warnings, warnings);
    }

    fn answer_sync(&mut self, view: &View, own: &BTreeMap<String, u64>) {
        let Some((request, wanted)) = &mut self.sync else {
            return;
        };
        let is_fresh = |all: &States| all.values().all(|it| it.serial >= self.order.serial);
        if wanted.is_none() && self.states.as_ref().is_some_and(is_fresh) {
            *wanted = Some(own.clone());
        }
        let has_all = |wanted: &BTreeMap<String, u64>| {
            let mut peers = view
                .nodes
                .iter()
                .enumerate()
                .filter(|(seat, _)| *seat != view.own);
            peers.all(|(seat, node)| {
                let theirs = node.report.as_ref().map(|it| &it.service_positions);
                let is_asked = request.to.map_or(
                    node.is_up && theirs.is_some_and(|it| !it.is_empty()),
                    |to| to == seat,
                );
                !is_asked
                    || wanted
                        .iter()
                        .all(|(name, own)| theirs.and_then(|it| it.get(name)) >= Some(own))
            })
        };
        if (view.active != Some(view.own) || wanted.as_ref().is_some_and(has_all))
            && let Some((request, _)) = self.sync.take()
        {
            let _ = request.done.send(());
        }
    }
}

impl Service {
    /// Reports the copy's progress, and returns the problem of a lasting failure.
    fn report(
        &mut self,
        view: &View,
        state: Option<&State>,
        failure: Option<&str>,
    ) -> Option<Problem> {
        let check = state.and_then(|it| it.check.as_ref().filter(|_| it.is_met));
        self.failing_since = failure.map(|_| self.failing_since.unwrap_or(now()));
        let failure = failure.filter(|_| {
            self.failing_since
                .is_some_and(|it| now().since(it) >= FAILURE_DELAY)
        });
        match (failure, check.map(|it| (it.level, &it.message))) {
            _ if view.active.is_none() => self.progress.report(Progress::Disconnected),
            (Some(why), _) => self.progress.report_outdated(Progress::Failed(why.into())),
            _ if state.is_some_and(|it| it.is_copying) => {
                self.progress.report_outdated(Progress::Receiving);
            }
            (_, Some((None | Some(CopyLevel::Current), _))) => {
                self.progress.report(Progress::Complete);
            }
            (_, Some((Some(CopyLevel::Behind), why))) => {
                let why = why
                    .as_deref()
                    .unwrap_or("see journalctl -u pbx-ha-services");
                self.progress.report_outdated(Progress::Failed(why.into()));
            }
            _ => self.progress.report(Progress::Receiving),
        }
        let (name, node) = (&self.name, &view.own().name);
        failure.map(|why| Problem {
            reason: Reason::ServiceFailed,
            message: if view.active == Some(view.own) {
                format!("{name} does not lead on {node}: {why}; mend that, or move the role with pbxctl switchover")
            } else {
                format!("{name} does not follow on {node}: {why}")
            },
        })
    }

    /// None lags behind a service that is down or empty, or has no data.
    fn lagging_seats(&mut self, view: &View, own: Option<u64>) -> Vec<usize> {
        let Some(own) = own.filter(|it| *it > 0 && view.active == Some(view.own)) else {
            self.lags.clear();
            return Vec::new();
        };
        let is_lagging = |seat: &usize| {
            view.nodes[*seat].report.as_ref().is_some_and(|report| {
                let theirs = report.service_positions.get(&self.name).copied();
                self.lags
                    .entry(*seat)
                    .or_default()
                    .is_lagging(now(), own, theirs)
            })
        };
        let peers = (0..view.nodes.len()).filter(|seat| *seat != view.own);
        peers.filter(is_lagging).collect()
    }

    fn warnings(&self, view: &View, state: &State) -> Vec<Problem> {
        let of_check = state.check.iter().flat_map(|it| &it.warnings);
        let problem = |text| Problem {
            reason: Reason::ServiceWarning,
            message: format!("{} on {}: {text}", self.name, view.own().name),
        };
        state.warning.iter().chain(of_check).map(problem).collect()
    }

    /// Positions are compared only while no node is active: until then they change, and each node reads its own at another moment.
    fn report_findings(&self, view: &View, state: Option<&State>, own: Option<u64>) {
        let check = state.and_then(|it| it.check.as_ref());
        let is_ahead = |seat: &usize| {
            let node = &view.nodes[*seat];
            let theirs = node
                .report
                .as_ref()
                .and_then(|it| it.service_positions.get(&self.name));
            view.active.is_none()
                && *seat != view.own
                && node.is_up
                && theirs.is_some_and(|it| *it > own.unwrap_or(0))
        };
        let kept = check.and_then(|it| it.set_aside.clone());
        self.progress.report_findings(Findings {
            is_loaded: check.is_some(),
            has_versions: own > Some(0),
            ahead: (0..view.nodes.len()).filter(is_ahead).collect(),
            problems: kept
                .map(|it| (DataProblem::KeptAside, it))
                .into_iter()
                .collect(),
            ..Findings::default()
        });
    }
}
