//! The stream on which released versions relay a SysAdm client to another node.

use std::sync::Arc;

use pbx_api::token::Token;
use pbx_api::{ApiContext, fixtures};
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Listeners, Routes, Service, StreamKey};
use pbx_testkit::samples::assert_encodes;
use tokio::net::TcpListener;
use tokio::sync::{broadcast, mpsc, watch};

use super::hub::Hub;
use super::server::Sysadm;

#[tokio::test]
async fn relayed_request_and_response() {
    let (_keys, keys) = watch::channel(vec![StreamKey::new([1; 32])]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_, addresses) = watch::channel(vec![vec![], vec![listener.local_addr().unwrap()]]);
    let mut routes = Routes::default();
    let incoming = routes.subscribe(Service::SysAdm);
    let listeners = Listeners::new(keys.clone(), 1, routes, |_| {});
    tokio::spawn(async move { listeners.serve(listener).await });
    let dialer = Dialer::new(keys, 0, addresses);

    let context = ApiContext {
        view: watch::channel(Arc::new(fixtures::two_nodes())).1,
        requests: mpsc::channel(1).0,
        jobs: broadcast::channel(1).0,
        dialer: dialer.clone(),
    };
    let (hub, _events) = Hub::follow(context.clone(), Vec::new());
    tokio::spawn(Sysadm::new(context, hub, Token::load_and_watch(None).0).serve_peers(incoming));
    let request = br#"{"namespace":"events","name":"subscribe","id":"1","args":["dispatcher"]}"#;
    let mut stream = dialer.open(1, Service::SysAdm).await.unwrap();
    write_message(&mut stream, request).await.unwrap();
    let response = read_message(&mut stream, 1024).await.unwrap().unwrap();
    assert_encodes(
        include_str!("samples/0.1.0/relay.hex"),
        &[request.to_vec(), response],
        Clone::clone,
    );
}
