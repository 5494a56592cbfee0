//! `pbx-ami`: the hub alone, in front of one Asterisk, for machines without a sidecar; the sidecar has the same hub built in.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use clap::Parser;
use pbx_ami::config::{AmiConfig, Settings, read_secret};
use pbx_ami::hub::Account;
use pbx_ami::queue::Queue;
use pbx_ami::shell::{self, Connector, TcpConnector};
use pbx_ami::user::Secret;
use pbx_ami::{http, spool};
use serde::Deserialize;
use tokio::sync::watch;

#[derive(Parser)]
#[command(name = "pbx-ami", version, about)]
struct Arguments {
    /// The hub's YAML file.
    file: String,
}

/// The configuration file.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    asterisk: Asterisk,
    hub: AmiConfig,
    /// The HTTP address for transactions and `/readyz`.
    http: Option<SocketAddr>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Asterisk {
    address: SocketAddr,
    user: String,
    secret_file: PathBuf,
}

fn main() -> ExitCode {
    pbx_support::panic::abort_on_panic();
    pbx_support::log::init_json();
    match start(&Arguments::parse().file) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pbx-ami: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn start(path: &str) -> anyhow::Result<()> {
    let text = pbx_support::text::read(path).with_context(|| format!("cannot read {path}"))?;
    let file: File = serde_yaml::from_str(&text).with_context(|| path.to_owned())?;
    let secret_file = &file.asterisk.secret_file;
    let secret = read_secret(secret_file)
        .with_context(|| format!("asterisk.secretFile: {}", secret_file.display()))?;
    let account = Account {
        user: file.asterisk.user,
        secret: Secret::new(secret),
    };
    let settings = file.hub.check("hub.");
    let settings =
        settings.map_err(|problems| anyhow::anyhow!("{path}:\n{}", problems.join("\n")))?;
    let connector: Arc<dyn Connector> = Arc::new(TcpConnector {
        address: file.asterisk.address,
        account,
    });
    // Bind HTTP first, so that it is reachable as soon as the AMI port is.
    let bind =
        |address| TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"));
    let http = file.http.map(bind).transpose()?;
    let (_route, route) = watch::channel(Some(connector));
    let handle = shell::start(&settings, route)?;
    run(&settings, handle, http)
}

/// Starts the queue, action files and HTTP where configured, then runs for ever.
fn run(
    settings: &Settings,
    handle: shell::Handle,
    http: Option<TcpListener>,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let ready = http::readiness(handle.readiness.clone());
    let router = match &settings.queue_file {
        None => {
            drop(handle);
            ready
        }
        Some(path) => {
            let queue = Queue::start(path, handle)?;
            if let Some((folder, write)) = &settings.spool {
                spool::start(folder.clone(), *write, queue.clone())?;
            }
            ready.merge(http::router(queue, settings.users.clone()))
        }
    };
    runtime.block_on(async {
        let Some(listener) = http else {
            return std::future::pending().await;
        };
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let service = router.into_make_service_with_connect_info::<SocketAddr>();
        axum::serve(listener, service)
            .await
            .context("cannot serve HTTP")
    })
}

#[cfg(test)]
#[path = "main_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_the_manual_is_a_valid_file() {
        let page = include_str!("../../../../../docs/ami.md");
        let example = page
            .split("\n\n")
            .find(|block| block.starts_with("    asterisk: {address"));
        serde_yaml::from_str::<File>(example.unwrap()).unwrap();
    }
}
