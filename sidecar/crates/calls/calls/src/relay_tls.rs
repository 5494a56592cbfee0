//! TLS for the relay, with the certificate of one of Asterisk's transports and with checks that are at least as strict as that transport's.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use pbx_asterisk_config::{TlsOptions, Transport};
use pbx_call_state::address::split_host;
use pbx_call_state::connection::TlsPeer;
use pbx_support::fs;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme, SupportedProtocolVersion,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// The system's trusted certificates, which are outside Asterisk's folders: Debian's file and Red Hat's.
const SYSTEM_CA_FILES: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/ssl/certs/ca-bundle.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
];
const SYSTEM_CA_FOLDER: &str = "/etc/ssl/certs";

/// One of Asterisk's TLS transports. Its files are read for each connection, since certificates are renewed.
pub struct TlsTransport {
    /// Where it listens.
    pub port: u16,
    options: TlsOptions,
    key_pair: Option<(String, String)>,
    provider: Arc<CryptoProvider>,
}

impl TlsTransport {
    /// The transport at `local` that peers know by `port`, or else the only one there.
    pub fn find(transports: &[Transport], local: IpAddr, port: u16) -> io::Result<Self> {
        // `local` may be a dead machine's address, or one of NAT.
        let is_bound = transports.iter().any(|it| it.address == Some(local));
        let here = transports
            .iter()
            .filter(|it| !is_bound || it.address.is_none_or(|it| it == local));
        let mut found: Vec<Self> = here.filter_map(Self::of).collect();
        if found.len() > 1 {
            found.retain(|it| it.port == port || it.options.external_signaling_port == Some(port));
        }
        // One for each address family.
        found.dedup_by(|one, other| (one.port, &one.options) == (other.port, &other.options));
        let only = found.pop().filter(|_| found.is_empty());
        only.ok_or_else(|| {
            io::Error::other(format!(
                "pjsip.conf has no single TLS transport for {local} and port {port}"
            ))
        })
    }

    /// `None` unless it is for TLS, and other machines reach it.
    pub fn of(transport: &Transport) -> Option<Self> {
        Some(Self {
            port: transport.port?.1,
            options: transport.tls.clone()?,
            key_pair: transport.key_pair.clone(),
            provider: Arc::new(pbx_pinned_tls::crypto_provider()),
        })
    }

