//! Answered SIP calls, known from copies of their messages, and what becomes of them when their PBX dies. Pure: bytes, events and time in,
//! steps out; no socket, no clock, no randomness.
//!
//! ```text
//!  active's PBX ── copies (HEP), channels (AMI) ──► Tracker ══ batches ══► Tracker of a peer ── after its promotion: a BYE to each phone
//! ```
//!
//! A *leg* is what one phone or trunk has with the PBX, a dialog of RFC 3261; a call has one or more. Reading order: [`leg`] (what is known of
//! one), [`hep`] and [`message`] (bytes), [`dialog_tracker`] (from messages to legs), [`leg_store`] (all legs, and what each peer still needs), [`tracker`] (the machine that
//! joins these); for calls that are taken over [`recovery`] (which, and when), [`application`] (queues, conferences, menus), [`relay`] (between their old and their new dialogs), [`sdp`] (session
//! descriptions), [`identity`] (caller ID and privacy), [`transfer`] (calls that a phone names), [`ringing`] (unanswered calls), [`connection`] (TCP, TLS, websockets), [`cdr`]
//! (call detail records), [`refusals`] (bad input). Not here: the keys of encrypted media, which are passed on and never kept.

pub mod address;
pub mod application;
pub mod cdr;
pub mod connection;
pub mod dialog_tracker;
pub mod fuzz;
pub mod hep;
pub mod identity;
pub mod leg;
pub mod leg_store;
pub mod message;
pub mod recovery;
pub mod refusals;
pub mod relay;
pub mod ringing;
#[cfg(test)]
mod sample_tests;
pub mod sdp;
pub mod teardown;
pub mod tracker;
pub mod transfer;

pub use leg::Leg;
pub use leg_store::{ChannelLocation, ChannelUpdate};
pub use tracker::{RoleState, Step, Tracker};
