//! Without a failover, the door answers as Asterisk's own port does. docs/ari.md lists what differs.

use std::io::Write as _;

use serde_json::{Value, json};

use super::*;

/// Asterisk's own, on the active's loopback.
const OWN_PORT: u16 = 15088;
/// Their values differ from one request to the next.
const CHANGING: [&str; 3] = ["timestamp", "creationtime", "date"];

/// The door, and Asterisk's own port.
fn both_ports(office: &AriPbx) -> [Client; 2] {
    let active = office
        .hosts
        .host(office.hosts.wait_healthy(TIMEOUT).unwrap());
    let own = SocketAddrV4::new(Ipv4Addr::LOCALHOST, OWN_PORT);
    [office.client_as(KEY), Client::at(&active.path(), own, KEY)]
}

/// `rest` has further header lines, and after an empty line the body.
fn send(client: &Client, request: &str, rest: &str) -> TcpStream {
    let (headers, body) = rest.split_once("\n\n").unwrap_or((rest, ""));
    let length = format!("Content-Length: {}", body.len());
    let fixed = [
        &format!("{request} HTTP/1.1"),
        "Host: pbx",
        "Connection: close",
        "Authorization: Basic ZGVzazpzYW1wbGU=",
        &length,
    ];
    let head: Vec<_> = fixed.into_iter().chain(headers.lines()).collect();
    let mut socket = client.connect().unwrap();
    write!(socket, "{}\r\n\r\n{body}", head.join("\r\n")).unwrap();
    socket
}

/// The status, the headers whose names are in lower case, and the body.
fn response(mut socket: TcpStream) -> Value {
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).unwrap();
    let text = String::from_utf8_lossy(&bytes);
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let (status, headers) = head.split_once("\r\n").unwrap();
    let headers = headers.lines().filter_map(|it| it.split_once(": "));
    let headers = headers.map(|(name, value)| (name.to_ascii_lowercase(), Value::from(value)));
    // That of a response without a body may be left out (RFC 9110, 8.6).
    let headers: Value = headers.filter(|it| it.0 != "content-length").collect();
    let body = serde_json::from_str(body).unwrap_or_else(|_| Value::from(body));
    json!({"status": status, "headers": lasting(headers), "body": lasting(body)})
}

fn lasting(mut value: Value) -> Value {
    for name in CHANGING {
        if let Some(member) = value.get_mut(name) {
            *member = "changes".into();
        }
    }
    value
}

#[test]
fn requests_get_the_same_responses() {
    const FORM: &str = "Content-Type: application/x-www-form-urlencoded\n\n";
    const JSON: &str = "Content-Type: application/json\n\n";
    const READ: (&str, &str) = ("GET /ari/asterisk/variable?variable=A", "");
    let office = AriPbx::start("ariSame", "applications: [desk]");
    let program = office.program("desk");
    let mut call = office.call("600");
    let id = subject(&program.wait("StasisStart", "", 1).unwrap()).to_owned();
    let long = "x".repeat(8000);
    let requests = [
        ("POST /ari/asterisk/variable?variable=A&value=*97#5", ""),
        READ,
        (
            "POST /ari/asterisk/variable?variable=A&value=\"Zoë\"<201>`{|}^[1]\\",
            "",
        ),
        READ,
        (
            "POST /ari/asterisk/variable?variable=A&value=100%+a%2Bb%",
            "",
        ),
        READ,
        (
            "POST /ari/asterisk/variable?variable=A&value=query",
            &format!("{FORM}value=form"),
        ),
        READ,
        (
            "POST /ari/asterisk/variable",
            &format!("{JSON}{{\"variable\": \"A\", \"value\": \"{long}\"}}"),
        ),
        (
            "POST /ari/asterisk/variable",
            &format!("{JSON}{{\"variable\""),
        ),
        ("POST /ari/bridges/a#b?type=mixing", ""),
        ("GET /ari/bridges/a%23b", "Origin: https://desk.example"),
        (
            "OPTIONS /ari/bridges",
            "Origin: https://desk.example\nAccess-Control-Request-Method: POST",
        ),
        ("DELETE /ari/bridges/a#b", ""),
        ("GET /ari/bridges/a#b", ""),
        ("GET /ari/asterisk/ping", ""),
        ("PUT /ari/asterisk/ping", ""),
        ("GET /ari/applications/desk", ""),
        ("GET /ari/channels/", ""),
        ("GET /ari/nothing", ""),
        ("GET /ari/events?app=desk", ""),
        ("GET /ari/api-docs/resources.json", ""),
        ("GET /ari/recordings/stored/nothing/file", ""),
        ("GET /media/nothing", ""),
        // It fits into Asterisk's line only as long as it is not encoded.
        (
            &format!(
                "POST /ari/asterisk/variable?variable=RAW&value={}",
                "é".repeat(1500)
            ),
            "",
        ),
        ("GET /ari/asterisk/variable?variable=RAW", ""),
    ];
    let [door, own] = both_ports(&office)
        .map(|client| requests.map(|(request, rest)| response(send(&client, request, rest))));
    for ((request, _), (door, own)) in requests.iter().zip(door.iter().zip(&own)) {
        assert_eq!(door, own, "{request}");
    }
    assert_eq!(door[1]["body"]["value"], "*97#5");
    assert_eq!(
        door[11]["headers"]["access-control-allow-origin"],
        "https://desk.example"
    );

    // The hub writes a request for a recovered channel anew.
    office.fail_over(office.replicated(), &mut call);
    let request = format!("POST /ari/channels/{id}/variable?variable=NOTE");
    // Encoded, this key is three times as long.
    let oversized = format!("{FORM}value=a&api_key={}", "~".repeat(22_000));
    let refused = response(send(&program.client, &request, &oversized));
    assert_eq!(refused["status"], "HTTP/1.1 414 URI Too Long");
    let written = response(send(
        &program.client,
        &request,
        &format!("{FORM}value={long}"),
    ));
    assert_eq!(written["status"], "HTTP/1.1 204 No Content");
    let read = program
        .client
        .ask(&format!("GET channels/{id}/variable?variable=NOTE"))
        .unwrap();
    assert!(read["value"].as_str().unwrap().starts_with(&long[..1000]));
}

