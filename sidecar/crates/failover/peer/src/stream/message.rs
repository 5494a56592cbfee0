//! Messages over a stream: four bytes of length, most significant first, then the bytes.

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::PeerStreamError;

/// This much of a message is written together with its length: each write is encrypted and sent by itself, and wakes the peer.
const HEAD_BYTES: usize = 16 << 10;

/// Reads the next message; `None` if the stream ends cleanly between messages. Not cancel-safe: let one task read.
pub async fn read_message(
    stream: &mut (impl AsyncRead + Unpin),
    max_bytes: usize,
) -> Result<Option<Vec<u8>>, PeerStreamError> {
    let mut length = [0; 4];
    if stream.read(&mut length[..1]).await? == 0 {
        return Ok(None);
    }
    stream.read_exact(&mut length[1..]).await?;
    let length = u32::from_be_bytes(length) as usize;
    if length > max_bytes {
        return Err(PeerStreamError::TooLong(length));
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(Some(message))
}

/// Writes a message and flushes the stream.
pub async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> Result<(), PeerStreamError> {
    let length = u32::try_from(message.len());
    let length = length.map_err(|_| PeerStreamError::TooLong(message.len()))?;
    let (head, rest) = message.split_at(message.len().min(HEAD_BYTES));
    stream
        .write_all(&[&length.to_be_bytes(), head].concat())
        .await?;
    stream.write_all(rest).await?;
    Ok(stream.flush().await?)
}
