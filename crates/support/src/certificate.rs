//! A server's certificate. Its files are reloaded when a client connects rather than on a timer, so an idle server is not woken.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{InconsistentKeys, ServerConfig};

/// The minimum time between two reloads of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Why TLS cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The file has no certificates.
    #[error("tls.certificate: {0}: {1}; write a PEM file with certificates")]
    ReadChain(PathBuf, pem::Error),
    /// The file has no key.
    #[error("tls.key: {0}: {1}; write a PEM file with a private key")]
    ReadKey(PathBuf, pem::Error),
    /// The key does not match the certificate.
    #[error("tls.certificate: {0}: {1}; use the certificate of this key")]
    Pair(PathBuf, rustls::Error),
}

#[derive(Clone, Debug)]
struct Source {
    certificate: PathBuf,
    key: PathBuf,
    protocols: Vec<Vec<u8>>,
}

/// A certificate and its key, as last loaded from their files.
#[derive(Clone, Debug)]
pub struct Certificate {
    source: Source,
    config: Arc<ServerConfig>,
    reloaded_at: Instant,
}

impl Certificate {
    /// Loads the certificate and key; `protocols` are offered by ALPN.
    pub fn read(
        certificate: &Path,
        key: &Path,
        protocols: &[&[u8]],
    ) -> Result<Self, CertificateError> {
        let source = Source {
            certificate: certificate.into(),
            key: key.into(),
            protocols: protocols.iter().map(|name| name.to_vec()).collect(),
        };
        Ok(Self {
            config: source.read()?,
            source,
            reloaded_at: Instant::now(),
        })
    }

    /// The newest usable TLS configuration, for a client that connects at `now`.
    pub fn newest(&mut self, now: Instant) -> Arc<ServerConfig> {
        if now.saturating_duration_since(self.reloaded_at) >= RELOAD_INTERVAL {
            self.reloaded_at = now;
            match self.source.read() {
                Ok(config) => self.config = config,
                // Certificate and key are written one after the other: a later reload finds both.
                Err(problem) => tracing::warn!(
                %problem,
                                    "the new certificate cannot be used: keeping the previous one"
                                ),
            }
        }
        self.config.clone()
    }
}

/// What is certainly wrong with these PEM files. They may be meant for OpenSSL, which reads forms that rustls does not.
pub fn fault_of_pair(certificate: &[u8], key: &[u8]) -> Option<&'static str> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate).collect();
    let private_key = PrivateKeyDer::from_pem_slice(key);
    let is_cut_off = |text: &[u8], error| {
        text.trim_ascii().is_empty() || matches!(error, Some(&pem::Error::MissingSectionEnd { .. }))
    };
    if is_cut_off(certificate, chain.as_ref().err()) {
        return Some("the certificate is empty or cut off: copy it again");
    }
    if is_cut_off(key, private_key.as_ref().err()) {
        return Some("the key is empty or cut off: copy it again");
    }
    let [certificate, key] = [certificate, key].map(String::from_utf8_lossy);
    if !certificate.contains("CERTIFICATE-----") || !key.contains("PRIVATE KEY-----") {
        return Some(
            "these are no certificate and key in the format PEM: convert them, or see whether they are swapped",
        );
    }
    if [certificate, key]
        .iter()
        .any(|text| text.contains("----------BEGIN"))
    {
        return Some("a block begins on the line on which another ends: add a line break there");
    }
    let provider = pbx_pinned_tls::crypto_provider();
    let error = CertifiedKey::from_der(chain.ok()?, private_key.ok()?, &provider).err()?;
    (error == InconsistentKeys::KeyMismatch.into())
        .then_some("the key is not that of the first certificate: copy both again, and in a chain put your own certificate first")
}

impl Source {
    fn read(&self) -> Result<Arc<ServerConfig>, CertificateError> {
        let chain = CertificateDer::pem_file_iter(&self.certificate).and_then(Iterator::collect);
        let chain =
            chain.map_err(|why| CertificateError::ReadChain(self.certificate.clone(), why))?;
        let key = PrivateKeyDer::from_pem_file(&self.key)
            .map_err(|why| CertificateError::ReadKey(self.key.clone(), why))?;
        let provider = Arc::new(pbx_pinned_tls::crypto_provider());
        let unusable = |why| CertificateError::Pair(self.certificate.clone(), why);
        let pair = CertifiedKey::new(
            chain,
            provider
                .key_provider
                .load_private_key(key)
                .map_err(unusable)?,
        );
        // rustls cannot parse certificates of version 1, which Asterisk's `ast_tls_cert` makes. It can serve them.
        if let Err(
            why @ (rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)
            | rustls::Error::NoCertificatesPresented),
        ) = pair.keys_match()
        {
            return Err(unusable(why));
        }
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
        config.alpn_protocols.clone_from(&self.protocols);
        Ok(Arc::new(config))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::{IpAddr, Ipv4Addr};

    use pbx_testkit::certificate::self_signed;

    use super::*;

    #[test]
    fn a_new_certificate_is_served_and_a_broken_one_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let made = self_signed(folder.path(), address).unwrap();
        let mut certificate = Certificate::read(&made.certificate, &made.key, &[]).unwrap();
        let began = certificate.reloaded_at;
        let first = certificate.newest(began);
        let later = |intervals: u32| began + RELOAD_INTERVAL * intervals;

        fs::write(&made.certificate, "half of one").unwrap();
        assert!(Arc::ptr_eq(&certificate.newest(later(1)), &first));
        self_signed(folder.path(), address).unwrap();
        let soon = later(1) + RELOAD_INTERVAL / 2;
        assert!(Arc::ptr_eq(&certificate.newest(soon), &first));
        let second = certificate.newest(later(2));
        assert!(!Arc::ptr_eq(&second, &first));
    }
}
