//! The sessions for actions, which all threads share.
//!
//! Before 22.11, Asterisk wakes every session by a signal for every event, also one that has turned events off (`__manager_event_sessions_va` of
//! main/manager.c). A GUI's dialplan raises a thousand events for a call. So one session stays open, and another is opened only while that is
//! held up: by a reload, say, or by a database that does not answer.

use std::io::{ErrorKind, Read as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::codec::Decoder;
use super::error::AmiError;
use super::session::{FullyBooted, Login, Session};

/// A session that has been in use for this long counts as held up.
const USUAL_USE: Duration = Duration::from_millis(25);
/// Half of a sensor's shortest timeout.
const MAX_WAIT: Duration = Duration::from_millis(50);

/// Sessions of one Asterisk. Those of an Asterisk that has ended are noticed by their closed sockets.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    state: Mutex<State>,
    lease_ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    idle: Option<Idle>,
    leases: usize,
    /// When the newest lease began.
    leased_at: Option<Instant>,
    opened: u64,
}

/// A session that belongs to no thread's runtime.
#[derive(Debug)]
struct Idle {
    number: u64,
    socket: std::net::TcpStream,
    decoder: Decoder,
}

/// The sole use of a session. Unless it is given back, the session closes: an answer may still be on its way.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) session: Session,
    number: u64,
    count: Counted,
}

/// One of [`State::leases`].
#[derive(Debug)]
struct Counted(Arc<Pool>);

impl Pool {
    /// The idle session, or one that is given back in time, or a new one.
    pub(super) async fn take(
        self: &Arc<Self>,
        login: &Login,
        fully_booted: FullyBooted,
    ) -> Result<Lease, AmiError> {
        let (count, idle) = self.wait_for_turn().await;
        let (number, session) = match idle.and_then(Idle::resume) {
            Some(resumed) => resumed,
            None => self.open(login, fully_booted).await?,
        };
        Ok(Lease {
            session,
            number,
            count,
        })
    }

    async fn wait_for_turn(self: &Arc<Self>) -> (Counted, Option<Idle>) {
        let latest = Instant::now() + MAX_WAIT;
        loop {
            let lease_ended = self.lease_ended.notified();
            let until = {
                let (mut state, now) = (self.state(), Instant::now());
                let in_use = (state.leased_at).filter(|_| state.idle.is_none() && state.leases > 0);
                let until = in_use.map_or(now, |at| latest.min(at + USUAL_USE));
                if until <= now {
                    state.leases += 1;
                    state.leased_at = Some(now);
                    return (Counted(self.clone()), state.idle.take());
                }
                until
            };
            let _ = timeout_at(until, lease_ended).await;
        }
    }

    /// Or takes one that is given back meanwhile: Asterisk accepts no connection while any client's session is blocked (`purge_sessions` of main/manager.c).
    async fn open(
        &self,
        login: &Login,
        fully_booted: FullyBooted,
    ) -> Result<(u64, Session), AmiError> {
        let connected = tokio::select! {
            biased;
            connected = Session::connect(login.address) => connected?,
            resumed = self.next_given_back() => return Ok(resumed),
        };
        let session = connected.log_in(login, fully_booted).await?;
        let mut state = self.state();
        state.opened += 1;
        Ok((state.opened, session))
    }

    async fn next_given_back(&self) -> (u64, Session) {
        loop {
            let lease_ended = self.lease_ended.notified();
            let idle = self.state().idle.take();
            if let Some(resumed) = idle.and_then(Idle::resume) {
                return resumed;
            }
            lease_ended.await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Idle {
    /// `None` if Asterisk has closed it.
    fn resume(mut self) -> Option<(u64, Session)> {
        let mut bytes = [0; 1024];
        loop {
            match self.socket.read(&mut bytes) {
                // The rest of a value that had an empty line.
                Ok(length @ 1..) => self.decoder.push(&bytes[..length]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Ok(0) | Err(_) => return None,
            }
        }
        let session = Session {
            socket: TcpStream::from_std(self.socket).ok()?,
            decoder: self.decoder,
            is_fully_booted: true,
        };
        Some((self.number, session))
    }
}

impl Lease {
    /// Every action has been answered. Of two idle sessions the older stays.
    pub(super) fn give_back(self) {
        let Self {
            session,
            number,
            count,
        } = self;
        let mut state = count.0.state();
        if session.is_fully_booted
            && state.idle.as_ref().is_none_or(|it| it.number > number)
            && let Ok(socket) = session.socket.into_std()
        {
            let decoder = session.decoder;
            state.idle = Some(Idle {
                number,
                socket,
                decoder,
            });
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.state().leases -= 1;
        self.0.lease_ended.notify_waiters();
    }
}
