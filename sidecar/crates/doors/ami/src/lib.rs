//! The AMI hub: one connection to Asterisk's manager, and any number of clients that speak AMI unchanged, over TCP, TLS and a unix
//! socket; and a durable queue of actions.
//!
//! Reading order: `pbx_syntax::ami` (parsing); [`user`], [`class`], `restrict`, [`filter`] (permissions and event filters); [`hub`] (the state machine);
//! [`shell`] (its sockets and thread); [`queue`] (the durable queue), fed by [`spool`] (action files) and [`http`]; [`config`]; [`fuzz`].
//!
//! Invariants:
//! - A client's input reaches Asterisk only after it was parsed as Asterisk will parse it.
//! - No action is sent twice.
//! - A client's unrequested output stays below 1 MiB.
//! - The hub knows nothing of roles.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod class;
pub mod config;
pub mod filter;
pub mod fuzz;
pub mod http;
pub mod hub;
pub mod queue;
mod restrict;
pub mod shell;
pub mod spool;
pub mod user;
