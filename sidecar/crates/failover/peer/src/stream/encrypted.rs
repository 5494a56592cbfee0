//! A stream to a peer: `AsyncRead + AsyncWrite` over frames. At most one frame is buffered in each direction, so a slow reader slows only its
//! own writer. A stream ends when its key is retired. An empty frame marks a clean end; without it the reader gets an error.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::PeerStreamError;
use super::frame::{self, FrameBuffer, MAX_PLAINTEXT_BYTES, TAG_BYTES};
use super::noise::{KeyInUse, Session};

/// The size of one read from the socket.
const READ_BYTES: usize = 4096;

/// A stream to a peer.
pub struct PeerStream {
    socket: TcpStream,
    session: Session,
    key: KeyInUse,
    received: FrameBuffer,
    /// The plaintext of the frame that is being read.
    plaintext: Vec<u8>,
    plaintext_at: usize,
    has_ended: bool,
    /// The frame that is being written.
    outgoing: Vec<u8>,
    outgoing_at: usize,
    is_shut: bool,
}

impl PeerStream {
    /// `received` holds the bytes already read from `socket`.
    pub(super) fn new(
        socket: TcpStream,
        session: Session,
        received: FrameBuffer,
        key: KeyInUse,
    ) -> Self {
        Self {
            socket,
            session,
            key,
            received,
            plaintext: Vec::new(),
            plaintext_at: 0,
            has_ended: false,
            outgoing: Vec::new(),
            outgoing_at: 0,
            is_shut: false,
        }
    }

    fn check_key(&mut self) -> io::Result<()> {
        if self.key.is_retired() {
            return Err(PeerStreamError::NotAuthentic.into());
        }
        Ok(())
    }

    fn seal(&mut self, plaintext: &[u8]) {
        let session = &mut self.session;
        self.outgoing.clear();
        self.outgoing_at = 0;
        frame::append(&mut self.outgoing, plaintext.len() + TAG_BYTES, |room| {
            session.seal(plaintext, room)
        });
    }

    /// Writes the rest of the pending frame.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.outgoing_at < self.outgoing.len() {
            let rest = &self.outgoing[self.outgoing_at..];
            let written = ready!(Pin::new(&mut self.socket).poll_write(context, rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.outgoing_at += written;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads until plaintext is available or the stream has ended cleanly.
    fn poll_plaintext(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.plaintext_at == self.plaintext.len() && !self.has_ended {
            if let Some(frame) = self.received.next_frame()? {
                self.session.open(frame, &mut self.plaintext)?;
                self.plaintext_at = 0;
                self.has_ended = self.plaintext.is_empty();
                continue;
            }
            ready!(self.poll_bytes(context))?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut piece = [0; READ_BYTES];
        let room = self.received.room().min(READ_BYTES);
        let mut buffer = ReadBuf::new(&mut piece[..room]);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut buffer))?;
        if buffer.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        self.received.push(buffer.filled());
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_plaintext(context))?;
        self.check_key()?;
        let rest = &self.plaintext[self.plaintext_at..];
        let length = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..length]);
        self.plaintext_at += length;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_shut {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if buffer.is_empty() {
            return Poll::Ready(Ok(0));
        }
        self.check_key()?;
        ready!(self.poll_drain(context))?;
        let length = buffer.len().min(MAX_PLAINTEXT_BYTES);
        self.seal(&buffer[..length]);
        // Any unwritten rest is sent before the next frame, or by a flush.
        match self.poll_drain(context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(length)),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_drain(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut {
            ready!(self.poll_drain(context))?;
            self.seal(&[]);
            self.is_shut = true;
        }
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
