//! Keys and handshake: Noise `NNpsk0` under a key derived from the cluster's. Holding the key proves membership of the cluster. The hello names
//! the seats of both sender and recipient, so it is refused if it is relayed to another node or reflected to its sender.

use pbx_support::watch::LatestAndUpdate as _;
use snow::{Builder, HandshakeState, TransportState};
use tokio::sync::watch;

use super::frame::{MAX_PLAINTEXT_BYTES, TAG_BYTES};
use super::{PeerStreamError, Service};

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
/// Peers with different versions here fail to authenticate each other.
const PROLOGUE: &[u8] = b"pbx-ha channel v1";
/// An ephemeral key, the payload, the tag.
const HELLO_BYTES: usize = 32 + 2 + TAG_BYTES;
const ANSWER_BYTES: usize = 32 + 1 + TAG_BYTES;

/// A key of all streams of a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct StreamKey([u8; 32]);

/// The key that a stream was opened with, and the keys that are currently accepted.
pub struct KeyInUse {
    key: StreamKey,
    keys: watch::Receiver<Vec<StreamKey>>,
    is_retired: bool,
}

impl KeyInUse {
    /// `key` is one of `keys`.
    pub fn new(key: StreamKey, keys: watch::Receiver<Vec<StreamKey>>) -> Self {
        Self {
            key,
            keys,
            is_retired: false,
        }
    }

    /// Whether the stream's key has been retired. Cheap while the keys do not change.
    pub fn is_retired(&mut self) -> bool {
        if self.keys.has_changed().unwrap_or(false) {
            self.is_retired = !self.keys.latest_and_update().contains(&self.key);
        }
        self.is_retired
    }
}

impl StreamKey {
    /// Wraps 32 secret bytes, which must not be used for anything else.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    fn builder(&self) -> Builder<'_> {
        let pattern = PATTERN.parse().expect("the pattern is one of Noise's");
        Builder::new(pattern)
            .prologue(PROLOGUE)
            .and_then(|builder| builder.psk(0, &self.0))
            .expect("a prologue and a key of 32 bytes are set once")
    }
}

/// The side that dials, between its hello and the answer.
pub struct Initiator {
    state: HandshakeState,
    to: u8,
}

impl Initiator {
    /// The hello of seat `own` to seat `to`.
    pub fn new(key: &StreamKey, own: u8, to: u8) -> Result<(Self, Vec<u8>), PeerStreamError> {
        let state = key.builder().build_initiator();
        let mut state = state.map_err(|_| PeerStreamError::NotAuthentic)?;
        let hello = write(&mut state, &[own, to], HELLO_BYTES)?;
        Ok((Self { state, to }, hello))
    }

    /// Verifies the listener's answer and returns the session, whose first frame must name the service.
    pub fn on_answer(mut self, answer: &[u8]) -> Result<Session, PeerStreamError> {
        let payload = read::<1>(&mut self.state, answer, ANSWER_BYTES)?;
        if payload != [self.to] {
            return Err(PeerStreamError::NotAuthentic);
        }
        Session::begin(self.state)
    }
}

/// The side that listens, between its answer and the first frame.
pub struct Responder {
    session: Session,
    from: u8,
}

impl Responder {
    /// The answer of seat `own` to `hello`. On an error, send nothing back.
    pub fn new(key: &StreamKey, own: u8, hello: &[u8]) -> Result<(Self, Vec<u8>), PeerStreamError> {
        let state = key.builder().build_responder();
        let mut state = state.map_err(|_| PeerStreamError::NotAuthentic)?;
        let [from, to] = read::<2>(&mut state, hello, HELLO_BYTES)?;
        if to != own || from == own {
            return Err(PeerStreamError::NotAuthentic);
        }
        let answer = write(&mut state, &[own], ANSWER_BYTES)?;
        let session = Session::begin(state)?;
        Ok((Self { session, from }, answer))
    }

    /// Opens the first frame, the first proof that the dialler holds the key. Returns the session, the dialler's seat and the service.
    pub fn on_first_frame(
        mut self,
        frame: &[u8],
    ) -> Result<(Session, u8, Service), PeerStreamError> {
        let mut text = Vec::new();
        self.session.open(frame, &mut text)?;
        let [byte] = text[..] else {
            return Err(PeerStreamError::Length(text.len()));
        };
        let service = Service::from_byte(byte).ok_or(PeerStreamError::UnknownService(byte))?;
        Ok((self.session, self.from, service))
    }
}

/// Seals and opens the frames of a stream.
pub struct Session(TransportState);

impl Session {
    fn begin(state: HandshakeState) -> Result<Self, PeerStreamError> {
        let transport = state.into_transport_mode();
        transport
            .map(Self)
            .map_err(|_| PeerStreamError::NotAuthentic)
    }

