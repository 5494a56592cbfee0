//! This node's end of the streams between sidecars: where the peers are, the listening sockets, and the streams that belong to no library
//! ([`reports`], [`configuration`], [`memory`]).

pub mod configuration;
pub mod memory;
pub mod reports;

use std::sync::Arc;

use pbx_asterisk::upkeep;
use pbx_crds::error_chain::chain;
use pbx_crds::report::Report;
use pbx_peer::stream::{Dialer, Listeners, PeerAddresses, Routes, Service, StreamKey};
use pbx_support::metrics::count_reason;
use pbx_support::watch::LatestAndUpdate as _;
use tokio::sync::{mpsc, oneshot, watch};

use crate::config::ValidatedConfig;
use crate::daemon::{CoreView, ToCore};
use crate::metrics::Metrics;
use crate::shared_settings::exchange;
use crate::tcp_listener;

/// Capacity of the queue of the peers' reports.
const REPORT_QUEUE: usize = 16;

/// Both directions of the streams, until [`PeerStreams::listen`] begins to accept them.
pub struct PeerStreams {
    /// Opens streams to peers.
    pub dialer: Dialer,
    /// Each service takes its incoming streams from here.
    pub routes: Routes,
    config: Arc<ValidatedConfig>,
    keys: watch::Receiver<Vec<StreamKey>>,
}

impl PeerStreams {
    /// Dials each peer at the addresses that its heartbeats come from.
    pub fn new(
        config: Arc<ValidatedConfig>,
        keys: watch::Receiver<Vec<StreamKey>>,
        mut core: watch::Receiver<CoreView>,
    ) -> Self {
        let (addresses, addresses_rx) = watch::channel(peer_addresses(&core.latest_and_update()));
        tokio::spawn(async move {
            while core.changed().await.is_ok() {
                addresses.send_replace(peer_addresses(&core.latest_and_update()));
            }
        });
        Self {
            dialer: Dialer::new(keys.clone(), config.settings.seat.0, addresses_rx),
            routes: Routes::default(),
            config,
            keys,
        }
    }

    /// Sends this node's report to every peer, and returns the queue of theirs. The core gets their timings, and the controller their `states`.
    pub fn exchange_reports(
        &mut self,
        own: &watch::Receiver<Arc<Report>>,
        to_core: mpsc::Sender<ToCore>,
        states: watch::Sender<reports::PeerStates>,
    ) -> mpsc::Receiver<reports::SeatReport> {
        for seat in self.config.possible_peer_seats() {
            tokio::spawn(reports::send_reports(
                self.dialer.clone(),
                seat,
                own.clone(),
            ));
        }
        let (sender, received) = mpsc::channel(REPORT_QUEUE);
        tokio::spawn(reports::receive_reports(
            self.routes.subscribe(Service::Report),
            sender,
            to_core,
            states,
        ));
        received
    }

    /// Serves this node's configuration to peers, and fetches theirs on request.
    pub fn exchange_configurations(&mut self, exchange: configuration::ConfigChannels) {
        let incoming = self.routes.subscribe(Service::Configuration);
        tokio::spawn(configuration::serve(incoming, exchange.in_use));
        let own = self.config.settings.seat.0.into();
        tokio::spawn(configuration::fetch(
            self.dialer.clone(),
            own,
            exchange.fetch_requests,
        ));
    }

    /// Starts the upkeep of this node's Asterisk, and connects it to that of the peers.
    pub fn exchange_memory(
        &mut self,
        inputs: watch::Receiver<upkeep::Inputs>,
        carry_requests: mpsc::Receiver<oneshot::Sender<()>>,
        view: watch::Receiver<Arc<pbx_api::View>>,
    ) {
        let (sender, requests) = mpsc::channel(1);
        tokio::spawn(upkeep::run(inputs, requests));
        tokio::spawn(memory::receive(
            self.routes.subscribe(Service::Memory),
            sender.clone(),
        ));
        tokio::spawn(memory::send(
            carry_requests,
            sender,
            view,
            self.dialer.clone(),
        ));
    }

    /// On a server, shares the edits of its settings with the others.
    pub fn exchange_settings(
        &mut self,
        outputs: exchange::Outputs,
        view: watch::Receiver<Arc<pbx_api::View>>,
    ) {
        if let Some(shared) = self.config.shared_settings.clone() {
            let incoming = self.routes.subscribe(Service::Settings);
            exchange::start(shared, outputs, view, (self.dialer.clone(), incoming));
        }
    }

    /// Accepts streams on every link, for the services that have taken their route.
    pub fn listen(self, metrics: &Metrics) {
        let refused = metrics.peer_streams_refused.clone();
        let own = self.config.settings.seat.0;
        let listeners = Listeners::new(self.keys, own, self.routes, move |reason| {
            count_reason(&refused, reason);
        });
        for link in &self.config.links {
            let listeners = listeners.clone();
            let serve = |listener| async move { listeners.serve(listener).await };
            if let Err(error) =
                tcp_listener::serve_when_free(link.listen, link.name.is_some(), serve)
            {
                tracing::error!(
                    address = %link.listen,
                    error = %chain(&error),
                    "cannot accept streams from peers: free this TCP port; until then nothing is replicated to this node"
                );
            }
        }
    }
}

/// Addresses of each seat: those on links that carry heartbeats first.
fn peer_addresses(core: &CoreView) -> PeerAddresses {
    let seats = core.addresses.iter().zip(&core.links);
    seats
        .map(|(addresses, links)| {
            let known = addresses.iter().zip(links);
            let mut known: Vec<_> = known
                .filter_map(|(address, link)| Some((!link.is_up, (*address)?)))
                .collect();
            known.sort_by_key(|(is_down, _)| *is_down);
            known.into_iter().map(|(_, address)| address).collect()
        })
        .collect()
}
