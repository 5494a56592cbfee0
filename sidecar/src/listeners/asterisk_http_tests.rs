//! The proxy in front of a fake of Asterisk's HTTP server.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::{TcpListener, TcpSocket};

use super::*;
use crate::listeners::http;
use crate::listeners::http_ports::CurrentServer;

const TIMEOUT: Duration = Duration::from_secs(5);
const UPGRADE: &str = "connection: Upgrade\r\nupgrade: websocket\r\n";

/// A proxy whose Asterisk greets each websocket, and sends back what it gets; other requests are answered with their own head.
struct Fixture {
    proxy: SocketAddr,
    active: watch::Sender<bool>,
    server: CurrentServer,
}

impl Fixture {
    async fn new(permits: usize) -> Self {
        let any = (Ipv4Addr::LOCALHOST, 0);
        let asterisk = TcpListener::bind(any).await.unwrap();
        let listener = TcpListener::bind(any).await.unwrap();
        let (active, is_active) = watch::channel(true);
        let server = CurrentServer::default();
        server.set(HttpServer::with_files(&[]));
        let shared = ProxyState {
            servers: server.subscribe(),
            address_rules: AddressRules::Client,
            judge: Arc::default(),
            asterisk: asterisk.local_addr().unwrap(),
            served: Served::Webrtc(["/ari".to_owned()].into()),
            ari: None,
            is_active,
            permits: Arc::new(Semaphore::new(permits)),
            on_dropped: OnDropped::new(|_| {}),
            websockets: Websockets::default(),
        };
        tokio::spawn(async move {
            while let Ok((socket, _)) = asterisk.accept().await {
                tokio::spawn(fake_asterisk(socket));
            }
        });
        let proxy = listener.local_addr().unwrap();
        let dropped = OnDropped::new(|_| {});
        tokio::spawn(http::serve(
            listener,
            http::Transport::Plain,
            serve(shared),
            dropped,
        ));
        Self {
            proxy,
            active,
            server,
        }
    }

    /// Sends a request; returns the connection and the head of the answer.
    async fn request(&self, path: &str, headers: &str) -> (BufReader<TcpStream>, String) {
        // Rules on 127.0.0.1 would be left to Asterisk.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let mut socket = socket.connect(self.proxy).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: pbx\r\n{headers}\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut socket = BufReader::new(socket);
        let head = head_of(&mut socket).await;
        (socket, head)
    }
}

async fn head_of(socket: &mut BufReader<TcpStream>) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await.unwrap() > 0 {}
    head.to_lowercase()
}

async fn fake_asterisk(socket: TcpStream) {
    let mut socket = BufReader::new(socket);
    let head = head_of(&mut socket).await;
    if head.starts_with("get /ari/asterisk/ping ") {
        let answer =
            "HTTP/1.1 403 Forbidden\r\ncontent-type: text/html\r\ncontent-length: 0\r\n\r\n";
        socket.write_all(answer.as_bytes()).await.unwrap();
        return;
    }
    if !head.contains("upgrade: websocket") {
        let length = head.len();
        let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{head}");
        socket.write_all(answer.as_bytes()).await.unwrap();
        return;
    }
    let answer = format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\nhello");
    socket.write_all(answer.as_bytes()).await.unwrap();
    let mut bytes = [0; 5];
    while socket.read_exact(&mut bytes).await.is_ok() && bytes != *b"leave" {
        socket.write_all(&bytes).await.unwrap();
    }
}

async fn read<const N: usize>(socket: &mut BufReader<TcpStream>) -> [u8; N] {
    let mut bytes = [0; N];
    socket.read_exact(&mut bytes).await.unwrap();
    bytes
}

async fn assert_closed(socket: &mut BufReader<TcpStream>) {
    let end = tokio::time::timeout(TIMEOUT, socket.read(&mut [0])).await;
    assert_eq!(end.unwrap().unwrap(), 0);
}