#[test]
fn websockets_get_the_same_applications_and_responses() {
    let office = AriPbx::start("ariWs", "applications: [desk]");
    let write = |value: &str| json!([{"name": "variable", "value": "A"}, {"name": "value", "value": value}]);
    let requests = [
        json!({"method": "GET", "uri": "applications/other"}),
        json!({"method": "GET", "uri": "asterisk/variable?variable=NOTHING", "transaction_id": "t"}),
        json!({"method": "POST", "uri": "asterisk/variable", "query_strings": write(&"x".repeat(8000))}),
        json!({"method": "POST", "uri": "asterisk/variable", "query_strings": write("*97#")}),
        json!({"method": "GET", "uri": "asterisk/variable?variable=A"}),
        json!({"method": "GET", "uri": "channels/nothing"}),
        json!({"method": "GET"}),
        json!({"uri": "channels"}),
        json!({"method": "GET", "uri": "channels", "type": "Request"}),
        json!({"method": "POST", "uri": "bridges", "message_body": "{}"}),
        json!({"method": "POST", "uri": "bridges", "message_body": "{", "content_type": "application/json"}),
        json!({"method": "POST", "uri": "bridges", "message_body": "a", "content_type": "text/plain"}),
    ];
    let [door, own] = both_ports(&office).map(|client| {
        let mut websocket = client.websocket("desk&app=desk,other").unwrap();
        requests.clone().map(|mut request| {
            request["request_id"] = "7".into();
            request
                .as_object_mut()
                .unwrap()
                .entry("type")
                .or_insert("RESTRequest".into());
            websocket.send(request.to_string().into()).unwrap();
            loop {
                let message: Value =
                    serde_json::from_str(websocket.read().unwrap().to_text().unwrap()).unwrap();
                if message["type"] == "RESTResponse" {
                    return lasting(message);
                }
            }
        })
    });
    for (number, (door, own)) in door.iter().zip(&own).enumerate() {
        assert_eq!(door, own, "request {number}");
    }
}

#[test]
fn a_bot_connects_to_its_channel_and_a_download_may_pause() {
    /// Longer than a connection's data may go unacknowledged.
    const PAUSE: Duration = Duration::from_secs(40);
    const FILE_BYTES: usize = 20 << 20;
    let office = AriPbx::start("ariMedia", "applications: [desk]");
    let (program, active) = (office.program("desk"), office.replicated());
    let client = &program.client;
    client
        .ask("POST channels/create?channelId=bot&app=desk&endpoint=WebSocket/INCOMING/c(ulaw)")
        .unwrap();
    let id = client
        .ask("GET channels/bot/variable?variable=MEDIA_WEBSOCKET_CONNECTION_ID")
        .unwrap();
    client.ask("POST channels/bot/dial").unwrap();
    let url = format!("ws://pbx/media/{}", id["value"].as_str().unwrap());
    let request =
        tungstenite::ClientRequestBuilder::new(url.parse().unwrap()).with_sub_protocol("media");
    let (mut websocket, _) = tungstenite::client(request, client.connect().unwrap()).unwrap();
    assert!(
        websocket
            .read()
            .unwrap()
            .to_text()
            .unwrap()
            .contains("MEDIA_START")
    );

    let folder = office.hosts.voicemail(active).with_file_name("recording");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("long.ulaw"), vec![b'x'; FILE_BYTES]).unwrap();
    let download = send(client, "GET /ari/recordings/stored/long/file", "");
    sleep(PAUSE);
    assert_eq!(
        response(download)["body"].as_str().unwrap().len(),
        FILE_BYTES
    );
}
