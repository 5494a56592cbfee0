//! Runs `pbxctl` on a bare host, and `kubectl pbx` against the local Kubernetes.

use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::bare_hosts::BareHosts;
use crate::cluster::Cluster;
use crate::programs;

/// How a run of the program has ended.
#[derive(Debug)]
pub struct Ran {
    /// The exit code.
    pub code: i32,
    /// Standard output.
    pub output: String,
    /// Standard error.
    pub errors: String,
}

impl Ran {
    /// Runs `command` without a terminal.
    pub fn of(command: &mut Command) -> Result<Self> {
        let output = command
            .stdin(Stdio::null())
            .output()
            .with_context(|| format!("run {command:?}"))?;
        Ok(Self {
            code: output.status.code().unwrap_or(-1),
            output: String::from_utf8_lossy(&output.stdout).into_owned(),
            errors: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Asserts the exit code, and that each of `parts` was printed on one of the two outputs.
    #[track_caller]
    pub fn assert(&self, code: i32, parts: &[&str]) {
        let Self { output, errors, .. } = self;
        let missing: Vec<_> = parts
            .iter()
            .filter(|part| !output.contains(**part) && !errors.contains(**part))
            .collect();
        assert!(
            self.code == code && missing.is_empty(),
            "exit code {}, expected {code}; missing {missing:?}:\n{output}{errors}",
            self.code
        );
    }

    /// Standard output as JSON.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.output).with_context(|| format!("no JSON: {self:?}"))
    }
}

/// `pbxctl` on host `index`, with that host's folder as its current one.
pub fn pbxctl_command(hosts: &BareHosts, index: usize) -> Result<Command> {
    let program = programs::folder()?.join("pbxctl");
    let mut command = hosts.host(index).command(&program.to_string_lossy());
    command
        .env("PBXHA_CONFIG", hosts.folder(index).join("sidecar.yaml"))
        .current_dir(hosts.folder(index));
    Ok(command)
}

/// Runs `pbxctl WORDS` on host `index`.
pub fn pbxctl(hosts: &BareHosts, index: usize, words: &[&str]) -> Result<Ran> {
    Ran::of(pbxctl_command(hosts, index)?.args(words))
}

/// Runs `pbxctl VERB` on a terminal, at which somebody types `answer`.
pub fn pbxctl_on_terminal(
    hosts: &BareHosts,
    index: usize,
    verb: &str,
    answer: &str,
) -> Result<Ran> {
    let inner = pbxctl_command(hosts, index)?;
    let words = std::iter::once(inner.get_program()).chain(inner.get_args());
    let words: Vec<_> = words.map(|it| format!("'{}'", it.display())).collect();
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "echo $1 | script -qec \"$0\" /dev/null"])
        .args([format!("{} {verb}", words.join(" ")), answer.into()])
        .envs(inner.get_envs().filter_map(|(name, it)| Some((name, it?))))
        .env("TERM", "xterm")
        .current_dir(hosts.folder(index));
    Ran::of(&mut shell)
}

/// `kubectl pbx`: the real kubectl finds the plugin in `PATH`.
pub fn plugin_command(cluster: &Cluster) -> Result<Command> {
    let kubectl = crate::tools::kubectl()?;
    let folders = [programs::folder()?, kubectl.with_file_name("")];
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(folders.into_iter().chain(std::env::split_paths(&inherited)))?;
    let mut command = Command::new(kubectl);
    command
        .arg("pbx")
        .env("PATH", path)
        .env("KUBECONFIG", cluster.kubeconfig());
    command.env(
        "KUBECACHEDIR",
        cluster.kubeconfig().with_file_name("plugin-cache"),
    );
    Ok(command)
}

/// Runs `kubectl pbx --namespace NAMESPACE WORDS`.
pub fn kubectl_pbx(cluster: &Cluster, namespace: &str, words: &[&str]) -> Result<Ran> {
    Ran::of(
        plugin_command(cluster)?
            .args(["--namespace", namespace])
            .args(words),
    )
}

/// The first run of `status` or `check` that finds no problem, or the last one: on a busy machine a link is slow now and then.
pub fn healthy(status: impl Fn() -> Ran) -> Ran {
    let mut ran = status();
    let is_healthy = || {
        if ran.code != 0 {
            ran = status();
        }
        Ok(ran.code == 0)
    };
    // The caller asserts the exit code, and shows the problem.
    let _ = crate::cluster::wait_until(
        "a healthy status",
        std::time::Duration::from_secs(40),
        is_healthy,
    );
    ran
}
