//! The call-tracking state machine: records legs, replicates them to the peers, and recovers or ends them when their PBX dies.
//!
//! ```text
//!  active    tracks and replicates its PBX's legs   its PBX exits ──► the legs wait for the next PBX that serves
//!  standby   stores the active's legs               promoted ──► each leg is lost: recovered where that is enabled and possible,
//!                                                                else ended by a BYE, retransmitted until it is answered
//! ```
//!
//! Only the active sends to phones: another node may own their calls by now. See [`recovery`] and [`teardown`].

mod applications;
mod audio;
mod callees;
mod callers;
mod connections;
mod lag;
mod predecessor;
mod relaying;
mod replacing;
mod restart;
mod traffic_wait;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use pbx_core::{BootTime, MAX_NODES};

use self::applications::Applications;
pub use self::applications::{HubNotice, StasisCalls};
use self::audio::AudioChecks;
pub use self::audio::OneWay;
use self::callees::Callees;
use self::callers::Callers;
pub use self::callers::{CONFIRM_INTERVAL, UnansweredCalls};
pub use self::connections::Probe;
use self::lag::Lag;
pub use self::lag::{CallsBehind, ListedCalls, REPORTED_LAG};
use self::predecessor::Succession;
use self::replacing::Replacements;
use self::restart::Restoration;
use self::traffic_wait::TrafficWait;
use crate::admission::Challenge;
use crate::application::{DIAL, QUEUE};
use crate::cdr::{Cdr, build_cdrs};
use crate::dialog_tracker::{CapturedMessage, DialogTracker};
use crate::external_address::ExternalAddresses;
use crate::hep::HepPacket;
use crate::leg::Leg;
use crate::leg_store::{Batch, ChannelUpdate, LegStore, Relayed, RelayedCall};
use crate::message::Message;
use crate::recovery::{self, Recovery};
use crate::redial::{Redial, Unrecoverable};
use crate::refusals::{RefusedCounts, ResponseLimiter};
use crate::relay::{OutgoingMessage, RELAY_PORT};
use crate::resets::{Resets, SocketPair};
use crate::snapshot::QueueLogEntry;
use crate::teardown::{self, Due, TeardownSchedule};
use crate::transfer::DelayedRefers;

/// A leg changes several times while it is answered. This delay merges the changes into one update.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(5);
/// If the role has not moved within this time, the switchover counts as refused.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// An active sends a batch each minute. After a longer silence a standby does not know that there are no calls.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(75);
/// The PBX's assumed port when both ends of a message are on this machine.
const SIP_PORT: u16 = 5060;

/// This node's role and epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoleState {
    /// This node is the active.
    pub is_active: bool,
    /// The active's own epoch; on other nodes, the highest known.
    pub epoch: u64,
}

/// What happens to this node's calls in a switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverMode {
    /// This node's PBX drains the calls; the next active must leave them alone.
    Drain,
    /// The successor takes them over.
    Recover,
}

/// How many current calls the next active could not take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverForecast {
    /// Calls that are up.
    pub calls: u32,
    /// Calls that the next active could only end.
    pub unrecoverable: u32,
}

/// The number of calls of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallsOfKind {
    /// A description that follows "3 calls".
    pub kind: &'static str,
    /// How many.
    pub count: u32,
    /// Whether the next active could take them over.
    pub is_recoverable: bool,
    /// How much of each was recovered before.
    pub relayed: Relayed,
}

/// The answered calls, as a switchover needs to know them.
#[derive(Clone, Debug, Default)]
pub struct CallSummary {
    /// All of them.
    pub by_kind: Vec<CallsOfKind>,
    /// Those that were recovered before, by name.
    pub relayed: BTreeMap<Box<str>, RelayedCall>,
    /// The seats of the peers that get them.
    pub connected_seats: Vec<usize>,
    /// Those that a program controls.
    pub in_stasis: StasisCalls,
    /// As [`Tracker::lags`].
    pub lags: [Duration; MAX_NODES],
}

/// How a lost leg has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TeardownOutcome {
    /// The phone has answered.
    Acknowledged,
    /// The phone has not answered.
    TimedOut,
    /// The connection closed when the PBX died. The phone is told if it listens, or when it connects again.
    ConnectionLost,
}

