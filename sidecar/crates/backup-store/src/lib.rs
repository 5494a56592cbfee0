//! Where backups by schedule are kept, and which of them should be there.
//!
//! The store is the only record of the backups, so any node that lists it knows what is due and what may go.
//!
//! Reading order: [`name`] and [`plan`] (pure), [`Store`] with `s3` and `folder`, [`encryption`]. All IO here blocks.
//! Not here: the archive's content (`pbx-replication`), roles and timers (the sidecar).

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod credentials;
pub mod encryption;
mod folder;
pub mod name;
pub mod plan;
mod s3;
#[cfg(test)]
mod sample_tests;

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pbx_crds::backups::{BackupsSpec, CLAIM_MOUNTS};
use thiserror::Error;

use self::folder::Folder;
use self::name::ArchiveName;
use self::s3::S3;

/// Why a store cannot be used. The text is the same each time, and has no signature or other secret.
#[derive(Debug, Error)]
pub enum StoreError {
    /// A setting, or a file that one names, is wrong.
    #[error("{0}")]
    Settings(String),
    /// No answer came.
    #[error("{endpoint} does not answer ({why}): {}", unreachable_remedy(why))]
    Unreachable {
        /// The store's URL.
        endpoint: String,
        /// What the connection ended with.
        why: String,
    },
    /// The answer is an error.
    #[error(
        "{endpoint} refuses to {action} with {status} {code}: {}",
        remedy(code)
    )]
    Refused {
        /// The store's URL.
        endpoint: String,
        /// What was asked.
        action: &'static str,
        /// Of HTTP.
        status: u16,
        /// S3's word for the error.
        code: String,
    },
    /// An operation in the folder has failed.
    #[error("cannot {action} in {}: {error}; {}", folder.display(), folder_remedy(error))]
    Folder {
        /// The destination.
        folder: PathBuf,
        /// What was tried.
        action: &'static str,
        /// The system's answer.
        error: io::Error,
    },
    /// A transfer has broken off.
    #[error(transparent)]
    Transfer(#[from] io::Error),
}

fn unreachable_remedy(why: &str) -> &'static str {
    if why.contains("UnknownIssuer") {
        "give the certificate of its authority, as ca.crt in the Secret or as s3.caFile on servers"
    } else {
        "check the store, and the way to it from this node"
    }
}

fn folder_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "make room there for one archive more than the retention keeps"
        }
        io::ErrorKind::PermissionDenied => {
            "let the sidecar write there: on servers the group pbx-ha, in a pod the user of Asterisk (101 in the supplied image)"
        }
        _ => "mount that folder, and let the sidecar write there",
    }
}

fn remedy(code: &str) -> &'static str {
    match code {
        "NoSuchBucket" => "make the bucket, or correct backups.s3.bucket",
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" => {
            "correct the credentials"
        }
        "AccessDenied" => {
            "let the credentials list the bucket, and read, write and delete its objects; and check this node's clock"
        }
        "PermanentRedirect" | "AuthorizationQueryParametersError" => {
            "correct endpoint and region in backups.s3"
        }
        _ => "check backups.s3, and see the store's log",
    }
}

/// A whole archive in a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredArchive {
    /// What its name tells.
    pub name: ArchiveName,
    /// Its size.
    pub bytes: u64,
    /// When it was written, by the store's clock.
    pub completed_at: Timestamp,
}

/// An archive that is being written. Nothing has its name before [`Upload::complete`]; what was written is removed on drop.
trait Upload: Write {
    fn complete(&mut self) -> Result<(), StoreError>;
}

/// What a kind of store does.
trait Backend {
    fn list(&self) -> Result<Vec<StoredArchive>, StoreError>;
    fn begin(&self, name: &ArchiveName) -> Result<Box<dyn Upload + '_>, StoreError>;
    fn read(&self, archive: &StoredArchive) -> Result<Box<dyn Read + '_>, StoreError>;
    fn remove(&self, name: &ArchiveName) -> Result<(), StoreError>;
    /// Removes what the uploads of this identity have left when their node died.
    fn remove_unfinished(&self, identity: &str) -> Result<(), StoreError>;
}

/// The destination of the backups.
pub struct Store {
    backend: Box<dyn Backend>,
    recipients: Vec<String>,
}

impl Store {
    /// Reads the credentials, so a changed Secret or file counts from the next use on.
    pub fn open(spec: &BackupsSpec) -> Result<Self, StoreError> {
        let backend: Box<dyn Backend> = match (&spec.s3, &spec.claim_name, &spec.folder) {
            (Some(s3), None, None) => Box::new(S3::new(s3, &credentials::read(spec, s3)?)?),
            (None, Some(claim), None) => {
                let folder = Path::new(CLAIM_MOUNTS).join(claim);
                credentials::check_mounted(&folder, "claim", claim)?;
                Box::new(Folder(folder))
            }
            (None, None, Some(folder)) => Box::new(Folder(folder.clone())),
            _ => return Err(StoreError::Settings("backups: set one destination".into())),
        };
        Ok(Self {
            backend,
            recipients: spec.encrypt_to.clone(),
        })
    }

    /// The archives of all clusters, the oldest first. Other files are not listed.
    pub fn list(&self) -> Result<Vec<StoredArchive>, StoreError> {
        let mut archives = self.backend.list()?;
        archives.sort_by_key(|it| (it.name.time, it.completed_at));
        Ok(archives)
    }

    /// Stores what `fill` writes, encrypted if the name says so. If anything fails, there is no archive.
    pub fn write(
        &self,
        name: &ArchiveName,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), StoreError> {
        // Not every store lets its client list uploads.
        if let Err(error) = self.backend.remove_unfinished(&name.identity) {
            tracing::info!(%error, "the parts of interrupted backups stay in the store");
        }
        let mut upload = self.backend.begin(name)?;
        if name.is_encrypted {
            let mut encrypted =
                encryption::encryptor(&self.recipients)?.wrap_output(&mut upload)?;
            fill(&mut encrypted)?;
            encrypted.finish()?;
        } else {
            fill(&mut upload)?;
        }
        upload.complete()
    }

    /// An archive as it is stored.
    pub fn read(&self, archive: &StoredArchive) -> Result<Box<dyn Read + '_>, StoreError> {
        self.backend.read(archive)
    }

    /// Removes an archive.
    pub fn remove(&self, name: &ArchiveName) -> Result<(), StoreError> {
        self.backend.remove(name)
    }
}

/// What is wrong with the store's URL, if anything.
pub fn check_endpoint(s3: &pbx_crds::backups::S3Spec) -> Result<(), StoreError> {
    s3::bucket(s3).map(drop)
}
