//! AMI, Asterisk's manager interface, as far as the sidecar itself needs it.
//!
//! Reading order: `codec.rs` (bytes, pure), `connection.rs` (the task that owns the socket),
//! `client.rs` (`Ami`), `commands.rs` (typed requests), `sequential.rs` (the sensors' connections), `fake.rs` (a server for tests). Not here: users' AMI
//! clients, which connect to the hub (`pbx-ami`).

mod client;
mod codec;
mod commands;
mod connection;
#[cfg(any(test, feature = "fixtures"))]
mod fake;
mod sequential;

pub use client::{Ami, AmiError};
pub use codec::Message;
#[cfg(any(test, feature = "fixtures"))]
pub use codec::read_messages;
pub use connection::{EventSubscription, Response};
#[cfg(any(test, feature = "fixtures"))]
pub use fake::FakeManager;
pub use sequential::SequentialAmi;
