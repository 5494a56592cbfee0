//! How the phone of a leg with a connection is reached again, and what its partner does meanwhile.
//!
//! | the phone or trunk | gets |
//! |---|---|
//! | accepts the relay's connection | a re-INVITE. Over TLS only a trunk, and a phone without `Replaces` |
//! | accepts connections, or registers again | the PBX's own INVITE with `Replaces` (RFC 3891), if it has announced that |
//! | registers again | by the owner's choice, an INVITE that rings. A call on hold never gets `Replaces`, and rings in its place |
//!
//! A partner that waits is dialled twice: for a channel that only plays to it, and then for the call. So the call is restored as any other is.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use super::conference::{Leader, after_conference};
use super::plan::{Call, Kind};
use super::{Due, Recovery};
use crate::address::{tag, uri, user};
use crate::connection::{ProbeOutcome, Transport};
use crate::dialog_tracker::CapturedMessage;
use crate::give_up::Unrecoverable;
use crate::leg::{Leg, name};
use crate::leg_store::LegStore;
use crate::message::StartLine;
use crate::redial::Party;
use crate::tracker::Probe;

/// Many phones are back sooner, and their partners are spared the tone.
const WAIT_DELAY: Duration = Duration::from_secs(1);
/// A later BYE is a person's.
const FORCED_BYE_DELAY: Duration = Duration::from_secs(1);
/// How soon a hangup during the search is noticed.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reachability {
    Relayed,
    /// The PBX reaches the phone at this address.
    Direct(SocketAddr),
    Pending,
    Unreachable,
}

impl Recovery {
    /// The connection to try for a leg.
    pub fn probe(&self, leg: &Leg) -> Option<Probe> {
        Some(Probe {
            from: self.relay_of(leg)?.ip(),
            to: leg.listen_address()?,
            tls: leg.tls_peer().filter(|_| prefers_relay(leg)),
        })
    }

    /// The result of a [`Probe`].
    pub fn on_probed(&mut self, now: BootTime, address: SocketAddr, outcome: ProbeOutcome) {
        self.probes.entry(address).or_insert(outcome);
        self.review_at = now;
    }

    /// A phone has registered.
    pub fn on_registered(&mut self, now: BootTime) {
        self.review_at = now;
    }

    /// A peer has taken a batch, or a quorum has answered a beat.
    pub fn on_ack(&mut self) {
        if self.searching.iter().any(|call| call.ack.is_some()) {
            self.review_at = BootTime::default();
        }
    }

    pub(super) fn wait_at(&self) -> BootTime {
        self.began_at.after(WAIT_DELAY)
    }

    /// `None` while the phone is not found.
    pub(super) fn party(&self, leg: &Leg, kind: Kind) -> Option<Party> {
        match self.reachability(leg, kind) {
            Reachability::Relayed => Party::relayed(leg, self.relay_of(leg)?, self.is_fenced),
            Reachability::Direct(address) => {
                let is_registered = leg.connection?.new_remote.is_some();
                Party::replaced(leg, address, is_registered && self.may_ring(leg, kind))
            }
            Reachability::Pending | Reachability::Unreachable => None,
        }
    }

    pub(super) fn may_recover(&self, leg: &Leg) -> bool {
        let relayed = leg
            .destination()
            .and_then(|_| Party::relayed(leg, self.relay_of(leg)?, self.is_fenced));
        let replaced = || Party::replaced(leg, leg.next_hop, self.may_ring(leg, Kind::Application));
        relayed.is_some() || (self.is_enabled() && replaced().is_some())
    }

    /// Pages and spies are among the callers who cannot be put back.
    fn may_ring(&self, leg: &Leg, kind: Kind) -> bool {
        (self.settings.rings_again || is_recalled(leg))
            && !matches!(kind, Kind::Fallback(_) | Kind::PartnerLost | Kind::Wait)
            && is_extension(leg)
    }

    /// The PBX answers a hold or a session refresh in an old dialog with 481, and no fence holds that back on a connection. PJSIP and baresip then
    /// send a BYE. Returns whether this is that BYE or its response, and so no hangup.
    pub fn is_forced_bye(
        &mut self,
        now: BootTime,
        store: &mut LegStore,
        captured: &CapturedMessage,
    ) -> bool {
        let message = &captured.message;
        let pending = || {
            let name = name(message.get("call-id")?, tag(message.get("to")?)?);
            let leg = store.get(&name)?;
            (leg.is_recovering && leg.relay_dialog.is_none())
                .then_some((Arc::from(name), message.cseq()?.1))
        };
        match pending() {
            Some((name, "INVITE" | "UPDATE" | "INFO" | "REFER"))
                if message.start == StartLine::Response(481) =>
            {
                self.refused_at.insert(name, now);
                false
            }
            Some((name, "BYE"))
                if self
                    .refused_at
                    .get(&name)
                    .is_some_and(|at| now.since(*at) < FORCED_BYE_DELAY) =>
            {
                store.update_connection(&name, |it| it.needs_recall = true);
                true
            }
            _ => false,
        }
    }

