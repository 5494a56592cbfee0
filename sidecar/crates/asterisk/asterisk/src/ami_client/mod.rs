//! AMI, Asterisk's manager interface, as far as the sidecar itself needs it. It keeps two sessions open: one for actions and one for events.
//!
//! Reading order: `codec.rs` and `answer.rs` (bytes and lists, pure), `session.rs` (a login), `pool.rs` (who has a session), `sequential.rs` (one action at a time),
//! `client.rs` and `connection.rs` (`Ami`: several at once), `commands.rs` (typed requests), `events.rs` and `event_framing.rs`, `error.rs`,
//! `fake.rs` (a server for tests). Not here: users' AMI clients, which connect to the hub (`pbx-ami`).

mod answer;
mod client;
mod codec;
mod commands;
mod connection;
mod error;
mod event_framing;
mod events;
#[cfg(any(test, feature = "fixtures"))]
mod fake;
mod pool;
#[cfg(test)]
mod remote_text_tests;
mod sequential;
mod session;

pub use answer::Response;
pub use client::Ami;
pub use codec::Message;
#[cfg(any(test, feature = "fixtures"))]
pub use codec::read_messages;
pub use error::AmiError;
pub(crate) use events::SharedEvents;
pub use events::{Events, Subscription};
#[cfg(any(test, feature = "fixtures"))]
pub use fake::FakeManager;
pub(crate) use pool::Pool;
pub use sequential::SequentialAmi;
pub(crate) use session::Login;
