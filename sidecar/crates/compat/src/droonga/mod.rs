//! Droonga's `system.status`: the bare body over HTTP, and request and response over Fluentd's forward protocol. Reading order: [`status`] (the
//! body), [`msgpack`] (encoding), [`forward`] (Fluentd's three modes), [`message`] (requests and responses), `asker` (where a response may go),
//! [`server`]. Out of scope: the rest of Droonga; the forward protocol's own authentication and gzip.

mod asker;
pub mod forward;
pub mod message;
pub mod msgpack;
pub mod server;
pub mod status;

pub use server::Droonga;
