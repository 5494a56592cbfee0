//! The API server, reached as the user's kubeconfig says. Verbs wait for each answer, and one thread of this module drives all connections.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use futures::future::try_join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{AttachParams, GetParams, ListParams, LogParams, Patch, PatchParams, PostParams};
use kube::core::Request;
use pbx_crds::names::FIELD_MANAGER;
use serde_json::{Value, json};
use thiserror::Error;
use tokio::runtime::{Builder, Handle};
use tokio::time::timeout;
use tokio_util::compat::FuturesAsyncReadCompatExt as _;
use tokio_util::io::SyncIoBridge;

use super::login;
use crate::options::KubectlFlags;

/// The API server waits much longer for a machine that is off.
const MACHINE_TIMEOUT: Duration = Duration::from_secs(15);
const PIPE_BYTES: usize = 256 << 10;

/// A kind of object. Objects are untyped, since a newer release's have fields that this one lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    pub api_version: &'static str,
    pub name: &'static str,
    plural: &'static str,
}

impl Kind {
    pub const CLAIM: Self = Self::of("v1", "PersistentVolumeClaim", "persistentvolumeclaims");
    pub const CONFIG_MAP: Self = Self::of("v1", "ConfigMap", "configmaps");
    pub const DEPLOYMENT: Self = Self::of("apps/v1", "Deployment", "deployments");
    pub const ENDPOINT_SLICE: Self =
        Self::of("discovery.k8s.io/v1", "EndpointSlice", "endpointslices");
    pub const EVENT: Self = Self::of("v1", "Event", "events");
    pub const LEASE: Self = Self::of("coordination.k8s.io/v1", "Lease", "leases");
    pub const NETWORK_POLICY: Self =
        Self::of("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies");
    pub const NODE: Self = Self::of("v1", "Node", "nodes");
    pub const PBX: Self = Self::of("pbxha.dev/v1alpha1", "PbxCluster", "pbxclusters");
    pub const POD: Self = Self::of("v1", "Pod", "pods");
    pub const SECRET: Self = Self::of("v1", "Secret", "secrets");
    pub const SERVICE: Self = Self::of("v1", "Service", "services");

    const fn of(api_version: &'static str, name: &'static str, plural: &'static str) -> Self {
        Self {
            api_version,
            name,
            plural,
        }
    }

    fn request(self, namespace: Option<&str>) -> Request {
        let (version, plural) = (self.api_version, self.plural);
        let root = if version.contains('/') { "apis" } else { "api" };
        let scope = namespace.map_or_default(|it| format!("/namespaces/{it}"));
        Request::new(format!("/{root}/{version}{scope}/{plural}"))
    }
}

/// As kubectl takes it.
impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name.to_lowercase())
    }
}

/// An answer of the API server other than a success.
#[derive(Debug, Error)]
#[error("{message}")]
struct Refusal {
    code: u16,
    message: String,
}

/// A client for one namespace. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    pub namespace: String,
    client: kube::Client,
    pub(super) runtime: Handle,
    url: String,
}

