//! The hub's sockets, threads and file, on loopback, in front of a mock of Asterisk's manager. The hub's logic is tested
//! in `src/hub/tests/`; the end-to-end tests use a real Asterisk.

#![allow(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use pbx_ami::config::{AmiConfig, Settings, UserConfig};
use pbx_ami::hub::{Account, Readiness};
use pbx_ami::queue::Queue;
use pbx_ami::shell::{self, Connector, TcpConnector};
use pbx_ami::user::Secret;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::watch;

/// Whatever takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A manager on loopback.
struct Manager {
    address: SocketAddr,
    listener: TcpListener,
    connections: Arc<Mutex<Vec<TcpStream>>>,
}

impl Manager {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let connections: Arc<Mutex<Vec<TcpStream>>> = Arc::default();
        let (accepting, kept) = (listener.try_clone().unwrap(), connections.clone());
        std::thread::spawn(move || {
            while let Ok((stream, _)) = accepting.accept() {
                kept.lock().unwrap().push(stream.try_clone().unwrap());
                std::thread::spawn(move || serve(stream));
            }
        });
        Self {
            address,
            listener,
            connections,
        }
    }

    /// As `kill -9`: nobody listens any more, and all connections end.
    fn end(self) {
        let listener = socket2::SockRef::from(&self.listener);
        listener.shutdown(Shutdown::Both).unwrap();
        for stream in self.connections.lock().unwrap().drain(..) {
            stream.shutdown(Shutdown::Both).ok();
        }
    }
}

/// One session, one action after the other. An end of the connection ends it.
fn serve(mut stream: TcpStream) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    stream.write_all(b"Asterisk Call Manager/11.0.0\r\n").ok();
    loop {
        let mut action = String::new();
        while !action.ends_with("\r\n\r\n") {
            if reader.read_line(&mut action).unwrap_or(0) == 0 {
                return;
            }
        }
        stream.write_all(answer(&action).as_bytes()).ok();
        if action.contains("Username: stranger") {
            return;
        }
    }
}

fn answer(action: &str) -> String {
    let value = |name: &str| {
        let mut lines = action.lines();
        lines.find_map(|line| line.strip_prefix(name)).unwrap_or("")
    };
    let id = match value("ActionID: ") {
        "" => String::new(),
        id => format!("ActionID: {id}\r\n"),
    };
    if action.contains("Username: stranger") {
        return format!("Response: Error\r\n{id}Message: Authentication failed\r\n\r\n");
    }
    let (lines, after) = match value("Action: ") {
        "Challenge" => ("Challenge: 5".to_owned(), String::new()),
        "Login" if action.contains("Events: on") => (
            "Message: Authentication accepted".to_owned(),
            "Event: FullyBooted\r\nPrivilege: system,all\r\n\r\n".to_owned(),
        ),
        "ListCommands" => (
            "Ping: x  (Priv: <none>)\r\nGetConfig: x  (Priv: config,all)\r\nOriginate: x  (Priv: originate,all)".to_owned(),
            String::new(),
        ),
        "Command" => ("Output:  read perm: all".to_owned(), String::new()),
        "CoreShowChannels" => (
            "EventList: start".to_owned(),
            format!("Event: CoreShowChannel\r\n{id}Channel: a\r\nUniqueid: 1.2\r\nLinkedid: 1.2\r\n\r\nEvent: CoreShowChannelsComplete\r\n{id}EventList: Complete\r\n\r\n"),
        ),
        "Originate" if action.contains("PreDialGoSub") && !action.contains("Async") => {
            ("Message: with subroutine".to_owned(), String::new())
        }
        name => (format!("Message: {name}"), String::new()),
    };
    format!("Response: Success\r\n{id}{lines}\r\n\r\n{after}")
}

fn settings(folder: &Path) -> Settings {
    let user = |name: &str, write: &str| UserConfig {
        name: name.into(),
        secret: Some("s3cret".into()),
        read: "all".into(),
        write: write.into(),
        ..UserConfig::default()
    };
    let config = AmiConfig {
        socket: Some(folder.join("ami.sock")),
        users: vec![user("desk", "all"), user("weak", "originate")],
        ..AmiConfig::default()
    };
    config.check("").unwrap()
}

/// A hub in front of that manager, once it is ready.
fn start(manager: &Manager, settings: &Settings) -> shell::Handle {
    start_as("hub", manager, settings, |readiness| {
        *readiness == Readiness::Ready
    })
}

