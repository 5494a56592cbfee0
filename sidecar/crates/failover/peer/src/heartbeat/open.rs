//! Decrypts peers' datagrams ([`super::seal`]) and rejects replays. Pure: the caller supplies the time.
//!
//! The receiver keeps one session per occupant, with windows of 1024 counters: one overall, and one per key and link. That distinguishes a
//! copy over another link or under another key from a replay, and detects replays under every key.
//!
//! A session replaces the known one if it began later than all earlier ones, by the sender's clock. If that clock went back, the echo
//! decides: every heartbeat carries the newest stamp that its sender got from the receiver. A stamp made *after* the known session was
//! last seen cannot appear in an older session. So replays fail, and a restarted peer is accepted with its first answer. Out of scope:
//! detecting a replayed session before any session of that sender was seen; the core tolerates late messages.

use pbx_core::{BootTime, Incarnation, Seat};
use ring::aead::{Aad, LessSafeKey};
use thiserror::Error;

use super::MAX_LINKS;
use super::codec::{self, CodecError, Payload};
use super::header::{HEADER_BYTES, Header};
use super::key::{ClusterKey, KeyId};
use super::replay_window::ReplayWindow;
use super::seal::{MAX_DATAGRAM_BYTES, TAG_BYTES};

/// Occupants whose sessions are remembered; more than the seats, since pods are replaced.
const MAX_SESSIONS: usize = 16;

/// Why a datagram is dropped. Counted by reason, never logged one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// Too short, too long, or of another version.
    #[error("malformed datagram")]
    Malformed,
    /// It was seen before, or is of an old session.
    #[error("replayed datagram")]
    Replayed,
    /// It begins a session, while its node runs on another machine.
    #[error("datagram of a second machine with a node's name")]
    SecondMachine,
    /// Another key, or altered on the way.
    #[error("datagram with a wrong key")]
    WrongKey,
    /// Authentic, but the payload is invalid.
    #[error("authentic datagram with a bad payload: {0}")]
    Payload(#[from] CodecError),
}

impl OpenError {
    /// Stable label of the metric.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Malformed => "Malformed",
            Self::Replayed => "Replayed",
            Self::SecondMachine => "SecondMachine",
            Self::WrongKey => "WrongKey",
            Self::Payload(_) => "BadPayload",
        }
    }
}

/// The receiver's time and incarnation when a datagram is opened.
#[derive(Clone, Copy, Debug)]
pub struct ReceiveContext {
    /// By the clock that this node's stamps are made with.
    pub now: BootTime,
    /// This node's incarnation. Echoed stamps of another boot prove nothing.
    pub incarnation: Incarnation,
    /// The node that the datagram names is heard from another address, so it may begin no session.
    pub is_sender_elsewhere: bool,
}

/// An authentic datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The sender.
    pub seat: Seat,
    /// Over which link.
    pub link: usize,
    /// With which key.
    pub key: KeyId,
    /// A duplicate of a message received over another link or under another key. It only shows that the link works.
    pub is_duplicate: bool,
    /// The sender has started a new session.
    pub is_new_session: bool,
    /// The decoded payload.
    pub payload: Payload,
}

/// Opens what peers send.
pub struct Opener {
    keys: Vec<ClusterKey>,
    sessions: Vec<KnownSession>,
    /// A copy of the datagram, since a failed decryption destroys the buffer.
    scratch: Vec<u8>,
}

/// The newest session of an occupant.
struct KnownSession {
    session: Session,
    last_seen_at: BootTime,
    /// The latest session start seen, by the sender's clock. A session that began no later must prove by its echo that it is new.
    latest_us: u64,
}

struct Session {
    header: Header,
    keys: Vec<OpeningKey>,
    /// Counters seen on any link, with any key.
    window: ReplayWindow,
}

struct OpeningKey {
    id: KeyId,
    cipher: LessSafeKey,
    /// Counters seen on each link.
    links: [ReplayWindow; MAX_LINKS],
}

impl Opener {
    /// Knows no session yet.
    pub fn new(keys: Vec<ClusterKey>) -> Self {
        Self {
            keys,
            sessions: Vec::with_capacity(MAX_SESSIONS),
            scratch: Vec::new(),
        }
    }

    /// Replaces the accepted keys. Retained keys keep their replay windows.
    pub fn set_keys(&mut self, keys: Vec<ClusterKey>) {
        self.keys = keys;
        for known in &mut self.sessions {
            known.session.set_keys(&self.keys);
        }
    }

    /// Opens a datagram in place.
    pub fn open(
        &mut self,
        context: ReceiveContext,
        datagram: &mut [u8],
    ) -> Result<Opened, OpenError> {
        if datagram.len() > MAX_DATAGRAM_BYTES || datagram.len() < HEADER_BYTES + TAG_BYTES {
            return Err(OpenError::Malformed);
        }
        let header = Header::decode(datagram).ok_or(OpenError::Malformed)?;
        let known = self
            .sessions
            .iter()
            .position(|known| known.session.header.occupant == header.occupant);
        match known {
            Some(at) if self.sessions[at].session.header.is_same_session(&header) => {
                let known = &mut self.sessions[at];
                let opened = known.session.open(&header, datagram, &mut self.scratch);
                if opened.is_ok() {
                    known.last_seen_at = context.now;
                }
                opened
            }
            _ => self.open_new(context, known, &header, datagram),
        }
    }