    fn reachability(&self, leg: &Leg, kind: Kind) -> Reachability {
        let Some(connection) = leg.connection.filter(|_| leg.relay_dialog.is_none()) else {
            return Reachability::Relayed;
        };
        let port = leg.listen_address();
        let probe = port.map_or(Some(ProbeOutcome::Closed), |it| {
            self.probes.get(&it).copied()
        });
        let open_port = port.filter(|_| probe > Some(ProbeOutcome::Closed));
        let address = match probe {
            Some(ProbeOutcome::Connected) if prefers_relay(leg) => return Reachability::Relayed,
            _ if connection.supports_replaces && !is_recalled(leg) => {
                connection.new_remote.or(open_port)
            }
            None => None,
            Some(_) if self.may_ring(leg, kind) => connection.new_remote,
            Some(_) => return Reachability::Unreachable,
        };
        address.map_or(Reachability::Pending, Reachability::Direct)
    }

    /// All that decides whether a call can be dialled, for the log. Variables and arguments may be secret.
    pub(super) fn describe(&self, store: &LegStore, call: &Call) -> String {
        let legs = call.legs.iter().filter_map(|name| store.get(name));
        let legs = legs.map(|leg| {
            format!(
                "Call-ID {:?}, call {:?}, endpoint {:?}, application {:?}, hung up: {}, waits: {}, {:?}, {:?}",
                leg.call_id,
                leg.linkedid,
                leg.endpoint,
                leg.application.as_ref().map(|it| &it.name),
                leg.has_hung_up,
                self.has_wait_channel(&leg.call_id),
                self.reachability(leg, call.kind),
                leg.connection,
            )
        });
        format!("{:?}: {}", call.kind, legs.collect::<Vec<_>>().join("; "))
    }

    /// Dials the calls whose phones are found, and gives up those that cannot go on.
    pub(super) fn review(&mut self, now: BootTime, store: &mut LegStore) {
        self.review_at = now.after(REVIEW_INTERVAL);
        if now < self.wait_at() {
            self.review_at = self.review_at.min(self.wait_at());
        }
        let ringing = self.attempts.iter().filter(|it| it.rings());
        let mut delayed: BTreeSet<_> = ringing.filter_map(|it| it.call.name.clone()).collect();
        // A call stands before those that follow it.
        for call in std::mem::take(&mut self.searching) {
            let is_blocked = call.follows.as_ref().is_some_and(|it| delayed.contains(it));
            let (name, rings) = (call.name.clone(), self.will_ring(store, &call));
            let searching = self.decide(now, store, call, is_blocked);
            delayed.extend(name.filter(|_| rings || searching.is_some()));
            self.searching.extend(searching);
        }
        if self.is_unsettled && now >= self.wait_at() && self.is_settled() && !self.is_finished() {
            self.is_unsettled = false;
            self.due.push_back(Due::Settled);
        }
    }

