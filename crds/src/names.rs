//! Names of objects, labels, annotations and ports: said once, used by operator, sidecar, chart and tests.

use std::collections::BTreeMap;

use crate::storage;

/// Environment variable with the UID that owns Asterisk's files, for a sidecar that runs as root without access to them.
pub const ASTERISK_UID_VARIABLE: &str = "PBXHA_ASTERISK_UID";
/// Environment variable that is `true` for `doors.addressRules: Loopback`. That is set during an upgrade, when the pods of earlier releases would
/// refuse it in the sidecars' file.
pub const LOOPBACK_RULES_VARIABLE: &str = "PBXHA_LOOPBACK_RULES";
/// Environment variable with `timeZone`. A pod keeps it until it is replaced, as its Asterisk keeps the zone.
pub const TIME_ZONE_VARIABLE: &str = "PBXHA_TIME_ZONE";
/// Who sets fields for `pbxctl` and for the commands in messages. Flux removes the fields of kubectl's own managers at each reconcile.
pub const FIELD_MANAGER: &str = "pbxctl";
/// The same as a flag of kubectl.
pub const BY_HAND: &str = "--field-manager=pbxctl";
/// Where a sidecar that may not write Asterisk's files sees /var/lib/asterisk, to read AstDB's last changes after Asterisk has ended.
pub const ASTDB_MOUNT: &str = "/pbx-ha/asterisk-lib";
/// API group of the resource.
pub const GROUP: &str = "pbxha.dev";
/// Field manager of the operator's server-side apply.
pub const OPERATOR_MANAGER: &str = "pbx-ha-operator";
/// Field manager of the sidecar's writes.
pub const SIDECAR_MANAGER: &str = "pbx-ha-sidecar";
/// Label with the role of a pod: `active` or `standby`.
pub const ROLE_LABEL: &str = "pbxha.dev/role";
/// Label with the name of the cluster.
pub const CLUSTER_LABEL: &str = "pbxha.dev/cluster";
/// Annotation of the Lease: what the core reads and writes, as JSON (one string, so one write).
pub const LEASE_ANNOTATION: &str = "pbxha.dev/quorum";
/// Annotation of the Lease for one seat: UID of the pod that votes from it, and the boot of its machine ([`boot`]). A pod that is
/// gone, and whose machine shows another boot, is certainly dead.
pub fn boot_annotation(seat: u8) -> String {
    format!("pbxha.dev/boot-{seat}")
}

/// The value of [`boot_annotation`].
pub fn boot(pod_uid: &str, boot_id: &str) -> String {
    format!("{pod_uid} {boot_id}")
}

/// Follows [`boot`] once the pod's sidecar will not vote again. A pod that is gone, and has left, is as good as dead.
pub const BOOT_LEFT_SUFFIX: &str = " left";

/// Annotation of the Lease for one seat: the UID of its pod, a space, and the [session](crate::report::Report::session) of the sidecar that wrote
/// last. What an earlier session has said of its leaving is void.
pub fn session_annotation(seat: u8) -> String {
    format!("pbxha.dev/session-{seat}")
}

/// Annotation of the detour Lease for one seat: the UID of its pod, a space, and the fingerprint of its sidecar's TLS key.
pub fn tls_key_annotation(seat: u8) -> String {
    format!("{TLS_KEY_ANNOTATION}-{seat}")
}