    /// The first certificate of the transport's file.
    pub fn own_certificate(&self) -> io::Result<CertificateDer<'static>> {
        let (file, _) = (self.key_pair.as_ref()).ok_or(io::ErrorKind::NotFound)?;
        CertificateDer::from_pem_slice(&read(file)?).map_err(io::Error::other)
    }

    /// The one that this node's Asterisk shows at the other end of `stream`.
    pub async fn shown_certificate(
        &self,
        stream: TcpStream,
    ) -> io::Result<CertificateDer<'static>> {
        let mut stream = self.connect(stream, &[]).await?;
        let shown = stream.get_ref().1.peer_certificates();
        let shown = shown.and_then(<[_]>::first).cloned();
        // Asterisk would log a connection that just breaks.
        let _ = tokio::io::AsyncWriteExt::shutdown(&mut stream).await;
        shown.ok_or(io::ErrorKind::InvalidData.into())
    }

    /// A provider's Contact often has an IP address, and its certificate only the name that the owner has configured.
    pub fn hosts_of(&self, peer: &TlsPeer) -> Vec<Box<str>> {
        let contacts = peer
            .endpoint
            .as_deref()
            .and_then(|it| self.options.contacts.get(it));
        let configured = contacts
            .into_iter()
            .flatten()
            .filter_map(|it| Some(split_host(it)?.0.into()));
        peer.hosts.iter().cloned().chain(configured).collect()
    }

    /// The handshake with a server that is one of `hosts`. Without any it is this node's Asterisk, which needs no check.
    pub async fn connect(
        &self,
        stream: TcpStream,
        hosts: &[Box<str>],
    ) -> io::Result<TlsStream<TcpStream>> {
        let is_asterisk = hosts.is_empty();
        let names: Vec<_> = hosts
            .iter()
            .filter_map(|it| ServerName::try_from(it.to_string()).ok())
            .collect();
        let sni = names
            .iter()
            .find(|it| matches!(it, ServerName::DnsName(_)))
            .cloned();
        let sni = sni.unwrap_or(stream.peer_addr()?.ip().into());
        let chain = (self.options.verify_server && !is_asterisk).then(|| {
            let builder =
                WebPkiServerVerifier::builder_with_provider(self.roots()?, self.provider.clone());
            builder.build().map_err(io::Error::other)
        });
        let verifier = ServerVerifier {
            chain: chain.transpose()?,
            names,
            allows_wildcards: self.options.allow_wildcard_certs,
            schemes: self
                .provider
                .signature_verification_algorithms
                .supported_schemes(),
        };
        let builder = ClientConfig::builder_with_provider(self.provider.clone());
        let builder = builder
            .with_protocol_versions(self.versions())
            .map_err(io::Error::other)?;
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        // Asterisk may not trust its own certificate.
        let has_certificate =
            self.key_pair.is_some() && (!is_asterisk || self.options.require_client_cert);
        let config = match has_certificate.then(|| self.certificate()) {
            Some(Ok(own)) => builder.with_client_cert_resolver(own),
            Some(Err(error)) => {
                tracing::warn!(%error, "the relay connects without the transport's certificate, which a provider may refuse");
                builder.with_no_client_auth()
            }
            None => builder.with_no_client_auth(),
        };
        Ok(TlsConnector::from(Arc::new(config))
            .connect(sni, stream)
            .await?
            .into())
    }

    /// The handshake with a client.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let verifier = if self.options.verify_client || self.options.require_client_cert {
            let mut builder =
                WebPkiClientVerifier::builder_with_provider(self.roots()?, self.provider.clone());
            if !self.options.require_client_cert {
                builder = builder.allow_unauthenticated();
            }
            builder.build().map_err(io::Error::other)?
        } else {
            WebPkiClientVerifier::no_client_auth()
        };
        let builder = ServerConfig::builder_with_provider(self.provider.clone());
        let builder = builder
            .with_protocol_versions(self.versions())
            .map_err(io::Error::other)?;
        let config = builder
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(self.certificate()?);
        Ok(TlsAcceptor::from(Arc::new(config))
            .accept(stream)
            .await?
            .into())
    }

    fn versions(&self) -> &'static [&'static SupportedProtocolVersion] {
        static NEWEST: [&SupportedProtocolVersion; 1] = [&rustls::version::TLS13];
        if self.options.requires_tls_1_3 {
            &NEWEST
        } else {
            rustls::ALL_VERSIONS
        }
    }

    /// It is not parsed: rustls refuses the certificates of version 1 that `ast_tls_cert` makes.
    fn certificate(&self) -> io::Result<Arc<SingleCertAndKey>> {
        let (chain, key) = self
            .key_pair
            .as_ref()
            .ok_or_else(|| io::Error::other("the transport has no cert_file"))?;
        let der = PrivateKeyDer::from_pem_slice(&read(key)?).ok();
        let signer = der.and_then(|it| self.provider.key_provider.load_private_key(it).ok());
        let signer = signer.ok_or_else(|| {
            io::Error::other(format!(
                "{key}: use a key without a passphrase, and of at least 2048 bits if it is RSA"
            ))
        })?;
        let chain = CertificateDer::pem_slice_iter(&read(chain)?)
            .flatten()
            .collect();
        Ok(Arc::new(CertifiedKey::new(chain, signer).into()))
    }

    fn roots(&self) -> io::Result<Arc<RootCertStore>> {
        let mut files = Vec::from_iter(self.options.ca_list_file.as_deref().map(read).transpose()?);
        match self.options.ca_list_path.as_deref() {
            Some(folder) if folder.trim_end_matches('/') == SYSTEM_CA_FOLDER => {
                files.extend(SYSTEM_CA_FILES.into_iter().flat_map(read));
            }
            Some(folder) => {
                // OpenSSL looks only at names such as `9d04f354.0`.
                let paths = fs::read_dir(folder)?.flatten().map(|it| it.path());
                files.extend(
                    paths
                        .filter(|it| it.extension().is_some_and(|it| it == "0"))
                        .flat_map(fs::read),
                );
            }
            None => {}
        }
        let mut roots = RootCertStore::empty();
        for file in files {
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&file).flatten());
        }
        if roots.is_empty() {
            return Err(io::Error::other(
                "the sidecar finds no trusted certificate: put one among Asterisk's configuration files, and name it in ca_list_file",
            ));
        }
        Ok(Arc::new(roots))
    }
}

