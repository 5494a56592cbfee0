//! Where backups by schedule are kept, and which of them should be there.
//!
//! The store is the record of the backups, so any node that lists it knows what is due and what may go.
//!
//! Reading order: [`name`], [`catalog`], [`series`], [`listing`] and [`schedule`] (pure); [`Store`] with `s3`, `tls` and `folder`; [`encryption`]. All IO here blocks.
//! Not here: the archive's content (the crate's other modules), roles and timers (the sidecar).
//!
//! Invariants:
//! - No retention removes the last full archive.
//! - An archive has its name only when it is whole, and only the cluster's own are removed.
//! - No signed URL is logged, and no credentials come from the environment or a metadata service.

pub mod catalog;
mod credentials;
pub mod encryption;
mod folder;
pub mod listing;
pub mod name;
#[cfg(test)]
mod rule_tests;
mod s3;
#[cfg(test)]
mod sample_tests;
pub mod schedule;
pub mod series;
#[cfg(test)]
mod simulation;
mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pbx_crds::backups::{BackupsSpec, CLAIM_MOUNTS};
use thiserror::Error;

use self::catalog::Catalog;
pub use self::credentials::files_of;
use self::folder::Folder;
use self::listing::Listing;
use self::name::ArchiveName;
use self::s3::S3;
use self::series::Series;

/// The last two stay: a listing may be older than the newest, and the newest may be damaged.
const CATALOGS: usize = 2;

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
    /// The store at this URL has taken the connection, and has not answered in time.
    #[error("{0} does not answer (timeout): check the store, and the way to it from this node")]
    TimedOut(String),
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

impl StoreError {
    /// Whether one file may not be read, as in cold storage, though others may.
    fn is_denied(&self) -> bool {
        match self {
            Self::Refused { status, .. } => *status == 403,
            Self::Folder { error, .. } => error.kind() == io::ErrorKind::PermissionDenied,
            _ => false,
        }
    }
}

/// The numbers of a cluster's catalogs, the oldest first.
fn catalog_numbers(objects: &[Object], cluster: &str, identity: &str) -> Vec<(u64, String)> {
    let numbered = |it: &Object| {
        Some((
            catalog::number_of(cluster, identity, &it.name)?,
            it.name.clone(),
        ))
    };
    let mut numbers: Vec<_> = objects.iter().filter_map(numbered).collect();
    numbers.sort_unstable();
    numbers
}

fn unreachable_remedy(why: &str) -> &'static str {
    if why.contains("UnknownIssuer") || why.contains("CaUsedAsEndEntity") {
        "give its certificate, or that of its authority, as ca.crt in the Secret or as s3.caFile on servers"
    } else {
        "check the store, and the way to it from this node"
    }
}

