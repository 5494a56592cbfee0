//! The order to the new PBX to place one call again: whom it dials, and where it connects them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pbx_ari_state::CHANNEL_ID_SUFFIX;

use crate::address::{uri, user};
use crate::application::Application;
use crate::give_up::Unrecoverable;
use crate::leg::Leg;
use crate::recovery::{BUSY_PBX_TIMEOUT, RECALL_TIMEOUT, RECOVERY_TIMEOUT, RING_TIMEOUT};
use crate::relay::{is_dial_safe, placeholder_target, relay_dial_string};
use crate::snapshot::{ChannelSnapshot, QueueCall};
use crate::transfer::percent_encode;

/// Originate silently cuts a longer `Channel`. The route to the relay and `Replaces` stand at the end, and without them the INVITE is a new call.
const MAX_DIAL_STRING: usize = 255;
/// Takes the place of `Replaces` in the INVITE that rings a phone again.
pub(crate) const RING_AGAIN_HEADER: &str = "x-pbxha-continues";

/// A call for the new PBX to place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redial {
    /// The first phone's leg.
    pub leg: Arc<str>,
    /// The phone that is dialled first.
    pub first: Party,
    /// Where that phone is connected once it has answered.
    pub destination: Destination,
    /// The halves of the Local channels between the two, in their order.
    pub local_channels: Vec<Party>,
    /// The place in that [chain](crate::chain) of the channel that Originate makes. The others are dialled from there.
    pub originated: usize,
    /// The same call without its Local channels, in case one Originate cannot hold them all.
    pub merged: Option<Box<Self>>,
    /// The first channel's unique ID, which becomes the new call's linkedid.
    pub channel_id: Option<Box<str>>,
    /// The channel ID of a caller who waits for the end of this call, which is a consultation.
    pub held_channel_id: Option<Box<str>>,
    /// The partner has answered in the gap, so the options of the caller's Dial have not taken effect yet.
    pub is_first_bridge: bool,
    /// The first phone leaves its conference with the marked users, one of whom has come back. That one may hang up before the phone has entered.
    pub needs_marked_user: bool,
    /// The first phone is the agent of this call, and waits for its caller. It has to stay in use meanwhile.
    pub waiting_agent: Option<QueueCall>,
}

/// A phone to dial, or one half of a Local channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Party {
    /// Its endpoint.
    pub endpoint: Box<str>,
    /// What the PBX dials.
    pub dial_string: String,
    /// What it dials if the endpoint has an `outbound_proxy`; `None` if that INVITE would reach the proxy.
    pub dial_string_with_proxy: Option<String>,
    /// Set where a new dialog replaces the old one.
    pub replacement: Option<Replacement>,
    /// Its own number is withheld, as far as the dialogs tell.
    pub is_withheld: bool,
    /// The Unix time at which it first answered, or was answered; zero if that is not known.
    pub answered_at: u64,
    /// What its channel carried.
    pub snapshot: Option<Arc<ChannelSnapshot>>,
    /// The application as it was replicated.
    pub application: Option<Box<Application>>,
}

/// The parts of an INVITE that begins a dialog in the place of the old one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// The number that the phone has shown so far.
    pub number: Box<str>,
    /// Linphone is busy for the address that it already talks to. A trunk, which is found at its own port, may insist on its domain.
    pub has_new_domain: bool,
    /// The value of `Replaces`, if it is too long for the dial string.
    pub header: Option<String>,
    /// The INVITE has no `Replaces`, so the phone rings, for this long.
    pub ring_timeout: Option<Duration>,
    /// The dial string that rings the phone if it declines `Replaces`.
    pub if_declined: Option<String>,
}

/// The other end of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The other phone.
    Partner(Box<Party>),
    /// An application.
    Application(Box<Application>),
    /// The bridge of the channel with this ID: the phone is a third party.
    Bridge(Box<str>),
    /// This ARI application, whose hub puts the channel back.
    Stasis(Box<str>),
    /// Music, until a consultation is over.
    Held,
    /// The context that the owner has named for all other callers.
    Fallback(Unrecoverable),
    /// That context too: the partner has not come back.
    PartnerLost,
    /// A tone, until the phone is dialled once more for its call.
    Wait,
    /// Nothing: the phone only learns that its call is over.
    Hangup,
}

impl Redial {
    /// For [`Destination::Wait`] and [`Destination::Hangup`], whose channels get none of the call's state.
    pub(crate) fn without_state(leg: &Leg, party: Party, destination: Destination) -> Self {
        let snapshot = party.snapshot.as_ref();
        let waiting_agent = snapshot
            .and_then(|it| it.queue_call.clone())
            .filter(|it| it.is_with_agent && destination == Destination::Wait);
        let snapshot = snapshot.map(|it| Arc::new(it.for_playback()));
        Self {
            leg: leg.name().into(),
            first: Party {
                snapshot,
                application: None,
                ..party
            },
            destination,
            local_channels: Vec::new(),
            originated: 0,
            merged: None,
            channel_id: None,
            held_channel_id: None,
            is_first_bridge: false,
            needs_marked_user: false,
            waiting_agent,
        }
    }

    /// The second phone.
    pub fn partner(&self) -> Option<&Party> {
        match &self.destination {
            Destination::Partner(partner) => Some(partner),
            _ => None,
        }
    }
}

