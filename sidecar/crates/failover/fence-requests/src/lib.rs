//! What the recovery of calls (`pbx-calls`) can ask of the fence (`pbx-vip`). A request is a datagram on loopback that the fence's rules recognise.

use std::time::Duration;

/// Where the relay listens, on the address that phones know.
pub const RELAY_PORT: u16 = 15061;
/// The user in a Request-URI that names no phone. The fence turns such a request to the relay, wherever the PBX sends it.
pub const RELAY_USER: &str = "pbxha-relay";
/// A datagram to the relay's port on loopback that has the fence hold back the PBX's 481 responses.
pub const HOLD_481_REQUEST: [u8; 8] = *b"pbxh-481";
/// A datagram to one of the PBX's ports on loopback that has the fence turn the REFERs for that port to the relay.
pub const TURN_REFERS_REQUEST: [u8; 8] = *b"pbxh-ref";
/// A datagram to one of the PBX's ports on loopback that has the fence turn the INVITEs for that port to the relay, for [`TURN_INVITES_TIME`].
pub const TURN_INVITES_REQUEST: [u8; 8] = *b"pbxh-inv";
/// The longest time for which a new call waits for those that are being recovered.
pub const TURN_INVITES_TIME: Duration = Duration::from_secs(2);
/// A datagram to the relay's port on loopback that has the fence drop the INVITEs that it does not turn, for [`DROP_INVITES_TIME`].
pub const DROP_INVITES_REQUEST: [u8; 8] = *b"pbxh-drp";
/// A datagram to the relay's port on loopback that has the fence stop dropping INVITEs before [`DROP_INVITES_TIME`] is over.
pub const PASS_INVITES_REQUEST: [u8; 8] = *b"pbxh-go!";
/// Less than the second between SIP's first two retransmissions (RFC 3261, 17.1.1.2), and than TCP's first timeout (RFC 6298, 2.1).
pub const DROP_INVITES_TIME: Duration = Duration::from_millis(950);
/// A datagram to a port on loopback that has the fence let the 481 responses from that port pass.
pub const PASS_481_REQUEST: [u8; 8] = *b"pbxh-pas";
/// A datagram to a port on loopback that has the fence hold back the 481 responses from that port at any address. It has no time limit.
pub const WILDCARD_PORT_REQUEST: [u8; 8] = *b"pbxh-any";
/// How long the fence holds back 481 responses, lets them pass, or turns REFERs, after a request. Longer than the takeover of a thousand calls, and shorter than the 32 s for which a phone retransmits.
pub const HOLD_481_TIME: Duration = Duration::from_secs(20);
