//! The token that authenticates clients, and what clients and sidecars both derive from it.
//! Two weaker ones go with it: the [`read_token`], and on servers a local one, with which Asterisk's user may read and apply `asterisk.managedDir`.

use std::net::SocketAddr;

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use ring::hmac;

#[cfg(target_os = "linux")]
mod verifier;

#[cfg(target_os = "linux")]
pub use verifier::Token;

/// The file in `recordDir` with the local token.
pub const LOCAL_TOKEN_FILE: &str = "local-token";
/// The route at which a sidecar gives its [`proof`].
pub const PROOF_PATH: &str = "/v1/proof";
/// The request's header with the client's random text.
pub const CHALLENGE_HEADER: &str = "pbx-ha-challenge";
/// The answer's header.
pub const PROOF_HEADER: &str = "pbx-ha-proof";

/// Tokens are compared by their digests, which have a fixed length.
type Digest = [u8; 32];

/// The token that can only read: the HMAC-SHA-256 of `read` under `token`. So it needs no file of its own, and changes with that token.
pub fn read_token(token: &[u8]) -> String {
    HEXLOWER.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, token), b"read").as_ref())
}

/// What a sidecar answers to `challenge`, to show that it knows `token`. It covers the client's and the server's end of the connection, so a program
/// that has taken the port cannot pass the challenge on to a real sidecar.
pub fn proof(token: &[u8], challenge: &str, ends: [SocketAddr; 2]) -> String {
    proof_by_digest(&digest_of(token), challenge, ends)
}

fn proof_by_digest(token: &Digest, challenge: &str, ends: [SocketAddr; 2]) -> String {
    // A listener at `[::]` sees IPv4 addresses as mapped ones.
    let [client, server] = ends.map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()));
    let text = format!("proof {client} {server} {challenge}");
    HEXLOWER.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, token), text.as_bytes()).as_ref())
}

/// The token in the value of an `Authorization` header.
pub fn bearer(header: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = header.split_at_checked(7)?;
    scheme
        .eq_ignore_ascii_case(b"bearer ")
        .then(|| token.trim_ascii())
}

fn digest_of(token: &[u8]) -> Digest {
    digest(&SHA256, token)
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}
