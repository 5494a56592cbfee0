//! The stream on which released versions reach a peer's AMI: the secret of a fixed user, then AMI itself.

use pbx_peer::stream::{Dialer, Listeners, Routes, Service, StreamKey};
use pbx_testkit::samples::hex_lines;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::{Connector as _, PeerConnector};

#[tokio::test]
async fn start_of_the_stream() {
    let (_keys, keys) = watch::channel(vec![StreamKey::new([1; 32])]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_, addresses) = watch::channel(vec![vec![], vec![listener.local_addr().unwrap()]]);
    let mut routes = Routes::default();
    let mut incoming = routes.subscribe(Service::Ami);
    let listeners = Listeners::new(keys.clone(), 1, routes, |_| {});
    tokio::spawn(async move { listeners.serve(listener).await });
    let dialer = Dialer::new(keys, 0, addresses);

    tokio::spawn(async move {
        let mut stream = incoming.recv().await.unwrap().stream;
        stream
            .write_all(&hex_lines(include_str!("samples/0.1.0/ami-stream.hex"))[0])
            .await
            .unwrap();
        stream.flush().await.unwrap();
    });
    let connector = PeerConnector {
        dialer,
        seat: 1,
        suspend_limit: std::time::Duration::ZERO,
    };
    let (_, account) = connector.connect().await.unwrap();
    assert_eq!(
        (&*account.user, account.secret.as_bytes()),
        ("pbx-ha", &b"secret"[..])
    );
}
