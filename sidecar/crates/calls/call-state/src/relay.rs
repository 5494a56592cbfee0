//! Relays between a phone's old dialog and the new PBX's dialog. Call-ID, tags, `CSeq` and Contact are translated; the rest is forwarded.
//!
//! ```text
//!  new PBX ── INVITE of a new call, by way of the relay ──► relay ── re-INVITE in the old dialog ──► phone
//! ```
//!
//! RFC 3261 obliges a phone to take a re-INVITE that changes where its media go. The phone never sees the new dialog, and the PBX never the old one.
//! The new dialog's state is kept in the leg ([`RelayDialog`]), so that a restarted sidecar gets it back with the leg.

use std::net::{IpAddr, SocketAddr};

use pbx_fence_requests::{RELAY_PORT, RELAY_USER};
use serde::{Deserialize, Serialize};

use crate::address::{entries, socket_address, tag, uri};
use crate::application::Application;
use crate::connection::{TlsPeer, Transport};
use crate::identity::Identity;
use crate::leg::{CSEQ_STEP, Leg};
use crate::message::{Message, StartLine};
use crate::sdp;
use crate::transfer::percent_encode;

/// The reason phrase of the sidecar's 481. The fence holds back only those with the PBX's, which begins with `Call`.
pub const UNKNOWN_DIALOG: &str = "Unknown Call or Transaction";
/// The branch of the relay's own requests begins with this.
const OWN_BRANCH: &str = "pbxha-own";
/// Suffix of a request's branch, so that branches differ on the two sides of the relay.
const TO_PHONE: &str = "r";
const TO_PBX: &str = "p";
/// Takes the place of [`TO_PBX`] for a request that came to the PBX's port, from which its response has to leave.
const CAPTURED_TO_PBX: &str = "c";
const MAGIC_COOKIE: &str = "z9hG4bK";

/// An outgoing message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingMessage {
    /// Source address.
    pub from: SocketAddr,
    /// Destination address.
    pub to: SocketAddr,
    /// Over UDP; otherwise over a TCP connection with `to`.
    pub is_udp: bool,
    /// Set if that connection has TLS.
    pub tls: Option<Box<TlsPeer>>,
    /// The SIP message.
    pub message: Message,
}

/// The new PBX's dialog with the relay, which stands in for the phone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RelayDialog {
    /// The PBX's address.
    pub pbx: SocketAddr,
    /// The dialog's Call-ID.
    pub call_id: Box<str>,
    /// The From header, with the PBX's tag.
    pub from: Box<str>,
    /// The To header, without a tag. The relay uses the old dialog's local tag as the phone's tag.
    pub to: Box<str>,
    /// The PBX's Contact.
    pub contact: Box<str>,
    /// Offset of the old dialog's `CSeq` from the new dialog's.
    #[serde(rename = "ahead")]
    pub cseq_offset: u32,
    /// The version that the PBX's next changed SDP will have.
    #[serde(rename = "version")]
    pub sdp_version: u64,
    /// Number of media lines in the PBX's last SDP.
    #[serde(rename = "media")]
    pub media_count: usize,
    /// The identity that the PBX sent last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// The phone is offered other payload types than the PBX has named, and the PBX does not know them yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_renumbered: bool,
}

impl RelayDialog {
    /// Starts the dialog from the PBX's first INVITE.
    pub fn begin(leg: &Leg, pbx: SocketAddr, message: &Message) -> Option<Self> {
        let (number, method) = message.cseq()?;
        if method != "INVITE" || tag(message.get("to")?).is_some() {
            return None;
        }
        Some(Self {
            pbx,
            call_id: message.get("call-id")?.into(),
            from: message.get("from")?.into(),
            to: message.get("to")?.into(),
            contact: uri(message.get("contact")?).into(),
            cseq_offset: leg.cseq.saturating_add(CSEQ_STEP).wrapping_sub(number),
            sdp_version: sdp::version(&message.body).unwrap_or_default(),
            media_count: sdp::media(&message.body),
            identity: Identity::of(message),
            is_renumbered: sdp::renumber(&message.body, &leg.payload_types).is_some()
                && sdp::is_valid_offer(&message.body),
        })
    }

