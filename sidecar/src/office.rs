//! This node's role and epoch, as the replication loops need them, and how long those loops leave the processor to a promotion. Pure.

use std::time::Duration;

use pbx_core::Role;

use crate::daemon::CoreView;

/// Copying begins this long after a promotion. Its handshakes and lists would take the processor from the move of the traffic and from the first
/// calls: 8 ms on two processors.
pub const COPY_DELAY: Duration = Duration::from_millis(250);
/// The database and the folders are read in full this long after a promotion, when the recovered calls are back too.
pub const SCAN_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Office {
    /// This node is the active.
    pub is_active: bool,
    /// Some node is active.
    pub is_served: bool,
    /// The highest epoch known.
    pub epoch: u64,
}

impl From<&CoreView> for Office {
    fn from(view: &CoreView) -> Self {
        let is_active = view.role == Role::Active;
        Self {
            is_active,
            is_served: is_active || view.active.is_some(),
            epoch: view.epoch,
        }
    }
}
