//! The dialog state of a leg: enough to send in-dialog requests from another machine.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::address::{split_host, uri, user};
use crate::application::Application;
use crate::connection::{Connection, TlsPeer, Transport};
use crate::identity::Identity;
use crate::message::to_bytes;
use crate::redial::original_channel_id;
use crate::relay::RelayDialog;
use crate::ringing::{Ringing, RingingChannel};
use crate::sdp::{self, PayloadType};
use crate::snapshot::{ChannelSnapshot, QueueCall};

/// Added to the `CSeq` to exceed every request of the dead PBX, including those whose HEP packets were lost.
pub(crate) const CSEQ_STEP: u32 = 1000;
/// Limit on the successive PBXs that may have used a dialog without this node learning of it.
const MAX_MISSED_EPOCHS: u64 = 100;
/// PJSIP and Linphone begin below 32,768, and send 50 packets a second: so theirs wraps after 11 to 22 minutes.
const SRTP_WRAP_SECONDS: u64 = 600;
/// Limit on a leg's strings in total. No real phone exceeds it; larger legs are dropped.
pub const MAX_TEXT_BYTES: usize = 4000;

/// One phone's or trunk's dialog with the PBX. Texts have a character for each byte.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Leg {
    /// The dialog's Call-ID.
    pub call_id: Box<str>,
    /// The From header of the PBX's requests, without the tag.
    pub local: Box<str>,
    /// The PBX's tag.
    pub local_tag: Box<str>,
    /// The To header of the PBX's requests, without the tag.
    pub remote: Box<str>,
    /// The phone's tag.
    pub remote_tag: Box<str>,
    /// The highest `CSeq` sent to the phone.
    #[serde(rename = "number")]
    pub cseq: u32,
    /// The epoch in which `cseq` was recorded; zero if the leg came from a node of another release.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub epoch: u64,
    /// The remote target: the phone's Contact.
    #[serde(rename = "target")]
    pub remote_target: Box<str>,
    /// The route set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Box<str>>,
    /// Whether the transport is UDP. Other transports lose their connection when the PBX dies.
    pub is_udp: bool,
    /// The connection, if the transport is not UDP. A node of an older release does not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<Connection>,
    /// The phone began the dialog.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_caller: bool,
    /// The Unix time, in seconds, since which the present PBX carries the leg; zero if that is not known.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub answered_at: u64,
    /// The Unix time of the first answer, once the leg has been claimed for a recovery.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub first_answered_at: u64,
    /// The Unix time until which the leg was the called party in another channel's record; zero if it still is, or never was.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub billed_until: u64,
    /// The Unix time at which the relay has replaced the dialog; zero if it has not.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub replaced_at: u64,
    /// The phone has announced `Supported: replaces` over UDP. A connection has its own field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub supports_replaces: bool,
    /// The phone's User-Agent or Server header, in printable ASCII.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_agent: Option<Box<str>>,
    /// The phone's last SDP has put the call on hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
    /// Where the PBX receives the phone's audio. None with direct media.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audio_port: Option<u16>,
    /// The PBX has told the phone to send its media to another party.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_direct_media: bool,
    /// Where the dead PBX received it.
    #[serde(skip)]
    pub old_audio_port: Option<u16>,
    /// Where the next request goes: an address that messages of this dialog went to or came from.
    #[serde(rename = "hop")]
    pub next_hop: SocketAddr,
    /// The IP address that the PBX advertised to the phone, with the PBX's source port.
    #[serde(rename = "own")]
    pub local_address: SocketAddr,
    /// The origin (`o=` line) of the PBX's last SDP.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    #[serde(rename = "origin")]
    pub sdp_origin: Box<str>,
    /// The media lines of that SDP, without ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "media")]
    pub sdp_media: Vec<Box<str>>,
    /// The dynamic payload types of that SDP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub payload_types: Vec<PayloadType>,
    /// That SDP is for T.38.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_fax: bool,
    /// Host and port of the PBX's Contact, if they are not this machine's: the PBX is behind NAT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_signaling_address: Option<Box<str>>,
    /// The address in the PBX's first SDP, if it is not this machine's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_media_address: Option<IpAddr>,
    /// The identity that the PBX last sent to the phone. None if the leg came from a node of an older release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// The Event header of a subscription, such as BLF or MWI. None for the leg of a call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<Box<str>>,
    /// The name of the call, which the legs of a conversation share: the unique ID of its first channel. None before the PBX has reported one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "call")]
    pub linkedid: Option<Box<str>>,
    /// Asterisk's endpoint, while the leg's channel is in a state that can be recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Box<str>>,
    /// The application that the phone talks to, if it can be repeated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "station")]
    pub application: Option<Box<Application>>,
    /// What the leg's channel carries. None if the leg came from a node of an older release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<Arc<ChannelSnapshot>>,
    /// The new PBX's dialog with the relay, if the leg was recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "passage")]
    pub relay_dialog: Option<Box<RelayDialog>>,
    /// The leg is not answered yet. It has no dialog then, and no tags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ringing: Option<Box<Ringing>>,
    /// The leg's channel has hung up, so the PBX has written its record. The dialog can outlast that: a BYE waits for the ACK (RFC 3261, 15).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_hung_up: bool,
    /// The leg's PBX is dead, and the phone is being notified.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost: bool,
    /// The leg's PBX is dead, and its successor waits for the traffic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_postponed: bool,
    /// The leg's PBX is dead, and its successor has not finished the recovery of its call.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recovering: bool,
}

