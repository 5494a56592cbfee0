//! The PBX of a [`TestCluster`] as a site. Pods are found on the machines, so that works while the API server is down.

use std::path::PathBuf;

use anyhow::{Context, Result};
use pbx_crds::names::seat_of_pod;
use serde_json::json;

use super::{Heal, Site};
use crate::cluster::pods::RunningPod;
use crate::cluster::{NodeState, Process};
use crate::ctl::{Ran, kubectl_pbx};
use crate::netns::Host;
use crate::test_cluster::{CONFIG_MAP, NAME, NAMESPACE, TestCluster};

/// The number of the node whose pod has this name.
pub fn seat(pod: &str) -> Result<usize> {
    seat_of_pod(NAME, pod)
        .map(usize::from)
        .with_context(|| format!("{pod} is no pod of {NAME}"))
}

impl TestCluster {
    /// The running pod of a node.
    pub fn pod_at(&self, node: usize) -> Result<RunningPod> {
        self.pod(&self.name(node))
    }
}

impl Site for TestCluster {
    fn name(&self, node: usize) -> String {
        format!("{NAME}-{node}")
    }

    fn nodes(&self) -> usize {
        self.watcher.view().status.nodes.len()
    }

    fn machine(&self, node: usize) -> Result<Host> {
        Ok(self.pod_at(node)?.node.host())
    }

    fn namespace(&self, node: usize) -> Result<PathBuf> {
        Ok(self.pod_at(node)?.network_namespace())
    }

    fn processes(&self, node: usize) -> Result<Vec<Process>> {
        Ok(self.pod_at(node)?.processes())
    }

    fn power_off(&self, node: usize) -> Result<Heal<'_>> {
        let (cluster, machine) = (&self.cluster, self.pod_at(node)?.node);
        cluster.crash(machine)?;
        Ok(Box::new(move || {
            if cluster.node_state(machine) == NodeState::Off {
                cluster.start(machine)?;
            }
            Ok(())
        }))
    }

    fn ctl(&self, _: usize, words: &str) -> Result<Ran> {
        kubectl_pbx(
            &self.cluster,
            NAMESPACE,
            &words.split(' ').collect::<Vec<_>>(),
        )
    }

    fn read_file(&self, name: &str) -> Result<String> {
        let template = format!("--output=go-template={{{{index .data {name:?}}}}}");
        self.cluster.kubectl(&[
            "get",
            "configmap",
            CONFIG_MAP,
            "--namespace",
            NAMESPACE,
            &template,
        ])
    }

    fn write_file(&self, name: &str, text: &str) -> Result<()> {
        self.patch(
            "configmap",
            CONFIG_MAP,
            &json!({"data": {name: text}}).to_string(),
        )
    }
}
