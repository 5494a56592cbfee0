//! What sidecar and runner say to each other: lines of JSON on the runner's socket.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use super::contract::Check;

/// Only those who can read the heartbeat key may connect.
pub const SOCKET: &str = "/run/pbx-ha-services/socket";
/// The sidecar repeats its order this often.
pub const ORDER_INTERVAL: Duration = Duration::from_millis(250);

/// From the sidecar.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Order {
    /// Changes with `active`, and to ask for a check at once.
    pub serial: u64,
    /// The active node's name.
    pub active: Option<String>,
}

/// From the runner, at each change: by service.
pub type States = BTreeMap<String, State>;

/// One service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// Of the last order before the check began.
    pub serial: u64,
    /// None if it failed.
    pub check: Option<Check>,
    /// The service does what the role demands.
    pub is_met: bool,
    /// The running `follow` has told of progress, so its data may be half replaced. `check` is from before that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_copying: bool,
    /// Why the last command has failed.
    pub failure: Option<String>,
    /// Of a `lead` or `follow` of the last hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// Writes one message.
pub async fn write_line(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await
}
