//! From captured messages to legs: which INVITE or SUBSCRIBE began a dialog, what has changed in it since, when it ended.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use crate::address::{
    entries, host_and_port, next_hop, socket_address, split_host, tag, uri, without_tag,
};
use crate::connection::{Connection, Transport, supports_replaces};
use crate::devices::Devices;
use crate::identity::Identity;
use crate::leg::{CSEQ_STEP, Leg, name};
use crate::leg_store::LegStore;
use crate::message::{Message, StartLine};
use crate::ringing::Ringing;
use crate::sdp::{self, PayloadType};

/// Limit on unanswered initial requests. The first by [`Rank`] is evicted.
const MAX_PENDING_REQUESTS: usize = 4096;
/// A subscription's `CSeq` grows with every NOTIFY. Peers are updated once per this many, which is less than [`CSEQ_STEP`].
const NOTIFY_CSEQ_STEP: u32 = CSEQ_STEP / 2;

const MAX_USER_AGENT_BYTES: usize = 60;

/// A SIP message that the PBX sent or received.
#[derive(Clone, Debug)]
pub struct CapturedMessage {
    /// The PBX sent it.
    pub is_outgoing: bool,
    /// Whether the transport is UDP.
    pub is_udp: bool,
    /// The PBX's address.
    pub local: SocketAddr,
    /// The remote address.
    pub remote: SocketAddr,
    /// The message.
    pub message: Message,
}

/// A request that may begin a dialog.
#[derive(Debug)]
struct InitialRequest {
    rank: Rank,
    is_outgoing: bool,
    supports_replaces: bool,
    cseq: u32,
    contact: Option<Box<str>>,
    routes: Vec<Box<str>>,
    /// The Event header of a SUBSCRIBE.
    event: Option<Box<str>>,
    /// The highest `CSeq` that the PBX has sent, in the early dialog too.
    sent_cseq: u32,
    /// The PBX's last session description, if it has one.
    sdp: Option<SentSdp>,
    /// The identity, if the PBX sent the request.
    identity: Option<Identity>,
    user_agent: Option<Box<str>>,
    /// Is stored with the first provisional response.
    ringing: Option<Leg>,
}

/// What is kept of an SDP that the PBX has sent.
#[derive(Clone, Debug, Default)]
struct SentSdp {
    origin: Box<str>,
    media: Vec<Box<str>>,
    payload_types: Vec<PayloadType>,
    address: Option<IpAddr>,
    audio_port: Option<u16>,
    is_fax: bool,
}

/// Both sides of a dialog, as a message has them.
struct DialogSides<'a> {
    call_id: &'a str,
    local: &'a str,
    remote: &'a str,
}

impl<'a> DialogSides<'a> {
    fn of(captured: &'a CapturedMessage) -> Option<Self> {
        let message = &captured.message;
        let (from, to) = (message.get("from")?, message.get("to")?);
        let is_request = matches!(message.start, StartLine::Request(_));
        let (local, remote) = if captured.is_outgoing == is_request {
            (from, to)
        } else {
            (to, from)
        };
        Some(Self {
            call_id: message.get("call-id")?,
            local,
            remote,
        })
    }
}

/// Whether the PBX has sent a request, and its Call-ID and caller's tag. A proxy may send the PBX's own request back to it (RFC 3261, 6, "Spiral").
type RequestKey = (bool, String);

/// Whether a request has had a provisional response, and its number. The PBX gives none to a request with a wrong password.
type Rank = (bool, u64);

/// Unanswered initial requests.
#[derive(Debug, Default)]
pub struct DialogTracker {
    /// Calls are taken over, so a ringing caller's INVITE is worth replicating.
    replays: bool,
    invites: BTreeMap<RequestKey, InitialRequest>,
    order: BTreeMap<Rank, RequestKey>,
    count: u64,
    pub(crate) devices: Devices,
}

impl DialogTracker {
    /// `replays`: ringing calls are taken over.
    pub fn new(replays: bool) -> Self {
        Self {
            replays,
            ..Self::default()
        }
    }

