//! Sends malformed input to the interfaces of a real sidecar. Each one must return an error in its own protocol, or close the
//! connection and count it. The node's state must not change, and the next client must be served.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use pbx_tests::bare_hosts::{BareHosts, TOKEN};
use pbx_tests::interfaces::raw;
use pbx_tests::netns::run_in;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
/// After this much silence, no further response is expected.
const IDLE_TIMEOUT: Duration = Duration::from_millis(400);
const MEGABYTE: usize = 1 << 20;
const HTTP: u16 = 8081;
const DROONGA: u16 = 10031;

/// An input and its expected outcome.
struct Case {
    name: &'static str,
    input: Vec<u8>,
    /// Whether the input is sent byte by byte.
    is_split: bool,
    /// Text that the response must contain; empty if none is expected.
    expected_text: &'static str,
    closes: bool,
    /// The `reason` label of the drop counter that must increase.
    drop_reason: Option<&'static str>,
}

/// A case that leaves the connection open.
fn answered(name: &'static str, input: impl Into<Vec<u8>>, expected_text: &'static str) -> Case {
    Case {
        name,
        input: input.into(),
        is_split: false,
        expected_text,
        closes: false,
        drop_reason: None,
    }
}

/// A case that is disconnected and counted, possibly after a response.
fn closed(name: &'static str, input: impl Into<Vec<u8>>, drop_reason: &'static str) -> Case {
    Case {
        closes: true,
        drop_reason: Some(drop_reason),
        ..answered(name, input, "")
    }
}

fn split(case: Case) -> Case {
    Case {
        is_split: true,
        ..case
    }
}

trait Connection: Read + Write {
    fn set_timeout(&self, timeout: Duration);
}

impl Connection for TcpStream {
    fn set_timeout(&self, timeout: Duration) {
        self.set_read_timeout(Some(timeout)).unwrap();
        self.set_nodelay(true).unwrap();
    }
}

impl Connection for UnixStream {
    fn set_timeout(&self, timeout: Duration) {
        self.set_read_timeout(Some(timeout)).unwrap();
    }
}

fn unix(hosts: &BareHosts, name: &str) -> Box<dyn Connection> {
    Box::new(UnixStream::connect(hosts.folder(0).join(name)).unwrap())
}

fn tcp(hosts: &BareHosts, port: u16) -> Box<dyn Connection> {
    let address = SocketAddrV4::new(hosts.host(0).address, port);
    let connected = run_in(&hosts.host(0).path(), || TcpStream::connect(address));
    Box::new(connected.unwrap().unwrap())
}

/// Runs each case on a new connection, sending `head` first.
fn check(
    hosts: &BareHosts,
    interface: &str,
    cases: &[Case],
    connect: &dyn Fn() -> Box<dyn Connection>,
    head: &[u8],
) {
    let actives = hosts.actives();
    for case in cases {
        let name = format!("{interface}: {}", case.name);
        let before = case.drop_reason.map(|reason| dropped(hosts, reason));
        let mut connection = connect();
        connection.set_timeout(SHORT_TIMEOUT);
        if !head.is_empty() {
            connection.write_all(head).unwrap();
            read_to(&mut *connection, b"\r\n\r\n");
        }
        let (closes, response) = exchange(&mut *connection, case);
        let response = String::from_utf8_lossy(&response);
        assert!(
            response.contains(case.expected_text),
            "{name}: {response:?}"
        );
        assert_eq!(closes, case.closes, "{name}: {response:?}");
        drop(connection);
        if let (Some(reason), Some(before)) = (case.drop_reason, before) {
            // The server closes the connection before it updates the counter.
            let deadline = Instant::now() + WAIT_TIMEOUT;
            while dropped(hosts, reason) == before && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(10));
            }
            assert_eq!(dropped(hosts, reason), before + 1, "{name}: {reason}");
        }
        assert_eq!(hosts.actives(), actives, "{name}");
    }
}

/// Sends the input and reads until the silence after the expected outcome. Returns whether the connection was closed, and the response.
fn exchange(connection: &mut dyn Connection, case: &Case) -> (bool, Vec<u8>) {
    let (input, deadline) = (&case.input, Instant::now() + SHORT_TIMEOUT);
    connection.set_timeout(IDLE_TIMEOUT);
    let piece = if case.is_split { 1 } else { input.len().max(1) };
    for piece in input.chunks(piece) {
        // The server may close the connection mid-write.
        if connection.write_all(piece).is_err() {
            break;
        }
    }
    let (mut response, mut piece) = (Vec::new(), [0; 4096]);
    loop {
        match connection.read(&mut piece) {
            Ok(0) => return (true, response),
            Ok(bytes) => response.extend_from_slice(&piece[..bytes]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                let is_expected =
                    !case.closes && String::from_utf8_lossy(&response).contains(case.expected_text);
                if is_expected || Instant::now() > deadline {
                    return (false, response);
                }
            }
            Err(_) => return (true, response),
        }
    }
}

