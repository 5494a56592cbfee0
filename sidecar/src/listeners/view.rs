//! The view that all interfaces show, built from the core's view, this node's report and the peers' reports.

use std::net::SocketAddr;
use std::sync::Arc;

use jiff::Timestamp;
use pbx_api::{NodeView, View};
use pbx_core::{MAX_NODES, Seat};
use pbx_crds::report::Report;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::{mpsc, watch};

use crate::config::ValidatedConfig;
use crate::daemon::CoreView;
use crate::peer_streams::reports::SeatReport;

/// The view, and the task that keeps it up to date until a sender is gone.
pub fn follow(
    config: Arc<ValidatedConfig>,
    report: watch::Receiver<Arc<Report>>,
    core: watch::Receiver<CoreView>,
    peer_reports: mpsc::Receiver<SeatReport>,
) -> (watch::Receiver<Arc<View>>, impl Future<Output = ()>) {
    let sources = Sources {
        config,
        started_at: Timestamp::now(),
        reports: Default::default(),
    };
    let first = sources.view(&report.latest(), &core.latest());
    let (view, view_rx) = watch::channel(Arc::new(first));
    let task = update_view(sources, report, core, peer_reports, view);
    (view_rx, task)
}

async fn update_view(
    mut sources: Sources,
    mut report: watch::Receiver<Arc<Report>>,
    mut core: watch::Receiver<CoreView>,
    mut peer_reports: mpsc::Receiver<SeatReport>,
    view: watch::Sender<Arc<View>>,
) {
    loop {
        let is_open = tokio::select! {
            changed = report.changed() => changed.is_ok(),
            changed = core.changed() => changed.is_ok(),
            peer_reports = peer_reports.recv() => peer_reports.is_some_and(|peer_reports| sources.on_peer_report(peer_reports)),
        };
        if !is_open {
            return;
        }
        let known = core.latest_and_update();
        let new = sources.view(&report.latest_and_update(), &known);
        publish(&view, new);
    }
}

fn publish(view: &watch::Sender<Arc<View>>, new: View) {
    view.send_if_modified(|before| {
        let is_new = **before != new;
        if is_new {
            *before = Arc::new(new);
        }
        is_new
    });
}

struct Sources {
    config: Arc<ValidatedConfig>,
    started_at: Timestamp,
    reports: [Option<Arc<Report>>; MAX_NODES],
}

impl Sources {
    /// Stores a report only if its node name matches the sender's seat.
    fn on_peer_report(&mut self, (seat, report): SeatReport) -> bool {
        if self.config.names.get(seat) == Some(&report.node) {
            self.reports[seat] = Some(report);
        }
        true
    }

    fn view(&self, report: &Arc<Report>, core: &CoreView) -> View {
        let own = usize::from(self.config.settings.seat.0);
        let timing = &core.timing;
        let entries = &report.ledger.entries;
        let first_change = entries.values().map(|entry| entry.time.0).min();
        View {
            cluster: self.config.file.cluster.clone(),
            cluster_started_at: first_change.map_or(self.started_at, |at| at.min(self.started_at)),
            started_at: self.started_at,
            own,
            nodes: (0..self.node_count(core))
                .map(|seat| self.node(seat, own, report, core))
                .collect(),
            active: core.active.map(|seat| usize::from(seat.0)),
            epoch: core.epoch.cast_signed(),
            keepalive: timing.keepalive,
            warntime: timing.warntime,
            deadtime: timing.deadtime,
            initdead: self.config.file.failover.initdead.get(),
        }
    }

    /// A pod's file names the nodes of its start; the seat map has those of now. Clients index the list by this node and the active, which a
    /// seat map that has just changed may lack.
    fn node_count(&self, core: &CoreView) -> usize {
        let settings = &self.config.settings;
        let seats = core.seats.map_or(settings.nodes, |seats| seats.count);
        let highest = core.active.map_or(0, |seat| seat.0).max(settings.seat.0);
        usize::from(seats.max(highest + 1))
    }

    fn node(&self, seat: usize, own: usize, report: &Arc<Report>, core: &CoreView) -> NodeView {
        let is_own = seat == own;
        let peer = self.config.file.nodes.get(seat);
        let observed: Option<SocketAddr> = core.addresses[seat].iter().flatten().next().copied();
        let configured_address = peer.and_then(|peer| {
            let first_link = peer.addresses.first();
            peer.address.or(first_link.map(|link| link.address))
        });
        let endpoint = self.config.endpoint.as_ref().filter(|_| is_own);
        let pod_ip = endpoint.and_then(|endpoint| endpoint.address.parse().ok());
        NodeView {
            name: self.config.name_of(Seat(seat as u8)),
            address: pod_ip.or(observed.or(configured_address).map(|address| address.ip())),
            is_up: is_own || core.is_peer_up[seat],
            is_known: is_own || core.is_peer_known[seat],
            report: if is_own {
                Some(report.clone())
            } else {
                self.reports[seat].clone()
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use pbx_core::Seats;

    use super::*;
    use crate::config::Environment;
    use crate::config::accepted::Source;
    use crate::controller::initial_report;
    use crate::daemon::view_before_start;
    use crate::state_store::history::History;
    use crate::state_store::record::RecordStore;

    #[test]
    fn nodes_that_scaling_adds_or_removes_are_added_or_removed() {
        let folder = tempfile::tempdir().unwrap();
        let [key, file] = ["key", "sidecar.yaml"].map(|name| folder.path().join(name));
        std::fs::write(&key, [7; 32]).unwrap();
        let text = format!(
            "{{cluster: office, node: office-0, nodes: [{{name: office-0}}, {{name: office-1}}], heartbeat: {{keyFile: {}}}, \
             asterisk: {{userDirs: []}}, kubernetes: {{namespace: default, lease: office-witness}}}}",
            key.display()
        );
        std::fs::write(&file, text).unwrap();
        let environment = Environment {
            pod_uid: Some("00000000-0000-0000-0000-000000000001".into()),
            ..Environment::default()
        };
        let config = Arc::new(Source::of_file(&file).unwrap().load(&environment).unwrap());
        let history = History::open(RecordStore::open(folder.path()).unwrap(), String::new());
        let own = Arc::new(initial_report(&config, &history));
        let mut sources = Sources {
            config,
            started_at: Timestamp::now(),
            reports: Default::default(),
        };
        let added = Arc::new(Report {
            node: "office-2".into(),
            ..Report::clone(&own)
        });
        sources.on_peer_report((2, added.clone()));
        let view_with = |count, active: u8| {
            let core = CoreView {
                seats: Some(Seats {
                    count,
                    occupants: [None; MAX_NODES],
                    requested: [false; MAX_NODES],
                }),
                active: Some(Seat(active)),
                ..view_before_start(pbx_core::Timing::default())
            };
            sources.view(&own, &core).nodes
        };
        let three = view_with(3, 0);
        assert_eq!(
            (&*three[2].name, &three[2].report),
            ("office-2", &Some(added))
        );
        assert_eq!(view_with(2, 0).len(), 2);
        assert_eq!(view_with(2, 2).len(), 3, "the active is always listed");
    }
}
