//! Tracks SIP calls from HEP captures of their messages, and decides what happens to them when their PBX dies. Pure: bytes, events and time in,
//! steps out; no socket, no clock, no randomness.
//!
//! ```text
//!  active's PBX ── SIP (HEP), channels (AMI) ──► Tracker ══ batches ══► a peer's Tracker ── after its promotion: re-INVITE or BYE ──► phones
//! ```
//!
//! A *leg* is one phone's or trunk's dialog (RFC 3261) with the PBX; a call has one or more. Reading order:
//!
//! - Tracking: [`leg`] (the state of one), [`hep`], [`message`] and [`address`] (parsers), [`dialog_tracker`] (from messages to legs), [`leg_store`]
//!   (all legs, and what each peer still needs), [`tracker`] (the state machine that joins these).
//! - Ending lost calls: [`teardown`] (when each BYE is sent), [`cdr`] (call detail records), [`resets`] (dead connections).
//! - Recovering them: [`recovery`] (which, and when), [`give_up`] (why not), [`redial`] (the order to the PBX), [`snapshot`] (what a channel carries), `recording_files`, [`relay`] (between
//!   old and new dialogs), [`application`] (queues, conferences, menus), [`sdp`],
//!   [`identity`] (caller ID and privacy), [`transfer`] (REFER), [`ringing`] and [`admission`] (unanswered calls), [`connection`] (TCP, TLS, websockets),
//!   [`devices`] (their phones), [`ari_records`] (the state of ARI applications), [`external_address`] (NAT).
//! - Bad input: [`refusals`] (counters and a rate limit), [`fuzz`] (the fuzz target).
//!
//! Not here: sockets and AMI (`pbx-calls`), and the keys of encrypted media, which are forwarded and never stored.
//!
//! Invariants:
//! - A recovery keeps privacy, mute and route, and repeats no outside effect, or else gives the call up with a reason.
//! - Messages go only to addresses that their dialog has used.
//! - There is no SIP stack: the published parsers are unmaintained or bring one along.

pub mod address;
pub mod admission;
pub mod application;
pub mod ari_records;
pub mod cdr;
pub mod chain;
pub mod connection;
pub mod devices;
pub mod dialog_tracker;
pub mod external_address;
pub mod fuzz;
pub mod give_up;
pub mod hep;
pub mod identity;
pub mod joined_recording;
pub mod leg;
pub mod leg_store;
pub mod message;
mod recording_files;
pub mod recovery;
pub mod redial;
pub mod refusals;
pub mod relay;
pub mod resets;
pub mod ringing;
#[cfg(test)]
mod sample_tests;
pub mod sdp;
pub mod snapshot;
pub mod teardown;
pub mod tracker;
pub mod transfer;

pub use leg::Leg;
pub use leg_store::ChannelUpdate;
pub use tracker::{RoleState, Step, Tracker};
