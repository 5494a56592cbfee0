//! TLS to a store whose certificate the owner has given, or its authority's.
//!
//! `openssl req -x509` and `minio/certgen` mark a self-signed certificate as an authority, and rustls refuses such a one as a server's. `ureq` takes no
//! other verifier than its own, so this is a connector.

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, SignatureScheme,
    StreamOwned,
};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport,
    TransportAdapter,
};

use crate::store::StoreError;

#[derive(Debug)]
pub struct GivenCertificates(Arc<ClientConfig>);

/// Accepts each of the given certificates itself, and what they have signed.
#[derive(Debug)]
struct Verifier {
    given: Vec<CertificateDer<'static>>,
    by_authorities: Arc<WebPkiServerVerifier>,
}

pub struct Connection {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl GivenCertificates {
    pub fn parse(pem: &str) -> Result<Self, StoreError> {
        let unusable = || {
            let why = "ca.crt or caFile of the backups holds no certificate: give it in PEM";
            StoreError::Settings(why.into())
        };
        let pem = pem.as_bytes();
        let given: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(given.iter().cloned());
        let provider = Arc::new(pbx_pinned_tls::crypto_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
        let verifier = Verifier {
            given,
            by_authorities: verifier.build().map_err(|_| unusable())?,
        };
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|_| unusable())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(Self(Arc::new(config.with_no_client_auth())))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.given.contains(certificate) {
            return Ok(ServerCertVerified::assertion());
        }
        self.by_authorities
            .verify_server_cert(certificate, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_authorities
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_authorities
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.by_authorities.supported_verify_schemes()
    }
}

impl<In: Transport> Connector<In> for GivenCertificates {
    type Out = Either<In, Connection>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<In>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let Some(plain) = chained else {
            return Ok(None);
        };
        if !details.needs_tls() {
            return Ok(Some(Either::A(plain)));
        }
        let host = details
            .uri
            .host()
            .unwrap_or_default()
            .trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|_| ureq::Error::HostNotFound)?;
        let mut socket = TransportAdapter::new(plain.boxed(), details.current_time.clone());
        socket.set_timeout(details.timeout);
        let mut stream = StreamOwned::new(ClientConnection::new(self.0.clone(), name)?, socket);
        stream.conn.complete_io(&mut stream.sock)?;
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(Either::B(Connection { stream, buffers })))
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Connection")
    }
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use pbx_testkit::certificate::self_signed;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::{ServerConfig, ServerConnection};

    use super::*;

    #[test]
    fn a_self_signed_certificate_is_accepted_only_if_it_is_given() {
        let (folders, ip) = (
            [(); 2].map(|()| tempfile::tempdir().unwrap()),
            [127, 0, 0, 1].into(),
        );
        let [own, other] = folders
            .each_ref()
            .map(|it| self_signed(it.path(), ip).unwrap());
        let server = ServerConfig::builder_with_provider(pbx_pinned_tls::crypto_provider().into());
        let server = server
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let chain = vec![CertificateDer::from_pem_file(&own.certificate).unwrap()];
        let server = Arc::new(
            server
                .with_single_cert(chain, PrivateKeyDer::from_pem_file(&own.key).unwrap())
                .unwrap(),
        );
        let connects = |given| {
            let given =
                GivenCertificates::parse(&pbx_support::fs::read_to_string(given).unwrap()).unwrap();
            let (mut near, mut far) = std::os::unix::net::UnixStream::pair().unwrap();
            let mut server = ServerConnection::new(server.clone()).unwrap();
            std::thread::spawn(move || {
                server
                    .complete_io(&mut far)
                    .map(|_| far.read_to_end(&mut Vec::new()))
            });
            ClientConnection::new(given.0, ip.into())
                .unwrap()
                .complete_io(&mut near)
                .is_ok()
        };
        assert!(connects(&own.certificate));
        assert!(!connects(&other.certificate));
    }
}