    /// Makes the PBX's next retransmission a new request for the phone: `cseq_offset` goes into both its `CSeq` and its branch.
    pub fn bump_cseq(&mut self) {
        self.cseq_offset = self.cseq_offset.wrapping_add(1);
    }

    fn branch_suffix(&self) -> String {
        format!("{TO_PHONE}{}", self.cseq_offset)
    }

    /// Records the SDP's version and media count, and the identity, of a message from the PBX; returns whether it has any of them.
    pub fn on_pbx_message(&mut self, message: &Message) -> bool {
        let (version, identity) = (sdp::version(&message.body), Identity::of(message));
        let has_any = version.is_some() || identity.is_some();
        if let Some(version) = version {
            self.sdp_version = version.wrapping_add(1);
            self.media_count = sdp::media(&message.body);
        }
        self.identity = identity.or(self.identity.take());
        has_any
    }
}

/// The token in the relay's Route of the PBX's INVITE: the tag that the dead PBX had in the old dialog. An `outbound_proxy` comes before it.
pub fn route_token(message: &Message) -> Option<&str> {
    let route = entries(message.all("route")).last().map(uri)?;
    route.split_once(':')?.1.split('@').next()
}

/// Whether a response from the PBX accepts one of the relay's own requests.
pub fn accepts_own_request(message: &Message) -> bool {
    matches!(message.start, StartLine::Response(..300))
        && branch(message).is_some_and(|branch| branch.starts_with(OWN_BRANCH))
}

/// The dial string that routes the PBX's INVITE for `target` through the relay. None if a name or address contains a character that is special
/// to the PBX.
pub fn relay_dial_string(leg: &Leg, target: &str, relay: SocketAddr) -> Option<String> {
    let endpoint = leg.endpoint.as_deref()?;
    let (route_token, transport) = (&leg.local_tag, percent_encode(transport(leg)));
    if ![endpoint, target, route_token]
        .into_iter()
        .all(is_dial_safe)
    {
        return None;
    }
    let relay = relay.to_string().replace('[', "%5B").replace(']', "%5D");
    Some(format!(
        "PJSIP/{endpoint}/{target}?Route=%3Csip:{route_token}%40{relay}{transport}%3Blr%3E"
    ))
}

/// A target in place of the phone's own, which the relay puts back. Only the URI in a digest's response still shows it.
pub fn placeholder_target(leg: &Leg) -> String {
    format!("sip:{RELAY_USER}@{}{}", leg.next_hop, transport(leg))
}

/// Whether a text has no character that is special in a dial string.
pub fn is_dial_safe(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"@:.;=_-+*~[]%".contains(&byte))
}

/// The parameter of the relay's URI. The PBX uses the phone's transport too, since an endpoint may allow no other.
fn transport(leg: &Leg) -> &'static str {
    match leg.connection.map(|it| it.transport) {
        None => "",
        Some(Transport::Tls) => ";transport=tls",
        Some(_) => ";transport=tcp",
    }
}

/// One leg at its relay.
#[derive(Debug)]
pub struct RelayedLeg<'a> {
    /// The old dialog.
    pub leg: &'a Leg,
    /// The new dialog.
    pub relay_dialog: &'a RelayDialog,
    /// The relay's address, as advertised to both sides.
    pub relay: SocketAddr,
    /// Where requests to the phone come from.
    pub source: SocketAddr,
    /// Host and port at which a phone beyond NAT reaches `source`.
    pub external_signaling_address: Option<Box<str>>,
    /// Where such a phone sends its media.
    pub external_media_address: Option<IpAddr>,
}

