//! A SIP OPTIONS to this node's own Asterisk, over UDP: any final answer will do. It passes through the threads and task
//! processors that phones' requests pass through, so it finds what a Ping does not. On a standby it has the mark for which the guard's filter
//! lets it pass. On the active it has none, and so finds a filter that still refuses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pbx_asterisk::backlog::BacklogWatch;
use pbx_asterisk::responses::{QueryError, UnknownFormat};
use pbx_asterisk::{reloads, responses};
use pbx_asterisk_config::{PROBE_SOURCE, SELF_DOMAIN, SELF_ENDPOINT};
use pbx_core::BootTime;
use pbx_guard::standby_filter::{PROBE_HEADER, REFUSAL_HEADER};
use pbx_support::clock::{coalescing_timer, now};

use super::super::node_state::SensorContext;
use super::super::score::{LateAnswer, Reading, Verdict};
use super::ami_sensors::ProbeState;

/// A socket to this machine's own SIP. It outlasts a probe's timeout, so that a late answer is seen.
pub(super) struct SipSocket {
    udp: tokio::net::UdpSocket,
    target: SocketAddr,
    /// When the latest probe that was answered late had been sent; 0 for none.
    late_probe_sent_at: AtomicU64,
}

impl SipSocket {
    /// The latest answer to an earlier probe since the last call.
    pub(super) fn take_late_answer(&self) -> Option<LateAnswer> {
        let sent_at = self.late_probe_sent_at.swap(0, Ordering::Relaxed);
        (sent_at != 0).then(|| LateAnswer {
            sent_at: BootTime(sent_at),
            answered_at: now(),
        })
    }
}

/// The retransmission interval: even loopback loses a datagram when a buffer is full.
const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(250);
/// Any overload is tolerated for this long after an Asterisk begins to serve. Taking over 1,000 calls overloads it for ten seconds on two
/// processors, and a further failover would bring the same load to the next node.
const TAKEOVER_GRACE: Duration = Duration::from_secs(30);
pub(super) const MAX_RESPONSE_BYTES: usize = 4096;

/// Probes once; the caller applies the timeout.
pub(super) async fn read(
    state: &mut ProbeState,
    context: &SensorContext,
    limit: Duration,
) -> Reading {
    let run = context
        .asterisk
        .as_ref()
        .filter(|_| context.is_active)
        .map(|process| process.number);
    if state.serving.map(|(number, _)| number) != run {
        state.serving = run.map(|number| (number, now()));
    }
    let target = match state.sip_address(context).await {
        Ok(Some(target)) => target,
        Ok(None) => return Reading::new(Verdict::Skipped, "there is no UDP transport"),
        Err(unknown @ QueryError::Format(_)) => {
            return Reading::new(Verdict::Unreadable, unknown.to_string());
        }
        // AMI's own sensors judge AMI.
        Err(error) => return Reading::new(Verdict::Skipped, error.to_string()),
    };
    if context.vips.contains(&target.ip()) && !context.is_active {
        return Reading::new(Verdict::Skipped, "SIP is bound to an address of the active");
    }
    match probe(state, context, target, limit).await {
        Ok(result) => reading_of(&result),
        // Nothing listens on the port: Asterisk is running, but SIP is not.
        Err(error) => {
            state.sip_socket = None;
            Reading::new(Verdict::Critical, format!("{target}: {error}"))
        }
    }
}

fn reading_of(result: &ProbeResult) -> Reading {
    match result {
        ProbeResult::Answered(Answer::OfFilter) => Reading::new(
            Verdict::Critical,
            "Asterisk refuses requests, as on a standby",
        ),
        ProbeResult::Answered(Answer::OfAsterisk(status)) => Reading {
            value: Some(f64::from(*status)),
            ..Reading::new(Verdict::Good, format!("answered with {status}"))
        },
        ProbeResult::Overloaded(subsystems) => {
            let text = format!("Asterisk puts new requests off: {subsystems} has too much to do");
            Reading::new(Verdict::Warning, text)
        }
    }
}

/// A final response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// With its status.
    OfAsterisk(u16),
    /// The request has not reached Asterisk.
    OfFilter,
}

enum ProbeResult {
    Answered(Answer),
    /// The overloaded subsystems that keep Asterisk from answering.
    Overloaded(String),
}

async fn probe(
    state: &mut ProbeState,
    context: &SensorContext,
    target: SocketAddr,
    limit: Duration,
) -> std::io::Result<ProbeResult> {
    let cached = state.sip_socket.take().filter(|it| it.target == target);
    let socket = match cached {
        Some(socket) => socket,
        None => Arc::new(connect(target)?),
    };
    state.sip_socket = Some(socket.clone());
    let answer = {
        let request = send_options(&socket, limit, !context.is_active);
        tokio::pin!(request);
        if let Some(answer) = coalescing_timer::timeout(limit / 2, &mut request).await {
            answer?
        } else {
            tokio::select! {
                answer = &mut request => answer?,
                subsystems = tolerated_overload(state, context) => return Ok(ProbeResult::Overloaded(subsystems)),
            }
        }
    };
    state.backlog = None;
    Ok(ProbeResult::Answered(answer))
}