#[tokio::test]
async fn a_phone_is_connected_until_asterisk_ends_it_or_the_node_is_not_active() {
    let fixture = Fixture::new(9).await;
    let (mut first, head) = fixture.request("/ws?a=b", UPGRADE).await;
    assert!(head.starts_with("http/1.1 101 "), "{head}");
    assert_eq!(read(&mut first).await, *b"hello");
    first.write_all(b"12345").await.unwrap();
    assert_eq!(read(&mut first).await, *b"12345");
    first.write_all(b"leave").await.unwrap();
    assert_closed(&mut first).await;

    let (mut second, _) = fixture.request("/ws", UPGRADE).await;
    assert_eq!(read(&mut second).await, *b"hello");
    fixture.active.send_replace(false);
    let end = tokio::time::timeout(TIMEOUT, second.read(&mut [0])).await;
    // The fence of a floating address lets nothing else out.
    let kind = end.unwrap().unwrap_err().kind();
    assert_eq!(kind, std::io::ErrorKind::ConnectionReset);
    let (_, head) = fixture.request("/ws", UPGRADE).await;
    assert!(head.starts_with("http/1.1 503 "), "{head}");
}

#[tokio::test]
async fn other_paths_are_passed_on_where_they_are_listed() {
    let fixture = Fixture::new(9).await;
    for path in [
        "/",
        "/wss",
        "/ws/",
        "/arid",
        "/httpstatus",
        "/%61ri",
        "//ari",
    ] {
        let (_, head) = fixture.request(path, "").await;
        assert!(head.starts_with("http/1.1 404 "), "{path}: {head}");
    }
    let header = "x-forwarded-for: 192.0.2.1\r\n";
    let (mut socket, head) = fixture
        .request("http://pbx/ari/channels?api_key=a:b", header)
        .await;
    assert!(head.starts_with("http/1.1 200 "), "{head}");
    let seen = head_of(&mut socket).await;
    assert!(
        seen.starts_with("get /ari/channels?api_key=a:b http/1.1\r\n"),
        "{seen}"
    );
    assert!(
        seen.contains("x-forwarded-for: 192.0.2.1, 127.0.0.2\r\n"),
        "{seen}"
    );
}

#[tokio::test]
async fn an_offer_of_http2_is_not_taken_for_a_websocket() {
    let fixture = Fixture::new(9).await;
    let offer = "connection: Upgrade, HTTP2-Settings\r\nupgrade: h2c\r\n";
    let (mut socket, head) = fixture.request("/ari/channels", offer).await;
    assert!(head.starts_with("http/1.1 200 "), "{head}");
    let seen = head_of(&mut socket).await;
    assert!(!seen.contains("\nupgrade:"), "{seen}");
}

/// As with a configuration from a node of an earlier release, whose server is never private.
#[tokio::test]
async fn the_refusal_of_a_restriction_is_not_taken_for_a_right_password() {
    let fixture = Fixture::new(9).await;
    let users = "[desk]\ntype=user\npassword=x\ndeny=127.0.0.1\n";
    fixture
        .server
        .set(HttpServer::with_files(&[("ari.conf", users)]));
    // `desk:wrong`, and the login of nobody.
    for (key, login) in [("desk:wrong", "ZGVzazp3cm9uZw=="), ("gone:x", "Og==")] {
        let (mut socket, _) = fixture
            .request(&format!("/ari/channels?api_key={key}"), "")
            .await;
        let seen = head_of(&mut socket).await;
        let expected = format!("authorization: basic {login}\r\n").to_lowercase();
        assert!(seen.contains(&expected), "{seen}");
    }
}

#[tokio::test]
async fn one_too_many_is_refused_until_another_leaves() {
    let fixture = Fixture::new(1).await;
    let (first, _) = fixture.request("/ws", UPGRADE).await;
    let (_, head) = fixture.request("/ws", UPGRADE).await;
    assert!(head.starts_with("http/1.1 503 "), "{head}");
    drop(first);
    let is_accepted = async {
        while !fixture
            .request("/ws", UPGRADE)
            .await
            .1
            .starts_with("http/1.1 101 ")
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, is_accepted).await.unwrap();
}
