//! All that the [`Tracker`] asks of its owner.

use std::net::SocketAddr;

#[cfg(doc)]
use super::Tracker;
use super::{CallLoss, HubNotice, OneWay, Probe, TeardownOutcome, UnansweredCalls};
use crate::admission::Challenge;
use crate::cdr::Cdr;
use crate::give_up::{Unconnected, Unrecoverable};
use crate::leg::Leg;
use crate::leg_store::Batch;
use crate::redial::Redial;
use crate::relay::OutgoingMessage;
use crate::resets::SocketPair;
use crate::snapshot::QueueLogEntry;

/// An action for the tracker's owner to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send the batch to this peer, then call [`Tracker::on_sent`].
    Replicate(usize, Batch),
    /// Send the phone the request that ends this leg.
    Teardown(Box<Leg>),
    /// Have the PBX take a call over.
    Dial(Box<Redial>),
    /// Make the remote end notice that this connection is dead.
    ResetConnection(SocketPair),
    /// Connect to a phone's port, then call [`Tracker::on_probed`].
    Probe(Probe),
    /// Send a request on the websocket that the PBX knows by this address.
    SendOnWebsocket(SocketAddr, Vec<u8>),
    /// Ask the PBX for the calls that its events have not told yet, then call [`Tracker::on_listed_calls`].
    ListCalls,
    /// Have the PBX record conferences again.
    RestoreConferences,
    /// Have the PBX write the records that the dead one did not.
    WriteCdrs(Vec<Cdr>),
    /// Have the PBX write the end of a lost call into `queue_log`.
    WriteQueueLog(QueueLogEntry),
    /// Have the fence hold back the PBX's 481 responses, for [`HOLD_481_TIME`](pbx_fence_requests::HOLD_481_TIME) from now.
    Hold481,
    /// Have the fence turn the REFERs for this UDP port to the relay, for as long.
    TurnRefers(u16),
    /// Have the fence turn the INVITEs for this UDP port to the relay, for [`TURN_INVITES_TIME`](pbx_fence_requests::TURN_INVITES_TIME).
    TurnInvites(u16),
    /// Have the fence drop the INVITEs that it does not turn, for [`DROP_INVITES_TIME`](pbx_fence_requests::DROP_INVITES_TIME).
    DropInvites,
    /// Have it end that now.
    PassInvites,
    /// Send a SIP message.
    Send(Box<OutgoingMessage>),
    /// Give a phone's request to this node's PBX, with the phone's source address.
    Replay(Box<OutgoingMessage>),
    /// Ask the PBX for the client URIs of an endpoint's registrations with `line=yes`, then call [`Tracker::on_registrations`].
    FindRegistrations {
        /// The INVITE's.
        call_id: Box<str>,
        /// The endpoint.
        endpoint: Box<str>,
    },
    /// Ask the PBX whether an ARI application is registered, then call [`Tracker::on_application`].
    FindApplication {
        /// The INVITE's.
        call_id: Box<str>,
        /// The application.
        name: Box<str>,
    },
    /// Pass this on to the ARI hub.
    TellHub(HubNotice),
    /// Report the request, or the kind of channel, for which a call of a listed ARI application is not restored.
    Unrestored(String),
    /// Compute the response to this challenge, then call [`Tracker::on_digest`].
    Digest(Box<Challenge>),
    /// Have the PBX move a caller to its old place.
    SetQueuePriority {
        /// The caller's.
        channel: Box<str>,
        /// The queue's name.
        queue: Box<str>,
        /// The new `QUEUE_PRIO`.
        priority: i32,
    },
    /// Ask the PBX how much audio it has accepted on the channels with these Call-IDs, then call [`Tracker::on_audio_counts`].
    CountAudio(Vec<Box<str>>),
    /// Give [`Tracker::on_audio_packet`] the datagrams that come to these ports, and no others.
    WatchAudio(Vec<u16>),
    /// Have the PBX send a re-INVITE on the channel with this Call-ID.
    Reinvite(Box<str>),
    /// Report a party that stays unheard.
    OneWay(OneWay),
    /// Report what became of the unanswered calls.
    Unanswered(UnansweredCalls),
    /// Report the loss, now that the number of recovered calls is known.
    Lost(CallLoss),
    /// Report why a call is ended instead of recovered.
    Unrecoverable(Unrecoverable),
    /// Log what was known of a call that is about to end as [`Unrecoverable::StateUnknown`], although its recovery had begun.
    Undialable(String),
    /// Report why a caller is in the fallback context.
    InFallback(Unrecoverable),
    /// Report why an unanswered caller is refused, or a phone that has answered in the gap is released.
    Unconnected(Unconnected),
    /// Report how a lost leg ended.
    Ended(TeardownOutcome),
}