    /// Returns the call if it has to wait further.
    fn decide(
        &mut self,
        now: BootTime,
        store: &mut LegStore,
        mut call: Call,
        is_blocked: bool,
    ) -> Option<Call> {
        if now < call.not_before
            || self.held_back.contains(&call.legs[0])
            || call
                .legs
                .iter()
                .any(|it| self.waiting.get(it) == Some(&false))
        {
            return Some(call);
        }
        let mut leader = self.led_conferences.leader_for(store, &call);
        if leader == Leader::Gone
            && let Some(next) = store.get(&call.legs[0]).and_then(after_conference)
        {
            store.update(&call.legs[0], |leg| leg.application = Some(next));
            leader = Leader::Present;
        }
        let legs: Vec<_> = call.legs.iter().filter_map(|it| store.get(it)).collect();
        if legs.iter().any(|leg| leg.is_lost) {
            // The dial for its wait has failed, and has given the reason.
            self.give_up(store, call.legs, None);
            return None;
        }
        let reason = (legs.len() < call.legs.len())
            .then_some(Unrecoverable::HungUp)
            .or_else(|| self.obstacle(store, &call))
            .or((leader == Leader::Gone).then_some(Unrecoverable::LeaderLeft));
        if reason.is_some() {
            self.give_up(store, call.legs, reason);
            return None;
        }
        let has = |wanted| {
            legs.iter()
                .any(|leg| self.reachability(leg, call.kind) == wanted)
        };
        let is_pending = has(Reachability::Pending);
        let is_late = is_pending && now.since(self.began_at) >= self.settings.reconnect_timeout;
        if is_late || has(Reachability::Unreachable) {
            self.on_phone_lost(store, call, None, Unrecoverable::Unreachable);
            return None;
        }
        let must_wait = is_pending || is_blocked || leader == Leader::Pending;
        let is_long = if must_wait {
            now >= self.wait_at()
        } else {
            self.will_ring(store, &call)
        };
        if (is_long && self.begin_wait(&call, &legs)) || must_wait {
            return Some(call);
        }
        // An active that is cut off must not replace a dialog: its successor would name the old one, and the phone would ring or refuse.
        let is_direct =
            |leg: &&Leg| matches!(self.reachability(leg, call.kind), Reachability::Direct(_));
        if legs.iter().any(is_direct) {
            let (request, since) = call
                .ack
                .take()
                .unwrap_or_else(|| (store.request_ack(), now));
            // A peer answers sooner, but there may be none besides a voter.
            if !store.is_acknowledged(request) && self.acknowledged_at.is_some_and(|at| at < since)
            {
                call.ack = Some((request, since));
                return Some(call);
            }
        }
        if call.kind.is_deferred() {
            // The head of a queue comes here last, if an agent rang for it.
            let priority = |call: &Call| {
                let application = store.get(&call.legs[0])?.application.as_ref()?;
                Some(std::cmp::Reverse(application.queue_priority))
            };
            let place = self
                .deferred
                .iter()
                .rposition(|it| priority(it) <= priority(&call));
            self.deferred.insert(place.map_or(0, |it| it + 1), call);
        } else {
            self.ready.push_back(call);
        }
        None
    }

    fn will_ring(&self, store: &LegStore, call: &Call) -> bool {
        let legs = call.legs.iter().filter_map(|name| store.get(name));
        let mut parties = legs
            .filter(|leg| !leg.is_udp)
            .filter_map(|leg| self.party(leg, call.kind));
        parties.any(|party| party.rings())
    }

    /// Returns whether a leg is to be dialled for that.
    fn begin_wait(&mut self, call: &Call, legs: &[&Leg]) -> bool {
        let before = self.waiting.len();
        for (name, leg) in call.legs.iter().zip(legs) {
            if !self.waiting.contains_key(name) && self.party(leg, Kind::Wait).is_some() {
                self.waiting.insert(name.clone(), false);
                self.ready
                    .push_back(Call::new(Kind::Wait, vec![name.clone()]));
            }
        }
        self.waiting.len() > before
    }

    /// A phone that was reached by `Replaces` hangs up that channel itself, when it is replaced again.
    pub(super) fn end_wait(&mut self, store: &LegStore, name: &str) {
        if let (Some(true), Some(leg)) = (self.waiting.remove(name), store.get(name)) {
            self.hang_up_channel(leg);
        }
    }

    /// A phone of this call is not found, or has `refused`. Its partner goes to the fallback context.
    pub(super) fn on_phone_lost(
        &mut self,
        store: &LegStore,
        call: Call,
        refused: Option<&Arc<str>>,
        reason: Unrecoverable,
    ) {
        let (kept, lost): (Vec<_>, _) = call.legs.into_iter().partition(|name| {
            let party = store
                .get(name)
                .and_then(|leg| self.party(leg, Kind::PartnerLost));
            self.settings.has_fallback && Some(name) != refused && party.is_some()
        });
        self.ready.extend(
            kept.into_iter()
                .map(|leg| Call::new(Kind::PartnerLost, vec![leg])),
        );
        self.give_up(store, lost, Some(reason));
    }
}

/// A provider may take an INVITE with `Replaces` for a second call. A phone over TLS may send its later requests past the relay, to its proxy.
fn prefers_relay(leg: &Leg) -> bool {
    leg.connection
        .is_some_and(|it| it.transport == Transport::Tcp || it.is_trunk || !it.supports_replaces)
}

/// A gateway registers as a phone does, but its dialog names an outside number.
fn is_extension(leg: &Leg) -> bool {
    [leg.endpoint.as_deref(), user(&leg.remote_target)].contains(&user(uri(&leg.remote)))
}

/// Whether it rings although it takes `Replaces`.
fn is_recalled(leg: &Leg) -> bool {
    leg.connection
        .is_some_and(|it| it.supports_replaces && it.needs_recall)
        && is_extension(leg)
}
