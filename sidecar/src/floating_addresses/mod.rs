//! Remembers which floating addresses the cluster has, and starts the sidecar with a [`selection`] of those in its file.
//!
//! The controller checks the new ones (`controller/traffic/new_addresses.rs`).

pub mod selection;

use std::io;
use std::path::{Path, PathBuf};

use pbx_asterisk_config::can_bind;
use pbx_crds::sidecar_config::VipConfig;
use pbx_support::fs;
use pbx_vip::plan::VipPlan;
use serde::{Deserialize, Serialize};

use self::selection::{Selection, Selector, ip_of};
use crate::config::ValidatedConfig;
use crate::config::accepted::Source;

/// What this sidecar has started with.
#[derive(Clone)]
pub struct Start {
    pub selector: Selector,
    pub selection: Selection,
    /// With all addresses of the file.
    pub wanted_plan: VipPlan,
    pub record: RecordFile,
    /// What the record had.
    pub known: Option<Vec<VipConfig>>,
    source: Source,
}

/// Keeps the addresses of the cluster, the oldest first.
#[derive(Clone)]
pub struct RecordFile {
    pub path: PathBuf,
    cluster: String,
}

#[derive(Serialize, Deserialize)]
struct Record {
    cluster: String,
    addresses: Vec<VipConfig>,
}

/// Gives `config`, which is from `source`, the addresses that this sidecar runs with. The confinement must be in effect.
pub fn select(config: &mut ValidatedConfig, source: &Source) {
    let (Some(wanted_plan), Some(network)) = (config.vip_plan.clone(), &config.file.network) else {
        return;
    };
    // The 1 is the format's number.
    let of_server = std::env::var_os("PBXHA_STATE_DIR");
    let of_server = of_server.map(|folder| Path::new(&folder).join("addresses-1.json"));
    // Asterisk can write the other place, and must not make the sidecar fence an address that is not in the file.
    let is_trusted = of_server.is_some();
    let root = config.file.asterisk.file_system();
    let record = RecordFile {
        path: of_server.unwrap_or_else(|| root.join("var/lib/asterisk/pbx-ha-addresses-1.json")),
        cluster: config.file.cluster.clone(),
    };
    let known = record.read();
    let former = known.iter().flatten().filter_map(ip_of);
    let mut selector = Selector {
        wanted: network.vip.clone(),
        left: former.filter(|ip| is_trusted && can_bind(ip)).collect(),
        binds_transports: config.file.asterisk.managed_dir.is_some(),
        is_in_pod: config.resource_namespace().is_some(),
    };
    let mut selection = selector.select(known.as_deref());
    if let Err(problems) = config.use_addresses(&selection) {
        let why = problems.join("; ");
        tracing::warn!(why, "the former floating addresses do not suit the file");
        (selector.left, selector.binds_transports) = (Vec::new(), false);
        selection = selector.select(known.as_deref());
        config
            .use_addresses(&selection)
            .expect("these are the addresses of the file, which was checked");
    }
    config.addresses = Some(Start {
        selector,
        selection,
        wanted_plan,
        record,
        known,
        source: source.clone(),
    });
}

impl Start {
    /// Whether the next sidecar would run an edit that nobody has asked for yet, or not start at all.
    pub fn is_file_edited(&self) -> bool {
        let next = Source::find(&self.source.path);
        !self.selector.is_in_pod && !next.is_ok_and(|it| it.text == self.source.text)
    }
}

impl RecordFile {
    /// One that cannot be read counts as none.
    fn read(&self) -> Option<Vec<VipConfig>> {
        let record: Record = serde_json::from_slice(&fs::read(&self.path).ok()?).ok()?;
        (record.cluster == self.cluster).then_some(record.addresses)
    }

    pub fn write(&self, addresses: Vec<VipConfig>) -> io::Result<()> {
        let cluster = self.cluster.clone();
        let record = serde_json::to_vec(&Record { cluster, addresses })?;
        fs::replace_private(&self.path, &record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_format_1_is_read_by_its_own_cluster_only() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/samples/0.7.0/addresses-1.json");
        let read = |cluster: &str| {
            let (path, cluster) = (path.clone(), cluster.into());
            RecordFile { path, cluster }.read()
        };
        assert_eq!(read("office").unwrap()[1].address, "192.0.2.60/24");
        assert_eq!(read("shop"), None);
    }
}
