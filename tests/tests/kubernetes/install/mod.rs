//! The chart and the custom resource.

mod chart;
mod platform;
mod registry;
mod restore;
mod validation;
