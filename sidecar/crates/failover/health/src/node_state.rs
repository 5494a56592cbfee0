//! The sensors' view of this node.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use pbx_asterisk::AsteriskProcess;
use pbx_asterisk_config::Databases;

/// The node state that the sensors depend on.
#[derive(Clone, Debug, Default)]
pub struct SensorContext {
    /// This node serves.
    pub is_active: bool,
    /// The current run of Asterisk, once it is fully booted.
    pub asterisk: Option<AsteriskProcess>,
    /// Those of the files that it has loaded last.
    pub databases: Arc<Databases>,
    /// This node's own database is read-only, as that of a standby is, and that of a new active for a moment.
    pub is_database_read_only: bool,
    /// Heartbeats have been late within the last minutes, so a late answer may come from a slow machine.
    pub is_machine_slow: bool,
    /// Addresses that only the active can be reached at.
    pub vips: Arc<[IpAddr]>,
    /// Where the sidecar finds the root folder that Asterisk sees; `None` on a node that only votes.
    pub file_system: Option<Arc<Path>>,
    /// The sidecar's own folder in memory.
    pub record_dir: Option<Arc<Path>>,
}
