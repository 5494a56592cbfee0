//! Asks a PBX what its callers and programs would.

use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tungstenite::client::IntoClientRequest as _;

use super::{Answers, Client, Office, Platform};
use crate::call::Call;
use crate::netns::{command_in, run_in};

const LOGIN: &str = r"printf 'Action: Login\r\nUsername: crm\r\nSecret: s\r\nEvents: off\r\n\r\nAction: Logoff\r\n\r\n'";
const FIRST_RESPONSE: &str = r"sed -n 's/^Response: \([A-Za-z]*\).*/\1/p' | head -n 1";

type Question<'a> = (String, Box<dyn FnOnce() -> String + Send + 'a>);

/// All at once. A port that is closed gives an empty answer.
pub(super) fn ask(platform: &dyn Platform, office: Office) -> Result<Answers> {
    let (clients, address) = (platform.clients(), platform.address()?);
    let mut questions: Vec<Question<'_>> = Vec::new();
    for (name, client) in ["friend", "stranger"].into_iter().zip(&clients) {
        let own = ["edit", "script"]
            .into_iter()
            .chain((office == Office::Container).then_some("prompt"));
        for number in own.filter(|_| name == "friend").chain(["100"]) {
            questions.push((
                format!("{name} calls {number}"),
                Box::new(move || call(platform, client, number)),
            ));
        }
        questions.push((
            format!("{name}'s browser"),
            Box::new(move || browser(client, address).unwrap_or_default()),
        ));
        let curl = "curl --max-time 5 -sk -o /dev/null -w '%{http_code}' -u bot:s";
        let tls = format!("timeout 5 openssl s_client -connect {address}");
        let mut scripts = vec![
            (
                format!("{name}'s ARI"),
                format!("{curl} http://{address}:8088/ari/channels"),
            ),
            (
                format!("{name}'s ARI over TLS"),
                format!("{curl} https://{address}:8089/ari/channels"),
            ),
            (
                format!("{name}'s AMI"),
                format!(
                    "timeout 5 bash -c \"exec 3<> /dev/tcp/{address}/5038; {LOGIN} >&3; cat <&3\" | {FIRST_RESPONSE}"
                ),
            ),
            (
                format!("{name}'s AMI over TLS"),
                format!("{LOGIN} | {tls}:5039 -quiet | {FIRST_RESPONSE}"),
            ),
        ];
        for port in [5061, 8089].into_iter().filter(|_| name == "friend") {
            let script = format!("{tls}:{port} < /dev/null | sed -n 's/^subject=CN *= *//p'");
            scripts.push((format!("certificate at {port}"), script));
        }
        for (question, script) in scripts {
            questions.push((question, Box::new(move || shell(client, &script))));
        }
    }
    let mut answers: Answers = thread::scope(|scope| {
        let asked: Vec<_> = questions
            .into_iter()
            .map(|(name, ask)| (name, scope.spawn(ask)))
            .collect();
        asked
            .into_iter()
            .map(|(name, it)| (name, it.join().unwrap_or_default()))
            .collect()
    });
    let pin = platform.console("dialplan eval function VM_INFO(100@default,password)")?;
    let pin = pin.split("Result:").nth(1).unwrap_or_default();
    answers.insert("PIN".into(), pin.trim().into());
    let has_agent = platform
        .console("queue show desk")?
        .contains("Local/100@office");
    answers.insert("agent".into(), has_agent.to_string());
    Ok(answers)
}

/// `answered`, or the status.
fn call(platform: &dyn Platform, (namespace, address): &Client, number: &str) -> String {
    let ended =
        Call::begin_with_audio(namespace, *address, platform.sip(), number).and_then(Call::hang_up);
    let last_word = |error: anyhow::Error| {
        format!("{error:#}")
            .rsplit(' ')
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    ended.map_or_else(last_word, |()| "answered".into())
}

fn shell((namespace, _): &Client, script: &str) -> String {
    let output = command_in(namespace, "bash").args(["-c", script]).output();
    output.map_or_default(|it| String::from_utf8_lossy(&it.stdout).trim().to_owned())
}

/// The status of an OPTIONS over a websocket.
fn browser((namespace, _): &Client, address: Ipv4Addr) -> Result<String> {
    let limit = Duration::from_secs(5);
    let stream = run_in(namespace, || {
        TcpStream::connect_timeout(&(address, 8088).into(), limit)
    })??;
    stream.set_read_timeout(Some(limit))?;
    let mut request = format!("ws://{address}:8088/ws").into_client_request()?;
    request
        .headers_mut()
        .insert("Sec-WebSocket-Protocol", "sip".parse()?);
    let (mut socket, _) = tungstenite::client(request, stream)
        .ok()
        .context("the handshake")?;
    let id = fastrand::u64(..);
    let options = format!(
        "OPTIONS sip:100@{address} SIP/2.0\r\nVia: SIP/2.0/WS a.invalid;branch=z9hG4bK{id}\r\nFrom: <sip:web@a.invalid>;tag=1\r\n\
         To: <sip:100@{address}>\r\nCall-ID: {id}\r\nCSeq: 1 OPTIONS\r\nContent-Length: 0\r\n\r\n"
    );
    socket.send(options.into())?;
    let answer = socket.read()?.into_text()?;
    Ok(answer.split(' ').nth(1).unwrap_or_default().into())
}
