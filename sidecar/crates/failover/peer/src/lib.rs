//! The two transports between sidecars, both under the cluster's key (I6): [`heartbeat`] datagrams over UDP, and a [`stream`] over TCP for each
//! service. Not here: what the messages mean.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod heartbeat;
pub mod stream;
