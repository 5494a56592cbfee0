//! The chart and the custom resource.

mod chart;
mod platform;
mod restore;
mod validation;
