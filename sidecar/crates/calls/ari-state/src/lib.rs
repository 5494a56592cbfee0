//! Follows what ARI applications do with their calls, and has a new Asterisk do the same after a failover. Pure: requests, events and time in,
//! effects out.
//!
//! ```text
//!  program ── requests ──► Hub ──► Asterisk          Hub ── records ──► the calls' stream ──► the next active's Hub
//!  program ◄── events ──── Hub ◄── Asterisk
//! ```
//!
//! Reading order: [`operations`] (the table of ARI's requests), [`request`] (one of them), [`mute`] (what the door notes for every application),
//! [`record`] (what is replicated, and which calls can be restored), [`hub`] (the state machine), [`fuzz`].
//!
//! Not here: sockets (the sidecar's `listeners/ari/`), and dialling the phones (`pbx-call-state`).
//!
//! Invariants:
//! - Asterisk checks every user.
//! - No request is sent twice, and the hub repeats only what Asterisk has accepted.
//! - A mute is restored before a bridge.

pub mod fuzz;
pub mod hub;
pub mod mute;
pub mod operations;
pub mod record;
pub mod request;

/// Ends the ID of each channel that a recovery has made.
pub const CHANNEL_ID_SUFFIX: &str = "-pbxha";
/// The variable with the step at which a new caller goes on whose program is away.
pub const AFTER_REFUSAL: &str = "PBXHA_AFTER_REFUSAL";
/// The only argument of the Stasis that a recovered phone enters.
pub const RECOVERED_ARGUMENT: &str = "pbxha-recovered";
