//! Which devices register over connections, so that a call goes back only to the device that had it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::address::{entries, parameter, uri, user};
use crate::connection::Transport;
use crate::dialog_tracker::CapturedMessage;
use crate::leg::Leg;
use crate::message::StartLine;

/// Limit on each table. A full one starts again, and phones refresh their registrations.
const MAX_ENTRIES: usize = 20_000;
/// Longer names are no phone's.
const MAX_USER_BYTES: usize = 128;

/// Hashes that tell two devices behind one router apart, which may have the same AOR and Contact user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Fingerprint {
    user_agent: u64,
    /// Of `+sip.instance`, which PJSIP leaves out of a Contact that it has rewritten for NAT.
    instance: Option<u64>,
}

impl Fingerprint {
    fn matches(self, other: Self) -> bool {
        let instances = self.instance.zip(other.instance);
        self.user_agent == other.user_agent && instances.is_none_or(|(one, other)| one == other)
    }
}

/// A REGISTER over a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The phone's end of the connection.
    pub remote: SocketAddr,
    fingerprint: Fingerprint,
    aor: Box<str>,
    contact_user: Box<str>,
    transport: Transport,
}

impl Registration {
    /// Whether the leg's own device has sent it.
    pub(crate) fn is_of(&self, leg: &Leg) -> bool {
        leg.uses(self.transport)
            && leg.next_hop.ip() == self.remote.ip()
            && leg.endpoint.as_ref() == Some(&self.aor)
            && user(&leg.remote_target).unwrap_or_default() == &*self.contact_user
            && leg
                .connection
                .and_then(|it| it.device)
                .is_none_or(|it| it.matches(self.fingerprint))
    }

    /// `None` if the phone unregisters.
    fn of(request: &CapturedMessage, aor: &str) -> Option<Self> {
        let message = &request.message;
        let is_lasting =
            |contact: &&str| parameter(contact, "expires").or(message.get("expires")) != Some("0");
        let contact = entries(message.all("contact")).find(is_lasting)?;
        let contact_user = user(uri(contact)).unwrap_or_default();
        if aor.len().max(contact_user.len()) > MAX_USER_BYTES {
            return None;
        }
        Some(Self {
            remote: request.remote,
            fingerprint: Fingerprint {
                user_agent: fnv1a(message.get("user-agent").unwrap_or_default()),
                instance: entries(message.all("contact"))
                    .find_map(|it| parameter(it, "+sip.instance"))
                    .map(fnv1a),
            },
            aor: aor.into(),
            contact_user: contact_user.into(),
            transport: Transport::of(message)?,
        })
    }
}

/// The registrations at this node's PBX.
#[derive(Debug, Default)]
pub struct Devices {
    /// Unanswered ones, by connection and AOR.
    pending: BTreeMap<(SocketAddr, Box<str>), Registration>,
    /// By connection and Contact user.
    fingerprints: BTreeMap<(SocketAddr, Box<str>), Fingerprint>,
}

impl Devices {
    /// Returns the registration that the PBX accepts by this message.
    pub fn on_message(&mut self, captured: &CapturedMessage) -> Option<Registration> {
        let message = &captured.message;
        if captured.is_udp || message.cseq()?.1 != "REGISTER" {
            return None;
        }
        let aor = user(uri(message.get("to")?))?;
        let key = (captured.remote, aor.into());
        match (&message.start, captured.is_outgoing) {
            (StartLine::Request(_), false) => {
                insert(&mut self.pending, key, Registration::of(captured, aor)?);
                None
            }
            (&StartLine::Response(status @ 200..), true) => {
                let mut accepted = self.pending.remove(&key).filter(|_| status == 200)?;
                let key = (accepted.remote, accepted.contact_user.clone());
                let earlier = self.fingerprints.get(&key).and_then(|it| it.instance);
                accepted.fingerprint.instance = accepted.fingerprint.instance.or(earlier);
                insert(&mut self.fingerprints, key, accepted.fingerprint);
                Some(accepted)
            }
            _ => None,
        }
    }

    /// Notes in a new leg what is known of its device.
    pub fn identify(&self, leg: &mut Leg) {
        let Some(connection) = &mut leg.connection else {
            return;
        };
        let contact_user = user(&leg.remote_target).unwrap_or_default();
        connection.device = self
            .fingerprints
            .get(&(connection.remote, contact_user.into()))
            .copied();
        let ip = connection.remote.ip();
        let mut later = self
            .fingerprints
            .range((SocketAddr::new(ip, 0), Box::default())..);
        connection.is_trunk = later.next().is_none_or(|((known, _), _)| known.ip() != ip);
    }
}

fn insert<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: V) {
    if table.len() >= MAX_ENTRIES {
        table.clear();
    }
    table.insert(key, value);
}

/// Nodes of different releases compare these hashes, and the standard library's may change.
fn fnv1a(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
