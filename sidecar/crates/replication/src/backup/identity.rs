//! The random number by which a cluster knows its own archives.
//!
//! It is a key of AstDB, so it is replicated with the data and lost with it. No archive has it, so a cluster that is made from one draws another.

use super::Backups;
use super::save::BackupError;
use pbx_support::watch::Latest as _;

/// Outside the family `pbx-ha`, which is not replicated. So every release carries it.
pub const KEY: &str = "/pbx-ha-cluster/identity";

impl Backups {
    /// The number, if the cluster has one and this node knows it.
    pub async fn identity(&self) -> Option<Box<str>> {
        self.astdb.run(|replica| replica.value(KEY)).await.flatten()
    }

    /// The number, which the active draws if there is none.
    pub async fn ensure_identity(&self) -> Result<Box<str>, BackupError> {
        let role = self.role.clone();
        let known = self.astdb.run(move |replica| {
            if !role.latest().is_active || !replica.is_complete() {
                return Err(BackupError::AstDbNotLoaded);
            }
            if replica.value(KEY).is_none() {
                replica.restore(KEY, &format!("{:016x}", crate::random()), false);
            }
            replica.value(KEY).ok_or(BackupError::AstDbFull)
        });
        known.await.ok_or(BackupError::ShuttingDown)?
    }
}
