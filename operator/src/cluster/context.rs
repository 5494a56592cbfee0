//! The state that all reconciles share.

use std::sync::Arc;

use kube::Client;

use super::key_attempts::KeyCreationAttempts;
use super::last_seats::LastSeats;
use crate::metrics::Metrics;
use crate::observe::Observers;
use crate::settings::Settings;

pub struct Context {
    pub client: Client,
    pub settings: Arc<Settings>,
    pub metrics: Metrics,
    pub observers: Arc<Observers>,
    /// Which heartbeat keys were created.
    pub key_attempts: KeyCreationAttempts,
    /// The last seen seats of each witness Lease, used to recreate a lost Lease.
    pub last_seats: Arc<LastSeats>,
}
