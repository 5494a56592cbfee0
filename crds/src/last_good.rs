//! The Secret with the last configuration that served: made by the operator, filled by the active's sidecar, mounted into every pod.
//!
//! Sidecars may only replace this Secret: to grant them read or patch, the operator would need those rights in every namespace. So each write carries the
//! whole object, which both operator and sidecar build here.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::names;

/// The folder in which sidecars find it.
pub const DIR: &str = "/etc/pbx-ha/last-good";
/// The entry with the files, packed and compressed.
pub const CONFIGURATION: &str = "configuration";
/// The entry with their hash.
pub const HASH: &str = "hash";
/// The entry with a digest of the user's files that it was built from; empty if those are not known. Release 0.5.0 writes none.
pub const FILES: &str = "files";
/// The entry with the moment in which they were kept, as RFC 3339.
pub const KEPT_AT: &str = "kept-at";
/// Kubernetes' limit on the total size of a Secret's entries.
pub const LIMIT_BYTES: usize = 1 << 20;
/// A Secret's type is immutable and this type is unique, so a foreign Secret of the same name is never overwritten.
const TYPE: &str = "pbxha.dev/last-good-configuration";

/// Name of the Secret of `cluster`, and of the Role and RoleBinding by which its sidecars may write it.
pub fn name(cluster: &str) -> String {
    format!("{cluster}-last-good")
}

/// Builds the Secret of `cluster`, with `owner` as its owner reference.
pub fn secret(
    cluster: &str,
    namespace: &str,
    owner: OwnerReference,
    data: BTreeMap<String, ByteString>,
) -> Secret {
    Secret {
        metadata: ObjectMeta {
            name: Some(name(cluster)),
            namespace: Some(namespace.to_owned()),
            labels: Some(names::labels(cluster)),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        type_: Some(TYPE.into()),
        data: Some(data),
        ..Secret::default()
    }
}
