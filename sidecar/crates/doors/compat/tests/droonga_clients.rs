//! Droonga's interface under what Fluentd, its loggers and Droonga's own clients send, over loopback.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

#[path = "support/runtime.rs"]
mod runtime;

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use pbx_api::fixtures;
use pbx_compat::droonga::Droonga;
use pbx_compat::droonga::status::Naming;
use rmp::encode::{write_array_len, write_map_len, write_str, write_uint};
use runtime::on_a_thread;
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(10);
/// An answer is there by then, or none comes.
const QUIET: Duration = Duration::from_millis(300);
/// How a chunk named `c1` is acknowledged.
const ACK: &[u8] = b"\x81\xa3ack\xa2c1";

fn start() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    on_a_thread(async move {
        let (view, view_rx) = watch::channel(Arc::new(fixtures::two_nodes()));
        let naming = Naming {
            port: address.port(),
            internal_port: 6940,
            tag: "droonga".into(),
        };
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        tokio::spawn(async move {
            let _view = view;
            Droonga::new(view_rx, naming).serve(listener, |_| {}).await;
        });
    });
    address
}

/// A record under `tag` in a chunk that is to be acknowledged, as Fluentd sends it with `require_ack_response`.
fn chunk(tag: &str, record: &[(&str, &str)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_array_len(&mut bytes, 3).unwrap();
    write_str(&mut bytes, tag).unwrap();
    write_array_len(&mut bytes, 1).unwrap();
    write_array_len(&mut bytes, 2).unwrap();
    write_uint(&mut bytes, 1_700_000_000).unwrap();
    write_map_len(&mut bytes, u32::try_from(record.len()).unwrap()).unwrap();
    for (key, value) in record {
        write_str(&mut bytes, key).unwrap();
        write_str(&mut bytes, value).unwrap();
    }
    bytes.extend_from_slice(b"\x81\xa5chunk\xa2c1");
    bytes
}

/// The bytes that come back over the connection until it is quiet.
fn received(server: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut socket = TcpStream::connect(server).unwrap();
    socket.set_read_timeout(Some(QUIET)).unwrap();
    socket.write_all(bytes).unwrap();
    let (mut received, mut piece) = (Vec::new(), [0; 4096]);
    loop {
        match socket.read(&mut piece) {
            Ok(length) if length > 0 => received.extend_from_slice(&piece[..length]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                return received;
            }
            ended => panic!("the server closed: {ended:?}"),
        }
    }
}

/// The bytes of one connection to `listener`; empty if none came in time.
fn delivered(listener: &TcpListener) -> Vec<u8> {
    listener.set_nonblocking(true).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if let Ok((mut socket, _)) = listener.accept() {
            socket.set_nonblocking(false).unwrap();
            let mut received = Vec::new();
            socket.read_to_end(&mut received).unwrap();
            return received;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Vec::new()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

#[test]
fn a_line_of_a_log_is_acknowledged_and_gets_no_response() {
    let server = start();
    for record in [
        &[("message", "no field of that name")][..],
        &[("type", "access"), ("message", "GET /")],
        &[("type", "order"), ("id", "7")],
    ] {
        assert_eq!(
            received(server, &chunk("app.log", record)),
            ACK,
            "{record:?}"
        );
    }
}

#[test]
fn the_acknowledgement_leaves_before_any_response() {
    let server = start();
    for (tag, kind, response) in [
        ("app.log", "system.status", "system.status.result"),
        ("droonga.message", "search", "UnknownType"),
    ] {
        let received = received(server, &chunk(tag, &[("type", kind), ("id", "7")]));
        assert!(
            received.starts_with(ACK),
            "{}",
            String::from_utf8_lossy(&received)
        );
        assert!(contains(&received, response), "{kind}");
    }
}

#[test]
fn a_response_goes_to_the_asking_machine_by_whatever_name_it_has_for_itself() {
    let server = start();
    // 127.1 is not an IP literal to Rust, but the system's resolver reads it as 127.0.0.1: a name that needs no name server.
    for (host, listens_at) in [
        ("127.0.0.1", [127, 0, 0, 1]),
        ("localhost", [127, 0, 0, 1]),
        ("127.0.1.1", [127, 0, 1, 1]),
        ("127.1", [127, 0, 0, 1]),
    ] {
        let listener = TcpListener::bind((Ipv4Addr::from(listens_at), 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let reply_to = format!("{host}:{port}/client");
        let request = [
            ("id", "7"),
            ("type", "system.status"),
            ("replyTo", &reply_to),
        ];
        assert_eq!(
            received(server, &chunk("droonga.message", &request)),
            ACK,
            "{host}"
        );
        let response = delivered(&listener);
        assert!(contains(&response, "client.message"), "{host}");
        assert!(contains(&response, "system.status.result"), "{host}");
    }
}
