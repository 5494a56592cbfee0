//! End-to-end tests on hosts without Kubernetes: network namespaces with a real Asterisk each. One module for each topic of `cargo xtask test`.

#![allow(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod calls;
mod configuration;
mod ctl;
mod data;
mod failover;
mod health;
mod install;
mod interfaces;
mod manual;
mod networks;
mod status;
mod switchover;
mod tools;
mod upgrade;

/// The timeout for what takes a second or less on an idle machine. Several tests run at a time, so it is no limit of the product:
/// those are in the modules `timing`, whose tests run alone.
const SHORT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);
