//! Has a new active's `chan_sip` make its peers, with their registrations from AstDB, and register its trunks (`config/chan_sip.rs`).

use std::time::{Duration, SystemTime};

use futures::future::join_all;
use tokio::time::sleep;

use super::ami_client::{Ami, AmiError};
use super::{AMI_TIMEOUT, BuiltConfig};

pub const MODULE: &str = "chan_sip.so";
/// It reloads in a thread of its own, and tells nobody when that has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_POLLS: usize = 15;
/// A cold standby gets AstDB's keys after its boot, and any new active may merge some from another node.
const LATE_KEYS_TIME: Duration = Duration::from_secs(5);

impl BuiltConfig {
    pub(super) async fn enable_chan_sip(&self) {
        if !self.snapshot.trunks.has_chan_sip {
            return;
        }
        for pause in [Duration::ZERO, LATE_KEYS_TIME] {
            sleep(pause).await;
            match self.reload_chan_sip().await {
                Ok(peers) => tracing::info!(peers, "chan_sip has its peers"),
                Err(error) if error.is_unknown_command() => return,
                Err(error) => {
                    tracing::error!(%error, "chan_sip may lack its peers and trunks: run `sip reload`");
                }
            }
        }
    }

    /// Returns how many peers have an address.
    async fn reload_chan_sip(&self) -> Result<usize, AmiError> {
        // It passes over a file whose time is the same.
        let file = pbx_support::fs::open(self.snapshot.config_dir.join("sip.conf"));
        let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
        let ami = self.connect_without_events(AMI_TIMEOUT).await?;
        ami.command("sip reload").await?;
        let reachable = peers_with_address(&ami).await?;
        // Taking an address from AstDB changes no device state, and queues pass over a member that was unknown. The answer to an OPTIONS changes it.
        let qualify = async |name: &String| ami.action("SIPqualifypeer", &[("Peer", name)]).await;
        join_all(reachable.iter().map(qualify)).await;
        Ok(reachable.len())
    }
}

/// Once their number has stopped growing.
async fn peers_with_address(ami: &Ami) -> Result<Vec<String>, AmiError> {
    let mut peers = Vec::new();
    for _ in 0..MAX_POLLS {
        sleep(POLL_INTERVAL).await;
        let before = std::mem::replace(&mut peers, ami.action("SIPpeers", &[]).await?.entries);
        if !peers.is_empty() && peers.len() == before.len() {
            break;
        }
    }
    let with_address = peers
        .iter()
        .filter(|it| it.get("IPport").is_some_and(|port| port != "0"));
    Ok(with_address
        .filter_map(|it| it.get("ObjectName"))
        .map(str::to_owned)
        .collect())
}
