//! Streams between two nodes over loopback.

use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

use super::message::{read_message, write_message};
use super::{Dialer, Incoming, Listeners, Routes, Service, StreamKey};

struct Node {
    address: std::net::SocketAddr,
    incoming: mpsc::Receiver<Incoming>,
    refused: Arc<Mutex<Vec<&'static str>>>,
    keys: watch::Sender<Vec<StreamKey>>,
}

/// Listens as seat 1.
async fn node() -> Node {
    let mut routes = Routes::default();
    let incoming = routes.subscribe(Service::Ami);
    let refused = Arc::new(Mutex::new(Vec::new()));
    let noted = refused.clone();
    let note = move |reason| noted.lock().unwrap().push(reason);
    let (keys, keys_rx) = watch::channel(vec![key(7)]);
    let listeners = Listeners::new(keys_rx, 1, routes, note);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { listeners.serve(listener).await });
    Node {
        address,
        incoming,
        refused,
        keys,
    }
}

fn key(byte: u8) -> StreamKey {
    StreamKey::new([byte; 32])
}

fn dialer(node: &Node, byte: u8) -> Dialer {
    dialer_with(node, vec![key(byte)]).0
}

fn dialer_with(node: &Node, keys: Vec<StreamKey>) -> (Dialer, watch::Sender<Vec<StreamKey>>) {
    let (_, addresses) = watch::channel(vec![vec![], vec![node.address]]);
    let (keys, keys_rx) = watch::channel(keys);
    (Dialer::new(keys_rx, 0, addresses), keys)
}

#[tokio::test]
async fn bytes_arrive_in_order_in_both_directions() {
    let mut node = node().await;
    let mut here = dialer(&node, 7).open(1, Service::Ami).await.unwrap();
    let Incoming {
        seat,
        stream: mut there,
    } = node.incoming.recv().await.unwrap();
    assert_eq!(seat, 0);
    let sent: Vec<u8> = (0..300_000_u32).map(|number| number as u8).collect();
    let expected = sent.clone();
    let echo = tokio::spawn(async move {
        let mut found = Vec::new();
        there.read_to_end(&mut found).await.unwrap();
        there.write_all(&found).await.unwrap();
        there.shutdown().await.unwrap();
    });
    here.write_all(&sent).await.unwrap();
    here.shutdown().await.unwrap();
    let mut back = Vec::new();
    here.read_to_end(&mut back).await.unwrap();
    assert!(back == expected);
    echo.await.unwrap();
}

#[tokio::test]
async fn messages_keep_their_boundaries_and_size_limit() {
    let mut node = node().await;
    let mut here = dialer(&node, 7).open(1, Service::Ami).await.unwrap();
    let mut there = node.incoming.recv().await.unwrap().stream;
    write_message(&mut here, b"one").await.unwrap();
    write_message(&mut here, b"").await.unwrap();
    write_message(&mut here, &[1; 100]).await.unwrap();
    assert_eq!(read_message(&mut there, 99).await.unwrap().unwrap(), b"one");
    assert_eq!(read_message(&mut there, 99).await.unwrap().unwrap(), b"");
    let error = read_message(&mut there, 99).await.unwrap_err();
    assert_eq!(error.reason(), "TooLong");
}

#[tokio::test]
async fn a_cut_connection_is_an_error() {
    let mut node = node().await;
    let here = dialer(&node, 7).open(1, Service::Ami).await.unwrap();
    let mut there = node.incoming.recv().await.unwrap().stream;
    drop(here);
    let mut found = Vec::new();
    assert!(there.read_to_end(&mut found).await.is_err());
}

/// The dialler has the new key first, then both have both, then the listener refuses the old one.
#[tokio::test]
async fn streams_survive_a_key_rotation_until_their_key_is_retired() {
    let mut node = node().await;
    let (dialler, _keys) = dialer_with(&node, vec![key(8), key(7)]);
    let mut old = dialler.open(1, Service::Ami).await.unwrap();
    let mut old_there = node.incoming.recv().await.unwrap().stream;
    node.keys.send_replace(vec![key(8), key(7)]);
    let mut new = dialler.open(1, Service::Ami).await.unwrap();
    let mut new_there = node.incoming.recv().await.unwrap().stream;
    write_message(&mut old, b"one").await.unwrap();
    assert!(read_message(&mut old_there, 9).await.is_ok());

    node.keys.send_replace(vec![key(8)]);
    write_message(&mut old, b"two").await.unwrap();
    assert!(read_message(&mut old_there, 9).await.is_err());
    assert!(write_message(&mut old_there, b"two").await.is_err());
    write_message(&mut new, b"two").await.unwrap();
    let received = read_message(&mut new_there, 9).await.unwrap();
    assert_eq!(received.as_deref(), Some(&b"two"[..]));
    assert!(dialer(&node, 7).open(1, Service::Ami).await.is_err());
}

#[tokio::test]
async fn unauthenticated_clients_are_refused_and_block_no_peer() {
    let mut node = node().await;
    assert!(dialer(&node, 8).open(1, Service::Ami).await.is_err());
    assert!(dialer(&node, 7).open(1, Service::Heartbeat).await.is_ok());
    // Many connections that send nothing.
    let mut idle_connections = Vec::new();
    for _ in 0..200 {
        idle_connections.push(TcpStream::connect(node.address).await.unwrap());
    }
    let open = dialer(&node, 7);
    let opened = tokio::time::timeout(Duration::from_millis(900), open.open(1, Service::Ami));
    assert!(opened.await.unwrap().is_ok());
    assert!(node.incoming.recv().await.is_some());
    let refused = node.refused.lock().unwrap().clone();
    for reason in ["NotAuthentic", "UnknownService", "GaveWay"] {
        assert!(refused.contains(&reason), "{reason} is not in {refused:?}");
    }
}