/// Calls that ended with their PBX.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallLoss {
    /// The new active's epoch.
    pub epoch: u64,
    /// Number of calls that were up.
    pub calls: u32,
    /// Number of calls recovered by the new PBX.
    pub recovered: u32,
    /// Number of calls whose recovery was still under way when the new PBX ended too.
    pub unknown: u32,
    /// Called phones that had answered, and whose calls this node did not know. They are not among `calls`, which may have their callers.
    pub unknown_parties: u32,
    /// Total legs of all these.
    pub legs: u32,
    /// This node became active; otherwise its own PBX was started again.
    pub is_promotion: bool,
}

impl CallLoss {
    /// Number of calls that have ended.
    pub fn lost(&self) -> u32 {
        self.calls.saturating_sub(self.recovered + self.unknown)
    }
}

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
    /// Have the fence hold back the PBX's 481 responses, for [`HOLD_481_TIME`](crate::relay::HOLD_481_TIME) from now.
    Hold481,
    /// Have the fence turn the REFERs for this UDP port to the relay, for as long.
    TurnRefers(u16),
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
    /// Report how a lost leg ended.
    Ended(TeardownOutcome),
}

/// The call-tracking state machine.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug, Default)]
pub struct Tracker {
    role: RoleState,
    store: LegStore,
    dialogs: DialogTracker,
    teardowns: TeardownSchedule,
    recovery: Recovery,
    transfers: DelayedRefers,
    callees: Callees,
    callers: Callers,
    applications: Applications,
    /// When the active's PBX was last known to have its ringing calls.
    confirmed_at: BootTime,
    replacements: Replacements,
    audio: AudioChecks,
    lag: Lag,
    /// The epoch of the promotion whose calls this PBX has taken over; `None` after a restart in place.
    promotion: Option<u64>,
    /// The ports whose REFERs the fence was asked to turn to the relay.
    turned_ports: BTreeSet<u16>,
    resets: Resets,
    /// Lost legs whose phones are told when they connect again, and when each was given up.
    unnotified: VecDeque<(BootTime, Leg)>,
    refused: RefusedCounts,
    response_limiter: ResponseLimiter,
    /// A loss that is not reported yet, because calls are still being taken over.
    loss: Option<CallLoss>,
    /// The CDRs of that loss. Writing them would slow the takeover.
    cdrs: Vec<Cdr>,
    /// Addresses of this machine.
    local_ips: BTreeSet<IpAddr>,
    /// Ports of the PBX.
    pbx_ports: BTreeSet<u16>,
    /// The epoch of the last batch received.
    source_epoch: u64,
    /// The revision of the last batch, if that was complete, and when it came.
    source_revision: Option<(u64, BootTime)>,
    /// This node gets the messages and the channels of its PBX.
    is_tracking: bool,
    is_listing: bool,
    /// Until then the role is expected to leave this node.
    handover: Option<(HandoverMode, BootTime)>,
    /// The active has announced that it will drain its calls.
    is_source_draining: bool,
    replicate_at: Option<BootTime>,
    /// Until this time, peers may still return calls that belong to this node.
    learning_until: Option<BootTime>,
    promoted_at: BootTime,
    /// When the fence last began to hold back the PBX's 481 responses.
    held_481_at: Option<BootTime>,
    restoration: Restoration,
    succession: Succession,
    traffic_wait: TrafficWait,
    steps: VecDeque<Step>,
}

impl Tracker {
    /// `vips` are the floating addresses, or else the machine's own behind fenced ports. If there are none, lost calls are ended and never taken over.
    pub fn new(vips: Vec<IpAddr>) -> Self {
        Self {
            dialogs: DialogTracker::new(!vips.is_empty()),
            recovery: Recovery::new(vips, true),
            ..Self::default()
        }
    }

    /// Takes calls over at an address that the dead PBX did not have, such as a pod's.
    pub fn at_pod_address(local: IpAddr) -> Self {
        Self {
            recovery: Recovery::new(vec![local], false),
            ..Self::default()
        }
    }

    /// Sets what the owner has chosen.
    pub fn set_settings(&mut self, settings: recovery::Settings) {
        self.recovery.settings = settings;
    }