impl RelayedLeg<'_> {
    fn relay_uri(&self) -> String {
        format!(
            "sip:{}@{}{}",
            self.leg.local_tag,
            self.relay,
            transport(self.leg)
        )
    }

    /// Where the phone reaches the relay. Over UDP that is the PBX's own port, whose messages are captured.
    fn address_for_phone(&self) -> String {
        match self.external_signaling_address.as_deref() {
            None => self.source.to_string(),
            Some(external) if self.leg.is_udp => external.to_owned(),
            Some(external) => {
                let host = external
                    .rsplit_once(':')
                    .filter(|(_, port)| !port.ends_with(']'));
                format!("{}:{RELAY_PORT}", host.map_or(external, |(host, _)| host))
            }
        }
    }

    /// Offers the PBX what the phone has answered in `response`, as the PBX gets it. The PBX takes the payload types that it
    /// receives from an offer, and never from an answer (`set_caps` in `res_pjsip_sdp_rtp.c`).
    pub fn build_update(&self, response: &OutgoingMessage) -> OutgoingMessage {
        let mut message = response.message.with_only(&["contact", "content-type"]);
        // Below the phone's own requests.
        self.address_own_request(&mut message, "UPDATE", 0);
        // Without this header the session timer would end. The refresher stays, and the roles are swapped (RFC 4028, 7.4).
        if let Some(timer) = response
            .message
            .get("session-expires")
            .or(response.message.get("x"))
        {
            let timer = timer.to_ascii_lowercase();
            let (old, new) = if timer.contains("uac") {
                ("uac", "uas")
            } else {
                ("uas", "uac")
            };
            message.set("session-expires", timer.replace(old, new));
            message.set("supported", "timer");
        }
        message.body.clone_from(&response.message.body);
        self.to_pbx(response.to, message)
    }

    /// Ends the PBX's dialog with the relay, and leaves the phone's alone.
    pub fn build_bye(&self) -> Option<OutgoingMessage> {
        let mut message = Message::parse(b"BYE sip:pbx SIP/2.0").ok()?;
        // Above the phone's own requests.
        self.address_own_request(&mut message, "BYE", i32::MAX);
        Some(self.to_pbx(self.pbx_for_requests(), message))
    }

    /// Tells the PBX that the phone has not answered its `invite`.
    pub fn build_no_answer(&self, invite: &Message) -> OutgoingMessage {
        let mut response = invite.response(480, "Temporarily Unavailable");
        response.set("to", self.phone_in_relay_dialog());
        self.to_pbx(self.relay_dialog.pbx, response)
    }

    fn address_own_request(&self, message: &mut Message, method: &str, cseq: i32) {
        let (dialog, protocol) = (self.relay_dialog, self.leg.protocol());
        let branch = format!(
            "{MAGIC_COOKIE}{OWN_BRANCH}{cseq}{}",
            tag(&dialog.from).unwrap_or_default()
        );
        message.set_request(method, &dialog.contact);
        message.prepend("via", format!("{protocol} {};branch={branch}", self.relay));
        message.set("from", self.phone_in_relay_dialog());
        message.set("to", dialog.from.clone());
        message.set("call-id", dialog.call_id.clone());
        message.set("cseq", format!("{cseq} {method}"));
        message.set("max-forwards", "70");
    }

    /// Over TCP the PBX connects to the relay, and that connection is gone after a restart of the sidecar.
    fn pbx_for_requests(&self) -> SocketAddr {
        let mut pbx = self.relay_dialog.pbx;
        if self.leg.uses(Transport::Tcp) {
            pbx.set_port(
                socket_address(&self.relay_dialog.contact)
                    .unwrap_or(self.leg.local_address)
                    .port(),
            );
        }
        pbx
    }

    fn to_pbx(&self, to: SocketAddr, message: Message) -> OutgoingMessage {
        let tls = self.leg.tls_peer().map(|peer| {
            Box::new(TlsPeer {
                hosts: Vec::new(),
                endpoint: None,
                ..*peer
            })
        });
        OutgoingMessage {
            from: self.relay,
            to,
            is_udp: self.leg.is_udp,
            tls,
            message,
        }
    }

    /// Translates a message from the PBX into the phone's dialog.
    pub fn from_pbx(&self, mut message: Message) -> Option<OutgoingMessage> {
        let (from, to) = if let StartLine::Response(_) = message.start {
            let was_captured = branch(&message)?.ends_with(CAPTURED_TO_PBX);
            let from = if was_captured {
                self.source
            } else {
                self.relay
            };
            (from, self.translate_pbx_response(&mut message)?)
        } else {
            message = self.translate_pbx_request(message)?;
            (self.source, self.leg.destination()?)
        };
        Some(OutgoingMessage {
            from,
            to,
            is_udp: self.leg.is_udp,
            tls: self.leg.tls_peer(),
            message,
        })
    }

    /// Whether a response belongs to this dialog's present attempt, and not to an earlier one or to a dead PBX.
    pub fn is_current_attempt(&self, response: &Message) -> bool {
        branch(response).is_some_and(|branch| branch.ends_with(&self.relay_dialog.branch_suffix()))
    }

    /// The ACK for a final response that the PBX does not get.
    pub fn build_ack(&self, response: &Message) -> Option<OutgoingMessage> {
        ack(self.leg, self.source, response)
    }

    /// Translates a message that the phone has sent to `port` into the PBX's dialog.
    pub fn from_phone(
        &self,
        phone: SocketAddr,
        port: u16,
        mut message: Message,
    ) -> Option<OutgoingMessage> {
        let mut to = self.relay_dialog.pbx;
        // An identity that a trunk asserts would replace the caller ID and the presentation that the dialplan had set.
        let is_restored =
            self.leg.snapshot.is_some() && matches!(message.start, StartLine::Response(_));
        if is_restored
            || self
                .leg
                .application
                .as_deref()
                .is_some_and(Application::is_withheld)
        {
            Identity::default().write(&mut message);
        }
        if let StartLine::Response(_) = message.start {
            message = self.translate_phone_response(message)?;
        } else {
            message = self.translate_phone_request(phone, port, message)?;
            to = self.pbx_for_requests();
        }
        Some(self.to_pbx(to, message))
    }

    fn translate_pbx_request(&self, mut message: Message) -> Option<Message> {
        let (number, method) = message.cseq()?;
        let number = number.wrapping_add(self.relay_dialog.cseq_offset);
        let method = method.to_owned();
        let branch = branch(&message)? + &self.relay_dialog.branch_suffix();
        let leg = &self.leg;
        let is_first_offer = message.get("to").is_some_and(|to| tag(to).is_none());
        if is_first_offer
            && self.relay_dialog.is_renumbered
            && let Some(body) = sdp::renumber(&message.body, &leg.payload_types)
        {
            message.body = body.into();
        }
        message.set("from", format!("{};tag={}", leg.local, leg.local_tag));
        message.set("to", format!("{};tag={}", leg.remote, leg.remote_tag));
        message.set("call-id", leg.call_id.clone());
        message.set("cseq", format!("{number} {method}"));
        if let Some(acknowledged) = self.translate_rack(&message) {
            message.set("rack", acknowledged);
        }
        message.remove("route");
        message.remove("record-route");
        self.route_to_phone(&mut message, &method, &branch);
        self.rewrite_for_phone(&mut message);
        Some(message)
    }

    fn route_to_phone(&self, message: &mut Message, method: &str, branch: &str) {
        let (target, routes) = self.leg.request_route();
        message.set_request(method, target);
        for route in routes.into_iter().rev() {
            message.prepend("route", route);
        }
        let (protocol, source) = (self.leg.protocol(), self.address_for_phone());
        // The peer may send its own requests on this connection (RFC 5923).
        let alias = if self.leg.uses(Transport::Tls) {
            ";alias"
        } else {
            ""
        };
        let via = format!("{protocol} {source};rport;branch={MAGIC_COOKIE}{branch}{alias}");
        message.prepend("via", via);
    }

    /// A PRACK's `RAck` header, translated to the old dialog's `CSeq` (RFC 3262, 7.2).
    fn translate_rack(&self, message: &Message) -> Option<String> {
        let mut parts = message.get("rack")?.split_ascii_whitespace();
        let (rseq, number, method) = (parts.next()?, parts.next()?, parts.next()?);
        let number = number
            .parse::<u32>()
            .ok()?
            .wrapping_add(self.relay_dialog.cseq_offset);
        Some(format!("{rseq} {number} {method}"))
    }

    fn translate_phone_response(&self, mut message: Message) -> Option<Message> {
        let (number, method) = message.cseq()?;
        let cseq = format!(
            "{} {method}",
            number.wrapping_sub(self.relay_dialog.cseq_offset)
        );
        let is_invite = method == "INVITE";
        let has_tag = !matches!(message.start, StartLine::Response(..101));
        message.remove_first("via");
        // A response without a second Via was meant for the dead PBX.
        message.get("via")?;
        let to = if has_tag {
            self.phone_in_relay_dialog().into()
        } else {
            self.relay_dialog.to.clone()
        };
        message.set("from", self.relay_dialog.from.clone());
        message.set("to", to);
        message.set("call-id", self.relay_dialog.call_id.clone());
        message.set("cseq", cseq);
        message.remove("record-route");
        // For the PBX this is a new call: it would follow a redirection, past the relay.
        if matches!(message.start, StartLine::Response(300..400)) {
            message.remove("contact");
        }
        if is_invite && message.get("contact").is_some() {
            let route = format!("<{};lr>", self.relay_uri());
            message.prepend("record-route", route);
        }
        if !message.body.is_empty() {
            message.body = sdp::truncate_media(&message.body, self.relay_dialog.media_count).into();
        }
        Some(message)
    }

    fn translate_phone_request(
        &self,
        phone: SocketAddr,
        local_port: u16,
        mut message: Message,
    ) -> Option<Message> {
        let method = message.cseq()?.1.to_owned();
        let branch = branch(&message)?
            + if local_port == RELAY_PORT {
                TO_PBX
            } else {
                CAPTURED_TO_PBX
            };
        let via = entries(message.all("via")).next()?;
        let is_kept = |part: &&str| !part.starts_with("rport") && !part.starts_with("received");
        let parameters: Vec<&str> = via.split(';').map(str::trim).filter(is_kept).collect();
        let (via, ip, port) = (parameters.join(";"), phone.ip(), phone.port());
        message.set_request(&method, &self.relay_dialog.contact);
        message.remove_first("via");
        message.prepend("via", format!("{via};received={ip};rport={port}"));
        let via = format!(
            "{} {};branch={MAGIC_COOKIE}{branch}",
            self.leg.protocol(),
            self.relay
        );
        message.prepend("via", via);
        message.set("from", self.phone_in_relay_dialog());
        message.set("to", self.relay_dialog.from.clone());
        message.set("call-id", self.relay_dialog.call_id.clone());
        message.remove("route");
        message.remove("record-route");
        Some(message)
    }

    /// Translates a response from the PBX; returns the request's source address.
    fn translate_pbx_response(&self, message: &mut Message) -> Option<SocketAddr> {
        message.remove_first("via");
        let via = entries(message.all("via")).next()?;
        let value = |name: &str| {
            let mut parts = via.split(';').map(str::trim);
            parts.find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
        };
        let ip = value("received")?.trim_matches(['[', ']']).parse().ok()?;
        let to = SocketAddr::new(ip, value("rport")?.parse().ok()?);
        if message.start == StartLine::Response(481) {
            message.set_response(481, UNKNOWN_DIALOG);
        }
        let leg = &self.leg;
        message.set("from", format!("{};tag={}", leg.remote, leg.remote_tag));
        message.set("to", format!("{};tag={}", leg.local, leg.local_tag));
        message.set("call-id", leg.call_id.clone());
        self.rewrite_for_phone(message);
        Some(to)
    }

    /// Rewrites the SDP so that the phone sees one session: same origin, growing version, and no fewer media lines. The partner's identity stays until it changes.
    fn rewrite_for_phone(&self, message: &mut Message) {
        let has_identity = matches!(message.cseq(), Some((_, "INVITE" | "UPDATE")));
        // Without a snapshot the new PBX does not know what the dialplan had withheld.
        let is_new = |new: &Identity| {
            self.leg.snapshot.is_some() && self.relay_dialog.identity.as_ref() != Some(new)
        };
        let identity = Identity::of(message)
            .filter(is_new)
            .or(self.leg.identity.clone());
        identity
            .filter(|_| has_identity)
            .unwrap_or_default()
            .write(message);
        if message.get("contact").is_some() {
            let (tag, address) = (&self.leg.local_tag, self.address_for_phone());
            // RFC 3261, 12.2.1.1.
            let scheme = if self.leg.next_uri().starts_with("sips:") {
                "sips"
            } else {
                "sip"
            };
            message.set(
                "contact",
                format!("<{scheme}:{tag}@{address}{}>", transport(self.leg)),
            );
        }
        if let Some(external) = self.external_media_address {
            let own = [self.relay.ip(), self.relay_dialog.pbx.ip()];
            message.body = sdp::replace_address(&message.body, &own, external).into();
        }
        let (origin, media) = (&self.leg.sdp_origin, &self.leg.sdp_media);
        if let Some(body) =
            sdp::continue_session(&message.body, origin, media, self.relay_dialog.sdp_version)
        {
            message.body = body.into();
        }
    }

    /// The phone's address and tag in the new dialog.
    fn phone_in_relay_dialog(&self) -> String {
        format!("{};tag={}", self.relay_dialog.to, self.leg.local_tag)
    }
}

