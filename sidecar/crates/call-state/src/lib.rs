//! Answered SIP calls, known from copies of their messages, and what becomes of them when their PBX dies. Pure: bytes, events and time in,
//! steps out; no socket, no clock, no randomness.
//!
//! ```text
//!  active's PBX ── copies (HEP), channels (AMI) ──► Tracker ══ parts ══► Tracker of a peer ── after its promotion: a BYE to each phone
//! ```
//!
//! A *leg* is what one phone or trunk has with the PBX, a dialog of RFC 3261; a call has one or more. Reading order: [`leg`] (what is known of
//! one), [`hep`] and [`message`] (bytes), [`mirror`] (from messages to legs), [`book`] (all legs, and what each peer has been told), [`tracker`] (the machine that
//! joins these); for calls that are taken over [`recovery`] (which, and when), [`station`] (queues, conferences, menus), [`relay`] (between their old and their new dialogs), [`session`] (session
//! descriptions), [`identity`] (caller ID and privacy), [`transfer`] (calls that a phone names), [`ringing`] (unanswered calls), [`connection`] (TCP, TLS, websockets), [`record`]
//! (call detail records), [`refusals`] (bad input). Not here: the keys of encrypted media, which are passed on and never kept.

pub mod address;
pub mod book;
pub mod connection;
pub mod farewell;
pub mod fuzz;
pub mod hep;
pub mod identity;
pub mod leg;
pub mod message;
pub mod mirror;
pub mod record;
pub mod recovery;
pub mod refusals;
pub mod relay;
pub mod ringing;
#[cfg(test)]
mod sample_tests;
pub mod session;
pub mod station;
pub mod tracker;
pub mod transfer;

pub use book::{Joined, Way};
pub use leg::Leg;
pub use tracker::{Office, Step, Tracker};