    /// Without floating addresses: this PBX's external addresses, or `None` if they are not known.
    pub fn set_external_addresses(&mut self, external: Option<ExternalAddresses>) {
        self.recovery.set_external_addresses(external);
    }

    /// Adds a port on which the PBX serves clients of this machine.
    pub fn add_port(&mut self, port: u16) {
        self.pbx_ports.insert(port);
    }

    /// The peer in this seat is this node's own journal.
    pub fn set_journal_seat(&mut self, seat: usize) {
        self.store.journal_seat = Some(seat);
    }

    /// A quorum has answered the beat that this node sent `at`. Until this is called, no call waits for that.
    pub fn set_acknowledged_at(&mut self, at: BootTime) {
        self.recovery.acknowledged_at = Some(at);
        self.recovery.on_ack();
    }

    /// Sets the Unix time in seconds, for the records.
    pub fn set_clock(&mut self, clock: u64) {
        self.store.set_clock(clock);
    }

    /// The PBX was not asked to place the [`Step::Dial`] of this leg.
    pub fn on_unrecoverable(&mut self, now: BootTime, leg: &Arc<str>, reason: Unrecoverable) {
        self.recovery.abandon(now, leg);
        self.steps.push_back(Step::Unrecoverable(reason));
    }

    /// The PBX has failed to place the [`Step::Dial`] of this leg.
    pub fn on_dial_failed(&mut self, now: BootTime, leg: &str) {
        self.recovery.on_dial_failed(now, leg);
    }

    /// The role or the epoch may have changed.
    pub fn on_role_change(&mut self, now: BootTime, role: RoleState) {
        self.note_succession(now, role);
        let before = std::mem::replace(&mut self.role, role);
        if role.is_active {
            self.store.begin_epoch(role.epoch);
        }
        if role.is_active != before.is_active {
            self.resets.on_role_change(role.is_active);
            self.unnotified.clear();
        }
        if role.is_active && !before.is_active {
            self.store.forget_new_connections();
            self.promoted_at = now;
            self.learning_until = Some(now.after(recovery::RECOVERY_TIMEOUT));
            // The fence begins by itself when it opens.
            self.held_481_at = self.recovery.is_fenced().then_some(now);
            if std::mem::take(&mut self.is_source_draining) {
                self.store.forget_draining_calls();
            }
            self.report_no_calls(now);
            self.on_pbx_lost(now, true);
        } else if role.is_active && role.epoch != before.epoch {
            // Peers must learn the new epoch: a restarted sidecar ignores legs that they return under an older one.
            self.store.force_batch();
            self.schedule_replication(now);
        } else if !role.is_active {
            if before.is_active && self.is_tracking {
                self.source_revision = Some((self.store.revision(), now));
            }
            self.teardowns.clear();
            self.stop_recovery();
            self.replicate_at = None;
            self.handover = None;
            self.learning_until = None;
            self.traffic_wait.postponed = None;
        }
    }

    /// At a promotion, tells "there were no calls" from "the calls are not known", which is not reported.
    fn report_no_calls(&mut self, now: BootTime) {
        let source = self.source_revision.take();
        let has_calls = self
            .store
            .iter()
            .any(|leg| leg.is_answered() && !leg.is_lost);
        if !has_calls && source.is_some_and(|(_, at)| now.since(at) < SOURCE_TIMEOUT) {
            self.steps.push_back(Step::Lost(CallLoss {
                epoch: self.role.epoch,
                is_promotion: true,
                ..CallLoss::default()
            }));
        }
    }

    /// This node gets the messages and the channels of its PBX. Call it each minute: the peers are told.
    pub fn confirm_tracking(&mut self) {
        self.is_tracking = true;
        self.store.force_batch();
    }

    /// How often the active's legs have changed, as far as this node has all those changes.
    pub fn revision(&self) -> Option<u64> {
        if self.role.is_active {
            self.is_tracking.then(|| self.store.revision())
        } else {
            self.source_revision.map(|(revision, _)| revision)
        }
    }

    /// A switchover begins. The peers first need all pending changes, and whether the calls stay or move.
    pub fn on_handover(&mut self, now: BootTime, handover: HandoverMode) {
        self.handover = Some((handover, now.after(HANDOVER_TIMEOUT)));
        self.store.force_batch();
        self.replicate_at = None;
    }

