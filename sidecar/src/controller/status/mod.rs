//! What this node says of itself: [`publish`] sends its [`report`] and its condition, with [`warnings`] and the [`quorum_diagnosis`].
//!
//! [`hooks`] tell the user's programs of events, among them a loss of [`redundancy`].

mod deadtime;
pub(super) mod hooks;
mod problems;
pub(super) mod publish;
pub(super) mod quorum_diagnosis;
pub(super) mod redundancy;
pub(super) mod report;
pub(super) mod warnings;

use pbx_core::BootTime;

use super::{Controller, earliest};

impl Controller {
    pub(super) fn status_deadline(&self) -> Option<BootTime> {
        earliest([self.published.next_deadline(), self.problem_expiry_check()])
    }
}
