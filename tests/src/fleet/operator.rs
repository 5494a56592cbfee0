//! The real operator as a process of this machine, with the chart's settings and permissions, and its calls as the audit log has them.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::api_only::ChildProcess;
use crate::cluster::{Cluster, Process, wait_until};
use crate::test_cluster::{OPERATOR_NAMESPACE, RELEASE, chart, helm};

/// The operator's calls in some period, each as its verb and resource. Those for its own Lease are left out.
#[derive(Debug, Default)]
pub struct Calls {
    /// Also those that were refused or changed nothing.
    pub writes: Vec<String>,
    /// Of single objects: no lists or watches.
    pub reads: Vec<String>,
}

/// A running operator.
pub struct Operator {
    command: Vec<String>,
    log: PathBuf,
    child: ChildProcess,
    audit_log: BufReader<File>,
    /// A line that the API server is still writing.
    partial_line: String,
}

impl Operator {
    /// Installs the chart, and runs `program` in place of its pod.
    pub(super) fn install(cluster: &Cluster, program: &Path) -> Result<Self> {
        let install = ["install", RELEASE, &chart()?];
        helm(cluster, &install, &["--create-namespace"])?;
        wait_until("the resource PbxCluster", Duration::from_mins(1), || {
            let list = ["get", "--raw=/apis/pbxha.dev/v1alpha1/pbxclusters"];
            Ok(cluster.kubectl(&list).is_ok())
        })?;
        let kubectl = |arguments: &[&str]| {
            cluster.kubectl(&[arguments, &["--namespace", OPERATOR_NAMESPACE]].concat())
        };
        let deployment = kubectl(&["get", "deployment", &name(), "--output=json"])?;
        let pod = &serde_json::from_str::<Value>(&deployment)?["spec"]["template"]["spec"];
        let account = pod["serviceAccountName"].as_str().unwrap_or_default();
        let token = kubectl(&["create", "token", account, "--duration=24h"])?;
        let mut config: Value = serde_json::from_slice(&fs::read(cluster.kubeconfig())?)?;
        config["users"][0]["user"] = json!({"token": token.trim()});
        let kubeconfig = cluster.layout().run().join("operator.kubeconfig");
        fs::write(&kubeconfig, config.to_string()).context("write a kubeconfig")?;
        // The soft limit that a container gets from systemd, unless its runtime raises it.
        let mut command = ["prlimit", "--nofile=1024:", "env"]
            .map(String::from)
            .to_vec();
        let variables = pod["containers"][0]["env"].as_array().into_iter().flatten();
        command.extend(variables.filter_map(|one| {
            Some(format!(
                "{}={}",
                one["name"].as_str()?,
                one["value"].as_str()?
            ))
        }));
        command.extend([
            format!("POD_NAMESPACE={OPERATOR_NAMESPACE}"),
            format!("KUBECONFIG={}", kubeconfig.display()),
            program.display().to_string(),
        ]);
        let log = cluster.layout().log().join("operator.log");
        let audit_log = File::open(cluster.layout().audit_log()).context("open the audit log")?;
        Ok(Self {
            child: ChildProcess::spawn(&command, &log)?,
            command,
            log,
            audit_log: BufReader::new(audit_log),
            partial_line: String::new(),
        })
    }

    /// The present process.
    pub fn process(&self) -> Process {
        Process {
            pid: self.child.0.id(),
            arguments: self.command.clone(),
        }
    }

    /// The calls since the last time.
    pub fn take_calls(&mut self) -> Result<Calls> {
        let mut calls = Calls::default();
        while self.audit_log.read_line(&mut self.partial_line)? > 0
            && self.partial_line.ends_with('\n')
        {
            let event: Value = serde_json::from_str(&std::mem::take(&mut self.partial_line))?;
            let (verb, target) = (event["verb"].as_str(), &event["objectRef"]);
            let list = match verb {
                _ if target["name"] == name() => continue,
                Some("list" | "watch") => continue,
                Some("get") => &mut calls.reads,
                _ => &mut calls.writes,
            };
            let resource = target["resource"].as_str().unwrap_or_default();
            list.push(format!("{} {resource}", verb.unwrap_or_default()));
        }
        Ok(calls)
    }

    /// The lines that contain `text`, in the log of all its processes.
    pub fn logged(&self, text: &str) -> Result<Vec<String>> {
        let log = fs::read_to_string(&self.log).context("read the operator's log")?;
        let lines = log.lines().filter(|line| line.contains(text));
        Ok(lines.map(str::to_owned).collect())
    }

    /// Ends the process as kubelet does.
    pub(super) fn stop(&mut self) -> Result<()> {
        self.process().signal(Signal::TERM)?;
        self.child.0.wait().context("wait for the operator")?;
        Ok(())
    }

    pub(super) fn start(&mut self) -> Result<()> {
        self.child = ChildProcess::spawn(&self.command, &self.log)?;
        Ok(())
    }

    pub(super) fn log_tail(&self) -> String {
        let end = crate::progress::tail(&self.log, 10);
        format!("the end of the operator's log:\n{end}")
    }
}

/// Of its Deployment and its Lease.
fn name() -> String {
    format!("{RELEASE}-operator")
}
