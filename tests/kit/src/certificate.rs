//! Self-signed certificates, generated with openssl as an administrator would.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::progress::output_of;

/// Certificate and key, PEM files.
#[derive(Clone, Debug)]
pub struct SelfSigned {
    /// The certificate, which is its own CA.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// Generates a certificate and key in `folder` for a server at `address`.
pub fn self_signed(folder: &Path, address: IpAddr) -> Result<SelfSigned> {
    generate(folder, &[&format!("subjectAltName=IP:{address}")])
}

/// A certificate that is no CA's, which rustls asks of a server's, and its key, as one PEM text. `name` is such as `IP:192.0.2.1` or `DNS:*.example.com`.
pub fn server_pem(name: &str) -> Result<String> {
    let folder = tempfile::tempdir()?;
    let files = generate(
        folder.path(),
        &[
            &format!("subjectAltName={name}"),
            "basicConstraints=CA:FALSE",
        ],
    )?;
    Ok(std::fs::read_to_string(files.certificate)? + &std::fs::read_to_string(files.key)?)
}

fn generate(folder: &Path, extensions: &[&str]) -> Result<SelfSigned> {
    let files = files_in(folder);
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "ec", "-pkeyopt"]);
    openssl.args(["ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"]);
    openssl.args(["-subj", "/CN=test"]);
    openssl.args(extensions.iter().flat_map(|it| ["-addext", it]));
    openssl.arg("-keyout").arg(&files.key);
    output_of(openssl.arg("-out").arg(&files.certificate))?;
    Ok(files)
}

/// The paths of the certificate and key in `folder`.
pub fn files_in(folder: &Path) -> SelfSigned {
    SelfSigned {
        certificate: folder.join("certificate.pem"),
        key: folder.join("key.pem"),
    }
}
