//! A `PbxCluster`, its token, and the way to its pods.

use std::collections::HashMap;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use pbx_crds::status::{HIBERNATED, NodeState, NodeStatus};
use pbx_crds::{PbxClusterStatus, names};
use serde_json::Value;

use super::kubectl::Kubectl;
use super::port_forward::PortForward;
use crate::options::Options;
use crate::sidecar::Sidecar;

/// The resource's full name, which no short name of another API group can shadow.
pub const KIND: &str = "pbxclusters.pbxha.dev";

const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);
/// A pod that the status calls dead is still tried, since the status may be old.
const DEAD_POD_TIMEOUT: Duration = Duration::from_secs(2);

/// A `PbxCluster` as it was read.
pub struct Resource {
    pub name: String,
    pub namespace: String,
    /// Untyped, since a newer release's spec has fields that this one refuses.
    pub object: Value,
    pub status: PbxClusterStatus,
    /// With the resource's namespace.
    pub kubectl: Kubectl,
    forwards: Mutex<HashMap<String, PortForward>>,
    token: Mutex<Option<String>>,
    reading_token: OnceLock<Option<String>>,
}

impl Resource {
    /// The resources that the flags choose: at least one.
    pub(super) fn list(options: &Options) -> Result<Vec<Self>> {
        let kubectl = Kubectl::new(options.kubectl.clone());
        let is_everywhere = options.kubectl.all_namespaces;
        let list =
            kubectl.json::<Value>(&["get", KIND, &format!("--all-namespaces={is_everywhere}")]);
        let list = match list {
            Err(error) if error.to_string().contains("doesn't have a resource type") => {
                bail!(
                    "pbx-ha is not installed on this Kubernetes: install its chart, or choose another --context"
                )
            }
            list => list?,
        };
        let objects = list["items"].as_array().into_iter().flatten();
        let mut resources: Vec<Self> = objects
            .map(|object| Self::new(&kubectl, object.clone()))
            .collect::<Result<_>>()?;
        let place = || {
            if is_everywhere {
                "any namespace".into()
            } else {
                format!("the namespace {}", kubectl.namespace())
            }
        };
        let remedy = if is_everywhere {
            "apply one"
        } else {
            "choose another with -n, or all with -A"
        };
        ensure!(
            !resources.is_empty(),
            "there is no PbxCluster in {}: {remedy}",
            place()
        );
        if let Some(name) = &options.pbx {
            let known: Vec<String> = resources
                .iter()
                .map(|resource| resource.name.clone())
                .collect();
            resources.retain(|resource| resource.name == *name);
            ensure!(
                !resources.is_empty(),
                "there is no PbxCluster {name} in {}: choose one of {}",
                place(),
                known.join(", ")
            );
        }
        Ok(resources)
    }

    fn new(kubectl: &Kubectl, object: Value) -> Result<Self> {
        let metadata = |field: &str| {
            object["metadata"][field]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        let (name, namespace) = (metadata("name"), metadata("namespace"));
        Ok(Self {
            status: status_of(&object)?,
            kubectl: kubectl.in_namespace(&namespace),
            name,
            namespace,
            object,
            forwards: Mutex::default(),
            token: Mutex::default(),
            reading_token: OnceLock::new(),
        })
    }

    /// Reads the resource again.
    pub fn refresh(&mut self) -> Result<()> {
        self.object = self.kubectl.json(&["get", KIND, &self.name])?;
        self.status = status_of(&self.object)?;
        // A forward to a machine that has lost its power stays open, and answers nothing.
        let dead = self
            .status
            .nodes
            .iter()
            .filter(|node| node.state == NodeState::Dead);
        let forwards = self
            .forwards
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        dead.for_each(|node| drop(forwards.remove(&node.name)));
        Ok(())
    }

    pub(super) fn nodes(&self) -> Vec<String> {
        let wanted = self.object["spec"]["nodes"].as_u64().unwrap_or(2) as usize;
        let seats = 0..wanted.max(self.status.nodes.len()) as u8;
        seats.map(|seat| names::pod(&self.name, seat)).collect()
    }

    /// Fails if `spec.hibernate` has stopped the pods.
    pub fn ensure_awake(&self) -> Result<()> {
        let Self {
            name, namespace, ..
        } = self;
        ensure!(
            !self
                .status
                .conditions
                .iter()
                .any(|it| it.reason == HIBERNATED),
            r#"{name} is hibernated. To start it: kubectl patch pbx {name} --namespace {namespace} --type=merge -p '{{"spec":{{"hibernate":false}}}}'"#
        );
        Ok(())
    }

    pub(super) fn sidecar(&self, pod: &str) -> Result<Sidecar> {
        self.ensure_awake()?;
        let forwards = || self.forwards.lock().unwrap_or_else(PoisonError::into_inner);
        let open = forwards()
            .get(pod)
            .filter(|forward| forward.is_open())
            .map(|forward| forward.address);
        let address = if let Some(address) = open {
            address
        } else {
            let forward = {
                let is_dead = |node: &NodeStatus| node.name == pod && node.state == NodeState::Dead;
                let timeout = if self.status.nodes.iter().any(is_dead) {
                    DEAD_POD_TIMEOUT
                } else {
                    FORWARD_TIMEOUT
                };
                PortForward::open(&self.kubectl, pod, names::HTTP_PORT, timeout)?
            };
            let address = forward.address;
            forwards().insert(pod.to_owned(), forward);
            address
        };
        Ok(Sidecar::new(pod, format!("http://{address}")))
    }

    /// The Secret is asked for once, also if that is refused.
    pub(super) fn reading_token(&self) -> Option<String> {
        let own = || Some(pbx_api::token::read_token(self.token().ok()?.as_bytes()));
        let find = || super::read_token_of_environment().or_else(own);
        self.reading_token.get_or_init(find).clone()
    }

    pub fn token(&self) -> Result<String> {
        let mut known = self.token.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = &*known {
            return Ok(token.clone());
        }
        let own = self.object["spec"]["doors"]["tokenSecret"].as_str();
        let name = own.map_or_else(|| names::heartbeat_secret(&self.name), str::to_owned);
        let secret: Value = self
            .kubectl
            .json(&["get", "secret", &name])
            .context(if own.is_some() {
                "cannot read the token"
            } else {
                "cannot read the token (if its Secret was deleted, delete a standby's pod: the operator then makes a new Secret)"
            })?;
        let entry = secret["data"][names::TOKEN_ENTRY]
            .as_str()
            .with_context(|| {
                format!(
                    "the Secret {name} has no entry {}: add one of at least 16 random characters",
                    names::TOKEN_ENTRY
                )
            })?;
        let token = String::from_utf8_lossy(&BASE64_STANDARD.decode(entry)?)
            .trim()
            .to_owned();
        Ok(known.insert(token).clone())
    }
}

fn status_of(object: &Value) -> Result<PbxClusterStatus> {
    let status = serde_json::from_value::<Option<PbxClusterStatus>>(object["status"].clone());
    Ok(status.context("cannot read the PbxCluster's status: use the release of this program that the operator has")?.unwrap_or_default())
}
