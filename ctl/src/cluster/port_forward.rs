//! A port of this machine's loopback that leads to a pod through the API server. Unlike the API server's proxy it passes the token on, and it needs no
//! route from the control plane to the pod network.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::Result;
use kube::api::Portforwarder;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use super::api::Api;

/// The pod closes a connection that says nothing, so one that was made ahead is used only so long.
const FRESH_TIME: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 64 << 10;

/// It ends, with its connections, when this is dropped.
pub struct PortForward {
    pub address: SocketAddr,
    task: JoinHandle<Result<()>>,
}

impl PortForward {
    /// Fails as the first connection would. `timeout` is for a pod on a machine that is off, which never answers.
    pub fn open(api: &Api, pod: &str, port: u16, timeout: Duration) -> Result<Self> {
        let (runtime, api, pod) = (&api.runtime, api.clone(), pod.to_owned());
        let connect = move || {
            let (api, pod) = (api.clone(), pod.clone());
            async move {
                let (pods, ports) = (api.pods(), [port]);
                let connected = pods.portforward(&pod, &ports);
                api.of_machine(&pod, timeout, connected).await
            }
        };
        let mut first = Some((runtime.block_on(connect())?, Instant::now()));
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        let address = listener.local_addr()?;
        let task = runtime.spawn(async move {
            let mut relays = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await?;
                let forwarder = match first.take().filter(|(_, at)| at.elapsed() < FRESH_TIME) {
                    Some((forwarder, _)) => forwarder,
                    None => connect().await?,
                };
                while relays.try_join_next().is_some() {}
                relays.spawn(relay(client, forwarder, port));
            }
        });
        Ok(Self { address, task })
    }

    /// It closes when the API server cannot connect to the pod.
    pub fn is_open(&self) -> bool {
        !self.task.is_finished()
    }
}

/// The client sees a failure as the end of its connection.
async fn relay(mut client: TcpStream, mut forwarder: Portforwarder, port: u16) {
    let _ = client.set_nodelay(true);
    if let Some(mut pod) = forwarder.take_stream(port) {
        let _ =
            copy_bidirectional_with_sizes(&mut client, &mut pod, BUFFER_BYTES, BUFFER_BYTES).await;
    }
}

impl Drop for PortForward {
    fn drop(&mut self) {
        self.task.abort();
    }
}
