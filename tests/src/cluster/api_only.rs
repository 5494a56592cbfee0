//! etcd and an API server without nodes or controllers, in a network namespace of their own. They can run beside the local cluster, and end with
//! the work that uses them.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::layout::{CONTROL_PLANE, Layout, PODS};
use super::{Cluster, certificates, control_plane, wait_until, write};
use crate::kube_build;
use crate::netns::{self, Lan};
use crate::progress::tail;

const START_TIMEOUT: Duration = Duration::from_mins(2);
/// All calls by service accounts, reads included.
const AUDIT_POLICY: &str = "apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules: [{level: Metadata, userGroups: ['system:serviceaccounts']}]";
/// Of two flags with one name, the later counts. The audit log must not be rotated.
const FLAGS: [&str; 2] = [
    "--service-cluster-ip-range=198.19.0.0/16",
    "--audit-log-maxsize=10000",
];

/// A process that is killed when this is dropped, or when the thread that started it ends.
pub struct ChildProcess(pub Child);

impl ChildProcess {
    /// Appends the output to `log`.
    pub fn spawn(command: &[String], log: &Path) -> Result<Self> {
        let file = File::options().create(true).append(true).open(log);
        let file = file.with_context(|| format!("open {}", log.display()))?;
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .args(command)
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn();
        child
            .map(Self)
            .with_context(|| format!("start {command:?}"))
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // It may have exited already.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Runs `work` inside the namespace, where every address of the pods' network is local. `name` is as for [`Lan::create`].
pub fn run<T: Send>(name: &str, work: impl FnOnce(&Cluster) -> Result<T> + Send) -> Result<T> {
    let folder = tempfile::tempdir().context("make a folder for the API server")?;
    let cluster = Cluster {
        layout: Layout::at(folder.path()),
        kube: kube_build::kubernetes()?,
        nodes: Vec::new(),
    };
    let Cluster { layout, kube, .. } = &cluster;
    fs::create_dir(layout.log()).context("make a folder for logs")?;
    certificates::create(layout, &[])?;
    write(&layout.run().join("audit.yaml"), AUDIT_POLICY)?;
    let lan = Lan::create(name, CONTROL_PLANE, 1)?;
    netns::run_in(&lan.hosts()[0].path(), || {
        netns::ip(&["route", "add", "local", PODS, "dev", "lo"])?;
        let log = layout.log().join("control-plane.log");
        let _etcd = ChildProcess::spawn(&control_plane::etcd(layout, kube), &log)?;
        let mut command = control_plane::api_server(layout, kube);
        command.extend(FLAGS.map(String::from));
        let mut api_server = ChildProcess::spawn(&command, &log)?;
        wait_until("the API server", START_TIMEOUT, || {
            ensure!(api_server.0.try_wait()?.is_none(), "it has exited");
            Ok(cluster.kubectl(&["get", "--raw=/readyz"]).is_ok())
        })
        .with_context(|| tail(&log, 15))?;
        work(&cluster)
    })?
}
