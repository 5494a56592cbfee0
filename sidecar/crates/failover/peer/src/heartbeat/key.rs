//! The cluster's keys, derived from the Secret or the key file. Nothing here exposes key material.

use std::fmt;

use ring::aead::{CHACHA20_POLY1305, LessSafeKey, UnboundKey};
use ring::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};
use thiserror::Error;

use crate::stream::StreamKey;

/// Why there is no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum KeyError {
    /// The key is too short.
    #[error("the heartbeat key has {0} bytes: it needs at least 32 random ones")]
    TooShort(usize),
    /// The system gave no random bytes.
    #[error("the system gives no random bytes")]
    NoRandom,
}

/// Identifies a key without revealing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub u64);

/// A key of the cluster.
#[derive(Clone)]
pub struct ClusterKey {
    id: KeyId,
    secret: Prk,
}

impl ClusterKey {
    /// Takes the bytes of the Secret or key file.
    pub fn new(bytes: &[u8]) -> Result<Self, KeyError> {
        if bytes.len() < 32 {
            return Err(KeyError::TooShort(bytes.len()));
        }
        let secret = Salt::new(HKDF_SHA256, b"pbx-ha heartbeat v1").extract(bytes);
        let id = KeyId(u64::from_le_bytes(expand(&secret, b"pbx-ha key id v1")));
        Ok(Self { id, secret })
    }

    /// The key's identifier.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// The key of the streams between sidecars: derived separately, so that it is independent of the heartbeat keys.
    pub fn stream_key(&self) -> StreamKey {
        StreamKey::new(expand(&self.secret, b"pbx-ha channel v1"))
    }

    /// Derives a session key; `info` comes from the session's header.
    pub(super) fn session(&self, info: &[&[u8]]) -> LessSafeKey {
        let okm = self
            .secret
            .expand(info, &CHACHA20_POLY1305)
            .expect("the key's length is within HKDF's bound");
        LessSafeKey::new(UnboundKey::from(okm))
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("ClusterKey").field(&self.id).finish()
    }
}

impl PartialEq for ClusterKey {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

fn expand<const N: usize>(secret: &Prk, info: &[u8]) -> [u8; N] {
    let mut bytes = [0; N];
    let info = [info];
    secret
        .expand(&info, Length(N))
        .and_then(|okm| okm.fill(&mut bytes))
        .expect("the key's length is within HKDF's bound");
    bytes
}
