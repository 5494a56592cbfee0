//! Makes keys and tokens.

use anyhow::{Result, anyhow};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::rand::{SystemRandom, generate};

/// 32 random bytes. They are text, since a join file carries them as such.
pub fn secret() -> Result<String> {
    let random = generate::<[u8; 32]>(&SystemRandom::new());
    let bytes = random.map_err(|_| anyhow!("the system has no random source"))?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes.expose()))
}
