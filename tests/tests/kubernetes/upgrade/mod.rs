//! Upgrades of a running cluster.

mod image;
mod rollout;