/// Returns the overloaded subsystems while the overload is tolerated; otherwise never returns.
///
/// While a queue is above its high-water mark, Asterisk ignores new UDP requests and relies on their retransmission (`pjsip_distributor.c`).
/// It usually catches up, and a failover would end its calls.
async fn tolerated_overload(state: &mut ProbeState, context: &SensorContext) -> String {
    let subsystems = state.overloaded(context).await;
    if let Some(process) = context.asterisk.as_ref().filter(|_| !subsystems.is_empty()) {
        // The sidecar has asked for that work, and the next node would get the same. The time counts from its end.
        if reloads::is_under_way() {
            state.backlog = None;
            return subsystems.join(", ");
        }
        state.backlog.take_if(|(run, _)| *run != process.number);
        let start = || {
            (
                process.number,
                BacklogWatch::start(process.built_config.clone()),
            )
        };
        let is_tolerated = state.backlog.get_or_insert_with(start).1.is_tolerated();
        let is_taking_over = state
            .serving
            .is_some_and(|(_, began)| now().since(began) < TAKEOVER_GRACE);
        if is_taking_over || is_tolerated {
            return subsystems.join(", ");
        }
    }
    std::future::pending().await
}

/// It does not block, and sends from an address that the owner's rules are made to admit.
pub(super) fn socket_to(target: SocketAddr) -> std::io::Result<UdpSocket> {
    let source = match target.ip() {
        IpAddr::V4(ip) if ip.is_loopback() => PROBE_SOURCE.into(),
        own => own,
    };
    let socket = UdpSocket::bind((source, 0))?;
    socket.connect(target)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn connect(target: SocketAddr) -> std::io::Result<SipSocket> {
    Ok(SipSocket {
        udp: tokio::net::UdpSocket::from_std(socket_to(target)?)?,
        target,
        late_probe_sent_at: AtomicU64::new(0),
    })
}

/// Where this machine reaches the first UDP transport of `pjsip show transports`.
pub(super) fn udp_address<'a>(
    lines: impl IntoIterator<Item = &'a str>,
) -> Result<Option<SocketAddr>, UnknownFormat> {
    let all = responses::transports(lines)?;
    // A transport with `protocol=flow` is listed as UDP at port 0.
    let mut bound = all
        .iter()
        .filter(|transport| !transport.bind.ends_with(":0"));
    let Some(first) = bound.find(|transport| transport.kind == "udp") else {
        return Ok(None);
    };
    let unknown = |_| UnknownFormat::new("pjsip show transports", first.bind);
    let bind: SocketAddr = first.bind.parse().map_err(unknown)?;
    let ip = match bind.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        other => other,
    };
    Ok(Some(SocketAddr::new(ip, bind.port())))
}

pub(super) fn request_id(local: SocketAddr) -> String {
    format!("pbxha-{}-{}", local.port(), pbx_guard::boot_now_ns())
}

async fn send_options(
    socket: &SipSocket,
    limit: Duration,
    is_marked: bool,
) -> std::io::Result<Answer> {
    let local = socket.udp.local_addr()?;
    let id = request_id(local);
    let request = build_options(socket.target, local, &id, is_marked);
    let mut buffer = vec![0; MAX_RESPONSE_BYTES];
    let interval = RETRANSMIT_INTERVAL.min(limit / 2);
    let attempts = limit.as_millis() / interval.as_millis() + 1;
    for _ in 0..attempts {
        socket.udp.send(request.as_bytes()).await?;
        let answered =
            coalescing_timer::timeout(interval, receive_response(socket, &id, &mut buffer)).await;
        if let Some(answer) = answered {
            return answer;
        }
    }
    // The caller's timeout is about to expire.
    std::future::pending().await
}

async fn receive_response(
    socket: &SipSocket,
    id: &str,
    buffer: &mut [u8],
) -> std::io::Result<Answer> {
    loop {
        let length = socket.udp.recv(buffer).await?;
        if let Some(answer) = final_answer(&buffer[..length], id) {
            return Ok(answer);
        }
        if let Some(at) = sent_at(&buffer[..length]) {
            socket.late_probe_sent_at.fetch_max(at, Ordering::Relaxed);
        }
    }
}

/// When the probe that has this answer was sent: its Call-ID ends with that time.
fn sent_at(datagram: &[u8]) -> Option<u64> {
    let mut lines = std::str::from_utf8(datagram).ok()?.lines();
    let id = lines.find_map(|line| line.strip_prefix("Call-ID: "))?;
    id.rsplit('-').next()?.parse().ok()
}

/// The final answer to the request with this Call-ID.
pub(super) fn final_answer(datagram: &[u8], id: &str) -> Option<Answer> {
    let text = std::str::from_utf8(datagram).ok()?;
    let status: u16 = text.strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()?;
    let is_ours = text
        .lines()
        .any(|line| line.strip_prefix("Call-ID: ") == Some(id));
    let answer = if text.contains(REFUSAL_HEADER) {
        Answer::OfFilter
    } else {
        Answer::OfAsterisk(status)
    };
    (is_ours && status >= 200).then_some(answer)
}

