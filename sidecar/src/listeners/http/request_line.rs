//! Asterisk takes any byte but a blank in a request's target, and programs send `*97#` or `"Ann"<201>` as they are. hyper would cut the first and refuse
//! the second, so it gets them percent-encoded. The door for ARI takes one request on each connection.

use std::io::{self, Cursor};

use percent_encoding::{AsciiSet, percent_encode};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader};

/// A connection keeps this buffer. Larger reads pass it.
const BUFFER_BYTES: usize = 512;

/// Reads the connection's first line, or else `limit` bytes of it, and returns the connection with that line escaped.
pub(super) async fn escape_first<S: AsyncRead + AsyncWrite>(
    socket: S,
    limit: usize,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<S>> {
    let (reader, writer) = tokio::io::split(socket);
    let (mut reader, mut line) = (BufReader::with_capacity(BUFFER_BYTES, reader), Vec::new());
    (&mut reader)
        .take(limit as u64)
        .read_until(b'\n', &mut line)
        .await?;
    Ok(tokio::io::join(
        Cursor::new(escape(&line)).chain(reader),
        writer,
    ))
}

fn escape(line: &[u8]) -> Vec<u8> {
    // Bytes outside ASCII are always escaped.
    const REFUSED: &AsciiSet = &AsciiSet::EMPTY
        .add(b'"')
        .add(b'#')
        .add(b'<')
        .add(b'>')
        .add(b'`');
    percent_encode(line, REFUSED).to_string().into_bytes()
}