fn folder_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "make room there for one archive more than the retention keeps, or lower the retention"
        }
        io::ErrorKind::PermissionDenied => {
            "let the sidecar write there: on servers the group pbx-ha, whose number must be the same on all; in a pod the user of Asterisk (101 in the supplied image)"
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

/// A file in a store.
struct Object {
    name: String,
    bytes: u64,
    modified: Option<Timestamp>,
}

/// A file that is being written. Nothing has its name before [`Upload::complete`]; what was written is removed on drop.
trait Upload: Write {
    fn complete(&mut self) -> Result<(), StoreError>;
}

/// What a kind of store does.
trait Backend {
    fn list(&self) -> Result<Vec<Object>, StoreError>;
    fn begin(&self, name: &str) -> Result<Box<dyn Upload + '_>, StoreError>;
    fn read(&self, archive: &StoredArchive) -> Result<Box<dyn Read + '_>, StoreError>;
    fn read_text(&self, name: &str) -> Result<String, StoreError>;
    fn remove(&self, name: &str) -> Result<(), StoreError>;
    /// Removes what the uploads of this identity have left when their node died.
    fn remove_unfinished(&self, identity: &str) -> Result<(), StoreError>;
    /// The size of the largest archive that it would take now.
    fn room(&self) -> u64;
}

/// Counts the bytes that pass.
struct Counted<W>(W, u64);

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.0.write(bytes)?;
        self.1 += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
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

    /// The archives of all clusters, with their catalogs. Other files are not listed.
    pub fn list(&self) -> Result<Listing, StoreError> {
        let objects = self.backend.list()?;
        let mut by_owner = BTreeMap::<_, Vec<_>>::new();
        for object in &objects {
            if let Some(name) = ArchiveName::parse(&object.name) {
                let owner = (name.cluster.clone(), name.identity.clone());
                by_owner.entry(owner).or_default().push(StoredArchive {
                    bytes: object.bytes,
                    completed_at: schedule::whole(object.modified.unwrap_or(name.time)),
                    name,
                });
            }
        }
        let mut listing = Listing::default();
        for ((cluster, identity), archives) in by_owner {
            let catalog = self.read_catalog(&objects, &cluster, &identity)?;
            listing
                .0
                .push(Series::new(&cluster, &identity, archives, catalog));
        }
        Ok(listing)
    }

    /// One that is damaged or may not be read must stop neither the backups nor a restore.
    fn read_catalog(
        &self,
        objects: &[Object],
        cluster: &str,
        identity: &str,
    ) -> Result<Catalog, StoreError> {
        let numbers = catalog_numbers(objects, cluster, identity);
        for (_, file) in numbers.into_iter().rev().take(CATALOGS) {
            let why = match self.backend.read_text(&file) {
                Ok(text) => match serde_json::from_str(&text) {
                    Ok(catalog) => return Ok(catalog),
                    Err(error) => error.to_string(),
                },
                Err(error) if error.is_denied() => error.to_string(),
                Err(error) => return Err(error),
            };
            tracing::warn!(
                file,
                why,
                "a catalog of backups cannot be read: its archives are judged without it"
            );
        }
        Ok(Catalog::default())
    }

    /// Replaces the catalog of that cluster and identity.
    pub fn write_catalog(
        &self,
        cluster: &str,
        identity: &str,
        catalog: &Catalog,
    ) -> Result<(), StoreError> {
        let text = serde_json::to_vec_pretty(catalog).expect("a catalog is JSON");
        let mut numbers = catalog_numbers(&self.backend.list()?, cluster, identity);
        let number = numbers.last().map_or(1, |(last, _)| last.saturating_add(1));
        self.write_small(&catalog::file_name(cluster, identity, number), &text)?;
        numbers.truncate(numbers.len().saturating_sub(CATALOGS - 1));
        self.remove_old(numbers.into_iter().map(|(_, file)| file));
        Ok(())
    }

    /// Removes small files, the oldest first. A store may forbid that for some time, so the rest waits for the next call.
    fn remove_old(&self, mut names: impl Iterator<Item = String>) {
        if let Err(error) = names.try_for_each(|name| self.backend.remove(&name)) {
            tracing::debug!(%error, "an outdated file stays beside the archives");
        }
    }

    fn write_small(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let mut upload = self.backend.begin(name)?;
        upload.write_all(bytes)?;
        upload.complete()
    }

    /// Stores what `fill` writes, encrypted if the name says so, and returns the listing that has it. `catalog` gets the number of bytes.
    /// If anything fails before the archive is completed, there is none.
    pub fn write(
        &self,
        name: &ArchiveName,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
        catalog: impl FnOnce(u64) -> Catalog,
    ) -> Result<Listing, StoreError> {
        // Not every store lets its client list uploads.
        if let Err(error) = self.backend.remove_unfinished(&name.identity) {
            tracing::info!(%error, "the parts of interrupted backups stay in the store");
        }
        let mut upload = Counted(self.backend.begin(&name.to_string())?, 0);
        if name.is_encrypted {
            let mut encrypted =
                encryption::encryptor(&self.recipients)?.wrap_output(&mut upload)?;
            fill(&mut encrypted)?;
            encrypted.finish()?;
        } else {
            fill(&mut upload)?;
        }
        let Counted(mut upload, sent) = upload;
        self.write_catalog(&name.cluster, &name.identity, &catalog(sent))?;
        upload.complete()?;
        let listing = self.list()?;
        let why = match listing.find(&name.to_string()).map(|it| it.stored.bytes) {
            Some(bytes) if bytes == sent => return Ok(listing),
            Some(bytes) => format!("the destination has {bytes} of the archive's {sent} bytes: check its disk and its quota"),
            None => "the destination took the archive, and does not list it: check its rules for listing and expiry".into(),
        };
        Err(StoreError::Settings(why))
    }

    /// An archive as it is stored.
    pub fn read(&self, archive: &StoredArchive) -> Result<Box<dyn Read + '_>, StoreError> {
        self.backend.read(archive)
    }

    /// Removes an archive.
    pub fn remove(&self, name: &ArchiveName) -> Result<(), StoreError> {
        self.backend.remove(&name.to_string())
    }

    /// The size of the largest archive that it would take now.
    pub fn room(&self) -> u64 {
        self.backend.room()
    }

    /// Does what a backup does, with an empty file: lists, reads the catalogs and writes. `node` makes the file's name unique.
    pub fn probe(&self, node: &str) -> Result<(), StoreError> {
        self.list()?;
        let prefix = format!(".{}.probe-", name::cluster_in_names(node));
        self.write_small(&format!("{prefix}{}", Timestamp::now().as_second()), b"")?;
        let names = self.backend.list()?.into_iter().map(|it| it.name);
        let names: BTreeSet<_> = names.filter(|it| it.starts_with(&prefix)).collect();
        self.remove_old(names.into_iter());
        Ok(())
    }
}

/// What is wrong with the store's URL, if anything.
pub fn check_endpoint(s3: &pbx_crds::backups::S3Spec) -> Result<(), StoreError> {
    s3::bucket(s3).map(drop)
}