/// Builds an OPTIONS from the endpoint in our generated configuration: Asterisk would log every request from an unknown endpoint. It has no
/// Contact, which the owner's `contact_deny` could refuse.
pub(super) fn build_options(
    target: SocketAddr,
    local: SocketAddr,
    id: &str,
    is_marked: bool,
) -> String {
    let mark = if is_marked {
        format!("{PROBE_HEADER}\r\n")
    } else {
        String::new()
    };
    format!(
        "OPTIONS sip:{target} SIP/2.0\r\n\
         Via: SIP/2.0/UDP {local};rport;branch=z9hG4bK{id}\r\n\
         Max-Forwards: 1\r\n\
         From: <sip:{SELF_ENDPOINT}@{SELF_DOMAIN}>;tag={id}\r\n\
         To: <sip:{target}>\r\n\
         Call-ID: {id}\r\n\
         CSeq: 1 OPTIONS\r\n\
         {mark}Content-Length: 0\r\n\r\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const TITLE: &str = "Transport:  <TransportId........>  <Type>  <cos>  <tos>  <BindAddress....................>";

    #[test]
    fn transports_are_read_as_asterisk_prints_them() {
        let tcp = "Transport:  tcp                       tcp      0      0  0.0.0.0:5060";
        let udp = "Transport:  office phones             udp      0      0  0.0.0.0:5061";
        let six = "Transport:  udp6                      udp      3     96  [fd00::2]:5062";
        let all = [TITLE, "=====", "", tcp, udp, six, "", "Objects found: 3"];
        let loopback = SocketAddr::from(([127, 0, 0, 1], 5061));
        assert_eq!(udp_address(all), Ok(Some(loopback)));
        assert_eq!(udp_address([six]), Ok("[fd00::2]:5062".parse().ok()));
        assert_eq!(udp_address([TITLE, tcp]), Ok(None));
        let flow = "Transport:  flow   udp      0      0  0.0.0.0:0";
        assert_eq!(udp_address([flow, six]), udp_address([six]));
        assert_eq!(udp_address(["No objects found.", ""]), Ok(None));
    }

    #[test]
    fn unknown_transport_format_is_an_error() {
        let message = udp_address([TITLE, "udp at 0.0.0.0, port 5060"]).unwrap_err();
        assert!(message.to_string().contains("port 5060"), "{message}");
        assert!(udp_address([]).is_err());
    }

    #[test]
    fn only_a_final_answer_to_the_same_request_counts() {
        let response = |status| format!("SIP/2.0 {status} X\r\nCall-ID: a\r\n\r\n");
        assert_eq!(
            final_answer(response(404).as_bytes(), "a"),
            Some(Answer::OfAsterisk(404))
        );
        assert_eq!(final_answer(response(100).as_bytes(), "a"), None);
        assert_eq!(final_answer(response(200).as_bytes(), "b"), None);
        assert_eq!(final_answer(b"\xff\xfe", "a"), None);
        assert_eq!(
            sent_at(b"SIP/2.0 200 OK\r\nCall-ID: pbxha-40000-77\r\n"),
            Some(77)
        );
    }

    #[tokio::test]
    async fn options_is_retransmitted_until_answered() {
        let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap();
        let serve = async {
            let mut buffer = [0; 2000];
            // The first datagram is lost.
            server.recv_from(&mut buffer).await.unwrap();
            let (length, from) = server.recv_from(&mut buffer).await.unwrap();
            let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
            let id = text
                .lines()
                .find(|line| line.starts_with("Call-ID"))
                .unwrap();
            let response = format!("SIP/2.0 200 OK\r\n{id}\r\n\r\n");
            server.send_to(response.as_bytes(), from).await.unwrap();
        };
        let socket = connect(target).unwrap();
        let (status, ()) = tokio::join!(send_options(&socket, Duration::from_secs(1), true), serve);
        assert_eq!(status.unwrap(), Answer::OfAsterisk(200));
    }

    #[tokio::test]
    async fn active_that_still_refuses_fails() {
        let filter = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let refuse = async {
            let mut buffer = [0; 2000];
            let (length, from) = filter.recv_from(&mut buffer).await.unwrap();
            let request = String::from_utf8_lossy(&buffer[..length]).into_owned();
            assert!(!request.contains(PROBE_HEADER));
            let (_, headers) = request.split_once("\r\n").unwrap();
            let response = format!("SIP/2.0 503 No\r\n{REFUSAL_HEADER}\r\n{headers}");
            filter.send_to(response.as_bytes(), from).await.unwrap();
        };
        let (mut state, target) = (ProbeState::default(), filter.local_addr().unwrap());
        let context = SensorContext {
            is_active: true,
            ..SensorContext::default()
        };
        let probed = probe(&mut state, &context, target, Duration::from_secs(10));
        let (result, ()) = tokio::join!(probed, refuse);
        assert_eq!(reading_of(&result.unwrap()).verdict, Verdict::Critical);
    }
}
