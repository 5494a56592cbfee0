//! The chart and the custom resource.

mod chart;
mod validation;
