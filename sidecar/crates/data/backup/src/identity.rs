//! The keys by which a cluster knows its own archives.
//!
//! They are in AstDB, so they are replicated with the data and lost with it. No archive has them, so a cluster that is made from one draws another
//! identity.

use pbx_replication::for_backups::AstDbReplica;
use pbx_support::watch::Latest as _;

use super::Backups;
use super::save::BackupError;

/// Not the family `pbx-ha`, which is not replicated. So every release carries these keys.
const FAMILY: &str = "/pbx-ha-cluster/";
/// A random number.
pub const KEY: &str = "/pbx-ha-cluster/identity";
/// Two tokens with a blank between them: see [`Lineage::tokens`].
pub(super) const LAST_BACKUP: &str = "/pbx-ha-cluster/last-backup";
/// The name of the archive that the cluster has started from.
pub(super) const STARTED_FROM: &str = "/pbx-ha-cluster/started-from";
/// The name of the archive that the cluster has started from, while its large folders are not restored yet.
pub(super) const RESTORING: &str = "/pbx-ha-cluster/restoring";
/// What the restore of those folders has left out, until that is acknowledged.
pub(super) const UNRESTORED: &str = "/pbx-ha-cluster/unrestored";
const ALL: [&str; 5] = [KEY, LAST_BACKUP, STARTED_FROM, RESTORING, UNRESTORED];

/// What a cluster remembers of its backups.
#[derive(Clone, Debug)]
pub struct Lineage {
    /// The random number of its identity.
    pub number: Box<str>,
    /// The last token that the store had when the cluster's last backup began, and that backup's own. Empty before the first, which counts as
    /// listed once it is stored.
    pub tokens: [String; 2],
    /// It has started from a backup.
    pub is_restored: bool,
    /// The archive whose large folders it has still to restore.
    pub restoring: Option<Box<str>>,
    /// What that restore has left out.
    pub unrestored: Option<Box<str>>,
}

pub(super) fn is_own_key(key: &str) -> bool {
    key.starts_with(FAMILY)
}

pub(super) fn own_keys(replica: &AstDbReplica) -> usize {
    ALL.iter().filter(|it| replica.value(it).is_some()).count()
}

impl Backups {
    /// The number, if the cluster has one and this node knows it.
    pub async fn identity(&self) -> Option<Box<str>> {
        self.astdb.run(|replica| replica.value(KEY)).await.flatten()
    }

    /// The active draws a number if there is none, or if it `needs_another`.
    pub async fn lineage(&self, needs_another: bool) -> Result<Lineage, BackupError> {
        self.on_active(move |replica| {
            if needs_another || replica.value(KEY).is_none() {
                replica.restore(KEY, &format!("{:016x}", pbx_replication::random()), true);
            }
            let tokens = replica.value(LAST_BACKUP).unwrap_or_default();
            let tokens = tokens.split_once(' ').unwrap_or_default();
            Some(Lineage {
                number: replica.value(KEY)?,
                tokens: <[&str; 2]>::from(tokens).map(String::from),
                is_restored: replica.value(STARTED_FROM).is_some(),
                restoring: replica.value(RESTORING),
                unrestored: replica.value(UNRESTORED),
            })
        })
        .await
    }

    /// Notes the backup that is about to begin, after the one with the token `last`. Returns the new [`Lineage::tokens`].
    pub async fn note_backup(&self, last: &str) -> Result<[String; 2], BackupError> {
        let tokens = [
            last.to_owned(),
            format!("{:016x}", pbx_replication::random()),
        ];
        self.on_active(move |replica| {
            replica.restore(LAST_BACKUP, &tokens.join(" "), true);
            replica.value(LAST_BACKUP).map(|_| tokens)
        })
        .await
    }

    /// The large folders are restored but for what `unrestored` says, or are no longer wanted.
    pub async fn end_restoring(&self, unrestored: Option<String>) -> Result<(), BackupError> {
        self.on_active(move |replica| {
            if let Some(text) = &unrestored {
                replica.restore(UNRESTORED, &text.replace(char::is_control, " "), true);
            }
            let is_kept =
                |key: &str| key != RESTORING && (key != UNRESTORED || unrestored.is_some());
            Some(replica.delete_except(is_kept))
        })
        .await
        .map(drop)
    }

    /// `job` has no result if a key could not be stored.
    async fn on_active<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut AstDbReplica) -> Option<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let role = self.role.clone();
        let done = self.astdb.run(move |replica| {
            if !role.latest().is_active || !replica.is_complete() {
                return Err(BackupError::AstDbNotLoaded);
            }
            job(replica).ok_or(BackupError::AstDbFull)
        });
        done.await.ok_or(BackupError::ShuttingDown)?
    }
}