impl Party {
    /// A phone that gets a re-INVITE by way of `relay`. Its own URI is dialled where that is possible, since trunks may check it in a digest.
    /// `is_fenced`: the fence can turn a request to the relay.
    pub(crate) fn relayed(leg: &Leg, relay: SocketAddr, is_fenced: bool) -> Option<Self> {
        let placeholder = relay_dial_string(leg, &placeholder_target(leg), relay)?;
        let own = relay_dial_string(leg, &leg.remote_target, relay);
        let own = own.filter(|text| text.len() <= MAX_DIAL_STRING);
        let is_turned = is_fenced && leg.is_udp && placeholder.len() <= MAX_DIAL_STRING;
        Some(Self {
            dial_string_with_proxy: is_turned.then(|| placeholder.clone()),
            dial_string: own.unwrap_or(placeholder),
            ..Self::of(leg)
        })
    }

    /// A phone at `address` that gets an INVITE with `Replaces` if it has announced that, and otherwise rings if it `may_ring`. The PBX uses its
    /// connection to that address if it has one.
    pub(crate) fn replaced(leg: &Leg, address: SocketAddr, may_ring: bool) -> Option<Self> {
        let (connection, endpoint) = (leg.connection?, leg.endpoint.as_deref()?);
        let contact_user = user(&leg.remote_target).map_or_default(|it| format!("{it}@"));
        if !is_dial_safe(endpoint) || !is_dial_safe(&contact_user) {
            return None;
        }
        let transport = connection.transport.parameter();
        let plain = format!("PJSIP/{endpoint}/sip:{contact_user}{address};transport={transport}");
        let dialog = format!(
            "{};to-tag={};from-tag={}",
            leg.call_id, leg.remote_tag, leg.local_tag
        );
        let replacing = format!("{plain}?Replaces={}", percent_encode(&dialog));
        let mut ringing = may_ring.then(|| {
            format!(
                "{plain}?{RING_AGAIN_HEADER}={}",
                percent_encode(&leg.call_id)
            )
        });
        let rings = !connection.supports_replaces || (may_ring && connection.needs_recall);
        let (dial_string, header) = if rings {
            (ringing.take()?, None)
        } else if replacing.len() <= MAX_DIAL_STRING {
            (replacing, None)
        } else {
            // A second Dial would have that header too.
            ringing = None;
            (plain, Some(dialog))
        };
        let number = user(uri(&leg.local)).filter(|number| is_dial_safe(number));
        Some(Self {
            dial_string,
            replacement: Some(Replacement {
                number: number.unwrap_or("anonymous").into(),
                has_new_domain: leg.listen_address() != Some(address),
                header,
                ring_timeout: rings.then_some(if connection.needs_recall {
                    RECALL_TIMEOUT
                } else {
                    RING_TIMEOUT
                }),
                if_declined: ringing,
            }),
            ..Self::of(leg)
        })
    }

    /// Whether somebody has to answer the phone.
    pub fn rings(&self) -> bool {
        self.ring_timeout().is_some()
    }

    /// How long the PBX waits for the answer. The relay itself ends the wait for a silent phone.
    pub fn dial_timeout(&self) -> Duration {
        if self.replacement.is_some() {
            self.answer_timeout()
        } else {
            BUSY_PBX_TIMEOUT
        }
    }

    /// How long the phone may take.
    pub(crate) fn answer_timeout(&self) -> Duration {
        self.ring_timeout().unwrap_or(RECOVERY_TIMEOUT)
    }

    fn ring_timeout(&self) -> Option<Duration> {
        self.replacement.as_ref()?.ring_timeout
    }

    pub(crate) fn is_too_long(&self) -> bool {
        self.dial_string.len() > MAX_DIAL_STRING
    }

    fn of(leg: &Leg) -> Self {
        Self {
            endpoint: leg.endpoint.clone().unwrap_or_default(),
            is_withheld: leg
                .application
                .as_deref()
                .is_some_and(Application::is_withheld),
            answered_at: leg.first_answered_at,
            snapshot: leg.snapshot.clone(),
            application: leg.application.clone(),
            ..Self::default()
        }
    }
}

/// Asterisk refuses to dial under an ID with which another channel's ID begins (`get_by_uniqueid` compares prefixes). Without the suffix `1800.2`
/// would fail after `1800.20`, and so would an ID that this Asterisk has made itself.
pub(crate) fn unique_channel_id(old: &str) -> Box<str> {
    format!("{old}{CHANNEL_ID_SUFFIX}").into()
}

/// The ID that a channel had before its recoveries. Legs are replicated one by one, so a second crash would separate the two legs of a call whose
/// name changes.
pub fn original_channel_id(id: &str) -> &str {
    id.strip_suffix(CHANNEL_ID_SUFFIX).unwrap_or(id)
}

/// Whether an ID such as `pbx-1800.2` is of a second before the Unix time `takeover`, so that the new PBX makes none that begins with it.
pub(crate) fn is_past_channel_id(id: &str, takeover: u64) -> bool {
    let second = id.rsplit('-').next().and_then(|id| id.split('.').next());
    second
        .and_then(|it| it.parse::<u64>().ok())
        .is_some_and(|second| second < takeover)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_ids_are_prefix_free_and_reversible() {
        assert!(!unique_channel_id("1800.20").starts_with(&*unique_channel_id("1800.2")));
        assert_eq!(
            original_channel_id(&unique_channel_id("pbx-a-1800.2")),
            "pbx-a-1800.2"
        );
        assert!(is_past_channel_id("pbx-a-1800.2", 1801) && !is_past_channel_id("1800.2", 1800));
    }
}
