//! Firewalls that block heartbeats between nodes or the operator's access to a sidecar. The role stays if it can, and the status,
//! Events and hooks name the blocked port.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddrV4, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pbx_crds::names::{HEARTBEAT_PORT, HTTP_PORT};
use pbx_crds::report::Report;

use super::kills::signal_asterisk;
use crate::call::Call;
use crate::cluster::pods::RunningPod;
use crate::cluster::wait_until;
use crate::http;
use crate::netns::run_in;
use crate::site::seat;
use crate::test_cluster::{NAME, NAMESPACE, SIP_PORT, TestCluster};
use crate::troubles::{self, Ongoing};
use crate::watcher::View;

/// The time allowed for the status to report a blocked path.
const NAMED_WITHIN: Duration = Duration::from_secs(15);
/// The timeout for Events and hooks. Lost redundancy is reported after ten seconds.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time allowed to regain redundancy after a path is unblocked.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(5);
/// The echo extension of the example dialplan.
const CALLED: &str = "100";
const HOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// Blocks the standby's heartbeat port, then the active's too, and kills the active Asterisk. Asterisk must restart in place, the
/// role must stay, and every step must be reported.
pub fn heartbeats(office: &TestCluster) -> Result<()> {
    let before = office.wait_healthy()?;
    let active = office.active_pod()?;
    let standby = office.pod(&office.standbys()?.remove(0))?;
    let (namespace, address) = office.client()?;
    let hooked = WebhookReceiver::listen(&namespace, SocketAddrV4::new(address, 0))?;
    let hook = format!(
        r#"{{"spec":{{"hooks":[{{"name":"e2e","url":"http://{}/","events":["AsteriskRestart","RedundancyLost","RedundancyBack"]}}]}}}}"#,
        hooked.address
    );
    office.patch("pbxcluster", NAME, &hook)?;
    let troubles = Ongoing::at(office);
    let reported = block_heartbeats(office, &troubles, &active, &standby, &hooked);
    let healed = troubles.heal();
    // Clean up even after a failure.
    let whole = reported.and_then(|()| is_redundant_soon(office, &before, &hooked));
    office.patch("pbxcluster", NAME, r#"{"spec":{"hooks":null}}"#)?;
    healed?;
    whole
}

/// Which heartbeats are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lost {
    /// Heartbeats to the standbys.
    OneWay,
    /// Heartbeats in both directions.
    BothWays,
}

/// The effects of losing only the heartbeats. All counts should be zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impact {
    /// Answers by another node than the active.
    pub dual: usize,
    /// How often the role moved or was reacquired.
    pub moves: u64,
    /// Dropped calls.
    pub calls_lost: usize,
}

/// Drops heartbeats for `length` during a call and a SIP probe. The API server stays reachable.
pub fn heartbeats_alone(office: &TestCluster, lost: Lost, length: Duration) -> Result<Impact> {
    let before = office.wait_healthy()?;
    let (active, address) = (office.active_pod()?, office.serving_address()?);
    let (troubles, mut cut) = (Ongoing::at(office), office.standbys()?);
    if lost == Lost::BothWays {
        cut.push(active.name);
    }
    let (namespace, client) = office.client()?;
    let call = Call::begin(
        &namespace,
        client,
        SocketAddrV4::new(address, SIP_PORT),
        CALLED,
    )?;
    let probe = office.probe(office.service()?)?;
    let done = cut
        .iter()
        .try_for_each(|pod| troubles.begin("block-peer-port", seat(pod)?));
    std::thread::sleep(length);
    let after = office.watcher.view();
    // Clean up even after a failure.
    troubles.heal()?;
    let log = probe.finish()?;
    let calls_lost = usize::from(call.hang_up().is_err());
    done?;
    let reported = condition(&after, "Redundant");
    ensure!(
        matches!(reported, Some(("False", "HeartbeatsBlocked", _))),
        "during the cut, Redundant is {reported:?}"
    );
    let counts = |view: &View| view.status.counts.failovers + view.status.counts.switchovers;
    let has_begun_anew = after.status.active_since != before.status.active_since;
    office.wait_healthy()?;
    Ok(Impact {
        dual: log.dual_if_moved(address, address),
        moves: (counts(&office.watcher.view()) - counts(&before)).max(has_begun_anew.into()),
        calls_lost,
    })
}

fn block_heartbeats(
    office: &TestCluster,
    troubles: &Ongoing,
    active: &RunningPod,
    standby: &RunningPod,
    hooked: &WebhookReceiver,
) -> Result<()> {
    let deaf = |by: &RunningPod, of: &RunningPod| format!("{} does not hear {}", by.name, of.name);
    troubles.begin("block-peer-port", seat(&standby.name)?)?;
    named(
        office,
        "Redundant",
        "HeartbeatsBlocked",
        &deaf(standby, active),
    )?;
    troubles.begin("block-peer-port", seat(&active.name)?)?;
    named(
        office,
        "Redundant",
        "HeartbeatsBlocked",
        &deaf(active, standby),
    )?;
    event(office, "RedundancyLost", &format!("UDP {HEARTBEAT_PORT}"))?;
    hooked.wait_for("RedundancyLost")?;
    signal_asterisk(office)?;
    event(
        office,
        "AsteriskRestarted",
        &format!("{} ended: signal SIGKILL", active.name),
    )?;
    hooked.wait_for("AsteriskRestart")?;
    // A standby that is heard again takes over from a restart that has lasted a second. `/readyz` says yes on every active.
    let token = http::token_of(&office.cluster, NAMESPACE, NAME)?;
    wait_until("the restarted Asterisk to be ready", REPORT_TIMEOUT, || {
        let namespace = active.network_namespace();
        let text = http::get_with_token(&namespace, http::LOCAL, "/status", &token)?;
        let report: Report = serde_json::from_str(&text).context("read the report")?;
        Ok(report.ready)
    })
}