/// A hub that logs in as `user`, once its readiness satisfies `is_expected`.
fn start_as(
    user: &str,
    manager: &Manager,
    settings: &Settings,
    is_expected: impl FnMut(&Readiness) -> bool,
) -> shell::Handle {
    let account = Account {
        user: user.into(),
        secret: Secret::new("x".into()),
    };
    let address = manager.address;
    let connector: Arc<dyn Connector> = Arc::new(TcpConnector { address, account });
    let (_route_tx, route) = watch::channel(Some(connector));
    let mut handle = shell::start(settings, route).unwrap();
    let ready = handle.readiness.wait_for(is_expected);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, ready).await.map(drop) })
        .unwrap();
    handle
}

/// Logs in and sends this.
fn client(settings: &Settings, text: &str) -> UnixStream {
    let mut stream = UnixStream::connect(settings.socket.as_ref().unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let login = "Action: Login\r\nUsername: desk\r\nSecret: s3cret\r\nEvents: call\r\n\r\n";
    stream.write_all(login.as_bytes()).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    stream
}

/// Reads up to this text.
fn read_to(stream: &mut UnixStream, end: &str) -> String {
    let mut received = String::new();
    let mut bytes = [0; 4096];
    while !received.contains(end) {
        let count = stream.read(&mut bytes).unwrap();
        assert_ne!(count, 0, "closed after {received}");
        received.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
    }
    received
}

#[test]
fn a_half_closed_client_reads_all_its_answers() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, settings) = (Manager::start(), settings(folder.path()));
    let _hub = start(&manager, &settings);
    let ask = "Action: GetConfig\r\n\r\nAction: Foo\r\n\r\nAction: Ping\r\n\r\n";
    let mut half = client(&settings, ask);
    half.shutdown(Shutdown::Write).unwrap();
    let mut logged_off = client(&settings, &format!("{ask}Action: Logoff\r\n\r\n"));
    for (stream, answers) in [(&mut half, 4), (&mut logged_off, 5)] {
        let mut received = String::new();
        stream.read_to_string(&mut received).unwrap();
        assert_eq!(
            received.matches("Response: ").count(),
            answers,
            "{received}"
        );
    }
    manager.end();
}

#[test]
fn a_call_with_a_subroutine_has_a_connection_of_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, settings) = (Manager::start(), settings(folder.path()));
    let _hub = start(&manager, &settings);
    let mut stream = client(
        &settings,
        "Action: Originate\r\nActionID: 5\r\nChannel: a/b\r\nContext: c\r\nExten: e\r\nPriority: 1\r\nPreDialGoSub: s,s,1\r\n\r\n",
    );
    let received = read_to(&mut stream, "with subroutine\r\n\r\n");
    assert!(received.contains("ActionID: 5\r\n"), "{received}");
    manager.end();
}

#[test]
fn calls_end_with_their_asterisk() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, settings) = (Manager::start(), settings(folder.path()));
    let mut hub = start(&manager, &settings);
    let mut stream = client(&settings, "Action: Ping\r\n\r\n");
    read_to(&mut stream, "Message: Ping");
    manager.end();
    let received = read_to(&mut stream, "Event: Hangup\r\n");
    assert!(!received.contains("Outcome unknown"), "{received}");
    let readiness = hub.readiness.latest_and_update();
    assert!(matches!(readiness, Readiness::Unready(_)), "{readiness:?}");
}

#[test]
fn a_refused_login_is_reported_as_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let (manager, settings) = (Manager::start(), settings(folder.path()));
    let first = Readiness::Unready("it has not connected yet".into());
    let hub = start_as("stranger", &manager, &settings, |now| *now != first);
    let readiness = hub.readiness.latest();
    assert!(
        matches!(&readiness, Readiness::Unready(why) if why.contains("refused the login of stranger")),
        "{readiness:?}"
    );
    manager.end();
}

/// The response's status and body. `request` is the request line, optionally followed by headers.
fn http(address: SocketAddr, user: &str, request: &str, body: &str) -> (u16, String) {
    let (request, headers) = request.split_once('\n').unwrap_or((request, "X: y"));
    let login = base64::engine::general_purpose::STANDARD.encode(format!("{user}:s3cret"));
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let length = body.len();
    write!(
        stream,
        "{request} HTTP/1.1\r\nHost: hub\r\n{headers}\r\nConnection: close\r\nAuthorization: Basic {login}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, body.to_owned())
}

/// Starts a hub with its queue and HTTP interface in front of that manager.
fn transactions(manager: &Manager, folder: &Path) -> SocketAddr {
    let settings = settings(folder);
    let hub = start(manager, &settings);
    let queue = Queue::start(&folder.join("queue.redb"), hub).unwrap();
    let router = pbx_ami::http::router(queue, settings.users.clone());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            axum::serve(listener, router).await.unwrap();
        });
    });
    address
}

