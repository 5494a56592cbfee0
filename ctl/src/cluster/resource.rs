//! A `PbxCluster`, its token, and the way to its pods.

use std::collections::HashMap;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use pbx_crds::Reason;
use pbx_crds::files::ConfigSource;
use pbx_crds::names::BY_HAND;
use pbx_crds::reason::{Mark, Subject};
use pbx_crds::report::Problem;
use pbx_crds::status::{HIBERNATED, NodeStatus};
use pbx_crds::{PbxClusterStatus, names};
use serde::Deserialize as _;
use serde_json::Value;

use super::api::{Api, Kind, is_not_found};
use super::port_forward::PortForward;
use crate::options::Options;
use crate::sidecar::Sidecar;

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
    pub api: Api,
    forwards: Mutex<HashMap<String, PortForward>>,
    token: Mutex<Option<String>>,
    reading_token: OnceLock<Result<String, NoToken>>,
}

/// Why the token could not be read.
enum NoToken {
    SecretMissing,
    Other,
}

impl Resource {
    /// The resources that the flags choose: at least one.
    pub(super) fn list(options: &Options) -> Result<Vec<Self>> {
        let api = Api::connect(&options.kubectl)?;
        let is_everywhere = options.kubectl.all_namespaces;
        let list = if is_everywhere {
            api.list_everywhere(Kind::PBX, "")
        } else {
            api.list(Kind::PBX, "")
        };
        let list = match list {
            Err(error) if is_not_found(&error) => {
                bail!(
                    "pbx-ha is not installed on this Kubernetes: install its chart, or choose another --context"
                )
            }
            list => list?,
        };
        let mut resources: Vec<Self> = (list.into_iter())
            .map(|object| Self::new(&api, object))
            .collect::<Result<_>>()?;
        let place = || {
            if is_everywhere {
                "any namespace".into()
            } else {
                format!("the namespace {}", api.namespace)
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

    pub fn new(api: &Api, object: Value) -> Result<Self> {
        let metadata = |field: &str| {
            object["metadata"][field]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        let (name, namespace) = (metadata("name"), metadata("namespace"));
        Ok(Self {
            status: status_of(&object)?,
            api: api.in_namespace(&namespace),
            name,
            namespace,
            object,
            forwards: Mutex::default(),
            token: Mutex::default(),
            reading_token: OnceLock::new(),
        })
    }

    /// The object and its status as they are now.
    pub fn latest(&self) -> Result<(Value, PbxClusterStatus)> {
        let object = self.api.get(Kind::PBX, &self.name)?;
        let status = status_of(&object)?;
        Ok((object, status))
    }

    /// Reads the resource again.
    pub fn refresh(&mut self) -> Result<()> {
        (self.object, self.status) = self.latest()?;
        if self.missing_token().is_some() {
            self.reading_token = OnceLock::new();
        }
        // A forward to a machine that has lost its power stays open, and answers nothing.
        let dead = self.status.nodes.iter().filter(|node| node.is_absent());
        let forwards = self
            .forwards
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        dead.for_each(|node| drop(forwards.remove(&node.name)));
        Ok(())
    }

    pub fn config(&self) -> Result<ConfigSource> {
        let config = &self.object["spec"]["asterisk"]["config"];
        Ok(Option::deserialize(config)?.unwrap_or_default())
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
        let mut conditions = self.status.conditions.iter();
        let deleted = conditions.find(|it| it.type_ == Reason::ClaimDeleted);
        let warning =
            deleted.map_or_else(String::new, |it| format!(" ClaimDeleted: {}.", it.message));
        ensure!(
            !self
                .status
                .conditions
                .iter()
                .any(|it| it.reason == HIBERNATED),
            r#"{name} is hibernated.{warning} To start it: kubectl patch pbx {name} --namespace {namespace} {BY_HAND} --type=merge -p '{{"spec":{{"hibernate":false}}}}'"#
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
                let is_dead = |node: &NodeStatus| node.name == pod && node.is_absent();
                let timeout = if self.status.nodes.iter().any(is_dead) {
                    DEAD_POD_TIMEOUT
                } else {
                    FORWARD_TIMEOUT
                };
                PortForward::open(&self.api, pod, names::HTTP_PORT, timeout)?
            };
            let address = forward.address;
            forwards().insert(pod.to_owned(), forward);
            address
        };
        Ok(Sidecar::new(pod, format!("http://{address}")))
    }

    /// The token for reading, if the user has one. Fails if the sidecars ask for a token, and its Secret is missing.
    pub(super) fn reading_token(&self) -> Result<Option<String>> {
        // The Secret is asked for once, also if that is refused.
        let find = || match super::read_token_of_environment() {
            Some(token) => Ok(token),
            None => match self.token() {
                Ok(token) => Ok(pbx_api::token::read_token(token.as_bytes())),
                Err(error) if is_not_found(&error) => Err(NoToken::SecretMissing),
                Err(_) => Err(NoToken::Other),
            },
        };
        let token = self.reading_token.get_or_init(find).as_ref().ok().cloned();
        let is_required = self.object["spec"]["doors"]["http"]["requireToken"] != false;
        match self.missing_token().filter(|_| is_required) {
            Some(problem) => bail!(problem.message),
            None => Ok(token),
        }
    }

    /// If asking a sidecar has shown that the token's Secret does not exist. The operator cannot tell: it may not read Secrets.
    pub fn missing_token(&self) -> Option<Problem> {
        let is_missing = matches!(self.reading_token.get(), Some(Err(NoToken::SecretMissing)));
        is_missing.then(|| self.secret_missing(&self.token_secret()))
    }

    /// The name of the Secret with the token.
    pub fn token_secret(&self) -> String {
        let own = self.object["spec"]["doors"]["tokenSecret"].as_str();
        own.map_or_else(|| names::heartbeat_secret(&self.name), str::to_owned)
    }

    /// The problem if `secret`, that of the token or of the heartbeat key, does not exist.
    pub fn secret_missing(&self, secret: &str) -> Problem {
        let remedy = if secret == names::heartbeat_secret(&self.name) {
            names::HEARTBEAT_SECRET_REMEDY
        } else {
            "create it again, with an entry token of at least 16 random characters"
        };
        let loss = if secret == self.token_secret() {
            "no action or backup can be asked for, and no new pod starts"
        } else {
            "no new pod starts"
        };
        Problem {
            reason: Reason::SecretMissing,
            message: format!(
                "the Secret {}/{secret} does not exist, so {loss}: {remedy}",
                self.namespace
            ),
        }
    }

    pub fn token(&self) -> Result<String> {
        let mut known = self.token.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = &*known {
            return Ok(token.clone());
        }
        let name = self.token_secret();
        let secret: Value = self.api.get(Kind::SECRET, &name).map_err(|error| {
            let context = if is_not_found(&error) {
                self.secret_missing(&name).message
            } else {
                "cannot read the token".into()
            };
            error.context(context)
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

/// Whether a condition of this type is one of the operator's warnings of where the data is.
pub fn is_about_data(type_: &str) -> bool {
    let reason = Reason::named(type_);
    reason.has(Mark::OwnCondition) && reason.is_about(Subject::Kubernetes)
}
