//! This node's role and epoch, as the replication loops need them, and how long those loops leave the processor to a promotion. Pure.

use std::time::Duration;

use crate::watch::Latest as _;
use tokio::sync::watch;
use tokio::time::sleep;

/// Streams that the active opens begin this long after its promotion. Their handshakes and lists would take the processor from the move of the traffic and the first
/// calls: 8 ms on two processors.
pub const REPLICATION_DELAY: Duration = Duration::from_millis(250);

/// The part of the core's state that the libraries follow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct RoleState {
    /// The core runs. If it has found its Asterisk serving, this node is active from then on.
    pub has_started: bool,
    /// This node is the active, or has been until its Asterisk was suspended.
    pub is_active: bool,
    /// Its Asterisk is suspended: what the role has built up stays, but nothing may be sent to phones.
    pub is_suspended: bool,
    /// Some node is active.
    pub has_active: bool,
    /// The highest epoch known.
    pub epoch: u64,
    /// How many nodes there are now, in a cluster that can grow and shrink.
    pub node_count: Option<usize>,
}

/// Waits until this node is active, and its promotion is `delay` old. False once the sidecar ends.
pub async fn wait_until_active(is_active: &mut watch::Receiver<bool>, delay: Duration) -> bool {
    while let Ok(has_changed) = is_active.has_changed() {
        if !has_changed && is_active.latest() {
            return true;
        }
        if is_active.wait_for(|is_active| *is_active).await.is_ok() {
            sleep(delay).await;
        }
    }
    false
}