#[test]
fn a_repeated_post_is_the_same_transaction() {
    let folder = tempfile::tempdir().unwrap();
    let manager = Manager::start();
    let address = transactions(&manager, folder.path());
    let post = |user: &str, key: &str, body: &str| {
        let request = format!("POST /v1/ami/actions\nIdempotency-Key: {key}");
        http(address, user, &request, body)
    };
    let ping = r#"{"action": "Ping", "headers": {"A": 1, "B": 2}}"#;
    assert_eq!(
        post("desk", "one", ping),
        (202, r#"{"id":0,"state":"ready"}"#.to_owned())
    );
    http(address, "desk", "GET /v1/ami/actions/0?wait=10", "");
    let same = r#"{"headers":{"B":2,"A":1},"action":"Ping"}"#;
    assert_eq!(
        post("desk", "one", same),
        (200, r#"{"id":0,"state":"done"}"#.to_owned())
    );
    let (status, response) = post("desk", "one", r#"{"action": "Ping"}"#);
    assert!(status == 422 && response.contains("record 0"), "{response}");
    assert_eq!(post("weak", "one", ping).1, r#"{"id":1,"state":"ready"}"#);
    assert_eq!(post("desk", "two", ping).1, r#"{"id":2,"state":"ready"}"#);
    let long = "x".repeat(256);
    for key in ["", "a\r\nIdempotency-Key: b", "\u{e4}", &long] {
        let (status, response) = post("desk", key, ping);
        assert!(
            status == 400 && response.contains("Idempotency-Key: "),
            "{response}"
        );
    }
    manager.end();
}

#[test]
fn a_list_has_ones_own_transactions_and_the_newest_first() {
    let folder = tempfile::tempdir().unwrap();
    let manager = Manager::start();
    let address = transactions(&manager, folder.path());
    for (user, action) in [("desk", "Ping"), ("weak", "Ping"), ("desk", "Foo")] {
        let body = format!(r#"{{"action": "{action}"}}"#);
        http(address, user, "POST /v1/ami/actions", &body);
    }
    http(address, "desk", "GET /v1/ami/actions/2?wait=10", "");
    http(address, "desk", "GET /v1/ami/actions/0?wait=10", "");
    let list = |user: &str, query: &str| {
        let (status, text) = http(address, user, &format!("GET /v1/ami/actions{query}"), "");
        assert_eq!(status, 200, "{text}");
        let list: serde_json::Value = serde_json::from_str(&text).unwrap();
        let ids = list.as_array().unwrap().iter();
        ids.map(|one| one["id"].as_u64().unwrap())
            .collect::<Vec<_>>()
    };
    assert_eq!(list("desk", ""), [2, 0]);
    assert_eq!(list("weak", ""), [1]);
    assert_eq!(list("desk", "?state=failed"), [2]);
    assert_eq!(list("desk", "?action=ping&limit=1"), [0]);
    let (status, response) = http(address, "desk", "GET /v1/ami/actions?stat=done", "");
    assert!(
        status == 400 && response.contains("stat: is no filter"),
        "{response}"
    );
    manager.end();
}

#[test]
fn a_record_is_for_the_user_who_made_it() {
    let folder = tempfile::tempdir().unwrap();
    let manager = Manager::start();
    let address = transactions(&manager, folder.path());
    let body = r#"{"action": "GetConfig", "headers": {"Filename": "manager.conf"}}"#;
    let accepted = http(address, "desk", "POST /v1/ami/actions", body);
    assert_eq!(accepted, (202, r#"{"id":0,"state":"ready"}"#.to_owned()));
    let (status, record) = http(address, "desk", "GET /v1/ami/actions/0?wait=10", "");
    assert!(
        status == 200 && record.contains("Message: GetConfig"),
        "{record}"
    );
    let (status, response) = http(address, "weak", "GET /v1/ami/actions/0?wait=10", "");
    assert!(
        status == 404 && !response.contains("GetConfig"),
        "{response}"
    );
    manager.end();
}
