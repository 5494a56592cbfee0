//! The HTTP of one node's sidecar (docs/reference/http.md).

use std::time::Duration;

use anyhow::{Context, Result, bail};
use pbx_crds::report::Report;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;
use ureq::http::{Method, Request, Response, StatusCode, header};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::{Agent, AsSendBody, Body};

use crate::proof::{ProvenConnector, Unproven};
use crate::terminal::with_progress;

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// For all requests but [`Sidecar::transfer`].
const TIMEOUT: Duration = Duration::from_secs(8);
/// Shorter, since every verb asks all nodes for it, the dead ones too.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// The largest answer that is read into memory.
const MAX_BYTES: u64 = 64 << 20;

/// `path` with those of `parameters` that have a value.
pub fn with_query(path: &str, parameters: &[(&str, Option<&str>)]) -> String {
    let given = parameters
        .iter()
        .filter_map(|(name, value)| Some((name, (*value)?)));
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(given)
        .finish();
    if query.is_empty() {
        path.to_owned()
    } else {
        format!("{path}?{query}")
    }
}

/// A sidecar's advice for a client of HTTP, as advice for a user of this program.
pub fn in_verbs(advice: &str) -> String {
    let trash = format!("`{} trash`", crate::options::Program::running().name());
    advice
        .replace("?include=", "--include ")
        .replace("?replace=true", "--replace")
        .replace("?salvage=true", "--salvage")
        .replace("GET /v1/trash", &trash)
}

/// A client of one sidecar.
#[derive(Clone)]
pub struct Sidecar {
    /// The node's name.
    pub node: String,
    /// What precedes each path.
    pub url: String,
    agent: Agent,
    token: Option<String>,
}

/// The answer of `/v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", try_from = "Value")]
pub struct Status {
    #[serde(flatten)]
    pub report: Report,
    pub link_times: Vec<LinkTime>,
}

/// serde cannot read a flattened map whose keys are numbers, as the ledger's epochs are.
impl TryFrom<Value> for Status {
    type Error = serde_json::Error;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        Ok(Self {
            report: Report::deserialize(&value)?,
            link_times: Option::deserialize(&value["linkTimes"])?.unwrap_or_default(),
        })
    }
}

/// The measured times of a link to a peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkTime {
    pub name: String,
    pub round_trip_ms: f64,
    pub jitter_ms: f64,
}

/// An answer other than a success.
#[derive(Debug, Default, Deserialize, Error)]
#[error("{message}")]
pub struct Refusal {
    /// Stable.
    pub reason: String,
    pub message: String,
}

impl Refusal {
    pub const UNAUTHORIZED: &str = "Unauthorized";

    /// The reason, if `error` is a sidecar's refusal.
    pub fn reason_of(error: &anyhow::Error) -> Option<&str> {
        error.downcast_ref::<Self>().map(|refusal| &*refusal.reason)
    }
}

impl Sidecar {
    pub fn new(node: &str, url: String) -> Self {
        // The token must not go to a proxy of the environment, nor follow a redirect.
        let config = Agent::config_builder()
            .proxy(None)
            .max_redirects(0)
            .max_idle_connections(0);
        let config = config
            .http_status_as_error(false)
            .timeout_connect(Some(CONNECT_TIMEOUT));
        Self {
            node: node.to_owned(),
            url,
            agent: config.build().into(),
            token: None,
        }
    }

    pub fn with_token(self, token: Option<String>) -> Self {
        Self { token, ..self }
    }

    /// With the token of actions, which it sends only on a connection whose other end is known to be this server's sidecar.
    pub fn with_token_after_proof(self, token: String) -> Self {
        let (config, connector) = (self.agent.config().clone(), ProvenConnector::new(&token));
        Self {
            agent: Agent::with_parts(config, connector, DefaultResolver::default()),
            token: Some(token),
            ..self
        }
    }

    pub fn status(&self) -> Result<Status> {
        let response = self.send(Method::GET, "/v1/status", (), Some(STATUS_TIMEOUT))?;
        self.parse("/v1/status", &self.read(response)?)
    }

    pub fn json<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.parse(path, &self.bytes(path)?)
    }

    pub fn bytes(&self, path: &str) -> Result<Vec<u8>> {
        self.read(self.send(Method::GET, path, (), Some(TIMEOUT))?)
    }

    pub fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        let response = self.send(Method::POST, path, serde_json::to_vec(body)?, Some(TIMEOUT))?;
        self.parse(path, &self.read(response)?)
    }

    /// A request that takes as long as its data needs.
    pub fn transfer(
        &self,
        method: Method,
        path: &str,
        body: impl AsSendBody,
    ) -> Result<Response<Body>> {
        self.send(method, path, body, None)
    }

    pub fn read(&self, response: Response<Body>) -> Result<Vec<u8>> {
        let bytes = response
            .into_body()
            .into_with_config()
            .limit(MAX_BYTES)
            .read_to_vec();
        bytes.with_context(|| format!("the answer of {} broke off", self.node))
    }

    pub fn parse<T: DeserializeOwned>(&self, path: &str, bytes: &[u8]) -> Result<T> {
        let remedy = "use the release of this program that the nodes run";
        serde_json::from_slice(bytes)
            .with_context(|| format!("cannot read {path} of {}: {remedy}", self.node))
    }

    fn send(
        &self,
        method: Method,
        path: &str,
        body: impl AsSendBody,
        timeout: Option<Duration>,
    ) -> Result<Response<Body>> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url));
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = self
            .agent
            .configure_request(request.body(body)?)
            .timeout_global(timeout)
            .build();
        let response = match with_progress(&format!("waiting for {}", self.node), || {
            self.agent.run(request)
        }) {
            Err(ureq::Error::Other(error)) if error.is::<Unproven>() => bail!("{error}"),
            ran => ran.with_context(|| format!("the sidecar of {} does not answer", self.node))?,
        };
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let bytes = self.read(response)?;
        let mut refusal =
            serde_json::from_slice(&bytes).unwrap_or_else(|_| match status.as_u16() {
                404 | 405 if bytes.is_empty() => Refusal {
                    reason: status.as_str().into(),
                    message: format!(
                        "the release that {} runs has no {path}: upgrade it",
                        self.node
                    ),
                },
                _ => Refusal {
                    reason: status.as_str().into(),
                    message: format!("{}: {}", self.node, String::from_utf8_lossy(&bytes).trim()),
                },
            });
        // The sidecar's own words are for those who write the request.
        refusal.message = in_verbs(&refusal.message);
        if status == StatusCode::UNAUTHORIZED && self.token.is_some() {
            refusal.message = format!(
                "{} does not accept the token. A changed token is in effect after 10 s on servers, and after up to two minutes in pods; all nodes need the same",
                self.node
            );
        }
        Err(refusal.into())
    }
}
