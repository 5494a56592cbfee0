//! Looks up a peer's address by a GET of its pod, whose name follows from its seat. DNS is not used, because it fails just when it is needed.

use std::net::SocketAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client};
use pbx_crds::network::address_of_pod;

use super::{KubeError, call_with_timeout};

/// The heartbeat address of `pod`; `None` while it has no address.
pub async fn heartbeat_address(
    client: &Client,
    namespace: &str,
    pod: &str,
    port: u16,
    deadline: Duration,
) -> Result<Option<SocketAddr>, KubeError> {
    let api: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let found = call_with_timeout("read Pod", pod, deadline, api.get(pod)).await?;
    let address = found.status.as_ref().and_then(address_of_pod);
    Ok(address.map(|ip| SocketAddr::new(ip, port)))
}
