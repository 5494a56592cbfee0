//! Looks at the certificates that this node's Asterisk shows to phones.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use pbx_asterisk_config::Snapshot;
use pbx_calls::relay_tls::TlsTransport;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Where a transport without an address of its own is reached.
const LOOPBACK: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

/// A `ClientHello` of TLS 1.0 (RFC 2246, 7.4.1.2), with AES-CBC for RSA and ECDSA, and the curves P-256 and P-384 (RFC 4492).
const OLD_HELLO: &[u8] =
    b"\x16\x03\x01\x00\x49\x01\x00\x00\x45\x03\x01pbx-ha looks at the certificate.\x00\
    \x00\x0c\xc0\x09\xc0\x0a\xc0\x13\xc0\x14\x00\x2f\x00\x35\x01\x00\
    \x00\x10\x00\x0a\x00\x06\x00\x04\x00\x17\x00\x18\x00\x0b\x00\x02\x01\x00";
/// A record of that size holds the server's own certificate, which comes first.
const MAX_ANSWER_BYTES: usize = 16 << 10;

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
        let look = async {
            let own = tls.own_certificate()?;
            match tls
                .shown_certificate(TcpStream::connect(&*addresses).await?)
                .await
            {
                Ok(shown) => Ok(shown == own),
                Err(_) => is_shown_in_tls_1_0(TcpStream::connect(&*addresses).await?, &own).await,
            }
        };
        let seen = timeout(HANDSHAKE_TIMEOUT, look).await;
        let name = &transport.name;
        match seen.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(true) => {}
            Ok(false) => return Err(format!("the transport {name} shows another certificate")),
            Err(error) => {
                return Err(format!(
                    "the transport {name} has not shown its certificate: {error}"
                ));
            }
        }
    }
    Ok(())
}

/// Without a `method`, a transport speaks only TLS 1.0, which rustls does not. There the certificate comes in clear text, right after the hello.
async fn is_shown_in_tls_1_0(mut stream: TcpStream, certificate: &[u8]) -> io::Result<bool> {
    stream.write_all(OLD_HELLO).await?;
    let mut answer = Vec::new();
    while answer.len() < MAX_ANSWER_BYTES && stream.read_buf(&mut answer).await? > 0 {
        if answer
            .windows(certificate.len())
            .any(|it| it == certificate)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
