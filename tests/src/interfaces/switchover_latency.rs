//! Time from the core's switchover decision until each interface reports it. The decision time comes from the new active's log; all
//! times use the machine's boot clock.

use std::io::Write;
use std::net::{SocketAddrV4, TcpStream};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pbx_crds::names::HTTP_PORT;
use pbx_guard::schedule::use_short_time_slices;

use super::event_client::{EventClient, Mark};
use super::{WAIT_TIMEOUT, connect_unix, read_to};
use crate::bare_hosts::{BareHosts, TOKEN};
use crate::clock::Moment;
use crate::http;
use crate::netns::run_in;

/// The interval for interfaces that must be polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const LIMIT: Duration = Duration::from_secs(5);

/// The interfaces, in the order of the times that [`SwitchoverObserver::once`] returns.
pub const INTERFACES: [(&str, &str); 6] = [
    ("http", "server-sent event `cluster`, on the new active"),
    ("http_third", "the same, on the third node"),
    (
        "heartbeat",
        "Heartbeat's message `resource`, on the new active",
    ),
    (
        "haast",
        "HAAst's `getstatus` says Active (asked every 2 ms)",
    ),
    (
        "droonga",
        "Droonga's `system.status` says active (asked every 2 ms)",
    ),
    (
        "sysadm",
        "SysAdm's event of the finished job, on the old active",
    ),
];

/// Event clients on all hosts.
#[derive(Debug)]
pub struct SwitchoverObserver {
    events: Vec<EventClient>,
    heartbeats: Vec<EventClient>,
    websockets: Vec<EventClient>,
}

impl SwitchoverObserver {
    /// Connects the clients.
    pub fn new(hosts: &BareHosts) -> Result<Self> {
        let at_all = |connect: fn(&BareHosts, usize) -> Result<EventClient>| {
            (0..hosts.count())
                .map(|index| connect(hosts, index))
                .collect::<Result<Vec<_>>>()
        };
        Ok(Self {
            events: at_all(EventClient::events)?,
            heartbeats: at_all(EventClient::heartbeat)?,
            websockets: at_all(EventClient::websocket)?,
        })
    }

    /// One switchover to the next host: milliseconds from the decision to each of [`INTERFACES`].
    pub fn once(&self, hosts: &BareHosts) -> Result<[f64; INTERFACES.len()]> {
        let from = hosts.wait_healthy(WAIT_TIMEOUT)?;
        let (to, third) = ((from + 1) % hosts.count(), (from + 2) % hosts.count());
        let marks = |listeners: &[EventClient]| listeners.iter().map(EventClient::mark).collect();
        let (events, heartbeats, websockets): (Vec<Mark>, Vec<Mark>, Vec<Mark>) = (
            marks(&self.events),
            marks(&self.heartbeats),
            marks(&self.websockets),
        );
        let epoch_before = hosts.report(from)?.epoch;
        let haast = ask_haast(hosts, to)?;
        let droonga = ask_droonga(hosts, to)?;
        switch_over(hosts, from, to)?;
        // Block on the threads first: any polling here would take CPU from the switchover being timed.
        let (haast, droonga) = (finish(haast)?, finish(droonga)?);
        let decided_at = hosts.wait_promotion(&[to], epoch_before, LIMIT)?;
        let active = format!("\"active\":\"pbx-{to}\"");
        let held = format!("t=resource\nrsc_hold=all\nrtype=full\nisstable=1\nsrc=pbx-{to}\n");
        let at = [
            self.events[to].wait(&active, events[to], LIMIT)?,
            self.events[third].wait(&active, events[third], LIMIT)?,
            self.heartbeats[to].wait(&held, heartbeats[to], LIMIT)?,
            haast,
            droonga,
            self.websockets[from].wait("\"state\":\"finished\"", websockets[from], LIMIT)?,
        ];
        Ok(at.map(|at| at.ms_since(decided_at)))
    }
}

fn switch_over(hosts: &BareHosts, from: usize, to: usize) -> Result<()> {
    let host = hosts.host(from);
    let address = SocketAddrV4::new(host.address, HTTP_PORT);
    let body = format!("{{\"to\": \"pbx-{to}\"}}");
    let path = "/v1/actions/switchover";
    let (status, output) = http::post(&host.path(), address, path, Some(TOKEN), &body)?;
    ensure!(status == 202, "the switchover got {status}: {output}");
    Ok(())
}

type Poller = JoinHandle<Result<Moment>>;

fn finish(asking: Poller) -> Result<Moment> {
    asking
        .join()
        .map_err(|_| anyhow::anyhow!("who asked panicked"))?
}

fn ask_haast(hosts: &BareHosts, index: usize) -> Result<Poller> {
    let path = hosts.haast_socket(index);
    let stream = connect_unix(&path, LIMIT)?;
    let mut reader = stream.try_clone().context("share a socket")?;
    read_to(&mut reader, b"ready>")?;
    let question = b"command:getstatus\n\n";
    let answered = move || read_to(&mut reader, b"ready>");
    Ok(ask_until(
        stream,
        question,
        answered,
        "local haast state: 4",
    ))
}

fn ask_droonga(hosts: &BareHosts, index: usize) -> Result<Poller> {
    let host = hosts.host(index);
    let address = SocketAddrV4::new(host.address, HTTP_PORT);
    let stream = run_in(&host.path(), || TcpStream::connect(address))?;
    let stream = stream.with_context(|| format!("connect to {address}"))?;
    stream.set_read_timeout(Some(LIMIT)).context("set up")?;
    stream.set_nodelay(true).context("set up")?;
    let question = format!("GET /droonga/system/status HTTP/1.1\r\nHost: {address}\r\n\r\n");
    let wanted = format!("{}:10031/droonga\":{{\"status\":\"active\"}}", host.address);
    let mut reader = stream.try_clone().context("share a socket")?;
    let answered = move || read_to(&mut reader, b"droonga\"}");
    Ok(ask_until(stream, question.as_bytes(), answered, &wanted))
}

/// Polls on a thread, which returns the time of the first response that contains `wanted`.
fn ask_until(
    mut stream: impl Write + Send + 'static,
    question: &[u8],
    mut answer: impl FnMut() -> Result<Vec<u8>> + Send + 'static,
    wanted: &str,
) -> Poller {
    let (question, wanted) = (question.to_vec(), wanted.to_owned());
    let deadline = Instant::now() + 2 * LIMIT;
    std::thread::spawn(move || {
        // A client on a machine of its own would not wait for a processor.
        use_short_time_slices();
        let mut last = String::new();
        while Instant::now() < deadline {
            stream.write_all(&question).context("ask a door")?;
            last = String::from_utf8_lossy(&answer()?).into_owned();
            if last.contains(&wanted) {
                return Ok(Moment::now());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        anyhow::bail!("no {wanted} was answered, but {last}")
    })
}
