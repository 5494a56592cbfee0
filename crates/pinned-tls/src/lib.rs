//! TLS 1.3 with raw public keys (RFC 7250) at both ends. Each process makes a [`Key`] when it starts, and keeps it in memory. The other end learns its
//! fingerprint through the API server, so there is no authority, no name and no expiry.
//!
//! Invariants:
//! - A failed handshake never leads to plain HTTP.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::Ed25519KeyPair;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme, version::TLS13,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// The ciphers of all our TLS. They are ring's, which snow and the heartbeats need anyway.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange; aws-lc would be a second library in C in every pod"
)]
pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The first byte that a client sends (RFC 8446, 5.1). No request of HTTP begins with it.
pub const HANDSHAKE_RECORD: u8 = 22;

/// This process's key. Cheap to clone.
#[derive(Clone)]
pub struct Key {
    pair: Arc<CertifiedKey>,
    provider: Arc<CryptoProvider>,
}

impl Key {
    /// A new Ed25519 key. Fails if the system has no random source.
    pub fn generate() -> Result<Self, Error> {
        let provider = Arc::new(crypto_provider());
        let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new());
        let document = document.map_err(|_| Error::FailedToGetRandomBytes)?;
        let private = PrivatePkcs8KeyDer::from(document.as_ref().to_vec());
        let signer = provider.key_provider.load_private_key(private.into())?;
        let public = signer
            .public_key()
            .expect("an Ed25519 key has a public part");
        let pair = Arc::new(CertifiedKey::new(vec![public.to_vec().into()], signer));
        Ok(Self { pair, provider })
    }

    /// The SHA-256 of its `SubjectPublicKeyInfo`, in hexadecimal digits.
    pub fn fingerprint(&self) -> String {
        fingerprint(&self.pair.cert[0])
    }

    /// The client's handshake. It fails unless the server has the key with the fingerprint `pinned`; see [`is_other_key`].
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        pinned: &str,
    ) -> io::Result<client::TlsStream<S>> {
        let own = AlwaysResolvesClientRawPublicKeys::new(self.pair.clone());
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier(pinned))
            .with_client_cert_resolver(Arc::new(own));
        config.resumption = Resumption::disabled();
        let connector = TlsConnector::from(Arc::new(config));
        connector
            .connect(Ipv4Addr::UNSPECIFIED.into(), stream)
            .await
    }

    /// The server's handshake. Returns the fingerprint of the key that the client has proven, which the caller must check.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(server::TlsStream<S>, String)> {
        let own = AlwaysResolvesServerRawPublicKeys::new(self.pair.clone());
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(self.verifier(""))
            .with_cert_resolver(Arc::new(own));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let keys = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let client = keys.first().map(|key| fingerprint(key));
        Ok((stream, client.ok_or(io::ErrorKind::InvalidData)?))
    }

    fn verifier(&self, server: &str) -> Arc<Verifier> {
        Arc::new(Verifier {
            server: server.into(),
            provider: self.provider.clone(),
        })
    }
}

/// Whether [`Key::connect`] failed because the server has another key.
pub fn is_other_key(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(Error::InvalidCertificate(_)))
}

fn fingerprint(key: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, key).as_ref())
}

#[derive(Debug)]
struct Verifier {
    /// For a client: the server's fingerprint.
    server: Box<str>,
    provider: Arc<CryptoProvider>,
}

/// What both traits have alike: the peer must prove its raw key by TLS 1.3.
macro_rules! verify_raw_key {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &key[..].into(), signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Verifier {
    verify_raw_key!();

    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if fingerprint(key) == *self.server {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }
}

impl ClientCertVerifier for Verifier {
    verify_raw_key!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    /// The caller of [`Key::accept`] decides, since it may have to ask the API server.
    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn handshake(client: &Key, server: &Key, pinned: &str) -> io::Result<String> {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (connected, accepted) = tokio::join!(client.connect(near, pinned), server.accept(far));
        connected?;
        Ok(accepted?.1)
    }

    #[tokio::test]
    async fn only_the_pinned_server_is_accepted_and_it_learns_the_clients_key() {
        let [client, server, other] = [(); 3].map(|()| Key::generate().unwrap());
        let pinned = server.fingerprint();
        let seen = handshake(&client, &server, &pinned).await;
        assert_eq!(seen.unwrap(), client.fingerprint());
        for (server, pinned) in [(&other, &*pinned), (&server, "")] {
            let refused = handshake(&client, server, pinned).await;
            assert!(is_other_key(&refused.unwrap_err()));
        }
    }

    #[tokio::test]
    async fn public_key_without_its_private_part_is_refused_at_both_ends() {
        let [real, peer, mut copy] = [(); 3].map(|()| Key::generate().unwrap());
        let forged = CertifiedKey::new(real.pair.cert.clone(), copy.pair.key.clone());
        copy.pair = Arc::new(forged);
        assert!(handshake(&peer, &copy, &real.fingerprint()).await.is_err());
        assert!(handshake(&copy, &peer, &peer.fingerprint()).await.is_err());
    }
}
