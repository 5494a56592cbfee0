//! Droonga's `system.status`: the bare body over HTTP, and request and response over Fluentd's forward protocol. Reading order: [`status`] (the
//! body), [`msgpack`] (encoding), [`forward`] (Fluentd's three modes), [`message`] (requests and responses), `reply_address` (where a response may go),
//! [`server`]. Out of scope: the rest of Droonga; the forward protocol's own authentication and gzip.

pub mod forward;
pub mod message;
pub mod msgpack;
mod reply_address;
pub mod server;
pub mod status;

pub use server::Droonga;