impl Api {
    /// In the namespace of the flags, or else of the context.
    pub fn connect(flags: &KubectlFlags) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
        let config = handle.block_on(login::config(flags))?;
        let namespace = flags.namespace.as_ref();
        Ok(Self {
            namespace: namespace.unwrap_or(&config.default_namespace).clone(),
            url: config.cluster_url.to_string(),
            client: handle.block_on(async { login::client(config) })?,
            runtime: handle,
        })
    }

    pub fn in_namespace(&self, namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            ..self.clone()
        }
    }

    pub fn get(&self, kind: Kind, name: &str) -> Result<Value> {
        self.send(self.of(kind).get(name, &GetParams::default())?)
    }

    /// `None` if there is no such object.
    pub fn find(&self, kind: Kind, name: &str) -> Result<Option<Value>> {
        match self.get(kind, name) {
            Err(error) if is_not_found(&error) => Ok(None),
            found => found.map(Some),
        }
    }

    /// What a path such as `/version` answers.
    pub fn get_path(&self, path: &str) -> Result<Value> {
        self.send(ureq::http::Request::get(path).body(Vec::new())?)
    }

    /// The objects that have `labels`, which may be empty.
    pub fn list(&self, kind: Kind, labels: &str) -> Result<Vec<Value>> {
        self.items(kind, &self.of(kind), labels)
    }

    /// The same in all namespaces, or of a kind that has none.
    pub fn list_everywhere(&self, kind: Kind, labels: &str) -> Result<Vec<Value>> {
        self.items(kind, &kind.request(None), labels)
    }

    fn items(&self, kind: Kind, request: &Request, labels: &str) -> Result<Vec<Value>> {
        let mut list = self.send(request.list(&ListParams::default().labels(labels))?)?;
        let mut items: Vec<Value> = serde_json::from_value(list["items"].take())?;
        for item in &mut items {
            (item["apiVersion"], item["kind"]) = (kind.api_version.into(), kind.name.into());
        }
        Ok(items)
    }

    /// Applies a JSON merge patch.
    pub fn patch(&self, kind: Kind, name: &str, patch: &Value) -> Result<Value> {
        let options = PatchParams::apply(FIELD_MANAGER);
        self.send(self.of(kind).patch(name, &options, &Patch::Merge(patch))?)
    }

    /// Sets an annotation to the present time.
    pub fn touch(&self, pod: &str, annotation: &str) -> Result<()> {
        let patch = json!({"metadata": {"annotations": {annotation: Timestamp::now()}}});
        self.patch(Kind::POD, pod, &patch).map(drop)
    }

    pub fn create(&self, kind: Kind, object: &Value) -> Result<Value> {
        let options = PostParams {
            field_manager: Some(FIELD_MANAGER.into()),
            ..PostParams::default()
        };
        self.send(self.of(kind).create(&options, object.to_string().into())?)
    }

    /// Whether the user has each right, given as `ResourceAttributes`.
    pub fn are_allowed(&self, rights: &[Value]) -> Result<Vec<bool>> {
        let reviews = Request::new("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews");
        let answers = rights.iter().map(|right| async {
            let review = json!({"spec": {"resourceAttributes": *right}}).to_string();
            let request = reviews.create(&PostParams::default(), review.into())?;
            let answer = self.client.request::<Value>(request).await;
            anyhow::Ok(answer.map_err(|it| self.explain(it))?["status"]["allowed"] == true)
        });
        self.runtime.block_on(try_join_all(answers))
    }

    /// A container's log, with a time before each line.
    pub fn log(&self, pod: &str, mut options: LogParams) -> Result<impl BufRead + use<>> {
        options.timestamps = true;
        let pods = self.pods();
        let opened = self.of_machine(pod, MACHINE_TIMEOUT, pods.log_stream(pod, &options));
        let stream = Box::pin(self.runtime.block_on(opened)?).compat();
        let handle = self.runtime.clone();
        Ok(BufReader::new(SyncIoBridge::new_with_handle(
            stream, handle,
        )))
    }

    /// Runs `words` in the container of Asterisk, and returns the exit code.
    pub fn exec(
        &self,
        pod: &str,
        words: &[&str],
        input: Option<&mut (dyn Read + Send)>,
        (output, errors): (&mut dyn Write, &mut (dyn Write + Send)),
    ) -> Result<u8> {
        let options = AttachParams::default()
            .container("asterisk")
            .stdin(input.is_some())
            .max_stdin_buf_size(PIPE_BYTES)
            .max_stdout_buf_size(PIPE_BYTES);
        let pods = self.pods();
        let started = pods.exec(pod, words.iter().copied(), &options);
        let mut process =
            (self.runtime).block_on(self.of_machine(pod, MACHINE_TIMEOUT, started))?;
        let (stdin, stdout, stderr) = (process.stdin(), process.stdout(), process.stderr());
        let (status, handle) = (process.take_status(), || self.runtime.clone());
        thread::scope(|scope| {
            if let Some((input, stdin)) = input.zip(stdin) {
                // The command says so if its input ends early.
                scope.spawn(move || {
                    let mut stdin = SyncIoBridge::new_with_handle(stdin, handle());
                    let _ = io::copy(input, &mut stdin);
                    stdin.shutdown()
                });
            }
            let reader = move |it| SyncIoBridge::new_with_handle(it, handle());
            scope.spawn(move || stderr.map(|it| io::copy(&mut reader(it), errors)));
            let copied = stdout.map_or(Ok(0), |it| io::copy(&mut reader(it), output));
            copied.inspect_err(|_| process.abort())
        })?;
        let status = self.runtime.block_on(async { status?.await });
        let status = status.with_context(|| format!("the connection to {pod} broke off"))?;
        if status.status.as_deref() == Some("Success") {
            return Ok(0);
        }
        let causes = status.details.into_iter().filter_map(|it| it.causes);
        let mut causes = causes.flatten();
        let code = causes.find(|it| it.reason.as_deref() == Some("ExitCode"));
        code.and_then(|it| it.message?.parse().ok())
            .with_context(|| status.message.unwrap_or_default())
    }

    pub(super) fn pods(&self) -> kube::Api<Pod> {
        kube::Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// A request that the API server passes on to the machine of `pod`.
    pub(super) async fn of_machine<T>(
        &self,
        pod: &str,
        limit: Duration,
        request: impl Future<Output = kube::Result<T>>,
    ) -> Result<T> {
        let answer = timeout(limit, request).await;
        let late = |_| anyhow!("the machine of {pod} does not answer the API server");
        answer.map_err(late)?.map_err(|it| self.explain(it))
    }

    fn of(&self, kind: Kind) -> Request {
        kind.request(Some(&self.namespace))
    }

    fn send(&self, request: ureq::http::Request<Vec<u8>>) -> Result<Value> {
        let answer = self.runtime.block_on(self.client.request(request));
        answer.map_err(|it| self.explain(it))
    }

    fn explain(&self, error: kube::Error) -> anyhow::Error {
        match error {
            kube::Error::Api(status) if status.code == 401 => anyhow!(
                "the API server at {} does not accept your credentials: log in again",
                self.url
            ),
            kube::Error::Api(status) => anyhow!(Refusal {
                code: status.code,
                message: status.message.trim().to_owned(),
            }),
            // Each of its layers repeats the one below.
            other => anyhow!(
                "the API server at {} does not answer: {}",
                self.url,
                anyhow!(other).root_cause()
            ),
        }
    }
}

fn code_of(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<Refusal>().map(|it| it.code)
}

/// Whether the API server has refused the user.
pub fn is_forbidden(error: &anyhow::Error) -> bool {
    code_of(error) == Some(403)
}

/// Whether the object, or its kind, does not exist.
pub fn is_not_found(error: &anyhow::Error) -> bool {
    code_of(error) == Some(404)
}
