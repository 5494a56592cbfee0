//! The chart and the custom resource.

mod chart;
mod defaults;
mod network_policy;
mod platform;
mod registry;
mod restore;
mod validation;