impl Leg {
    /// A leg over UDP without a dialog.
    pub fn new(call_id: &str, local_address: SocketAddr, next_hop: SocketAddr) -> Self {
        Self {
            call_id: call_id.into(),
            local: "".into(),
            local_tag: "".into(),
            remote: "".into(),
            remote_tag: "".into(),
            cseq: 0,
            epoch: 0,
            remote_target: "".into(),
            routes: Vec::new(),
            is_udp: true,
            connection: None,
            is_caller: false,
            answered_at: 0,
            first_answered_at: 0,
            billed_until: 0,
            replaced_at: 0,
            supports_replaces: false,
            user_agent: None,
            is_held: false,
            audio_port: None,
            has_direct_media: false,
            old_audio_port: None,
            next_hop,
            local_address,
            sdp_origin: "".into(),
            sdp_media: Vec::new(),
            payload_types: Vec::new(),
            is_fax: false,
            external_signaling_address: None,
            external_media_address: None,
            snapshot: None,
            identity: None,
            event: None,
            linkedid: None,
            endpoint: None,
            application: None,
            relay_dialog: None,
            ringing: None,
            has_hung_up: false,
            is_lost: false,
            is_postponed: false,
            is_recovering: false,
        }
    }

    /// Whether the leg belongs to an answered call: it neither rings nor is a subscription.
    pub fn is_answered(&self) -> bool {
        self.event.is_none() && self.ringing.is_none()
    }

    /// Whether the partner's number is, or may be, withheld from this phone. Asterisk then names the caller "Anonymous", whatever its `from_user`.
    pub fn is_partner_withheld(&self) -> bool {
        self.identity.as_ref().is_none_or(Identity::is_private)
            || self.local.to_ascii_lowercase().contains("anonymous")
    }

    /// Whether the relay may put a new dialog in the place of this one. That would end a hold, and a provider may take it for a second call.
    pub(crate) fn is_replaceable(&self) -> bool {
        let users = [user(uri(&self.remote)), user(&self.remote_target)];
        let is_extension = self.endpoint.is_some() && users.contains(&self.endpoint.as_deref());
        self.is_udp && self.supports_replaces && !self.is_held && is_extension
    }

    /// Whether the phone has sent SRTP for so long that its sequence number has probably wrapped, at the Unix time `now`.
    pub(crate) fn has_long_srtp(&self, now: u64) -> bool {
        let since = self.first_answered_at.max(self.replaced_at);
        let mut media = self.sdp_media.iter();
        media.any(|it| it.starts_with("audio RTP/SAVP"))
            && since > 0
            && now.saturating_sub(since) >= SRTP_WRAP_SECONDS
    }

    /// The application of an answered or a ringing caller.
    pub(crate) fn application_mut(&mut self) -> Option<&mut Application> {
        match &mut self.ringing {
            Some(ringing) => ringing.channel.as_mut()?.application.as_deref_mut(),
            None => self.application.as_deref_mut(),
        }
    }

    /// The ID by which ARI applications know the leg's channel, if that is in one.
    pub(crate) fn stasis_id(&self) -> Option<&str> {
        let snapshot = self.snapshot.as_ref().filter(|it| it.is_in_stasis())?;
        Some(original_channel_id(&snapshot.unique_id))
    }