    /// Whether every connected peer is up to date.
    pub fn is_replicated(&self) -> bool {
        self.store.is_replicated()
    }

    /// Whether this node is the active, and neither a phone nor a switchover waits for its next step.
    pub fn is_idle(&self) -> bool {
        let is_waited_for = self.handover.is_some()
            || self.teardowns.next_deadline().is_some()
            || self.traffic_wait.postponed.is_some()
            || !self.callers.is_empty()
            || self.replacements.next_deadline().is_some();
        self.role.is_active && self.recovery.is_finished() && !is_waited_for
    }

    /// Lets pending changes go to the peers without waiting for further ones.
    pub fn flush(&mut self) {
        self.replicate_at = None;
    }

    /// How many current calls the next active could not take over.
    pub fn forecast(&self) -> HandoverForecast {
        let unrecoverable = self
            .calls_by_kind()
            .into_iter()
            .filter(|calls| !calls.is_recoverable);
        HandoverForecast {
            calls: self.calls() as u32,
            unrecoverable: unrecoverable.map(|calls| calls.count).sum(),
        }
    }

    /// The answered calls.
    pub fn summary(&self, now: BootTime) -> CallSummary {
        CallSummary {
            lags: self.lags(now),
            by_kind: self.calls_by_kind(),
            relayed: self.store.relayed_calls(),
            connected_seats: self.store.connected_seats(),
            in_stasis: self.stasis_calls(),
        }
    }

    fn calls_by_kind(&self) -> Vec<CallsOfKind> {
        let of_kind = |(kind, relayed), count, is_recoverable| CallsOfKind {
            kind,
            count,
            is_recoverable,
            relayed,
        };
        let recoverable = self.recovery.recoverable(&self.store).into_iter();
        let mut all: Vec<_> = recoverable
            .map(|(kind, count)| of_kind(kind, count, true))
            .collect();
        let kind = if self.recovery.is_enabled() {
            "that cannot be recovered, such as in AGI programs"
        } else {
            "in progress"
        };
        let mut others =
            (self.calls() as u32).saturating_sub(all.iter().map(|calls| calls.count).sum());
        let relayed_calls = self.store.relayed_calls();
        for relayed in [Relayed::Wholly, Relayed::Partly] {
            let calls = relayed_calls.values().filter(|it| it.share() == relayed);
            let counted = all.iter().filter(|calls| calls.relayed == relayed);
            let left = (calls.count() as u32).saturating_sub(counted.map(|it| it.count).sum());
            let count = left.min(others);
            others -= count;
            all.push(of_kind((kind, relayed), count, false));
        }
        all.push(of_kind((kind, Relayed::No), others, false));
        all.retain(|calls| calls.count > 0);
        all
    }

    /// This node's PBX has exited; the next PBX to serve handles its legs.
    pub fn on_pbx_ended(&mut self, now: BootTime) {
        // An Asterisk that is restarted in place answers SIP before it is fully booted.
        if self.role.is_active && self.recovery.is_fenced() && self.legs() > 0 {
            self.hold_481(now);
        }
        self.stop_recovery();
        self.dialogs.forget_requests();
        self.store.on_pbx_ended();
        self.restoration.channels = None;
    }

    /// Stops relaying when the PBX is gone: another node may own the calls by now.
    fn stop_recovery(&mut self) {
        // The next PBX takes these over, and knows what becomes of them.
        if let Some(loss) = &mut self.loss {
            loss.unknown = self.recovery.pending_calls().min(loss.calls);
        }
        self.lag = Lag::default();
        self.recovery.clear();
        (self.transfers, self.replacements) = Default::default();
        (self.callees, self.callers, self.applications) = Default::default();
        self.store.ari_records.disown();
        self.stop_audio_checks();
        self.report_loss();
    }

    fn report_loss(&mut self) {
        if let Some(loss) = self.loss.take_if(|_| self.recovery.is_finished()) {
            let recovered = self
                .recovery
                .take_recovered()
                .min(loss.calls - loss.unknown);
            self.steps
                .push_back(Step::Lost(CallLoss { recovered, ..loss }));
            self.write_cdrs();
        }
    }

