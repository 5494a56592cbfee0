//! `spec.backups` and the same section of a sidecar's file: backups by schedule, and a new cluster's start from one. Also what is reported of them.

use std::path::PathBuf;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::reason::Mark;
use crate::report::Problem;

/// In the sidecar's container, the Secret `secretName` is mounted at the folder of its name in this one.
pub const SECRET_MOUNTS: &str = "/etc/pbx-ha/backups";
/// In the sidecar's container, the claim `claimName` is mounted at the folder of its name in this one.
pub const CLAIM_MOUNTS: &str = "/pbx-ha/backups";
/// Entry of the Secret, and name in a credentials file.
pub const ACCESS_KEY_ENTRY: &str = "AWS_ACCESS_KEY_ID";
/// Entry of the Secret, and name in a credentials file.
pub const SECRET_KEY_ENTRY: &str = "AWS_SECRET_ACCESS_KEY";
/// Optional entry of the Secret, and name in a credentials file.
pub const SESSION_TOKEN_ENTRY: &str = "AWS_SESSION_TOKEN";
/// Optional entry of the Secret: the authorities that the store's certificate is checked against.
pub const CA_ENTRY: &str = "ca.crt";
/// Optional entry of the Secret: the age identity that decrypts the archive of `startFrom`.
pub const IDENTITY_ENTRY: &str = "identity.agekey";

const NEEDS_ENCRYPTION: &str = "an archive holds passwords, and s3 would store it readable: set encryptTo to a public key of age-keygen, or set unencrypted to true";
const NEEDS_RETENTION: &str = "each archive holds all recordings anew: set retention, such as {days: 30}, or set recordings to false";

/// Backups by schedule, to another place. The active node makes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.s3) != has(self.claimName)").message("backups need one destination: set either s3 or claimName"),
    validation = Rule::new("!has(self.s3) || has(self.secretName)").message("s3 needs credentials: set secretName to a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
    // Kubernetes does not apply these to a stored section while it stays as it is.
    validation = Rule::new("!has(self.s3) || has(self.encryptTo) && size(self.encryptTo) > 0 || has(self.unencrypted) && self.unencrypted").message(NEEDS_ENCRYPTION),
    validation = Rule::new("!has(self.schedule) || has(self.recordings) && !self.recordings || has(self.retention) && (has(self.retention.days) || has(self.retention.count))").message(NEEDS_RETENTION)
)]
pub struct BackupsSpec {
    /// When there is a backup, as cron has it, such as `0 2 * * *` (daily at 2) or `@daily`, in timeZone. The first is made at once. Default: only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 100))]
    pub schedule: Option<String>,
    /// An S3-compatible store for the archives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Spec>,
    /// Instead of s3: a PersistentVolumeClaim for the archives. All pods mount it, so it must be ReadWriteMany, and none starts while it is down. A change replaces the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), pattern(r"^[a-z0-9][a-z0-9.-]*$"))]
    pub claim_name: Option<String>,
    /// A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; optionally AWS_SESSION_TOKEN, ca.crt for the store's certificate, and
    /// identity.agekey for startFrom. Only the sidecar sees it, and reads it at each use. Another name replaces the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), pattern(r"^[a-z0-9][a-z0-9.-]*$"))]
    pub secret_name: Option<String>,
    /// On servers, instead of `s3`: a folder for the archives, which all servers share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub folder: Option<PathBuf>,
    /// Which of this cluster's archives are kept. The newest good one always is. A schedule needs this, unless recordings is false. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<RetentionSpec>,
    /// Whether each archive has the recordings, faxes and other replicated folders of the spool. It always has the call records. Default: true, except
    /// in a destination that has this cluster's archives of 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recordings: Option<bool>,
    /// Further folders in each archive, such as fax. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 255)))]
    pub include: Vec<String>,
    /// Public keys of age (`age1...`). The identity of any of them decrypts an archive. s3 needs this, or unencrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(length(max = 2048), pattern(r"^age1[a-z0-9]+$"))
    )]
    pub encrypt_to: Vec<String>,
    /// Archives may go to s3 without encryptTo, although they hold passwords. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unencrypted: bool,
    /// A new cluster restores an archive from the destination before it serves; `{}` takes the newest. The original must be stopped. A cluster
    /// that has served, or has data, ignores this. Default: it starts empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_from: Option<StartFromSpec>,
}

