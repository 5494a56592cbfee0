//! Linux-HA Heartbeat's client interface: what programs linked with `libhbclient`, and `cl_status`, find at its socket.
//!
//! Reading order: [`frame`], [`message`], `field`, `string_form`, `netstring` (encoding); [`nodes`], [`changes`], `deadtime` (the cluster in Heartbeat's
//! terms); `signon`, [`permission`] (authorisation); [`requests`] (queries); [`hub`] (all clients, pure); `routing`, [`peers`] (between clients of
//! different nodes); `role_requests`, `fifo` (role changes); [`server`], `connection`, `signals` (sockets and processes). `docs/reference/heartbeat_api.md`
//! lists the supported requests and the differences from Heartbeat.

pub mod changes;
mod connection;
mod deadtime;
mod field;
mod fifo;
pub mod frame;
pub mod hub;
pub mod message;
mod netstring;
pub mod nodes;
pub mod peers;
pub mod permission;
pub mod requests;
mod role_requests;
mod routing;
#[cfg(test)]
mod sample_tests;
pub mod server;
mod signals;
mod signon;
mod string_form;
#[cfg(test)]
mod tests;

pub use peers::{FromPeer, PeerMessages, ToPeers};
pub use permission::{ApiAuth, Rule, Settings};
pub use server::{HeartbeatError, Listener, bind, serve};

/// Where `libhbclient` connects to; compiled into it.
pub const SOCKET: &str = "/run/heartbeat/register";

/// Fuzz target: any input is refused or parsed, and a parsed message survives encoding and parsing again.
pub fn fuzz_one(bytes: &[u8]) {
    let mut reader = frame::FrameReader::default();
    reader.push(bytes);
    while let Ok(Some(body)) = reader.next_body() {
        check_message(body);
    }
    check_message(bytes);
}

fn check_message(body: &[u8]) {
    if let Ok(message) = message::Message::parse(body) {
        let again = message::Message::parse(&message.encode());
        assert_eq!(
            again.as_ref(),
            Ok(&message),
            "a message changes when it is written"
        );
    }
}
