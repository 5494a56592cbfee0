//! The protocols by which unmodified clients of other systems read the cluster's state: HAAst, Linux-HA Heartbeat, SysAdm and Droonga.
//!
//! Each is a module with a pure codec (bytes in, messages out) and a thin server, and sees the sidecar only through `pbx-api`. A client uses bounded resources.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod droonga;
pub mod haast;
pub mod heartbeat;
pub mod sysadm;
mod unix_socket;