    fn write_cdrs(&mut self) {
        if !self.cdrs.is_empty() {
            self.steps
                .push_back(Step::WriteCdrs(std::mem::take(&mut self.cdrs)));
        }
    }

    /// This node's PBX has started. On the active, that is a restart in place.
    pub fn on_pbx_started(&mut self, now: BootTime) {
        if self.role.is_active {
            self.store.resume_subscriptions();
            self.on_pbx_lost(now, false);
        }
    }

    /// Sets this machine's addresses, which give the direction of a captured message.
    pub fn set_local_ips(&mut self, local_ips: BTreeSet<IpAddr>) {
        self.local_ips = local_ips;
    }

    /// Handles a HEP packet; returns whether its source or destination is local.
    pub fn on_hep_packet(&mut self, now: BootTime, packet: &HepPacket) -> bool {
        let is_relay = |address: SocketAddr| {
            address.port() == RELAY_PORT && self.recovery.is_relay_ip(address)
        };
        // The relay already sees its own traffic.
        if is_relay(packet.from) || is_relay(packet.to) {
            return true;
        }
        let Some(is_outgoing) = self.is_from_pbx(packet) else {
            return false;
        };
        let (local, remote) = if is_outgoing {
            (packet.from, packet.to)
        } else {
            (packet.to, packet.from)
        };
        // A malformed message starts no call; Asterisk rejects it too.
        for message in packet.messages().flat_map(Message::parse) {
            let captured = CapturedMessage {
                is_outgoing,
                is_udp: packet.is_udp,
                local,
                remote,
                message,
            };
            if self.role.is_active {
                self.on_caller_message(now, &captured);
                if self.on_callee_message(now, &captured).is_some() {
                    continue;
                }
            }
            if self.relay_captured(now, &captured) {
                continue;
            }
            if let Some(registration) = self.dialogs.devices.on_message(&captured) {
                self.on_registered(now, &registration);
            }
            self.on_captured(now, &captured);
            self.recovery.on_captured(now, &mut self.store, &captured);
        }
        true
    }

    /// Handles a phone's response to a request sent from the sidecar's own port.
    pub fn on_response(&mut self, now: BootTime, response: &HepPacket) {
        if let Ok(message) = Message::parse(response.message) {
            let captured = CapturedMessage {
                is_outgoing: false,
                is_udp: response.is_udp,
                local: response.to,
                remote: response.from,
                message,
            };
            if self.on_callee_message(now, &captured).is_none() {
                self.on_captured(now, &captured);
            }
        }
    }

    fn on_captured(&mut self, now: BootTime, captured: &CapturedMessage) {
        let is_active = self.role.is_active;
        let ended = self
            .dialogs
            .on_message(&mut self.store, captured, &self.local_ips, is_active);
        if ended.is_some_and(|leg| leg.is_lost && leg.is_answered()) {
            self.steps
                .push_back(Step::Ended(TeardownOutcome::Acknowledged));
        }
        self.schedule_replication(now);
    }

    /// Assigns the leg with this Call-ID to a call.
    pub fn on_channel_update(&mut self, now: BootTime, call_id: &str, update: &ChannelUpdate) {
        let old = self.old_call_id(call_id).to_owned();
        self.store.apply_update(&old, update);
        if update.dialled_by.is_none() {
            self.lag.on_reported(call_id);
        }
        self.restore_place(call_id, update);
        if update.is_bridged {
            let hold = self.recovery.holds.remove(call_id);
            self.steps.extend(hold.map(Box::new).map(Step::Send));
        }
        self.schedule_replication(now);
    }

    /// What the leg with this Call-ID tells of its channel, for a restarted sidecar that has missed the events.
    pub fn channel(&self, call_id: &str) -> Option<ChannelUpdate> {
        self.store.channel(self.old_call_id(call_id))
    }

    /// The Call-ID that the phone knows for a dialog of the PBX.
    fn old_call_id<'a>(&'a self, call_id: &'a str) -> &'a str {
        let taken_over = self.recovery.name_of(call_id);
        taken_over
            .and_then(|name| name.split(' ').next())
            .unwrap_or(call_id)
    }

