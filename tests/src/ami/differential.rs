//! Differential tests of the hub against Asterisk's own manager: a client must see no difference between them.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::client::Client;
use super::{AmiEndpoint, AmiHubFixture, DIRECT, HUB, SECRET};

/// A dialogue that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Entries of the long list, of about 90 bytes each.
const ENTRIES: usize = 12_000;
/// Bytes that a slow client reads at a time, fifty times a second.
const PIECE_BYTES: usize = 20_000;
/// The user with restricted permissions.
const WEAK: Option<&str> = Some("weak");
/// Pairs of user and dialogue; `None` is a user with all permissions. The client sends a dialogue in one write, then half-closes.
const DIALOGUES: [(Option<&str>, &str); 11] = [
    (
        None,
        "Action: Command\r\nCommand: core show version\r\n\r\nAction: Logoff\r\n\r\n",
    ),
    (
        None,
        "Action: Getvar\r\nVariable: X\r\n\r\nAction: Foo\r\n\r\nAction: Ping\r\n\r\n",
    ),
    (
        None,
        "Action: Events\r\nEventMask: telepathy\r\n\r\nAction: Login\r\nUsername: x\r\n\r\n",
    ),
    (
        None,
        "Action: Originate\r\nChannel: Local/hold@default\r\nApplication: Wait\r\nData: 1\r\n\r\nAction: Ping\r\n\r\n",
    ),
    (
        None,
        "Action: Originate\r\nChannel: Local/hold@default\r\n\r\n",
    ),
    (None, "Action: DBGetTree\r\nFamily: same\r\n\r\n"),
    // A pre-dial subroutine has a visible side effect.
    (
        None,
        "Action: Setvar\r\nVariable: BEFORE\r\nValue: once\r\n\r\nAction: Originate\r\nChannel: Local/away@default\r\nContext: default\r\nExten: brief\r\nPriority: 1\r\nPreDialGoSub: before,s,1(again)\r\n\r\nAction: Getvar\r\nVariable: BEFORE\r\n\r\n",
    ),
    // Applications that need the `system` class, and a caller name that merely contains forbidden words.
    (
        WEAK,
        "Action: Originate\r\nChannel: Local/away@default\r\nApplication: Reload\r\nAsync: true\r\n\r\n",
    ),
    (
        WEAK,
        "Action: Originate\r\nChannel: Local/away@default\r\nApplication: Queue\r\nData: support,,,,5,own.agi\r\nAsync: true\r\n\r\n",
    ),
    (
        WEAK,
        "Action: Originate\r\nChannel: Local/brief@default\r\nApplication: Wait\r\nData: 1\r\nCallerID: \"SHELLEY CURLEW\" <100>\r\nAsync: true\r\n\r\n",
    ),
    (
        WEAK,
        "Action: Command\r\nCommand: core show version\r\n\r\n",
    ),
];
/// Filters that a client adds: one that spans lines, its opposite, and the newer form.
const FILTERS: [&[(&str, &str)]; 3] = [
    &[("Filter", "Event: Newchannel.*Channel: Local/")],
    &[("Filter", "!Event: Newchannel.*Channel: Local/")],
    &[("MatchCriteria", "name(VarSet),action(exclude)")],
];
/// A call's events are complete after this much silence.
const SILENCE: Duration = Duration::from_secs(2);

/// The responses of Asterisk and the hub to each dialogue, without timestamps.
pub fn answers(stand: &AmiHubFixture) -> Result<Vec<(String, String)>> {
    stand.run(|| {
        fill()?;
        DIALOGUES.into_iter().map(both).collect()
    })?
}

fn both((user, dialogue): (Option<&'static str>, &str)) -> Result<(String, String)> {
    let at = |endpoint: AmiEndpoint| {
        let user = user.unwrap_or(endpoint.user);
        talk(AmiEndpoint { user, ..endpoint }, dialogue)
    };
    Ok((at(DIRECT)?, at(HUB)?))
}

/// For each filter, the events of one call as delivered by Asterisk and by the hub.
pub fn events(stand: &AmiHubFixture) -> Result<Vec<(String, String)>> {
    let received = |filter: &&[(&str, &str)]| {
        let mut clients = Vec::new();
        for endpoint in [DIRECT, HUB] {
            let mut client = Client::connect_with(endpoint, "call,dialplan")?;
            let filter = [&[("Operation", "Add")], *filter].concat();
            let answer = client.request("Filter", &filter)?;
            ensure!(answer.contains("Success"), "{filter:?}: {answer}");
            clients.push(client);
        }
        let call = [
            ("Channel", "Local/brief@default"),
            ("Application", "Wait"),
            ("Data", "1"),
            ("Variable", "a=1"),
            ("Async", "true"),
        ];
        Client::connect(DIRECT)?.request("Originate", &call)?;
        let [by_asterisk, by_the_hub] = [0, 1].map(|at| received_events(&mut clients[at]));
        Ok((by_asterisk?, by_the_hub?))
    };
    stand.run(|| FILTERS.iter().map(received).collect())?
}

/// Names and channels of the call's events, until there are no more.
fn received_events(client: &mut Client) -> Result<String> {
    let stream = client.stream();
    stream
        .set_read_timeout(Some(SILENCE))
        .context("set up the connection")?;
    let mut events = String::new();
    while let Ok(event) = client.message() {
        if event.contains("Channel: Local/brief@default") {
            let lines = event.lines();
            let reporting =
                lines.filter(|line| line.starts_with("Event: ") || line.starts_with("Channel: "));
            events.extend(reporting.flat_map(|line| [line, "\n"]));
        }
    }
    Ok(events)
}

/// Fills AstDB with the long list that the `DBGetTree` dialogue requests.
pub(super) fn fill() -> Result<()> {
    let mut client = Client::connect(DIRECT)?;
    for number in 0..ENTRIES {
        let key = format!("key{number:05}");
        let headers = [
            ("Family", "same"),
            ("Key", key.as_str()),
            ("Val", "a value of a few words"),
        ];
        client.request("DBPut", &headers)?;
    }
    Ok(())
}

fn talk(endpoint: AmiEndpoint, dialogue: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::V4(endpoint.address), TIMEOUT)
        .with_context(|| format!("connect to {}", endpoint.address))?;
    stream
        .set_read_timeout(Some(TIMEOUT))
        .context("set up the connection")?;
    let login = format!(
        "Action: Login\r\nUsername: {}\r\nSecret: {SECRET}\r\nEvents: off\r\n\r\n",
        endpoint.user
    );
    stream
        .write_all((login + dialogue).as_bytes())
        .context("send a dialogue")?;
    stream
        .shutdown(Shutdown::Write)
        .context("close the sending side")?;
    let (mut received, mut piece) = (Vec::new(), vec![0; PIECE_BYTES]);
    loop {
        match stream.read(&mut piece).context("read the answers")? {
            0 => break,
            count => received.extend_from_slice(&piece[..count]),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let text = String::from_utf8_lossy(&received);
    let lines = text.lines().filter(|line| !line.starts_with("Timestamp: "));
    Ok(lines.map(normalize).collect::<Vec<_>>().join("\n"))
}

/// Normalizes permission errors: the hub names the missing class, and Asterisk does not.
fn normalize(line: &str) -> &str {
    let denials = [
        "Message: Permission denied",
        "Message: Originate Access Forbidden",
    ];
    let is_denial = denials.iter().any(|denial| line.starts_with(denial));
    if is_denial { denials[0] } else { line }
}
