//! A call whose phones have answered counts as recovered once it has lasted for a moment, or a party has ended it.

use std::time::Duration;

use pbx_core::BootTime;

use super::plan::{Call, Kind};
use super::{Due, LegNames, Recovery};
use crate::dialog_tracker::CapturedMessage;
use crate::give_up::Unrecoverable;

/// The PBX has reached the call's bridge or application by then, also a queue.
pub const CONFIRM_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Unconfirmed {
    legs: LegNames,
    until: BootTime,
}

impl Recovery {
    /// The last phone of a call that [is counted](Call::is_counted) has answered.
    pub(super) fn on_connected(&mut self, now: BootTime, call: &Call) {
        (self.recovered, self.recovered_at) = (self.recovered + 1, now);
        // A program or the owner's fallback context may hang up at once by its own choice.
        if !matches!(call.kind, Kind::Stasis { .. } | Kind::Fallback(_)) {
            self.unconfirmed.push(Unconfirmed {
                legs: call.legs.clone(),
                until: now.after(CONFIRM_DELAY),
            });
        }
    }

    /// Follows the requests that end or transfer such a call.
    pub(crate) fn on_request(&mut self, captured: &CapturedMessage) {
        let message = &captured.message;
        let is_bye = message.is_request("BYE");
        if !is_bye && !message.is_request("REFER") {
            return;
        }
        let has_leg = |call: &Unconfirmed| {
            let mut call_ids = call.legs.iter().map(|name| name.split(' ').next());
            call_ids.any(|it| it == message.get("call-id"))
        };
        if let Some(at) = self.unconfirmed.iter().position(has_leg) {
            self.unconfirmed.remove(at);
            if is_bye && captured.is_outgoing {
                self.recovered = self.recovered.saturating_sub(1);
                self.due
                    .push_back(Due::GiveUp(Vec::new(), Some(Unrecoverable::EndedAtOnce)));
            }
        }
    }

    pub(crate) fn confirm_calls(&mut self, now: BootTime) {
        self.unconfirmed.retain(|it| it.until > now);
    }

    pub(super) fn next_confirmation(&self) -> Option<BootTime> {
        self.unconfirmed.first().map(|it| it.until)
    }

    /// Whether [`Self::take_recovered`] is final.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_finished() && self.unconfirmed.is_empty()
    }
}