fn read_to(connection: &mut dyn Connection, end: &[u8]) {
    let (mut read, mut byte) = (Vec::new(), [0]);
    while !read.ends_with(end) {
        connection.read_exact(&mut byte).unwrap();
        read.push(byte[0]);
    }
}

/// The counter of clients that were dropped for this reason.
fn dropped(hosts: &BareHosts, reason: &str) -> u64 {
    let metrics = hosts.metrics(0).unwrap();
    let line = format!("pbxha_doors_dropped_total{{reason=\"{reason}\"}} ");
    let count = metrics.lines().find_map(|text| text.strip_prefix(&line));
    count.map_or(0, |count| count.parse().unwrap())
}

fn haast() -> Vec<Case> {
    let long_line = [&b"command: "[..], &vec![b'x'; MEGABYTE]].concat();
    let refused = "result: error";
    vec![
        answered("half a command", "command: getsta", "ready>"),
        answered("no command", "YYYY\n\n", "valid commands"),
        answered("invalid UTF-8", b"command: \xff\xfe\n\n", refused),
        answered(
            "an unknown node",
            "command: switchover\nto: nobody\n\n",
            refused,
        ),
        answered(
            "an unknown strategy",
            "command: switchover\nstrategy: x\n\n",
            refused,
        ),
        split(answered("split", "command:getstatus\n\n", "result: ok")),
        answered(
            "joined",
            "id: 1\ncommand:help\n\nid: 2\ncommand:help\n\n",
            "id: 2\nresult: ok",
        ),
        Case {
            expected_text: "longer than 1000 bytes",
            ..closed("a line of a megabyte", long_line, "HaastRefused")
        },
        Case {
            expected_text: refused,
            ..closed("many lines", "a: b\n".repeat(64), "HaastRefused")
        },
    ]
}

fn heartbeat() -> Vec<Case> {
    let (signon, question) = (raw::signon(), raw::request("numnodes", ""));
    let framed = |length: u32, magic: u32| {
        let mut bytes = length.to_ne_bytes().to_vec();
        bytes.extend_from_slice(&magic.to_ne_bytes());
        bytes.extend_from_slice(b">>>\nt=x\n<<<\n\0");
        bytes
    };
    let bad = "HeartbeatMalformed";
    let refused = "HeartbeatRefused";
    let false_credentials = raw::request("signon", "pid=1\nfrom_id=1\nuid=4711\ngid=0\n");
    vec![
        answered("half a frame", &signon[..20], ""),
        closed("a length above all bounds", framed(u32::MAX, 0xabcd), bad),
        closed("a length of a megabyte", framed(1 << 20, 0xabcd), bad),
        closed("another mark", framed(13, 0xdead), bad),
        closed(
            "a body that is none",
            raw::heartbeat_frame(b"\xff\xfe\0"),
            refused,
        ),
        closed("no signon", question.clone(), refused),
        Case {
            expected_text: "result=badreq",
            ..closed("false credentials", false_credentials, refused)
        },
        split(answered("split", signon.clone(), "result=OK")),
        answered("joined", [&signon[..], &question].concat(), "numnodes=3"),
        answered(
            "an unknown request",
            [&signon[..], &raw::request("\u{fffd}", "")].concat(),
            "result=badreq",
        ),
        closed(
            "a message of a casual client",
            [&signon[..], &raw::heartbeat_frame(b">>>\nt=text\n<<<\n\0")].concat(),
            refused,
        ),
    ]
}

fn droonga() -> Vec<Case> {
    // ["droonga.message", 1, {"type": ..., "id": "1"}]
    let request = |name: &str| {
        let mut bytes = b"\x93\xafdroonga.message\x01\x82\xa4type".to_vec();
        bytes.push(0xa0 | u8::try_from(name.len()).unwrap());
        bytes.extend_from_slice(name.as_bytes());
        bytes.extend_from_slice(b"\xa2id\xa11");
        bytes
    };
    let status = request("system.status");
    let bomb = b"\x93\xa1m\x01\xdd\xff\xff\xff\xff".to_vec();
    let endless = [b"\xdb\xff\xff\xff\xff", &vec![b'x'; 2 * MEGABYTE][..]].concat();
    let invalid = b"\x93\xa1m\x01\x81\xa4type\xa2\xff\xfe".to_vec();
    vec![
        answered("half a request", &status[..9], ""),
        answered("an unknown type", request("explode"), "UnknownType"),
        answered("no text as its type", invalid, ""),
        closed("no MessagePack", b"\xc1".to_vec(), "BadMessage"),
        closed("deep", vec![0x91; 100_000], "BadMessage"),
        answered("a bomb, still to come", bomb, ""),
        closed("a text of 4 GB", endless, "TooLong"),
        split(answered("split", status.clone(), "system.status.result")),
        answered(
            "joined",
            [&status[..], &request("explode")].concat(),
            "UnknownType",
        ),
    ]
}

