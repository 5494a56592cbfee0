//! `rotate-key`: the three steps of `docs/secrets.md`. Run again, it goes on with a rotation that was interrupted.

use std::io::Write as _;
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use pbx_crds::names;
use pbx_crds::report::Report;
use serde_json::{Value, json};

use crate::action::Done;
use crate::cluster::Cluster;
use crate::cluster::api::Kind;
use crate::cluster::resource::Resource;
use crate::cluster::server::Server;
use crate::options::Options;
use crate::{Outcome, random, terminal};

/// kubelet may take two minutes to bring a changed Secret to a pod.
const TIMEOUT: Duration = Duration::from_mins(5);
const NEXT_ENTRY: &str = "key-next";
/// Writes standard input beside the key `$1`, with that file's owner and mode.
const WRITE_NEXT: &str =
    r#"umask 077 && cp -p "$1" "$1-new" && cat > "$1-new" && mv "$1-new" "$1-next""#;
const REPLACE: &str = r#"[ ! -e "$1-next" ] || mv "$1-next" "$1""#;

pub fn run(options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    for (node, status) in cluster.statuses() {
        status.with_context(|| format!("every node must take part; bring {node} back first"))?;
    }
    let key = random::secret()?.into_bytes();
    match &cluster {
        Cluster::Kubernetes(resource) => on_kubernetes(&cluster, resource, &key)?,
        Cluster::Servers(server) => on_servers(&cluster, server, &key)?,
    }
    Done::print(
        options,
        "All nodes use the new heartbeat key, and refuse the old one.".into(),
    )
}

fn on_kubernetes(cluster: &Cluster, resource: &Resource, new_key: &[u8]) -> Result<()> {
    let name = names::heartbeat_secret(&resource.name);
    let secret = resource.api.get(Kind::SECRET, &name)?;
    let key = secret["data"][NEXT_ENTRY]
        .as_str()
        .map_or_else(|| BASE64_STANDARD.encode(new_key), str::to_owned);
    let patch = |patch: Value| {
        resource.api.patch(Kind::SECRET, &name, &patch)?;
        // Any change of a pod makes kubelet update its volumes at once; without the right to it, this only takes longer.
        for pod in cluster.nodes() {
            let _ = resource.api.touch(&pod, "pbxha.dev/key-changed");
        }
        anyhow::Ok(())
    };
    // The version makes one of two rotations at a time fail.
    patch(
        json!({"metadata": {"resourceVersion": secret["metadata"]["resourceVersion"]}, "data": {NEXT_ENTRY: key}}),
    )?;
    wait_until_old_key_refused(cluster)?;
    patch(json!({"data": {"key": key, NEXT_ENTRY: null}}))?;
    wait_until_one_key(cluster)
}

/// The new key travels by ssh: the sidecars' own streams are protected by the old key, which may have leaked.
fn on_servers(cluster: &Cluster, server: &Server, new_key: &[u8]) -> Result<()> {
    let path = server.config.heartbeat.key_file.to_string_lossy();
    let key = std::fs::read(format!("{path}-next")).unwrap_or_else(|_| new_key.to_vec());
    let mut nodes = cluster.nodes();
    // This server has the next key first and longest, so that a second run finds it.
    nodes.sort_by_key(|node| *node != server.node);
    let run = |node: &String, script: &str, input: &[u8]| {
        let mut command = server.command_on(node, &["sh", "-c", script, "sh", &path], false)?;
        let mut child = command
            .stdin(Stdio::piped())
            .spawn()
            .context("cannot start ssh")?;
        // If the command has failed, its exit code says so.
        let _ = child.stdin.take().expect("it is piped").write_all(input);
        ensure!(
            child.wait()?.success(),
            "cannot write {path} on {node}: this needs root's ssh to every server; docs/secrets.md has the steps by hand"
        );
        anyhow::Ok(())
    };
    nodes
        .iter()
        .try_for_each(|node| run(node, r#"test -w "$1""#, &[]))?;
    nodes
        .iter()
        .try_for_each(|node| run(node, WRITE_NEXT, &key))?;
    wait_until_old_key_refused(cluster)?;
    nodes
        .iter()
        .rev()
        .try_for_each(|node| run(node, REPLACE, &[]))?;
    wait_until_one_key(cluster)
}

/// A node that had finished before an interruption has one key again, and its peers vouch for it.
fn wait_until_old_key_refused(cluster: &Cluster) -> Result<()> {
    wait(cluster, "to use the new key", |reports| {
        let rotations: Vec<_> = reports
            .iter()
            .filter_map(|report| report.key_rotation.as_ref())
            .collect();
        let awaited = rotations
            .iter()
            .find_map(|rotation| rotation.waits_for.first().cloned());
        awaited.or(rotations.is_empty().then(|| "the nodes".into()))
    })
}

fn wait_until_one_key(cluster: &Cluster) -> Result<()> {
    wait(cluster, "to drop the old key", |reports| {
        reports
            .iter()
            .find(|report| report.key_rotation.is_some())
            .map(|report| report.node.clone())
    })
}

/// Waits until all nodes answer, and `awaited` names none of them.
fn wait(cluster: &Cluster, what: &str, awaited: fn(&[Report]) -> Option<String>) -> Result<()> {
    let spinner = terminal::spinner(what);
    let began = Instant::now();
    loop {
        let reports = cluster
            .statuses()
            .into_iter()
            .map(|(node, status)| status.map(|status| status.report).map_err(|_| node));
        let Some(node) = reports
            .collect::<Result<Vec<_>, _>>()
            .map_or_else(Some, |reports| awaited(&reports))
        else {
            return Ok(());
        };
        ensure!(
            began.elapsed() < TIMEOUT,
            "still waiting for {node} {what}. The cluster works meanwhile; run this again to go on"
        );
        spinner.set_message(terminal::plain(&format!("waiting for {node} {what}")));
        sleep(Duration::from_millis(500));
    }
}
