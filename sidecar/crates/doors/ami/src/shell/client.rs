//! A client's socket: reads while the hub accepts input, and writes the hub's output.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Shared;
use crate::hub::{Hub, SessionId};

/// Serves a client until it leaves or the hub ends it.
pub(super) async fn serve<S>(shared: Rc<Shared>, id: SessionId, mut stream: S)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let end = std::future::poll_fn(|cx| poll(&shared, id, Pin::new(&mut stream), cx)).await;
    if let Err(error) = end {
        tracing::debug!(%error, "an AMI client's connection ended");
    }
    shared.apply(|hub, _| hub.close(id));
}

fn poll<S>(
    shared: &Shared,
    id: SessionId,
    mut stream: Pin<&mut S>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>>
where
    S: AsyncRead + AsyncWrite,
{
    shared.register_client_waker(id, cx.waker());
    poll_input(shared, id, stream.as_mut(), cx)?;
    let is_written = poll_output(shared, id, stream.as_mut(), cx)?;
    if shared.hub.borrow().can_resume() {
        shared.apply(Hub::resume_clients);
        shared.register_client_waker(id, cx.waker());
        // There may be more to write to this very client.
        cx.waker().wake_by_ref();
    }
    let should_close = shared.hub.borrow().should_close(id);
    if should_close && is_written {
        // Best effort: do not wait for a shutdown that cannot complete at once.
        let _ = stream.poll_shutdown(cx);
    }
    if should_close {
        Poll::Ready(Ok(()))
    } else {
        Poll::Pending
    }
}

/// Reads as long as the hub wants more.
fn poll_input<S: AsyncRead>(
    shared: &Shared,
    id: SessionId,
    mut stream: Pin<&mut S>,
    cx: &mut Context<'_>,
) -> io::Result<()> {
    let mut scratch = shared.scratch.borrow_mut();
    while shared.hub.borrow().wants_input(id) {
        let mut buffer = ReadBuf::new(&mut scratch);
        match stream.as_mut().poll_read(cx, &mut buffer)? {
            Poll::Pending => break,
            Poll::Ready(()) if buffer.filled().is_empty() => {
                // A program may close its sending side and go on reading.
                shared.apply(|hub, now| hub.end_of_input(id, now));
                shared.register_client_waker(id, cx.waker());
            }
            Poll::Ready(()) => {
                let bytes = buffer.filled();
                shared.apply(|hub, now| hub.client_bytes(id, bytes, now));
                // `apply` may have consumed this client's waker.
                shared.register_client_waker(id, cx.waker());
            }
        }
    }
    Ok(())
}

/// Writes pending output, and returns whether all of it was flushed.
fn poll_output<S: AsyncWrite>(
    shared: &Shared,
    id: SessionId,
    mut stream: Pin<&mut S>,
    cx: &mut Context<'_>,
) -> io::Result<bool> {
    let write = |cx: &mut Context<'_>| {
        let mut hub = shared.hub.borrow_mut();
        loop {
            let unsent = hub.unsent(id);
            if unsent.is_empty() {
                return Poll::Ready(Ok(()));
            }
            match ready!(stream.as_mut().poll_write(cx, unsent)) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Ok(count) => hub.sent(id, count),
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    };
    let mut write = write;
    match write(cx)? {
        Poll::Pending => Ok(false),
        Poll::Ready(()) => Ok(stream.poll_flush(cx)?.is_ready()),
    }
}
