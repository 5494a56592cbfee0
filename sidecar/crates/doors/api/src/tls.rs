//! TLS for the listeners' ports. Certificate and key are reloaded when their files change; established connections are not affected.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use pbx_crds::sidecar_doors::TlsFiles;
use pbx_support::certificate::{Certificate, CertificateError};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
pub use tokio_rustls::server::TlsStream;

/// The handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a client was not accepted.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A client's handshake failed.
    #[error("a client's TLS handshake failed")]
    Handshake(#[source] std::io::Error),
    /// A client's handshake took too long.
    #[error("a client's TLS handshake took too long")]
    Timeout,
}

impl TlsError {
    /// Stable, for metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Handshake(_) => "TlsHandshake",
            Self::Timeout => "TlsDeadline",
        }
    }
}

/// Accepts TLS with the newest certificate. Cheap to clone.
#[derive(Clone)]
pub struct Tls {
    certificate: Arc<Mutex<Certificate>>,
}

impl Tls {
    /// Loads `files`; `protocols` are offered by ALPN.
    pub fn read(files: &TlsFiles, protocols: &[&[u8]]) -> Result<Self, CertificateError> {
        let certificate = Certificate::read(&files.certificate, &files.key, protocols)?;
        Ok(Self {
            certificate: Arc::new(Mutex::new(certificate)),
        })
    }

    /// Performs the TLS handshake with a client.
    pub async fn accept(&self, socket: TcpStream) -> Result<TlsStream<TcpStream>, TlsError> {
        let acceptor = TlsAcceptor::from(
            self.certificate
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .newest(Instant::now()),
        );
        let accepted = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket)).await;
        accepted
            .map_err(|_| TlsError::Timeout)?
            .map_err(TlsError::Handshake)
    }
}
