//! Runs the commands of docs/kubernetes/tutorial.md as they are printed, for the demo and for the tutorial's test. Leaves out the installation of
//! chart and plugin, which the local cluster has already.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::asterisk_chroot;
use crate::cluster::{Cluster, wait_until};
use crate::manual::commands_in;
use crate::progress::output_of;
use crate::test_cluster::repository;
use crate::tools::kubectl;

const PAGE: &str = include_str!("../../docs/kubernetes/tutorial.md");
const MANIFEST: &str = "examples/tutorial.yaml";
/// Stands for the reader's registry: the nodes have the images under this name.
const REGISTRY: &str = "localhost/pbx-ha";
/// The time after which the reader presses Ctrl-C.
const FOLLOW_SECONDS: u8 = 4;
const AUDIO_TIMEOUT: Duration = Duration::from_mins(1);

/// The reader's shell: its namespace is current, and the plugin is on its PATH.
#[derive(Debug)]
pub struct Tutorial {
    home: TempDir,
}

/// The page's commands that act on the telephone system. The last one removes it.
pub fn commands() -> Vec<String> {
    let commands = commands_in(PAGE).into_iter();
    commands.filter(|line| line.contains("kubectl ")).collect()
}

impl Tutorial {
    /// A shell for `namespace`, which must exist, with the `pbxctl` of the folder `programs` as the plugin.
    pub fn new(cluster: &Cluster, namespace: &str, programs: &Path) -> Result<Self> {
        let home = tempfile::tempdir().context("make a folder")?;
        let own = |name: &str| home.path().join(name);
        fs::copy(cluster.kubeconfig(), own("kubeconfig")).context("copy the kubeconfig")?;
        let manifest =
            fs::read_to_string(repository().join(MANIFEST)).context("read the manifest")?;
        let manifest = asterisk_chroot::with_tag(&manifest, &asterisk_chroot::image_tag()?);
        fs::create_dir(own("examples"))
            .and_then(|()| fs::write(own(MANIFEST), manifest))
            .context("copy the manifest")?;
        for (target, name) in [
            (kubectl()?, "kubectl"),
            (programs.join("pbxctl"), "kubectl-pbx"),
        ] {
            std::os::unix::fs::symlink(target, own(name))
                .with_context(|| format!("link {name}"))?;
        }
        let tutorial = Self { home };
        tutorial.run(&format!(
            "kubectl config set-context --current --namespace {namespace}"
        ))?;
        Ok(tutorial)
    }

    /// Runs one command line, and returns its output.
    pub fn run(&self, line: &str) -> Result<String> {
        let mut line = line.replace("REGISTRY", REGISTRY);
        if line.contains("--follow") {
            line = format!("timeout {FOLLOW_SECONDS} {line} || test $? = 124");
        }
        let home = self.home.path();
        let script = format!("set -o pipefail; PATH=$HOME:$PATH; {line}");
        let mut shell = Command::new("bash");
        shell.args(["-c", &script]).current_dir(home);
        shell.env("HOME", home);
        output_of(shell.env("KUBECONFIG", home.join("kubeconfig")))
    }

    /// Waits until the caller hears its first call from the pod that is active now.
    pub fn wait_first_call_heard(&self) -> Result<()> {
        let address = "kubectl get pod $(kubectl get pbx office -o jsonpath={.status.active}) -o jsonpath={.status.podIP}";
        let mut log = String::new();
        let heard = wait_until("call 1 to be heard from the active", AUDIO_TIMEOUT, || {
            log = self.run("kubectl logs caller --tail=20")?;
            let last = log.lines().last().unwrap_or_default();
            Ok(last.contains(" call 1: ")
                && !last.contains(": 0 audio")
                && last.contains(&format!(" from {}:", self.run(address)?)))
        });
        heard.with_context(|| format!("the caller printed:\n{log}"))
    }
}