/// Asterisk can change the names of these files, and must not get to use another program's key that way.
#[expect(
    clippy::disallowed_methods,
    reason = "the system's trusted certificates are public"
)]
fn read(path: &str) -> io::Result<Vec<u8>> {
    let read = if SYSTEM_CA_FILES.contains(&path) {
        std::fs::read(path)
    } else {
        fs::read(path)
    };
    read.map_err(|error| {
        io::Error::other(format!(
            "the sidecar cannot read {path} ({error}): put it among Asterisk's configuration files"
        ))
    })
}

#[derive(Debug)]
struct ServerVerifier {
    /// `None` if the transport does not verify servers.
    chain: Option<Arc<WebPkiServerVerifier>>,
    names: Vec<ServerName<'static>>,
    allows_wildcards: bool,
    schemes: Vec<SignatureScheme>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(chain) = &self.chain else {
            return Ok(ServerCertVerified::assertion());
        };
        // SIP forbids wildcards (RFC 5922, 7.2).
        let parsed = webpki::EndEntityCert::try_from(certificate).ok();
        let may_match = |name: &&ServerName| match name {
            ServerName::DnsName(name) if !self.allows_wildcards => {
                let mut own = parsed.iter().flat_map(|it| it.valid_dns_names());
                own.any(|it| it.eq_ignore_ascii_case(name.as_ref()))
            }
            _ => true,
        };
        let results = self
            .names
            .iter()
            .filter(may_match)
            .map(|name| chain.verify_server_cert(certificate, intermediates, name, ocsp, now));
        results
            .reduce(Result::or)
            .unwrap_or(Err(CertificateError::NotValidForName.into()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let verified = self
            .chain
            .as_ref()
            .map(|it| it.verify_tls12_signature(message, certificate, signature));
        verified.unwrap_or(Ok(HandshakeSignatureValid::assertion()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let verified = self
            .chain
            .as_ref()
            .map(|it| it.verify_tls13_signature(message, certificate, signature));
        verified.unwrap_or(Ok(HandshakeSignatureValid::assertion()))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}

#[cfg(test)]
mod tests {
    use pbx_testkit::certificate::server_pem;
    use tokio::net::TcpListener;

    use super::*;

    /// Whether both ends finish the handshake. Each has its own PEM, and trusts `trusted`.
    async fn connects(
        options: &TlsOptions,
        [client, server, trusted]: [&str; 3],
        host: &str,
    ) -> bool {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let [client, server] =
            [file("client", client), file("server", server)].map(|pem| TlsTransport {
                port: 5061,
                options: TlsOptions {
                    ca_list_file: Some(file("ca", trusted)),
                    ..options.clone()
                },
                key_pair: Some((pem.clone(), pem)),
                provider: Arc::new(pbx_pinned_tls::crypto_provider()),
            });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (accepted, hosts) = (listener.accept().await.unwrap().0, [host.into()]);
        let (one, other) = tokio::join!(client.connect(stream, &hosts), server.accept(accepted));
        one.is_ok() && other.is_ok()
    }

    #[tokio::test]
    async fn peers_are_checked_by_the_options_of_the_transport() {
        const HOST: &str = "sip.example.com";
        let [own, forged, wildcard] =
            &[HOST, HOST, "*.example.com"].map(|it| server_pem(&format!("DNS:{it}")).unwrap());
        let mut options = TlsOptions::default();
        assert!(connects(&options, [forged, forged, own], "other.example.com").await);
        options.verify_server = true;
        assert!(connects(&options, [forged, own, own], HOST).await);
        assert!(!connects(&options, [own, own, own], "other.example.com").await);
        assert!(!connects(&options, [own, forged, own], HOST).await);
        assert!(!connects(&options, [own, own, ""], HOST).await);
        assert!(!connects(&options, [own, wildcard, wildcard], HOST).await);
        options.allow_wildcard_certs = true;
        assert!(connects(&options, [own, wildcard, wildcard], HOST).await);
        options.require_client_cert = true;
        assert!(connects(&options, [own, own, own], HOST).await);
        assert!(!connects(&options, [forged, own, own], HOST).await);
    }
}
