//! Connects a phone that has answered in the gap with the caller whose Dial had called it, as if the dead PBX had bridged them.

use std::collections::BTreeSet;
use std::sync::Arc;

use pbx_core::BootTime;

use super::Recovery;
use super::plan::{Call, Kind};
use crate::application::Application;
use crate::leg::Leg;
use crate::leg_store::LegStore;

impl Recovery {
    /// These callers are not dialled for now, and all others are.
    pub(crate) fn hold_back(&mut self, now: BootTime, callers: BTreeSet<Arc<str>>) {
        if self.held_back != callers {
            (self.held_back, self.review_at) = (callers, now);
        }
    }

    /// Whether the leg could be dialled.
    pub(crate) fn can_connect(&self, leg: &Leg) -> bool {
        self.may_recover(leg)
            && !self
                .party(leg, Kind::Conversation)
                .is_some_and(|it| it.is_too_long())
    }

    /// Makes the callee the partner of the answered caller with this unique ID. Returns false unless that one is held back, and its Dial allows it.
    pub(crate) fn connect_answered(
        &mut self,
        now: BootTime,
        store: &mut LegStore,
        unique_id: &str,
        callee: &Leg,
    ) -> bool {
        let is_caller = |leg: &Leg| {
            let application = leg.application.as_deref();
            leg.snapshot
                .as_ref()
                .is_some_and(|it| *it.unique_id == *unique_id)
                && application.is_some_and(Application::connects_at_answer)
        };
        let call = self.searching.iter_mut().find(|call| {
            let first = &call.legs[0];
            call.kind == Kind::Application
                && self.held_back.contains(first)
                && store.get(first).is_some_and(is_caller)
        });
        let Some(call) = call else { return false };
        store.update(&call.legs[0], |leg| leg.application = None);
        call.legs.push(claim(store, callee, call.name.clone()));
        (call.kind, call.is_first_bridge) = (Kind::Conversation, true);
        self.review_at = now;
        true
    }

    /// The same for a caller whom the sidecar has just answered. It is held back until its ACK.
    pub(crate) fn connect_unanswered(
        &mut self,
        now: BootTime,
        store: &mut LegStore,
        caller_and_callee: [&Leg; 2],
    ) {
        let name = caller_and_callee[0].linkedid.clone();
        let legs = caller_and_callee.map(|leg| claim(store, leg, name.clone()));
        self.held_back.insert(legs[0].clone());
        if self.is_finished() {
            self.began_at = now;
        }
        self.searching.push(Call {
            name,
            is_first_bridge: true,
            was_unanswered: true,
            ..Call::new(Kind::Conversation, legs.into())
        });
        self.review_at = now;
    }

    /// Returns and resets the number of such callers who are connected; `None` while one is being dialled.
    pub(crate) fn take_connected(&mut self) -> Option<u32> {
        let is_pending = self.calls().any(|call| call.was_unanswered);
        (!is_pending).then(|| std::mem::take(&mut self.connected))
    }
}

fn claim(store: &mut LegStore, leg: &Leg, linkedid: Option<Box<str>>) -> Arc<str> {
    let leg = Leg {
        linkedid,
        answered_at: store.clock(),
        ..leg.clone()
    };
    let name = leg.name().into();
    store.upsert(leg, false);
    store.claim(&name);
    name
}