    /// Seals `text`, at most [`MAX_PLAINTEXT_BYTES`], into `room`, which has [`TAG_BYTES`] more; returns the bytes used.
    pub fn seal(&mut self, text: &[u8], room: &mut [u8]) -> usize {
        assert!(text.len() <= MAX_PLAINTEXT_BYTES, "text is cut before");
        let sealed = self.0.write_message(text, room);
        sealed.expect("the room is large enough, and no stream has 2^64 frames")
    }

    /// Decrypts `frame` into `text`, replacing its contents.
    pub fn open(&mut self, frame: &[u8], text: &mut Vec<u8>) -> Result<(), PeerStreamError> {
        text.resize(frame.len(), 0);
        let opened = self.0.read_message(frame, text);
        let length = opened.map_err(|_| PeerStreamError::NotAuthentic)?;
        text.truncate(length);
        Ok(())
    }
}

fn write(
    state: &mut HandshakeState,
    payload: &[u8],
    length: usize,
) -> Result<Vec<u8>, PeerStreamError> {
    let mut message = vec![0; length];
    let written = state.write_message(payload, &mut message);
    let written = written.map_err(|_| PeerStreamError::NotAuthentic)?;
    assert_eq!(written, length, "a handshake's lengths are fixed");
    Ok(message)
}

fn read<const N: usize>(
    state: &mut HandshakeState,
    message: &[u8],
    length: usize,
) -> Result<[u8; N], PeerStreamError> {
    if message.len() != length {
        return Err(PeerStreamError::Length(message.len()));
    }
    let mut payload = [0; HELLO_BYTES];
    let read = state.read_message(message, &mut payload);
    let read = read.map_err(|_| PeerStreamError::NotAuthentic)?;
    let payload = payload[..read].first_chunk().copied();
    payload.ok_or(PeerStreamError::NotAuthentic)
}

#[cfg(test)]
#[path = "noise_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> StreamKey {
        StreamKey::new([byte; 32])
    }

    fn sealed(session: &mut Session, text: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; text.len() + TAG_BYTES];
        let length = session.seal(text, &mut frame);
        frame.truncate(length);
        frame
    }

    #[test]
    fn both_sides_have_a_session_and_know_each_other() {
        let (initiator, hello) = Initiator::new(&key(1), 0, 1).unwrap();
        let (responder, answer) = Responder::new(&key(1), 1, &hello).unwrap();
        let mut session = initiator.on_answer(&answer).unwrap();
        let first = sealed(&mut session, &[Service::Ami.byte()]);
        let (mut other, from, service) = responder.on_first_frame(&first).unwrap();
        assert_eq!((from, service), (0, Service::Ami));
        let mut text = Vec::new();
        let frame = sealed(&mut session, b"Action: Ping");
        other.open(&frame, &mut text).unwrap();
        assert_eq!(text, b"Action: Ping");
        assert!(other.open(&frame, &mut text).is_err(), "a frame opens once");
    }

    #[test]
    fn another_key_gets_no_answer() {
        let (_, hello) = Initiator::new(&key(2), 0, 1).unwrap();
        assert!(Responder::new(&key(1), 1, &hello).is_err());
    }

    #[test]
    fn a_hello_for_another_node_or_ones_own_is_refused() {
        let (_, hello) = Initiator::new(&key(1), 0, 1).unwrap();
        assert!(Responder::new(&key(1), 2, &hello).is_err(), "sent on");
        assert!(Responder::new(&key(1), 0, &hello).is_err(), "sent back");
        let (_, hello) = Initiator::new(&key(1), 1, 1).unwrap();
        assert!(Responder::new(&key(1), 1, &hello).is_err(), "of itself");
    }

    #[test]
    fn a_replayed_hello_gets_no_further_than_an_answer() {
        let (initiator, hello) = Initiator::new(&key(1), 0, 1).unwrap();
        let (_, answer) = Responder::new(&key(1), 1, &hello).unwrap();
        let mut session = initiator.on_answer(&answer).unwrap();
        let first = sealed(&mut session, &[Service::Report.byte()]);
        let (again, _) = Responder::new(&key(1), 1, &hello).unwrap();
        assert!(again.on_first_frame(&first).is_err());
    }

    #[test]
    fn an_altered_answer_is_refused() {
        let (_, hello) = Initiator::new(&key(1), 0, 1).unwrap();
        let (_, answer) = Responder::new(&key(1), 1, &hello).unwrap();
        for at in 0..answer.len() {
            let mut altered = answer.clone();
            altered[at] ^= 1;
            let (initiator, _) = Initiator::new(&key(1), 0, 1).unwrap();
            assert!(initiator.on_answer(&altered).is_err());
        }
    }
}