impl BackupsSpec {
    /// What the owner has to decide before archives are stored in a new destination.
    pub fn open_decision(&self) -> Option<&'static str> {
        if self.s3.is_some() && self.encrypt_to.is_empty() && !self.unencrypted {
            return Some(NEEDS_ENCRYPTION);
        }
        let keeps_all = self.retention.unwrap_or_default() == RetentionSpec::default();
        (self.schedule.is_some() && self.recordings != Some(false) && keeps_all)
            .then_some(NEEDS_RETENTION)
    }

    /// The files of a server that open the store or its archives.
    pub fn secret_files(&self) -> impl Iterator<Item = &PathBuf> {
        let credentials = self.s3.iter().flat_map(|it| &it.credentials_file);
        credentials.chain(self.start_from.iter().flat_map(|it| &it.identity_file))
    }
}

/// A bucket of an S3-compatible store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3Spec {
    /// The store's URL without the bucket, such as https://s3.eu-central-1.amazonaws.com.
    #[allow(rustdoc::bare_urls, reason = "read by people, who see no markdown")]
    #[schemars(length(max = 253), pattern(r"^https?://[^@?#\s]+$"))]
    pub endpoint: String,
    /// The bucket, which must exist.
    #[schemars(length(min = 3, max = 63), pattern(r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))]
    pub bucket: String,
    /// A folder in the bucket, such as pbx/office. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 255), pattern(r"^[A-Za-z0-9._/-]*$"))]
    pub prefix: Option<String>,
    /// The region that requests are signed for. Default: us-east-1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub region: Option<String>,
    /// Path: the bucket follows the endpoint in the URL. VirtualHost: it precedes the endpoint's host name. Default: Path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addressing: Option<Addressing>,
    /// An HTTP proxy for the store, such as http://proxy.example.com:3128. Default: none; on servers that of the sidecar's environment.
    #[allow(rustdoc::bare_urls, reason = "read by people, who see no markdown")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), pattern(r"^http://[^@?#\s]+$"))]
    pub proxy: Option<String>,
    /// On servers: a file with the lines `AWS_ACCESS_KEY_ID=...` and `AWS_SECRET_ACCESS_KEY=...`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub credentials_file: Option<PathBuf>,
    /// On servers: the authorities that the store's certificate is checked against.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub ca_file: Option<PathBuf>,
    /// What those two files hold, if they are another server's.
    #[serde(skip)]
    pub copied_files: Option<S3Files>,
}

/// The contents of `credentialsFile` and `caFile`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Files {
    /// Secret.
    pub credentials: String,
    /// In PEM.
    pub authorities: Option<String>,
}

impl std::fmt::Debug for S3Files {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("S3Files").finish_non_exhaustive()
    }
}

/// Where the bucket's name stands in a URL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// kube would put this description in the place of an optional field's own.
#[schemars(description = "")]
pub enum Addressing {
    /// In the path.
    #[default]
    Path,
    /// In the host name.
    VirtualHost,
}

/// An archive is kept if either rule keeps it. With neither, all are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RetentionSpec {
    /// Keeps the archives of this many days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 36500))]
    pub days: Option<u32>,
    /// Keeps this many of the newest archives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10000))]
    pub count: Option<u32>,
}

/// The archive from which a new cluster starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StartFromSpec {
    /// Its name, as `kubectl pbx backup --list` shows it. Default: the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    pub archive: Option<String>,
    /// The cluster whose newest archive is taken. Default: the one with this cluster's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub cluster: Option<String>,
    /// Starts empty if the destination answers and has no such archive, so that one manifest serves the first installation too. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// On servers: the age identity that decrypts the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub identity_file: Option<PathBuf>,
}

/// The backups by schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupsStatus {
    /// When this cluster's newest good archive was completed: one that lacks nothing, and of which the destination holds all bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_good_at: Option<Time>,
    /// The name of that archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_archive: Option<String>,
    /// The folders with data that this archive leaves out, as its settings ask.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// What is wrong or awaited, the gravest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
}

impl BackupsStatus {
    /// Whether the node that reports this keeps from serving because of `startFrom`.
    pub fn is_starting(&self) -> bool {
        self.problems
            .iter()
            .any(|it| it.reason.has(Mark::AwaitsArchive))
    }
}