    /// Updates `store` from a message; returns the leg that the message ends. New legs are recorded only if `is_active`.
    pub fn on_message(
        &mut self,
        store: &mut LegStore,
        captured: &CapturedMessage,
        local_ips: &BTreeSet<IpAddr>,
        is_active: bool,
    ) -> Option<Leg> {
        let message = &captured.message;
        let (from, to) = (message.get("from")?, message.get("to")?);
        let sides = DialogSides::of(captured)?;
        let (call_id, (cseq, method)) = (sides.call_id, message.cseq()?);
        let is_own = captured.is_outgoing == matches!(message.start, StartLine::Request(_));
        let request_key = (is_own, name(call_id, tag(from).unwrap_or_default()));
        end_ringing(store, message, call_id, (cseq, method));
        self.on_early_dialog(captured, &sides, cseq);
        match (&message.start, method) {
            (StartLine::Response(..200), "INVITE")
                if is_active && self.is_pending(&request_key, cseq) =>
            {
                let invite = self.invites.get_mut(&request_key)?;
                let first = invite.ringing.take();
                self.order.remove(&invite.rank);
                invite.rank.0 = true;
                self.order.insert(invite.rank, request_key);
                on_provisional(store, captured, call_id, first);
            }
            (StartLine::Request(_), "INVITE" | "SUBSCRIBE") if tag(to).is_none() => {
                // The call that has left is placed again, and comes back by itself.
                let is_spiral = !is_own && self.has_own_request(&request_key.1);
                let ringing = (method == "INVITE" && !is_spiral)
                    .then(|| self.ringing_leg(captured, &sides, cseq));
                self.add_pending(request_key, invite(captured, cseq, ringing.flatten()));
            }
            (StartLine::Response(200..300), "INVITE" | "SUBSCRIBE")
                if self.is_pending(&request_key, cseq) =>
            {
                let invite = self.remove_pending(&request_key);
                let mut leg = invite
                    .and_then(|invite| establish_dialog(&invite, captured, &sides, local_ips))?;
                self.devices.identify(&mut leg);
                let is_new = store.get(&leg.name()).is_none();
                if is_active && is_new && leg.is_within_limits() {
                    store.upsert(leg, true);
                }
            }
            (StartLine::Response(300..), "INVITE" | "SUBSCRIBE")
                if self.is_pending(&request_key, cseq) =>
            {
                self.remove_pending(&request_key);
            }
            _ => return on_in_dialog(store, captured, &sides, (cseq, method), local_ips),
        }
        None
    }

    /// Whether the PBX's request with this Call-ID and tag, as in [`name`], is unanswered.
    pub fn has_own_request(&self, name: &str) -> bool {
        self.invites.contains_key(&(true, name.to_owned()))
    }

    /// The PBX has ended, and its requests with it.
    pub fn forget_requests(&mut self) {
        (self.invites, self.order) = Default::default();
    }

    fn ringing_leg(&self, invite: &CapturedMessage, sides: &DialogSides, cseq: u32) -> Option<Leg> {
        let message = &invite.message;
        // Only an IPv4 packet can be given its sender's address.
        let can_replay = invite.is_udp && invite.remote.is_ipv4();
        let is_kept = self.replays && (invite.is_outgoing || can_replay);
        let ringing = Ringing::from_invite(message, invite.is_outgoing, is_kept)?;
        let mut leg = Leg::new(sides.call_id, invite.local, invite.remote);
        (leg.cseq, leg.ringing) = (cseq, Some(Box::new(ringing)));
        (leg.is_udp, leg.is_caller) = (invite.is_udp, !invite.is_outgoing);
        if !invite.is_udp {
            let contact = message.get("contact").map(uri);
            let target = if leg.is_caller {
                contact
            } else {
                message.uri()
            };
            (leg.remote, leg.remote_target) = (sides.remote.into(), target?.into());
            leg.connection = Some(connection(invite, false)?);
            // HEP names an ephemeral port for a connection that the PBX has opened.
            let port = contact
                .filter(|_| !leg.is_caller)
                .and_then(|it| split_host(it)?.1);
            leg.local_address
                .set_port(port.unwrap_or(invite.local.port()));
            self.devices.identify(&mut leg);
        }
        Some(leg)
    }

    /// Follows what the PBX sends before the final response: a 183, an UPDATE or a PRACK.
    fn on_early_dialog(&mut self, captured: &CapturedMessage, sides: &DialogSides, cseq: u32) {
        if !captured.is_outgoing {
            return;
        }
        for (is_own, side) in [(true, sides.local), (false, sides.remote)] {
            let key = tag(side).map(|tag| (is_own, name(sides.call_id, tag)));
            if let Some(invite) = key.and_then(|key| self.invites.get_mut(&key)) {
                if let StartLine::Request(_) = captured.message.start {
                    invite.sent_cseq = invite.sent_cseq.max(cseq);
                }
                invite.sdp = pbx_sdp(captured).or(invite.sdp.take());
                invite.identity = sent_identity(captured).or(invite.identity.take());
            }
        }
    }