    /// The same for an answered leg's channel, wherever that is.
    pub(crate) fn channel_id(&self) -> Option<&str> {
        Some(original_channel_id(&self.snapshot.as_ref()?.unique_id))
    }

    /// The call that a ringing or an answered leg has in a queue.
    pub(crate) fn queue_call(&self) -> Option<&QueueCall> {
        match self.ringing_channel() {
            Some(channel) => channel.queue_call.as_ref(),
            None => self.snapshot.as_ref()?.queue_call.as_ref(),
        }
    }

    /// Asterisk's linkedid of a ringing or an answered caller who waits in a queue.
    pub(crate) fn linkedid_in_queue(&self) -> Option<&str> {
        if let Some(channel) = self.ringing_channel() {
            return channel.queue().map(|_| &*channel.linkedid);
        }
        self.application.as_ref()?.queue()?;
        Some(&self.snapshot.as_ref()?.linkedid)
    }

    /// What is known of a ringing leg's channel.
    pub(crate) fn ringing_channel(&self) -> Option<&RingingChannel> {
        self.ringing.as_ref()?.channel.as_ref()
    }

    /// Whether the leg has a connection with this transport.
    pub fn uses(&self, transport: Transport) -> bool {
        self.connection
            .is_some_and(|connection| connection.transport == transport)
    }

    /// Where the phone may accept a new connection: always at the IP address that it was seen at.
    pub fn listen_address(&self) -> Option<SocketAddr> {
        let connection = self.connection?;
        let default_port = match connection.transport {
            Transport::Tcp => 5060,
            Transport::Tls => 5061,
            Transport::Websocket => return None,
        };
        let (ip, (host, port)) = (self.next_hop.ip(), split_host(self.next_uri())?);
        if host.parse() == Ok(ip) || (connection.is_trunk && self.is_caller) {
            return Some(SocketAddr::new(ip, port.unwrap_or(default_port)));
        }
        // The PBX has called the trunk there.
        connection.is_trunk.then_some(self.next_hop)
    }

    /// Where the sidecar's own requests go; `None` if the sidecar cannot reach the phone.
    pub fn destination(&self) -> Option<SocketAddr> {
        if self.is_udp {
            return Some(self.next_hop);
        }
        self.listen_address()
    }

    /// For a leg over TLS. Its hosts are those that the PBX itself would verify: of the next hop, and of the URI that it has dialled.
    pub fn tls_peer(&self) -> Option<Box<TlsPeer>> {
        self.uses(Transport::Tls).then(|| {
            let dialled = (!self.is_caller).then(|| uri(&self.remote));
            let uris = [self.next_uri()].into_iter().chain(dialled);
            Box::new(TlsPeer {
                transport_port: self.local_address.port(),
                endpoint: self.endpoint.clone(),
                hosts: uris
                    .map(|it| split_host(it).unwrap_or_default().0.into())
                    .collect(),
            })
        })
    }

    /// The first route, or else the target.
    pub(crate) fn next_uri(&self) -> &str {
        self.routes
            .first()
            .map_or(&self.remote_target, |it| uri(it))
    }

