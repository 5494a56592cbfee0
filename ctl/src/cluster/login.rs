//! From kubectl's flags and the kubeconfig to a client.

use std::process::Command;

use anyhow::{Context, Result};
use kube::client::ConfigExt as _;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use tower::{Layer as _, service_fn};

use crate::options::KubectlFlags;

/// As kubectl does, this passes over those files of `KUBECONFIG` that do not exist.
fn of_environment() -> Result<Kubeconfig, KubeconfigError> {
    let list = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let paths = std::env::split_paths(&list).filter(|it| it.exists());
    let merged = paths
        .map(Kubeconfig::read_from)
        .reduce(|all, next| all?.merge(next?));
    merged.unwrap_or_else(Kubeconfig::read)
}

/// In a pod without a kubeconfig, that of its service account.
pub(super) async fn config(flags: &KubectlFlags) -> Result<Config> {
    let file = (flags.kubeconfig.as_ref()).map_or_else(of_environment, Kubeconfig::read_from);
    let choice = KubeConfigOptions {
        context: flags.context.clone(),
        cluster: flags.kubernetes_cluster.clone(),
        user: flags.kubernetes_user.clone(),
    };
    let config = match file {
        Ok(file) => Config::from_custom_kubeconfig(file, &choice).await,
        Err(error) if flags.kubeconfig.is_none() => Config::incluster().or(Err(error)),
        Err(error) => Err(error),
    };
    let mut config = config.map_err(|it| anyhow::anyhow!("{it}")).context(
        "cannot use the kubeconfig: see that `kubectl get pods` works with the same flags",
    )?;
    if let Some(user) = &flags.impersonate {
        config.auth_info.impersonate = Some(user.clone());
    }
    // An API server without its etcd would be asked for minutes.
    config.default_retry = false;
    Ok(config)
}

/// `kube` runs a login plugin three times for a client, and a cloud's takes a second. So one that gives a token is run here, once.
pub(super) fn client(mut config: Config) -> Result<Client> {
    let failed = |error: kube::Error| anyhow::anyhow!("cannot log in to Kubernetes: {error}");
    let has_plugin = config.auth_info.exec.is_some();
    let layer = has_plugin.then(|| config.auth_layer()).transpose();
    let Some(layer) = layer.map_err(failed)?.flatten() else {
        return Client::try_from(config).map_err(failed);
    };
    config.auth_info.exec = None;
    let namespace = config.default_namespace.clone();
    let plain = Client::try_from(config).map_err(failed)?;
    let service = service_fn(move |request| {
        let plain = plain.clone();
        async move { plain.send(request).await.map_err(tower::BoxError::from) }
    });
    Ok(Client::new(layer.layer(service), namespace))
}

/// The user's kubectl with the same flags, for a command that needs the terminal.
pub fn kubectl(flags: &KubectlFlags, namespace: &str) -> Command {
    let flags = [
        ("context", &flags.context),
        ("kubeconfig", &flags.kubeconfig),
        ("cluster", &flags.kubernetes_cluster),
        ("user", &flags.kubernetes_user),
        ("as", &flags.impersonate),
    ];
    let flags = flags
        .into_iter()
        .filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?)));
    let mut command = Command::new("kubectl");
    command.args(flags).arg(format!("--namespace={namespace}"));
    command
}