    fn is_pending(&self, request_key: &RequestKey, cseq: u32) -> bool {
        let invite = self.invites.get(request_key);
        invite.is_some_and(|invite| invite.cseq == cseq)
    }

    fn add_pending(&mut self, request_key: RequestKey, mut invite: InitialRequest) {
        self.remove_pending(&request_key);
        if self.invites.len() >= MAX_PENDING_REQUESTS
            && let Some((_, evicted)) = self.order.pop_first()
        {
            self.invites.remove(&evicted);
        }
        self.count += 1;
        invite.rank = (false, self.count);
        self.order.insert(invite.rank, request_key.clone());
        self.invites.insert(request_key, invite);
    }

    fn remove_pending(&mut self, request_key: &RequestKey) -> Option<InitialRequest> {
        let invite = self.invites.remove(request_key)?;
        self.order.remove(&invite.rank);
        Some(invite)
    }
}

/// `first` is the leg if this is the INVITE's first provisional response.
fn on_provisional(
    store: &mut LegStore,
    captured: &CapturedMessage,
    call_id: &str,
    first: Option<Leg>,
) {
    let name = name(call_id, "");
    let known = store.get(&name);
    let was_replayed = known.is_some_and(|it| it.ringing.iter().any(|it| it.was_replayed));
    let has_news = |leg: &&Leg| {
        let ringing = leg.ringing.as_ref();
        ringing.is_some_and(|it| it.learns_from(&captured.message)) && store.is_local(&name)
    };
    let Some(mut leg) = first.or_else(|| known.filter(has_news).cloned()) else {
        return;
    };
    if let Some(ringing) = &mut leg.ringing {
        ringing.was_replayed = was_replayed;
        ringing.on_provisional(&captured.message);
    }
    if leg.is_within_limits() {
        store.upsert(leg, true);
    }
}

/// The dialog that a 200 begins for an INVITE of a dead PBX's time. Of the PBX's own INVITE, Contact and SDP are enough.
pub(crate) fn late_dialog(
    request: &Message,
    answer: &CapturedMessage,
    local_ips: &BTreeSet<IpAddr>,
) -> Option<Leg> {
    let sides = DialogSides::of(answer)?;
    let request = CapturedMessage {
        is_outgoing: !answer.is_outgoing,
        message: request.clone(),
        ..*answer
    };
    let invite = invite(&request, answer.message.cseq()?.0, None);
    establish_dialog(&invite, answer, &sides, local_ips).filter(Leg::is_within_limits)
}

/// A final response ends the ringing. So does an ACK or a CANCEL, since the response's HEP packet may be lost, and the sidecar's own 503 is not captured.
fn end_ringing(
    store: &mut LegStore,
    message: &Message,
    call_id: &str,
    (cseq, method): (u32, &str),
) {
    if matches!(
        (&message.start, method),
        (StartLine::Response(200..), "INVITE") | (_, "ACK" | "CANCEL")
    ) {
        let name = name(call_id, "");
        if store
            .get(&name)
            .is_some_and(|leg| leg.ringing.is_some() && leg.cseq <= cseq)
        {
            store.end(&name);
        }
    }
}

fn invite(captured: &CapturedMessage, cseq: u32, ringing: Option<Leg>) -> InitialRequest {
    InitialRequest {
        rank: Rank::default(),
        ringing,
        user_agent: user_agent(captured),
        supports_replaces: supports_replaces(captured),
        is_outgoing: captured.is_outgoing,
        cseq,
        sent_cseq: if captured.is_outgoing { cseq } else { 0 },
        contact: captured
            .message
            .get("contact")
            .map(|value| uri(value).into()),
        routes: routes(&captured.message),
        event: captured.message.get("event").map(Into::into),
        sdp: pbx_sdp(captured),
        identity: sent_identity(captured),
    }
}

/// What the phone calls itself in a message that it has sent.
fn user_agent(captured: &CapturedMessage) -> Option<Box<str>> {
    let message = &captured.message;
    let header = message.get("user-agent").or(message.get("server"));
    header.filter(|_| !captured.is_outgoing).map(printable)
}

