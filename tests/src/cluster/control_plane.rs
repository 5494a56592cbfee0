//! The control plane, in the machine's own network namespace: etcd, API server, controllers,
//! scheduler. The API server can be stopped and started separately, to simulate API outages.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::layout::{CONTROL_PLANE, Layout, SERVICES};
use super::{families, process};

const ETCD_URL: &str = "http://127.0.0.1:2379";
const ETCD_PEER_URL: &str = "http://127.0.0.1:2380";
const API_TIMEOUT: Duration = Duration::from_secs(90);
/// A real control plane has machines of its own. Here a node that boots would delay the renewals of a Lease beyond the deadtime.
const API_NICE: i8 = -10;
/// A node is declared dead after this long without a heartbeat (Kubernetes' default is 50 s).
const NODE_GRACE: &str = "15s";

pub(super) const ETCD: &str = "etcd";
pub(super) const API_SERVER: &str = "apiserver";
pub(super) const SECOND_API_SERVER: &str = "apiserver-2";
pub(super) const CONTROLLERS: &str = "controller-manager";
pub(super) const SCHEDULER: &str = "scheduler";

/// Starts etcd and the API server, and returns at once.
pub(super) fn start_api(layout: &Layout, kube: &Path) -> Result<()> {
    if process::running(&layout.log(), ETCD).is_none() {
        let command = process::with_nice(API_NICE, &etcd(layout, kube));
        process::start(&layout.log(), ETCD, &command)?;
    }
    let policy = layout.run().join("audit.yaml");
    std::fs::write(&policy, include_str!("../../assets/cluster/audit.yaml"))
        .with_context(|| format!("write {}", policy.display()))?;
    let command = process::with_nice(API_NICE, &api_server(layout, kube));
    process::start(&layout.log(), API_SERVER, &command)
}

/// Starts another API server on the same etcd, and returns its URL at once. It stays out of the Service `kubernetes`, so no pod uses it.
pub(super) fn start_second_api(layout: &Layout, kube: &Path) -> Result<String> {
    let mut command = api_server(layout, kube);
    command.retain(|flag| !flag.starts_with("--audit-"));
    command.extend([
        format!("--bind-address={CONTROL_PLANE}"),
        "--secure-port=6444".into(),
        "--endpoint-reconciler-type=none".into(),
    ]);
    process::start(&layout.log(), SECOND_API_SERVER, &command)?;
    Ok(format!("https://{CONTROL_PLANE}:6444"))
}

/// Starts controllers and scheduler.
pub(super) fn start_controllers(layout: &Layout, kube: &Path) -> Result<()> {
    process::start_supervised(&layout.log(), CONTROLLERS, &controllers(layout, kube))?;
    process::start_supervised(&layout.log(), SCHEDULER, &scheduler(layout, kube))
}

/// Ends controllers and scheduler.
pub(super) fn stop_controllers(layout: &Layout) -> Result<()> {
    process::kill(&layout.log(), CONTROLLERS)?;
    process::kill(&layout.log(), SCHEDULER)
}

/// Waits until `is_ready` holds for the API server `name`; fails early if the server has died.
pub(super) fn wait_for_api(layout: &Layout, name: &str, is_ready: impl Fn() -> bool) -> Result<()> {
    process::wait_until("the API server", API_TIMEOUT, || {
        let log = layout.log().join(format!("{name}.log"));
        process::running(&layout.log(), name).with_context(|| {
            let end = crate::progress::tail(&log, 15);
            format!("the API server died; the end of {}:\n{end}", log.display())
        })?;
        Ok(is_ready())
    })
}

pub(super) fn etcd(layout: &Layout, kube: &Path) -> Vec<String> {
    let data = layout.run().join("etcd");
    command(
        kube,
        ETCD,
        &[
            ("data-dir", path(&data)),
            ("log-level", "warn".into()),
            ("listen-client-urls", ETCD_URL.into()),
            ("advertise-client-urls", ETCD_URL.into()),
            ("listen-peer-urls", ETCD_PEER_URL.into()),
            // The disk is not under test, and only processes crash here, never the machine.
            ("unsafe-no-fsync", "true".into()),
        ],
    )
}

pub(super) fn api_server(layout: &Layout, kube: &Path) -> Vec<String> {
    let pki = |file: &str| path(&layout.pki().join(file));
    command(
        kube,
        "kube-apiserver",
        &[
            ("etcd-servers", ETCD_URL.into()),
            ("advertise-address", families::first(CONTROL_PLANE)),
            (
                "service-cluster-ip-range",
                families::all(SERVICES).join(","),
            ),
            ("tls-cert-file", pki("apiserver.crt")),
            ("tls-private-key-file", pki("apiserver.key")),
            ("client-ca-file", pki("ca.crt")),
            ("kubelet-certificate-authority", pki("ca.crt")),
            ("kubelet-client-certificate", pki("admin.crt")),
            ("kubelet-client-key", pki("admin.key")),
            ("kubelet-preferred-address-types", "InternalIP".into()),
            (
                "service-account-issuer",
                "https://kubernetes.default.svc".into(),
            ),
            ("service-account-key-file", pki("sa.key")),
            ("service-account-signing-key-file", pki("sa.key")),
            ("authorization-mode", "Node,RBAC".into()),
            (
                "enable-admission-plugins",
                "NodeRestriction,OwnerReferencesPermissionEnforcement".into(),
            ),
            ("allow-privileged", "true".into()),
            ("audit-policy-file", path(&layout.run().join("audit.yaml"))),
            ("audit-log-path", path(&layout.audit_log())),
        ],
    )
}

fn controllers(layout: &Layout, kube: &Path) -> Vec<String> {
    let pki = |file: &str| path(&layout.pki().join(file));
    command(
        kube,
        "kube-controller-manager",
        &[
            (
                "kubeconfig",
                path(&layout.run().join("controller-manager.kubeconfig")),
            ),
            ("leader-elect", "false".into()),
            ("use-service-account-credentials", "true".into()),
            ("service-account-private-key-file", pki("sa.key")),
            ("root-ca-file", pki("ca.crt")),
            ("node-monitor-grace-period", NODE_GRACE.into()),
            ("node-monitor-period", "2s".into()),
        ],
    )
}

fn scheduler(layout: &Layout, kube: &Path) -> Vec<String> {
    command(
        kube,
        "kube-scheduler",
        &[
            (
                "kubeconfig",
                path(&layout.run().join("scheduler.kubeconfig")),
            ),
            ("leader-elect", "false".into()),
        ],
    )
}

pub(super) fn command(kube: &Path, part: &str, flags: &[(&str, String)]) -> Vec<String> {
    let flags = flags
        .iter()
        .map(|(name, value)| format!("--{name}={value}"));
    [path(kube), part.to_owned()]
        .into_iter()
        .chain(flags)
        .collect()
}

/// Our own paths come from a `Layout`, whose root is checked.
pub(super) fn path(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