/// Annotation of the operator's own Lease: the fingerprint of the holder's TLS key.
pub const TLS_KEY_ANNOTATION: &str = "pbxha.dev/tls-key";
/// Annotation of the EndpointSlice: the epoch of the node that wrote it (I2).
pub const EPOCH_ANNOTATION: &str = "pbxha.dev/epoch";
/// Annotation of the EndpointSlice: as [`EPOCH_ANNOTATION`]. The operator of 0.6.0 leaves the ports to the sidecars only while the two are equal.
pub const PORTS_ANNOTATION: &str = "pbxha.dev/ports-epoch";
/// Annotation of the PbxCluster that asks for a planned move: `any`, a node's name, `drill` or `cancel`, then optionally a
/// strategy. It is carried out once, when it changes: what follows a `#` is there to make it another one.
pub const SWITCHOVER_ANNOTATION: &str = "pbxha.dev/switchover";
/// Annotation of the PbxCluster that approves one rollout: the StatefulSet's revision to which it leads.
pub const APPROVAL_ANNOTATION: &str = "pbxha.dev/approve-rollout";
/// Annotation of the PbxCluster: the UID of a pod that may go with the only copy of the data, the time of a loss that needs no more warning, or
/// `hibernate`.
pub const DATA_LOSS_ANNOTATION: &str = "pbxha.dev/accept-data-loss";
/// Annotation of the operator's own Lease: the namespaces that it watches, separated by commas; empty for all.
pub const NAMESPACES_ANNOTATION: &str = "pbxha.dev/namespaces";
/// Annotation of a PbxCluster in mode Host: the UID of the cluster that may take the floating addresses. A restored one has another UID, and waits.
pub const VIP_OWNER_ANNOTATION: &str = "pbxha.dev/vip-owner";
/// Annotation of a pod: hash of the user's ConfigMap. A change of it makes kubelet look at the mounted files at once.
pub const USER_CONFIG_ANNOTATION: &str = "pbxha.dev/user-config";
/// Annotation of the pod template: hash of the sidecar's file, so that a change rolls the pods.
pub const CONFIG_HASH_ANNOTATION: &str = "pbxha.dev/config-hash";
/// Annotation of the RoleBinding for the heartbeat key: namespace and Lease of the operator that leads the cluster.
pub const OPERATOR_ANNOTATION: &str = "pbxha.dev/operator";
/// Annotation of a volume claim: the labels and annotations that it has from the spec, as JSON.
pub const CLAIM_METADATA_ANNOTATION: &str = "pbxha.dev/claim-metadata";
/// Entry of the [`heartbeat_secret`] with the token that counts unless the spec names another.
pub const TOKEN_ENTRY: &str = "token";
/// UDP port of the heartbeats.
pub const HEARTBEAT_PORT: u16 = 6940;
/// The largest supported cluster.
pub const MAX_NODES: u8 = 5;
/// TCP port of the sidecar's HTTP.
pub const HTTP_PORT: u16 = 8081;
/// Path of the report stream: one JSON document a line, the newest state first, then every change.
pub const REPORT_STREAM_PATH: &str = "/v1/report/stream";

/// Labels of every object of `cluster`.
pub fn labels(cluster: &str) -> BTreeMap<String, String> {
    [
        ("app.kubernetes.io/name", "pbx"),
        ("app.kubernetes.io/instance", cluster),
        ("app.kubernetes.io/managed-by", "pbx-ha"),
        (CLUSTER_LABEL, cluster),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .collect()
}

/// Name of the Lease that carries the heartbeats of `cluster` while their port is blocked.
pub fn detour(cluster: &str) -> String {
    format!("{cluster}-detour")
}

/// Name of the Service by which programs reach the active of `cluster` in mode Host.
pub fn clients_service(cluster: &str) -> String {
    format!("{cluster}-clients")
}

/// Name of the witness Lease of `cluster`.
pub fn lease(cluster: &str) -> String {
    format!("{cluster}-witness")
}

/// Name of the EndpointSlice of `cluster`.
pub fn endpoint_slice(cluster: &str) -> String {
    format!("{cluster}-active")
}

/// Name of the Secret with the heartbeat key of `cluster`; the key is its entry `key`, the one that is to follow it `key-next`.
pub fn heartbeat_secret(cluster: &str) -> String {
    format!("{cluster}-heartbeat")
}

/// Name of the RoleBinding that lets the operator create that Secret.
pub fn heartbeat_binding(cluster: &str) -> String {
    format!("{cluster}-heartbeat-key")
}

/// Name of the ConfigMap with the sidecar's file (`sidecar.yaml`) of `cluster`.
pub fn sidecar_config_map(cluster: &str) -> String {
    format!("{cluster}-sidecar")
}

/// Name of the ServiceAccount, Role and RoleBinding of the sidecars of `cluster`.
pub fn sidecar_account(cluster: &str) -> String {
    format!("{cluster}-sidecar")
}

/// Name of the NetworkPolicy of `cluster`.
pub fn network_policy(cluster: &str) -> String {
    format!("{cluster}-pbx-ha")
}

/// Name of the pod in `seat` of `cluster`.
pub fn pod(cluster: &str, seat: u8) -> String {
    format!("{cluster}-{seat}")
}

/// Name of the volume claim of the pod in `seat` of `cluster`, as a StatefulSet makes it.
pub fn claim(cluster: &str, seat: u8) -> String {
    format!("{}-{}", storage::VOLUME, pod(cluster, seat))
}

/// The seat of `pod` in `cluster`, from its ordinal.
pub fn seat_of_pod(cluster: &str, pod: &str) -> Option<u8> {
    pod.strip_prefix(cluster)?.strip_prefix('-')?.parse().ok()
}

/// What to do if the Secret of [`heartbeat_secret`] does not exist.
pub const HEARTBEAT_SECRET_REMEDY: &str = "restore it, or create it with the entries key and token, each of at least 32 random characters: the pods read it within two minutes";
