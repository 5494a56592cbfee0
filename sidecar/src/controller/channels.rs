//! The ends of the queues that the controller holds, by who is at the other end.

use std::sync::Arc;

use pbx_asterisk::AsteriskProcess;
use pbx_asterisk_config::{Manager, Snapshot};
use pbx_call_state::tracker::{CallLoss, CallsBehind};
use pbx_calls::{CountRequest, HandoverNotice, Traffic};
use pbx_crds::calls::CallOutcomes;
use pbx_crds::report::Report;
use pbx_crds::switchover::LiveSettings;
use pbx_replication::SyncRequest;
use pbx_replication::status::ReplicationStatus;
use tokio::sync::{mpsc, watch};

use crate::backups::{BackupSettings, BackupState};
use crate::daemon::{CoreView, FromCore, ToCore};
use crate::host_checks::HostFindings;
use crate::peer_streams::configuration::Fetch;
use crate::peer_streams::reports::PeerStates;
use crate::switchover::ForecastRequest;

pub struct Channels {
    pub to_core: mpsc::Sender<ToCore>,
    pub from_core: mpsc::Receiver<FromCore>,
    pub view: watch::Receiver<CoreView>,
    /// The report, for HTTP.
    pub report: watch::Sender<Arc<Report>>,
    /// Which peers only vote, and which are paused; the network thread writes it.
    pub peer_states: watch::Sender<PeerStates>,
    /// What the checks of this server have found; the network thread writes it.
    pub host: watch::Sender<HostFindings>,
    /// On a server: the settings that change without a new start; the network thread writes them.
    pub live_settings: watch::Receiver<LiveSettings>,
    /// Clients ask what a switchover would do.
    pub forecast_requests: mpsc::Receiver<ForecastRequest>,
    /// Publishes the running Asterisk to the replication tasks.
    pub asterisk: watch::Sender<Option<AsteriskProcess>>,
    /// Tells the doors of the address rules.
    pub http_server: crate::listeners::http_ports::CurrentServer,
    pub calls: CallChannels,
    pub data: DataChannels,
    pub configuration: ConfigurationChannels,
    pub upkeep: UpkeepChannels,
}

/// The queues to the task that keeps a standby's Asterisk current.
pub struct UpkeepChannels {
    pub inputs: watch::Sender<pbx_asterisk::upkeep::Inputs>,
    /// Asks to give the standbys what only the active's memory holds. The sender is dropped when they have it.
    pub carry_requests: mpsc::Sender<tokio::sync::oneshot::Sender<()>>,
}

/// The queues to and from the thread of the calls.
pub struct CallChannels {
    /// Calls lost with the previous active.
    pub losses: watch::Receiver<Option<CallLoss>>,
    /// What lags in the replication of calls.
    pub behind: watch::Receiver<CallsBehind>,
    /// What becomes known of them later, with the epoch of the promotion.
    pub outcomes: watch::Receiver<(u64, CallOutcomes)>,
    /// Announces a planned move; answered once the peers know whether the calls stay or move.
    pub handover_notices: mpsc::Sender<HandoverNotice>,
    /// Whether lost calls wait for the traffic.
    pub traffic: watch::Sender<Traffic>,
    /// The first packet of that traffic has come.
    pub traffic_arrivals: mpsc::Receiver<()>,
    /// Asks for the calls by kind.
    pub count_requests: mpsc::Sender<CountRequest>,
}

/// The queues to and from replication and backups.
pub struct DataChannels {
    /// How current this node's replicated data is; the network thread reports its progress.
    pub replication: watch::Sender<ReplicationStatus>,
    /// Asks replication to bring a peer up to date.
    pub sync_requests: mpsc::Sender<SyncRequest>,
    /// `None` until the resource is read.
    pub backup_settings: watch::Sender<Option<BackupSettings>>,
    /// The network thread writes it.
    pub backups: watch::Sender<BackupState>,
}

/// The queues by which nodes fetch each other's configuration.
pub struct ConfigurationChannels {
    /// Fetches a peer's configuration through the peer streams.
    pub fetches: mpsc::Sender<Fetch>,
    /// The configuration that this node offers to its peers.
    pub in_use: watch::Sender<Option<Arc<Snapshot>>>,
    /// Tells the AMI hub of manager.conf, once its files are past their trial or reload.
    pub manager: watch::Sender<Option<Arc<Manager>>>,
}
