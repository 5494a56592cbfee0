//! End-to-end tests on the local Kubernetes. One module for each topic of `cargo xtask test`.

#![allow(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod calls;
mod configuration;
mod ctl;
mod data;
mod failover;
mod install;
mod interfaces;
mod manual;
mod networks;
mod shop;
mod status;
mod support;
mod switchover;
mod upgrade;