    /// The protocol in the Via of the sidecar's own requests.
    pub(crate) fn protocol(&self) -> &'static str {
        match self.connection.map(|it| it.transport) {
            None => "SIP/2.0/UDP",
            Some(Transport::Tcp) => "SIP/2.0/TCP",
            Some(Transport::Tls) => "SIP/2.0/TLS",
            Some(Transport::Websocket) => "SIP/2.0/WS",
        }
    }

    /// The Request-URI and the Route headers of a request to the phone. A strict router takes the place of the target (RFC 3261, 12.2.1.1).
    pub(crate) fn request_route(&self) -> (&str, Vec<Box<str>>) {
        let is_loose = |route: &str| {
            let mut names = uri(route)
                .split(';')
                .skip(1)
                .filter_map(|it| it.split('=').next());
            names.any(|name| name.trim().eq_ignore_ascii_case("lr"))
        };
        match self.routes.split_first() {
            Some((first, rest)) if !is_loose(first) => {
                let target = format!("<{}>", self.remote_target).into();
                (uri(first), [rest, &[target]].concat())
            }
            _ => (&self.remote_target, self.routes.clone()),
        }
    }

    /// The leg's unique key. It starts with the Call-ID and a space.
    pub fn name(&self) -> String {
        name(&self.call_id, &self.local_tag)
    }

    /// Whether the dialog's strings fit into [`MAX_TEXT_BYTES`].
    pub fn is_within_limits(&self) -> bool {
        let fixed = [&self.call_id, &self.local, &self.local_tag, &self.remote];
        let more = [&self.remote_tag, &self.remote_target, &self.sdp_origin].into_iter();
        let identity = self.identity.iter().flat_map(Identity::values);
        let lists = self.routes.iter().chain(&self.sdp_media).chain(identity);
        let ringing = self.ringing.iter().flat_map(|one| one.texts());
        let encodings = self.payload_types.iter().map(|one| &one.encoding);
        let all = fixed
            .into_iter()
            .chain(more)
            .chain(lists)
            .chain(ringing)
            .chain(encodings);
        all.map(|text| text.len()).sum::<usize>() <= MAX_TEXT_BYTES
    }

    /// Whether this is a leg of a call, and none of the PBX's channels is its own.
    pub(crate) fn lacks_channel(&self, call_ids: &BTreeSet<Box<str>>) -> bool {
        self.event.is_none() && !call_ids.contains(self.pbx_call_id())
    }

    /// The PBX knows a recovered leg by the Call-ID of its dialog with the relay.
    pub(crate) fn pbx_call_id(&self) -> &str {
        let relay_dialog = self.relay_dialog.as_deref();
        relay_dialog.map_or(&self.call_id, |it| &it.call_id)
    }

    /// The size of the leg's snapshot.
    pub(crate) fn snapshot_size(&self) -> usize {
        let of_ringing = self.ringing_channel().and_then(|it| it.snapshot.as_deref());
        let snapshot = self.snapshot.as_deref().or(of_ringing);
        snapshot.map_or(0, ChannelSnapshot::size)
    }

    /// Advances `CSeq` and SDP version once for each epoch missed before `epoch`, whose PBX may have sent requests that were never replicated. A phone
    /// rejects a `CSeq` that it has seen, and ignores an SDP whose version it knows.
    pub fn skip_missed_epochs(&mut self, epoch: u64) {
        let missed = match self.epoch {
            0 => 0,
            // Its only request is the INVITE, whose number the responses have.
            _ if self.ringing.is_some() => 0,
            known => epoch.saturating_sub(known + 1).min(MAX_MISSED_EPOCHS),
        };
        if let Ok(count @ 1..) = u32::try_from(missed) {
            self.cseq = self.cseq.saturating_add(CSEQ_STEP * count);
            if let Some(later) = sdp::bump_version(&self.sdp_origin, missed) {
                self.sdp_origin = later.into();
            }
        }
    }

    /// The message that ends the leg, sent from `source`. Every node builds the same request, so a repeat is a retransmission. A subscriber
    /// resubscribes at once (RFC 6665, 4.1.3).
    pub fn teardown_message(&self, source: SocketAddr) -> Vec<u8> {
        if let Some(ringing) = &self.ringing {
            return to_bytes(&ringing.teardown_message);
        }
        let (method, reason) = match &self.event {
            None => (
                "BYE",
                "Reason: Q.850;cause=41;text=\"The PBX has failed\"\r\n".to_owned(),
            ),
            Some(event) => (
                "NOTIFY",
                format!(
                    "Contact: <sip:{source}>\r\nEvent: {event}\r\nSubscription-State: terminated;reason=deactivated\r\n"
                ),
            ),
        };
        let (target, routes) = self.request_route();
        let routes = routes.iter().map(|route| format!("Route: {route}\r\n"));
        let text = format!(
            "{method} {target} SIP/2.0\r\n\
             Via: {protocol} {source};rport;branch=z9hG4bKpbxha{local_tag}\r\n\
             {routes}Max-Forwards: 70\r\n\
             From: {local};tag={local_tag}\r\n\
             To: {remote};tag={remote_tag}\r\n\
             Call-ID: {call_id}\r\n\
             CSeq: {number} {method}\r\n\
             {reason}Content-Length: 0\r\n\r\n",
            routes = routes.collect::<String>(),
            number = self.cseq.saturating_add(CSEQ_STEP),
            protocol = self.protocol(),
            local = self.local,
            local_tag = self.local_tag,
            remote = self.remote,
            remote_tag = self.remote_tag,
            call_id = self.call_id,
        );
        to_bytes(&text)
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks in this way")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The key of the leg with this Call-ID and PBX tag.
pub fn name(call_id: &str, local_tag: &str) -> String {
    format!("{call_id} {local_tag}")
}
