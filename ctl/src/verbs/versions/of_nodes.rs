//! The configurations with which the nodes' Asterisks ran well, by `/v1/configurations`.

use std::io::Read as _;

use anyhow::{Context, Result, ensure};
use flate2::read::GzDecoder;
use jiff::Timestamp;
use serde::Deserialize;

use super::{Content, Files, Name, Version, changes};
use crate::cluster::Cluster;
use crate::sidecar::Sidecar;
use crate::terminal;

const ROUTE: &str = "/v1/configurations";
/// Twice what a configuration may have, for tar's headers.
const MAX_UNPACKED_BYTES: u64 = 32 << 20;

#[derive(Deserialize)]
struct Listed {
    hash: String,
    since: Timestamp,
}

/// The oldest first. A node that was replaced knows less than the others, so all pods are asked.
pub(super) fn list(cluster: &Cluster) -> Result<Vec<Version>> {
    let ask = |node: &str| -> Result<_> {
        let sidecar = cluster.authorized(node)?;
        Ok((sidecar.json::<Vec<Listed>>(ROUTE)?, sidecar))
    };
    let answers = match cluster {
        // No sidecar forwards archives.
        Cluster::Servers(server) => vec![(server.node.clone(), ask(&server.node))],
        Cluster::Kubernetes(_) => cluster.on_each_node(ask),
    };
    let is_any_reached = answers.iter().any(|(_, answer)| answer.is_ok());
    let mut all = Vec::new();
    for (node, answer) in answers {
        match answer {
            Ok((listed, sidecar)) => all.extend(listed.into_iter().map(|it| (it, sidecar.clone()))),
            Err(error) if is_any_reached => {
                terminal::warn(&format!("{node} may keep further versions: {error:#}"));
            }
            Err(error) => return Err(error).context(format!("cannot ask {node}")),
        }
    }
    all.sort_by_key(|(listed, _)| listed.since);
    let (mut versions, mut before) = (Vec::<Version>::new(), None);
    for (Listed { hash, since }, sidecar) in all {
        if versions.iter().any(|it| it.name.text() == hash) {
            continue;
        }
        let files = fetch(&sidecar, &hash)?;
        let changed = before.replace(files.clone()).map(|it| changes(&it, &files));
        versions.push(Version {
            name: Name::Hash(hash),
            node: sidecar.node,
            saved_at: since,
            changed: changed.unwrap_or_default(),
            is_last_good: false,
            content: Content::Fetched(files),
        });
    }
    Ok(versions)
}

/// Marks the version that the active runs. A standby may run a newer one, and after a rollback the active runs an older one.
pub(super) fn mark_last_good(cluster: &Cluster, versions: &mut [Version]) {
    let running = cluster.active().ok().and_then(|it| it.report.config_hash);
    let at = versions
        .iter()
        .position(|it| Some(it.name.text()) == running);
    if let Some(at) = at.or(versions.len().checked_sub(1)) {
        versions[at].is_last_good = true;
    }
}

fn fetch(sidecar: &Sidecar, hash: &str) -> Result<Files> {
    // It becomes the name of a folder.
    let is_hash = hash.bytes().all(|it| it.is_ascii_hexdigit());
    ensure!(is_hash, "{} lists {hash:?}, which is no hash", sidecar.node);
    let packed = sidecar.bytes(&format!("{ROUTE}/{hash}"))?;
    unpack(&packed).with_context(|| format!("cannot read version {hash} of {}", sidecar.node))
}

fn unpack(packed: &[u8]) -> Result<Files> {
    let mut files = Files::new();
    let mut archive = tar::Archive::new(GzDecoder::new(packed).take(MAX_UNPACKED_BYTES));
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = String::from_utf8(entry.path_bytes().into_owned())?;
        let name = path.strip_prefix("configuration/").unwrap_or(&path);
        entry.read_to_end(files.entry(name.to_owned()).or_default())?;
    }
    Ok(files)
}