    /// The Call-IDs of all channels that the PBX has.
    pub fn on_channel_list(&mut self, now: BootTime, call_ids: &BTreeSet<Box<str>>) {
        self.store.retain_listed(call_ids);
        self.restoration.channels = Some(call_ids.clone());
        self.recovery.forget_ended(&self.store);
        self.callees.expire(now);
        self.callers.retain_places(call_ids);
        self.replacements.expire(now);
        self.watch_audio();
        self.keep_connections(now);
        self.schedule_replication(now);
    }

    /// Applies a batch from the active.
    pub fn on_batch(&mut self, now: BootTime, batch: Batch) {
        if self.role.is_active || batch.epoch < self.source_epoch {
            self.refused.state += batch.legs.len() as u64;
            return;
        }
        (self.source_epoch, self.confirmed_at) = (batch.epoch, now);
        self.succession = Succession::None;
        self.source_revision = batch
            .revision
            .filter(|_| batch.is_complete)
            .map(|it| (it, now));
        self.is_source_draining = batch.is_draining;
        if let Some(connections) = batch.connections {
            self.resets.set_connections(connections);
        }
        if batch.begins_list {
            self.is_listing = true;
            self.store.begin_list();
        }
        for leg in batch.legs {
            if !leg.is_within_limits() {
                self.refused.state += 1;
                continue;
            }
            self.store.upsert(leg, false);
        }
        for change in batch.ari_records {
            self.store.ari_records.apply(change, false);
        }
        for name in batch.ended {
            self.store.end(&name);
        }
        if batch.is_complete && std::mem::take(&mut self.is_listing) {
            self.store.end_list();
        }
    }

    /// The legs to return to an active that opens a stream: its sidecar may have restarted and lost them.
    pub fn greeting(&self) -> Vec<Batch> {
        self.store.batches(self.source_epoch)
    }

    /// The previous batch has been sent to the peer.
    pub fn on_sent(&mut self, seat: usize) {
        self.store.on_sent(seat);
        self.recovery.on_ack();
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        self.store.on_closed(seat);
    }

    /// The next step, until there is none.
    pub fn next_step(&mut self, now: BootTime) -> Option<Step> {
        if let Some(step) = self.steps.pop_front() {
            return Some(step);
        }
        if let Some(step) = self.next_teardown(now) {
            return Some(step);
        }
        if let Some(pair) = self.resets.next(now) {
            return Some(Step::ResetConnection(pair));
        }
        self.hold_callers_back(now);
        while let Some(due) = self.recovery.next(now, &mut self.store) {
            match due {
                recovery::Due::Send(message) => return Some(Step::Send(message)),
                recovery::Due::EndOldDialog(name) => {
                    if let Some(bye) = self
                        .store
                        .get(&name)
                        .and_then(connections::bye_on_websocket)
                    {
                        return Some(bye);
                    }
                }
                recovery::Due::Settled => {
                    self.steps.push_back(Step::RestoreConferences);
                    self.write_cdrs();
                }
                recovery::Due::Dial(redial) => return Some(Step::Dial(redial)),
                recovery::Due::GiveUp(names) => self.tear_down(now, names),
                recovery::Due::Refuse(names, reason) => {
                    self.steps.push_back(Step::Unrecoverable(reason));
                    self.tear_down(now, names);
                }
            }
        }
        self.report_loss();
        self.advance_callers(now);
        self.confirm_callers(now);
        self.review_applications(now);
        self.end_late_replacements(now);
        self.check_audio(now);
        self.release_transfers(now);
        self.advance_lag(now);
        if self.next_481_hold().is_some_and(|at| at <= now) {
            self.hold_481(now);
        }
        if let Some(step) = self.steps.pop_front().or_else(|| self.next_teardown(now)) {
            return Some(step);
        }
        if self.handover.take_if(|(_, until)| *until <= now).is_some() {
            self.store.force_batch();
        }
        if self.replicate_at.is_some_and(|at| at > now) || !self.role.is_active {
            return None;
        }
        self.replicate_at = None;
        let (seat, batch) = self.store.next_batch(self.role.epoch)?;
        let handover = self.handover.map(|(handover, _)| handover);
        let batch = Batch {
            is_draining: handover == Some(HandoverMode::Drain),
            needs_ack: batch.needs_ack || handover == Some(HandoverMode::Recover),
            revision: self.revision(),
            connections: self.resets.news_for(seat, batch.begins_list),
            ..batch
        };
        Some(Step::Replicate(seat, batch))
    }