/// A model's name, as it may stand in a status and on a terminal.
pub fn printable(user_agent: &str) -> Box<str> {
    let letters = user_agent.chars().take(MAX_USER_AGENT_BYTES);
    letters
        .map(|it| if matches!(it, ' '..='~') { it } else { '?' })
        .collect()
}

fn connection(captured: &CapturedMessage, supports_replaces: bool) -> Option<Connection> {
    let transport = Transport::of(&captured.message).filter(|_| !captured.is_udp)?;
    Some(Connection {
        transport,
        remote: captured.remote,
        port: captured.local.port(),
        supports_replaces,
        is_trunk: false,
        needs_recall: false,
        device: None,
        new_remote: None,
    })
}

fn routes(message: &Message) -> Vec<Box<str>> {
    let routes = entries(message.all("record-route"));
    routes.map(Into::into).collect()
}

/// The dialog that a 200 begins (RFC 3261, 12.1).
fn establish_dialog(
    invite: &InitialRequest,
    captured: &CapturedMessage,
    sides: &DialogSides,
    local_ips: &BTreeSet<IpAddr>,
) -> Option<Leg> {
    let response_contact = captured.message.get("contact").map(uri);
    let request_contact = invite.contact.as_deref();
    let (routes, remote_contact, local_contact) = if invite.is_outgoing {
        let mut routes = routes(&captured.message);
        routes.reverse();
        (routes, response_contact, request_contact)
    } else {
        (invite.routes.clone(), request_contact, response_contact)
    };
    let target: Box<str> = remote_contact.unwrap_or_else(|| uri(sides.remote)).into();
    // A PBX bound to the wildcard address sends from the route's preferred source address.
    let advertised = local_contact.and_then(socket_address);
    let own = advertised.filter(|address| local_ips.contains(&address.ip()));
    // HEP names the first UDP transport's port for all of them, and an ephemeral one for a connection that the PBX has opened.
    let port = if captured.is_udp {
        own.map(|address| address.port())
    } else {
        local_contact.and_then(|it| split_host(it)?.1)
    };
    let port = port.unwrap_or(captured.local.port());
    let sdp = pbx_sdp(captured)
        .or_else(|| invite.sdp.clone())
        .unwrap_or_default();
    let identity = sent_identity(captured).or_else(|| invite.identity.clone());
    let hop = next_hop(&routes, &target, captured.remote).unwrap_or(captured.remote);
    let takes_replaces = invite.supports_replaces || supports_replaces(captured);
    let is_call = invite.event.is_none();
    Some(Leg {
        sdp_origin: sdp.origin,
        sdp_media: sdp.media,
        is_fax: sdp.is_fax,
        payload_types: sdp.payload_types,
        external_signaling_address: local_contact
            .filter(|_| own.is_none())
            .and_then(host_and_port)
            .map(Into::into),
        external_media_address: sdp.address.filter(|ip| !local_ips.contains(ip)),
        identity: Some(identity.unwrap_or_default()),
        local: without_tag(sides.local).into(),
        local_tag: tag(sides.local)?.into(),
        remote: without_tag(sides.remote).into(),
        remote_tag: tag(sides.remote)?.into(),
        cseq: invite.sent_cseq,
        is_udp: captured.is_udp,
        connection: connection(captured, takes_replaces),
        supports_replaces: takes_replaces && captured.is_udp && is_call,
        user_agent: invite
            .user_agent
            .clone()
            .or_else(|| user_agent(captured))
            .filter(|_| is_call),
        audio_port: sdp.audio_port,
        is_caller: !invite.is_outgoing,
        remote_target: target,
        routes,
        event: invite.event.clone(),
        ..Leg::new(
            sides.call_id,
            SocketAddr::new(advertised.unwrap_or(captured.local).ip(), port),
            hop,
        )
    })
}

/// The SDP, if the PBX sent the message.
fn pbx_sdp(captured: &CapturedMessage) -> Option<SentSdp> {
    let body = captured.is_outgoing.then_some(&captured.message.body)?;
    let (origin, media) = sdp::origin_and_media(body)?;
    let address = sdp::own_address(body);
    Some(SentSdp {
        audio_port: address.and(sdp::audio_port(body)),
        origin,
        media,
        payload_types: sdp::payload_types(body),
        address,
        is_fax: sdp::is_fax(body),
    })
}