    /// A session counts only once a datagram of it proved authentic, and newer than the one that is known.
    fn open_new(
        &mut self,
        context: ReceiveContext,
        known: Option<usize>,
        header: &Header,
        datagram: &mut [u8],
    ) -> Result<Opened, OpenError> {
        let mut session = Session::new(*header, &self.keys);
        let opened = session.open(header, datagram, &mut self.scratch);
        if !matches!(opened, Ok(_) | Err(OpenError::Payload(_))) {
            return opened;
        }
        if context.is_sender_elsewhere {
            return Err(OpenError::SecondMachine);
        }
        let latest_us = known.map_or(0, |at| self.sessions[at].latest_us);
        if known.is_some() && header.started_us <= latest_us {
            let payload = opened.as_ref().ok().map(|opened| &opened.payload);
            let last_seen_at = known.map_or(BootTime(0), |at| self.sessions[at].last_seen_at);
            if !payload.is_some_and(|payload| echoes_fresh_stamp(payload, last_seen_at, context)) {
                return Err(OpenError::Replayed);
            }
            // This session may have been seen before a late datagram displaced it, so treat its earlier counters as seen.
            session.window = ReplayWindow::all_seen(header.counter);
        }
        let new = KnownSession {
            session,
            last_seen_at: context.now,
            latest_us: latest_us.max(header.started_us),
        };
        self.store_session(known, new);
        opened.map(|opened| Opened {
            is_new_session: true,
            ..opened
        })
    }

    fn store_session(&mut self, known: Option<usize>, new: KnownSession) {
        if let Some(at) = known {
            self.sessions[at] = new;
            return;
        }
        if self.sessions.len() == MAX_SESSIONS {
            self.sessions.remove(0);
        }
        self.sessions.push(new);
    }
}

/// Whether the payload echoes a stamp that this node sent after `last_seen_at`; see the module comment.
fn echoes_fresh_stamp(payload: &Payload, last_seen_at: BootTime, context: ReceiveContext) -> bool {
    let Payload::Core { message, probe, .. } = payload else {
        return false;
    };
    message.to_incarnation == context.incarnation
        && (last_seen_at < probe.echo && probe.echo <= context.now)
}

impl Session {
    fn new(header: Header, keys: &[ClusterKey]) -> Self {
        let mut session = Self {
            header,
            keys: Vec::new(),
            window: ReplayWindow::default(),
        };
        session.set_keys(keys);
        session
    }

    fn set_keys(&mut self, keys: &[ClusterKey]) {
        self.keys
            .retain(|known| keys.iter().any(|key| key.id() == known.id));
        for key in keys {
            if self.keys.iter().all(|known| known.id != key.id()) {
                self.keys.push(OpeningKey {
                    id: key.id(),
                    cipher: self.header.session_key(key),
                    links: Default::default(),
                });
            }
        }
    }

    /// A copy over another link or under another key is accepted and marked as such. A repeat with the same link and key is a replay.
    fn open(
        &mut self,
        header: &Header,
        datagram: &mut [u8],
        scratch: &mut Vec<u8>,
    ) -> Result<Opened, OpenError> {
        if self.window.is_too_old(header.counter) {
            return Err(OpenError::Replayed);
        }
        let link = usize::from(header.link);
        let has_several = self.keys.len() > 1;
        if has_several {
            scratch.clear();
            scratch.extend_from_slice(datagram);
        }
        let mut failure = OpenError::WrongKey;
        for (tried, key) in self.keys.iter_mut().enumerate() {
            if key.links[link].has_seen(header.counter) {
                failure = OpenError::Replayed;
                continue;
            }
            if has_several && tried > 0 {
                datagram.copy_from_slice(scratch);
            }
            let Some(plain) = decrypt(&key.cipher, header, datagram) else {
                continue;
            };
            let is_duplicate = self.window.has_seen(header.counter);
            self.window.mark_seen(header.counter);
            key.links[link].mark_seen(header.counter);
            return Ok(Opened {
                seat: header.seat,
                link,
                key: key.id,
                is_duplicate,
                is_new_session: false,
                payload: codec::decode(header.seat, header.occupant, plain)?,
            });
        }
        Err(failure)
    }
}

fn decrypt<'a>(key: &LessSafeKey, header: &Header, datagram: &'a mut [u8]) -> Option<&'a [u8]> {
    let (head, body) = datagram.split_at_mut(HEADER_BYTES);
    let plain = key.open_in_place(header.nonce(), Aad::from(&head), body);
    plain.ok().map(|plain| &*plain)
}

#[cfg(test)]
#[path = "open_tests.rs"]
mod tests;