    fn next_teardown(&mut self, now: BootTime) -> Option<Step> {
        loop {
            let due = self.teardowns.next(now)?;
            if let Some(step) = self.teardown_step(&due) {
                return Some(step);
            }
        }
    }

    fn teardown_step(&mut self, due: &Due) -> Option<Step> {
        let (Due::Send(name) | Due::GiveUp(name)) = due;
        // A replayed INVITE rings again under the same name.
        let leg = Box::new(self.store.get(name).filter(|leg| leg.is_lost)?.clone());
        let replay = self.callers.replay_of(&leg).cloned().map(Box::new);
        if let Due::Send(_) = due {
            return Some(replay.map_or(Step::Teardown(leg), Step::Replay));
        }
        self.end(name, TeardownOutcome::TimedOut);
        replay.map(|_| Step::Teardown(leg))
    }

    /// The epoch of the promotion to which [`Step::Unanswered`] and [`Step::OneWay`] belong; `None` after a restart in place.
    pub fn promotion(&self) -> Option<u64> {
        self.promotion
    }

    /// From the promotion until the last call was recovered.
    pub fn recovery_time(&self) -> Duration {
        self.recovery.recovered_at.since(self.promoted_at)
    }

    /// When the next timer of the calls expires. [`Self::next_lag_check`] has the others.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let due = [
            self.teardowns.next_deadline(),
            self.recovery.next_deadline(),
            self.resets.next_deadline(),
            self.callees.next_deadline(),
            self.callers.next_deadline(),
            self.applications.next_deadline(),
            self.replacements.next_deadline(),
            self.next_audio_check(),
            self.recovery
                .bridged_at()
                .filter(|_| !self.transfers.is_empty()),
            self.handover.map(|(_, until)| until),
            self.next_481_hold(),
            self.replicate_at,
        ];
        due.into_iter().flatten().min()
    }

    /// Legs that this node knows.
    pub fn legs(&self) -> usize {
        self.store.legs()
    }

    /// Number of calls.
    pub fn calls(&self) -> usize {
        self.store.calls()
    }

    /// Number of ringing legs.
    pub fn ringing(&self) -> usize {
        self.store.ringing()
    }

    /// Number of subscriptions.
    pub fn subscriptions(&self) -> usize {
        self.store.subscriptions()
    }

    /// Returns and resets the numbers of refused inputs.
    pub fn take_refused(&mut self) -> RefusedCounts {
        std::mem::take(&mut self.refused)
    }

    /// Whether a leg was ever dropped for lack of room.
    pub fn is_full(&self) -> bool {
        self.store.is_full()
    }

    fn schedule_replication(&mut self, now: BootTime) {
        if self.role.is_active && self.store.has_pending() {
            self.replicate_at.get_or_insert(now.after(DEBOUNCE_DELAY));
        }
    }

    fn on_pbx_lost(&mut self, now: BootTime, is_promotion: bool) {
        if self.traffic_wait.postpone(is_promotion) {
            self.store.mark_postponed();
            self.schedule_replication(now);
            return;
        }
        let (orphaned, known) = self.store.mark_lost(|name| self.recovery.is_pending(name));
        let loss = CallLoss {
            epoch: self.role.epoch,
            is_promotion,
            ..self.count_calls(&orphaned)
        };
        self.loss = self.loss.or((loss.legs > 0).then_some(loss));
        let legs = orphaned.iter().filter_map(|name| self.store.get(name));
        let cdrs = build_cdrs(
            legs.filter(|leg| self.has_record(leg) && !leg.is_recovering),
            self.store.clock(),
        );
        self.cdrs.extend(cdrs);
        self.promotion = is_promotion.then_some(self.role.epoch);
        let mut others = self.recovery.begin(now, &mut self.store, orphaned.clone());
        if self.recovery.settings.has_applications {
            self.hand_over_to_hub(&orphaned);
        }
        self.look_for_phones(now, &orphaned);
        if self.recovery.is_fenced() && !self.recovery.is_finished() {
            self.turn_refers();
        }
        self.report_loss();
        // After a restart in place the answered ones are being torn down already.
        let is_open = |name: &Arc<str>| {
            let leg = self.store.get(name);
            is_promotion || leg.is_some_and(|leg| leg.ringing.is_some())
        };
        others.extend(known.into_iter().filter(is_open));
        self.watch_callees(now, &[&orphaned[..], &others].concat());
        self.queue_callers(now, &mut others);
        self.tear_down(now, others);
        self.schedule_replication(now);
    }

    /// A callee that has answered and is in no call yet, as at a prompt to confirm, is a part of its caller's call.
    fn has_record(&self, leg: &Leg) -> bool {
        leg.linkedid.is_some() || leg.is_caller || !self.recovery.is_enabled()
    }

    fn count_calls(&self, names: &[Arc<str>]) -> CallLoss {
        let legs = || names.iter().filter_map(|name| self.store.get(name));
        let answered = || legs().filter(|leg| leg.is_answered());
        let calls: BTreeSet<_> = answered().filter_map(|leg| leg.linkedid.as_ref()).collect();
        let single = answered().filter(|leg| leg.linkedid.is_none());
        let (single, callees): (Vec<_>, Vec<_>) = single.partition(|leg| self.has_record(leg));
        let awaits_callee = |leg: &&Leg| match &leg.application {
            Some(application) => [DIAL, QUEUE].contains(&&*application.name),
            None => leg.is_caller && leg.event.is_none() && leg.linkedid.is_none(),
        };
        // The PBX itself has called the others, as for an announcement.
        let unknown_parties = callees.len().min(legs().filter(awaits_callee).count());
        CallLoss {
            calls: (calls.len() + single.len() + callees.len() - unknown_parties) as u32,
            unknown_parties: unknown_parties as u32,
            legs: answered().count() as u32,
            ..CallLoss::default()
        }
    }

    /// Schedules the messages that end these calls and subscriptions.
    fn tear_down(&mut self, now: BootTime, names: Vec<Arc<str>>) {
        let (mut calls, mut subscriptions) = (Vec::new(), Vec::new());
        for name in names {
            let leg = self.store.get(&name);
            let queue_call = leg.and_then(Leg::queue_call);
            let end = queue_call.map(|call| call.end(self.store.clock(), true));
            self.steps.extend(end.map(Step::WriteQueueLog));
            match leg.filter(|leg| !leg.is_udp) {
                Some(leg) if leg.is_answered() => self.notify_phone(now, leg.clone()),
                Some(leg) if leg.ringing.is_some() => {
                    self.steps.extend(connections::bye_to_own_port(leg));
                }
                _ => {}
            }
            if !self.store.give_up(&name) {
                self.end(&name, TeardownOutcome::ConnectionLost);
            } else if self.store.get(&name).is_some_and(|leg| leg.event.is_some()) {
                subscriptions.push(name);
            } else {
                calls.push(name);
            }
        }
        self.teardowns.schedule(now, teardown::CALL_INTERVAL, calls);
        let first = now.after(teardown::SUBSCRIPTION_DELAY);
        self.teardowns
            .schedule(first, teardown::SUBSCRIPTION_INTERVAL, subscriptions);
        self.schedule_replication(now);
    }

    fn end(&mut self, name: &str, outcome: TeardownOutcome) {
        let ended = self.store.end(name);
        if ended.is_some_and(|leg| leg.is_answered()) {
            self.steps.push_back(Step::Ended(outcome));
        }
    }

    /// Whether the PBX sent a message; `None` if neither address is local.
    fn is_from_pbx(
        &mut self,
        &HepPacket {
            from, to, is_udp, ..
        }: &HepPacket,
    ) -> Option<bool> {
        let is_local = |address: SocketAddr| self.local_ips.contains(&address.ip());
        match (is_local(from), is_local(to)) {
            // The port of a connection may be an ephemeral one, which a local client gets later.
            (true, false) | (false, true) if !is_udp => {}
            (true, false) => drop(self.pbx_ports.insert(from.port())),
            (false, true) => drop(self.pbx_ports.insert(to.port())),
            (false, false) => return None,
            (true, true) => {
                let is_pbx = |port| self.pbx_ports.contains(&port) || port == SIP_PORT;
                return Some(is_pbx(from.port()));
            }
        }
        Some(is_local(from))
    }
}

#[cfg(test)]
mod tests;
