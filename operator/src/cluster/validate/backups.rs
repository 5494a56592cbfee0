//! Checks `spec.backups` against the rest of the spec. The sidecars read it from the resource, so the pods only need its Secret and its claim.

use pbx_crds::cluster::PbxClusterSpec;
use pbx_crds::names;

/// What the sidecar's container mounts for backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupMounts {
    pub secret: Option<String>,
    pub claim: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum BackupsError {
    #[error(
        "secretName is {0}, which spec.asterisk.config turns into Asterisk's files: give the store's credentials a Secret of their own"
    )]
    SecretOfAsterisk(String),
    #[error(
        "claimName is {0}, the volume of a node: name a ReadWriteMany claim that holds only the archives"
    )]
    ClaimOfNode(String),
}

pub fn mounts(name: &str, spec: &PbxClusterSpec) -> Result<BackupMounts, BackupsError> {
    let Some(backups) = &spec.backups else {
        return Ok(BackupMounts::default());
    };
    let config = &spec.asterisk.config;
    let whole = config
        .sources
        .iter()
        .filter(|source| source.items.is_empty());
    let mut of_asterisk = config
        .secrets
        .iter()
        .chain(whole.flat_map(|source| &source.secret));
    if let Some(secret) = of_asterisk.find(|secret| backups.secret_name.as_ref() == Some(secret)) {
        return Err(BackupsError::SecretOfAsterisk(secret.clone()));
    }
    let mut of_nodes = (0..names::MAX_NODES).map(|seat| names::claim(name, seat));
    if let Some(claim) = of_nodes.find(|claim| backups.claim_name.as_ref() == Some(claim)) {
        return Err(BackupsError::ClaimOfNode(claim));
    }
    Ok(BackupMounts {
        secret: backups.secret_name.clone(),
        claim: backups.claim_name.clone(),
    })
}