fn is_redundant_soon(office: &TestCluster, before: &View, hooked: &WebhookReceiver) -> Result<()> {
    let is_redundant =
        |view: &View| condition(view, "Redundant").is_some_and(|one| one.0 == "True");
    let after =
        office
            .watcher
            .wait_until("redundancy after the cut", HEALTHY_TIMEOUT, is_redundant)?;
    hooked.wait_for("RedundancyBack")?;
    ensure!(
        (&after.status.active, after.status.counts.failovers)
            == (&before.status.active, before.status.counts.failovers),
        "the role moved: {:?}, then {:?}",
        before.status.counts,
        after.status.counts
    );
    Ok(())
}

/// Blocks the operator from the standby's port 8081, then kills the active Asterisk. The status must name the port and still show
/// the new active.
pub fn reports(office: &TestCluster) -> Result<()> {
    office.wait_healthy()?;
    let standby = office.pod(&office.standbys()?.remove(0))?;
    let mut heal = troubles::begin("block-reports", office, seat(&standby.name)?)?;
    let reported = kill_with_reports_blocked(office, &standby);
    // Clean up even after a failure.
    heal()?;
    reported?;
    office.wait_healthy().map(drop)
}

fn kill_with_reports_blocked(office: &TestCluster, standby: &RunningPod) -> Result<()> {
    let cannot = format!("cannot reach TCP {HTTP_PORT} of {}", standby.name);
    named(office, "Redundant", "SidecarUnreachable", &cannot)?;
    signal_asterisk(office)?;
    let is_reported = |view: &View| view.status.active.as_deref() == Some(&standby.name);
    office
        .watcher
        .wait_until("the new active in the status", NAMED_WITHIN, is_reported)?;
    named(office, "Available", "SidecarUnreachable", &cannot)
}

fn named(office: &TestCluster, type_: &str, reason: &str, words: &str) -> Result<()> {
    let what = format!("{type_} with {reason}, saying {words:?}");
    let begun = Instant::now();
    office.watcher.wait_until(&what, NAMED_WITHIN, |view| {
        condition(view, type_).is_some_and(|one| one.1 == reason && one.2.contains(words))
    })?;
    println!("{what}: after {:?}", begun.elapsed());
    Ok(())
}

/// Status, reason and message.
fn condition<'a>(view: &'a View, type_: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let found = view
        .status
        .conditions
        .iter()
        .find(|one| one.type_ == type_)?;
    Some((&found.status, &found.reason, &found.message))
}

/// Waits for a timestamped Event with `reason` whose message contains `words`.
pub fn event(office: &TestCluster, reason: &str, words: &str) -> Result<()> {
    let of = format!("involvedObject.name={NAME},reason={reason}");
    let columns = "jsonpath={range .items[*]}{.lastTimestamp} {.message}{\"\\n\"}{end}";
    let list = [
        "get",
        "events",
        "--namespace",
        NAMESPACE,
        "--field-selector",
        &of,
        "-o",
        columns,
    ];
    wait_until(&format!("the Event {reason}"), REPORT_TIMEOUT, || {
        let reported = office.cluster.kubectl(&list)?;
        Ok(reported
            .lines()
            .any(|line| line.starts_with("20") && line.contains(words)))
    })
}

/// An HTTP server that receives webhooks.
struct WebhookReceiver {
    address: SocketAddrV4,
    reported: Arc<Mutex<String>>,
}

impl WebhookReceiver {
    /// Starts the server, which runs until the process exits.
    fn listen(namespace: &std::path::Path, address: SocketAddrV4) -> Result<Self> {
        let listener =
            run_in(namespace, || TcpListener::bind(address))?.context("listen for hooks")?;
        let port = listener.local_addr().context("read the port")?.port();
        let reported = Arc::new(Mutex::new(String::new()));
        let kept = Arc::clone(&reported);
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let text = take(socket).unwrap_or_default();
                kept.lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push_str(&text);
            }
        });
        Ok(Self {
            address: SocketAddrV4::new(*address.ip(), port),
            reported,
        })
    }

    fn wait_for(&self, event: &str) -> Result<()> {
        let event = format!("\"event\":\"{event}\"");
        wait_until(&format!("a hook with {event}"), REPORT_TIMEOUT, || {
            let reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
            Ok(reported.contains(&event))
        })
    }
}

fn take(mut socket: TcpStream) -> std::io::Result<String> {
    socket.set_read_timeout(Some(HOOK_TIMEOUT))?;
    let mut bytes = Vec::new();
    let mut part = [0; 4096];
    // The body is one small object.
    while !bytes.ends_with(b"}") {
        match socket.read(&mut part)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            read => bytes.extend_from_slice(&part[..read]),
        }
    }
    socket.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