fn sent_identity(captured: &CapturedMessage) -> Option<Identity> {
    captured
        .is_outgoing
        .then(|| Identity::of(&captured.message))
        .flatten()
}

/// After this message of the leg's dialog. The origin says nothing: in an answer Asterisk puts the other phone's address there too.
fn has_direct_media(leg: &Leg, captured: &CapturedMessage, local_ips: &BTreeSet<IpAddr>) -> bool {
    let message = &captured.message;
    let is_refusal = matches!(message.start, StartLine::Response(300..))
        && matches!(message.cseq(), Some((_, "INVITE" | "UPDATE")));
    match sdp::connection_address(&message.body).filter(|_| captured.is_outgoing) {
        Some(ip) => {
            !local_ips.contains(&ip)
                && Some(ip) != leg.external_media_address
                && !ip.is_unspecified()
        }
        None => leg.has_direct_media && (captured.is_outgoing || !is_refusal),
    }
}

/// Handles an in-dialog message.
fn on_in_dialog(
    store: &mut LegStore,
    captured: &CapturedMessage,
    sides: &DialogSides,
    (cseq, method): (u32, &str),
    local_ips: &BTreeSet<IpAddr>,
) -> Option<Leg> {
    let name = name(sides.call_id, tag(sides.local)?);
    let known = store.get(&name)?;
    if tag(sides.remote) != Some(&known.remote_tag) {
        return None;
    }
    let is_request = matches!(captured.message.start, StartLine::Request(_));
    let is_final = !matches!(captured.message.start, StartLine::Response(..200));
    // On a relayed leg the response still has to be forwarded, and after a challenge the request again.
    let is_challenge = matches!(captured.message.start, StartLine::Response(401 | 407));
    let is_over = is_final && (known.relay_dialog.is_none() || !(is_request || is_challenge));
    if method == "BYE" && is_over {
        // The sidecar ends the old dialog of a phone that is about to ring again.
        if known.is_recovering && known.relay_dialog.is_none() && !is_request {
            return None;
        }
        return store.end(&name);
    }
    if known.event.is_some() && method == "NOTIFY" {
        let state = captured.message.get("subscription-state");
        let is_last = state.is_some_and(|state| state.starts_with("terminated"));
        let is_answered = known.is_lost && is_final && !is_request;
        if is_last || is_answered {
            return store.end(&name);
        }
    }
    if known.is_lost || known.is_postponed {
        return None;
    }
    let mut leg = known.clone();
    if captured.is_outgoing && is_request {
        if known.event.is_none() || cseq > known.cseq.saturating_add(NOTIFY_CSEQ_STEP) {
            leg.cseq = leg.cseq.max(cseq);
        }
        leg.next_hop = captured.remote;
    }
    if let Some(connection) = leg
        .connection
        .as_mut()
        .filter(|_| is_request && !captured.is_outgoing)
    {
        (connection.remote, connection.port) = (captured.remote, captured.local.port());
    }
    if let Some(connection) = leg.connection.as_mut().filter(|_| !captured.is_outgoing) {
        connection.needs_recall =
            sdp::is_hold(&captured.message.body).unwrap_or(connection.needs_recall);
    }
    if let Some(sdp) = pbx_sdp(captured) {
        (leg.sdp_origin, leg.sdp_media) = (sdp.origin, sdp.media);
        (leg.payload_types, leg.is_fax) = (sdp.payload_types, sdp.is_fax);
        leg.audio_port = sdp.audio_port;
    } else if !captured.is_outgoing {
        leg.is_held = sdp::is_any_hold(&captured.message.body).unwrap_or(leg.is_held);
    }
    leg.has_direct_media = has_direct_media(known, captured, local_ips);
    if let Some(identity) = sent_identity(captured) {
        leg.identity = Some(identity);
    }
    let is_target_refresh = matches!(method, "INVITE" | "UPDATE" | "SUBSCRIBE")
        && matches!(
            captured.message.start,
            StartLine::Request(_) | StartLine::Response(200..300)
        );
    let contact = captured.message.get("contact").map(uri);
    if let Some(contact) = contact
        .filter(|found| !captured.is_outgoing && is_target_refresh && **found != *leg.remote_target)
    {
        leg.remote_target = contact.into();
        leg.next_hop = next_hop(&leg.routes, contact, captured.remote).unwrap_or(captured.remote);
    }
    if leg != *known && leg.is_within_limits() {
        store.upsert(leg, true);
    }
    None
}