fn get(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").into_bytes()
}

fn post(token: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "POST /v1/actions/demote HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

/// HTTP has an error response for every case, so no drop is counted.
fn http() -> Vec<Case> {
    let at_end = |case: Case| Case {
        closes: true,
        ..case
    };
    let long_line = [b"GET / HTTP/1.1\r\nX: ", &vec![b'x'; MEGABYTE][..]].concat();
    vec![
        at_end(answered("no HTTP", "rubbish\r\n\r\n", "400 Bad Request")),
        at_end(answered("a line of a megabyte", long_line, "")),
        answered("no such path", get("/nothing"), "404"),
        answered("a wrong token", post("wrong", b""), "Unauthorized"),
        answered("no JSON", post(TOKEN, b"{"), "BadBody"),
        answered(
            "invalid UTF-8",
            post(TOKEN, b"{\"to\": \"\xff\"}"),
            "BadBody",
        ),
        answered("deep JSON", post(TOKEN, &[b'['; 1000]), "BadBody"),
        at_end(answered(
            "a body of a megabyte",
            post(TOKEN, &vec![b' '; MEGABYTE]),
            "413",
        )),
        split(answered("split", get("/v1/jobs"), "200 OK")),
        answered("joined", [get("/v1/jobs"), get("/nothing")].concat(), "404"),
    ]
}

fn sysadm() -> Vec<Case> {
    let text = raw::frame_of_text;
    let bad = "BadWebsocket";
    let mut huge = vec![0x81, 0x80 | 127];
    huge.extend_from_slice(&(1_u64 << 20).to_be_bytes());
    huge.extend_from_slice(&[0; 4]);
    huge.extend_from_slice(&vec![b'x'; MEGABYTE]);
    let wrong_token =
        br#"{"namespace":"rpc","name":"auth_token","id":"t","args":{"token":"wrong"}}"#;
    let refused = "BADREQUEST";
    vec![
        answered("half a frame", &raw::subscription("x")[..10], ""),
        answered("no JSON", text(b"rubbish"), refused),
        answered("deep JSON", text(&[b'['; 50_000]), refused),
        answered("a wrong token", text(wrong_token), "UNAUTHORIZED"),
        answered("no subject", text(br#"{"namespace":"events"}"#), refused),
        split(answered("split", raw::subscription("once"), "\"once\"")),
        answered(
            "joined",
            [raw::subscription("one"), raw::subscription("two")].concat(),
            "\"two\"",
        ),
        closed("a text of a megabyte", huge, bad),
        closed("invalid UTF-8", text(b"\xff\xfe"), bad),
        closed("no mask", b"\x81\x01x".to_vec(), bad),
        closed("no frame", [0xff; 32], bad),
    ]
}

fn send_partial_request(hosts: &BareHosts) -> (Box<dyn Connection>, Instant) {
    let mut connection = tcp(hosts, HTTP);
    connection
        .write_all(b"GET /v1/status HTTP/1.1\r\nHo")
        .unwrap();
    (connection, Instant::now())
}

/// The server closes a connection whose request headers take longer than ten seconds.
fn assert_partial_request_times_out((mut connection, begun_at): (Box<dyn Connection>, Instant)) {
    connection.set_timeout(Duration::from_secs(15));
    let mut response = Vec::new();
    connection.read_to_end(&mut response).unwrap();
    assert!(begun_at.elapsed() >= Duration::from_secs(9), "{response:?}");
}

#[test]
fn malformed_input_is_rejected_counted_and_changes_no_state() {
    let hosts = BareHosts::start("badinput", 3).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let epoch = hosts.report(0).unwrap().epoch;
    let half = send_partial_request(&hosts);
    check(
        &hosts,
        "haast",
        &haast(),
        &|| unix(&hosts, "haast.sock"),
        b"",
    );
    let register = || unix(&hosts, "heartbeat/register");
    check(&hosts, "heartbeat", &heartbeat(), &register, b"");
    check(&hosts, "droonga", &droonga(), &|| tcp(&hosts, DROONGA), b"");
    check(&hosts, "http", &http(), &|| tcp(&hosts, HTTP), b"");
    let address = SocketAddrV4::new(hosts.host(0).address, HTTP);
    let head = raw::websocket_head(address);
    check(&hosts, "sysadm", &sysadm(), &|| tcp(&hosts, HTTP), &head);
    assert_partial_request_times_out(half);
    let report = hosts.report(0).unwrap();
    assert_eq!((report.epoch, hosts.actives()), (epoch, vec![active]));
    let list = answered("jobs", get("/v1/jobs"), "\r\n\r\n[");
    let (_, jobs) = exchange(&mut *tcp(&hosts, HTTP), &list);
    assert!(
        String::from_utf8_lossy(&jobs).ends_with("\r\n\r\n[]"),
        "a job was begun"
    );
}
