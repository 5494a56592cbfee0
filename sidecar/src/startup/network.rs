//! The thread `network`: streams between the nodes, replication, and the clients' listeners. Neither the core nor the controller waits for it (I5).

use anyhow::Context;
use pbx_asterisk::Life;
use pbx_call_state::tracker::Loss;
use pbx_calls::Parting;
use pbx_peer::stream::{ChannelKey, Service};
use pbx_replication::status::Copies;
use pbx_support::role::Office;
use tokio::sync::{mpsc, watch};

use crate::config::Checked;
use crate::listeners;
use crate::peer_streams::{PeerStreams, configuration};

/// The ends of the queues that this thread holds.
pub struct Inputs {
    pub listeners: listeners::Inputs,
    pub role: watch::Receiver<Office>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<Life>>,
    /// The keys of the streams between the nodes, the newest first.
    pub keys: watch::Receiver<Vec<ChannelKey>>,
    pub configurations: configuration::Exchange,
    /// How current this node's replicated data is.
    pub copies: watch::Sender<Copies>,
    /// Calls that ended with the previous active.
    pub losses: watch::Sender<Option<Loss>>,
    /// Notices of planned moves, for the calls.
    pub partings: mpsc::Receiver<Parting>,
}

/// Starts the thread. A panic ends the process, and the guard starts it again within 50 ms.
pub fn spawn(inputs: Inputs) -> anyhow::Result<()> {
    listeners::descriptors::raise();
    let runtime = super::runtime()?;
    let network = move || {
        pbx_guard::schedule::take_short_turns();
        runtime.block_on(run(inputs));
    };
    std::thread::Builder::new()
        .name("network".into())
        .spawn(network)
        .context("cannot start the network thread")?;
    Ok(())
}

async fn run(mut inputs: Inputs) {
    // A restarted sidecar reports nothing before its core knows whether it still serves.
    if inputs.listeners.report.changed().await.is_err() {
        return;
    }
    let listeners::Inputs {
        checked,
        core,
        metrics,
        report,
        ..
    } = &inputs.listeners;
    let mut streams = PeerStreams::new(checked.clone(), inputs.keys, core.clone());
    let replication = pbx_replication::Inputs {
        settings: replication_settings(checked),
        role: inputs.role.clone(),
        asterisk: inputs.asterisk.clone(),
        configuration: inputs.configurations.in_use.clone(),
        status: inputs.copies,
        metrics: metrics.replication.clone(),
    };
    let backups = pbx_replication::start(replication, &streams.channel, &mut streams.routes);
    let vips = checked.plan.iter().flat_map(|plan| &plan.addresses);
    pbx_calls::start(pbx_calls::Inputs {
        role: inputs.role,
        asterisk: inputs.asterisk,
        channel: streams.channel.clone(),
        incoming: streams.routes.take(Service::Calls),
        own_seat: checked.settings.seat.0.into(),
        record_dir: checked.file.record_dir.clone(),
        seats: checked.peer_seats(),
        floating: vips.map(|vip| vip.ip).collect(),
        pod: checked
            .endpoint
            .as_ref()
            .and_then(|own| own.address.parse().ok()),
        recovers: checked.file.calls.recover,
        metrics: metrics.calls.clone(),
        losses: inputs.losses,
        partings: inputs.partings,
    });
    streams.exchange_configurations(inputs.configurations);
    let peer_reports = streams.exchange_reports(report);
    listeners::start(&inputs.listeners, peer_reports, backups, &mut streams);
    streams.listen(metrics);
    // The tasks live as long as the runtime, and it as long as this.
    std::future::pending::<()>().await;
}

fn replication_settings(checked: &Checked) -> pbx_replication::Settings {
    pbx_replication::Settings {
        cluster: checked.file.cluster.clone(),
        node: checked.node.clone(),
        seat: checked.settings.seat.0.into(),
        peer_seats: checked.peer_seats(),
        is_vote_only: checked.file.vote_only,
        asterisk: checked.file.asterisk.clone(),
    }
}
