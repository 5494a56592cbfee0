//! What all interfaces for clients share: the cluster's state as one [`View`], one queue of [`Request`]s with their [`Job`]s (both reached through the
//! [`ApiContext`]), the [`token`], [`tls`], and [`OnDropped`] for counting dropped clients. No interface can slow the core, the controller or another
//! interface (I5). Not here: any protocol.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

#[cfg(target_os = "linux")]
mod context;
mod dropped;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod forecast;
pub mod job;
#[cfg(target_os = "linux")]
pub mod tls;
pub mod token;
pub mod view;

#[cfg(target_os = "linux")]
pub use context::{ApiContext, JOB_UPDATES_CAPACITY};
pub use dropped::OnDropped;
pub use job::{Action, Job, JobState, Refusal, Request, Step, Strategy};
pub use view::{NodeView, View};
