//! Looks at the certificates that this node's Asterisk shows to phones.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use pbx_asterisk_config::Snapshot;
use pbx_calls::relay_tls::TlsTransport;
use tokio::net::TcpStream;
use tokio::time::timeout;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Where a transport without an address of its own is reached.
const LOOPBACK: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

/// Fails unless each TLS transport is seen to have its certificate of `snapshot`. Certificates outside the snapshot are not pbx-ha's to renew.
pub(super) async fn check(snapshot: &Snapshot) -> Result<(), String> {
    for transport in &snapshot.transports {
        let is_in_snapshot = |(certificate, _): &(String, String)| {
            std::path::Path::new(certificate).starts_with(&snapshot.config_dir)
        };
        let has_own = transport.key_pair.as_ref().is_some_and(is_in_snapshot);
        let Some(tls) = TlsTransport::of(transport).filter(|_| has_own) else {
            continue;
        };
        let hosts = transport.address.map_or(LOOPBACK.to_vec(), |it| vec![it]);
        let addresses: Vec<_> =
            (hosts.into_iter().map(|it| SocketAddr::new(it, tls.port))).collect();
        let look = async { tls.is_served(TcpStream::connect(&*addresses).await?).await };
        let seen = timeout(HANDSHAKE_TIMEOUT, look).await;
        let name = &transport.name;
        match seen.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(true) => {}
            Ok(false) => return Err(format!("the transport {name} shows another certificate")),
            Err(error) => {
                return Err(format!(
                    "the transport {name} shows no certificate: {error}"
                ));
            }
        }
    }
    Ok(())
}
