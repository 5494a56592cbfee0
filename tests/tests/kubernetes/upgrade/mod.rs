//! Upgrades of a running cluster.

mod image;
mod old_pods;
mod rollout;