/// The ACK for a phone's final response to an INVITE that the sidecar has sent, or that a dead PBX has. `leg` has the route of that request.
pub(crate) fn ack(leg: &Leg, source: SocketAddr, response: &Message) -> Option<OutgoingMessage> {
    let mut message = response.with_only(&["from", "to", "call-id"]);
    let (target, routes) = leg.request_route();
    message.set_request("ACK", target);
    message.set("cseq", format!("{} ACK", response.cseq()?.0));
    message.set("max-forwards", "70");
    for route in routes.into_iter().rev() {
        message.prepend("route", route);
    }
    // The ACK of a success is a transaction of its own (RFC 3261, 17.1.1.3 and 13.2.2.4).
    let (via, branch) = (entries(response.all("via")).next()?, branch(response)?);
    let is_success = matches!(response.start, StartLine::Response(..300));
    let suffix = if is_success { "a" } else { "" };
    let sent_by = via.split(';').next()?;
    message.prepend(
        "via",
        format!("{sent_by};rport;branch={MAGIC_COOKIE}{branch}{suffix}"),
    );
    Some(OutgoingMessage {
        from: source,
        to: leg.destination()?,
        is_udp: leg.is_udp,
        tls: leg.tls_peer(),
        message,
    })
}

/// The branch of the top Via, without the magic cookie.
fn branch(message: &Message) -> Option<String> {
    let via = entries(message.all("via")).next()?;
    let mut parts = via.split(';').map(str::trim);
    let branch = parts.find_map(|part| part.strip_prefix("branch="))?;
    Some(branch.trim_start_matches(MAGIC_COOKIE).to_owned())
}
