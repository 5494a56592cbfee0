//! End-to-end tests on hosts without Kubernetes: network namespaces with a real Asterisk each. One module for each topic of `cargo xtask test`.

#![allow(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod calls;
mod configuration;
mod data;
mod failover;
mod health;
mod interfaces;
mod manual;
mod switchover;
