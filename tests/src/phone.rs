//! A SIP phone that registers, answers OPTIONS and auto-answers every call. It records requests and their senders.
//!
//! One thread handles all requests, and audio goes to the latest caller. UDP only, without authentication.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::call::{header, session};
use crate::cluster::wait_until;
use crate::netns::run_in;
use crate::rtp::RtpEndpoint;

/// The phone's default SIP port.
const PORT: u16 = 5060;
/// The phone's local tag in every dialog.
const TAG: &str = ";tag=phone";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The phone. It stops responding when dropped.
#[derive(Debug)]
pub struct Phone {
    name: String,
    socket: UdpSocket,
    own: SocketAddr,
    sound: Arc<RtpEndpoint>,
    requests: AtomicU32,
    noted: Arc<Recorded>,
    worker: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Recorded {
    is_over: AtomicBool,
    calls: AtomicU32,
    /// Calls that the other side has ended.
    ended: AtomicU32,
    /// The latest INVITE.
    invite: Mutex<String>,
    /// Each NOTIFY, and who sent it.
    blf: Mutex<Vec<(IpAddr, String)>>,
    /// The addresses that sent OPTIONS.
    askers: Mutex<BTreeSet<IpAddr>>,
    /// The sequence number and status code of the last answered REGISTER.
    registered: Mutex<(u32, u16)>,
}

impl Phone {
    /// A phone of this name at an address in a network namespace.
    pub fn start(namespace: &Path, address: Ipv4Addr, name: &str) -> Result<Self> {
        Self::start_at(namespace, SocketAddrV4::new(address, PORT), name)
    }

    /// Like `start`, on a given port.
    pub fn start_at(namespace: &Path, own: SocketAddrV4, name: &str) -> Result<Self> {
        let socket = run_in(namespace, || UdpSocket::bind(own))?;
        let socket = socket.context("open the phone's socket")?;
        let limited = socket.set_read_timeout(Some(POLL_INTERVAL));
        limited.context("set up the phone's socket")?;
        let sound = Arc::new(RtpEndpoint::start(namespace, *own.ip())?);
        let noted = Arc::new(Recorded::default());
        let reader = socket.try_clone().context("share the phone's socket")?;
        let (shared, speaking) = (Arc::clone(&noted), Arc::clone(&sound));
        let worker = thread::Builder::new().name("phone".into());
        let own = SocketAddr::from(own);
        let worker = worker.spawn(move || answer_all(&reader, own, &shared, &speaking));
        Ok(Self {
            name: name.to_owned(),
            socket,
            own,
            sound,
            requests: AtomicU32::new(0),
            noted,
            worker: Some(worker.context("start the phone")?),
        })
    }

    /// Registers at `target` with an expiry of `seconds`; zero unregisters.
    pub fn register(&self, target: SocketAddrV4, seconds: u32) -> Result<()> {
        self.register_as(&self.name, target, seconds)
    }

    /// Like `register`, under another name, as a multi-line phone does.
    pub fn register_as(&self, name: &str, target: SocketAddrV4, seconds: u32) -> Result<()> {
        let (own, address, port) = (self.own, self.own.ip(), self.own.port());
        let number = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        let text = format!(
            "REGISTER sip:{target} SIP/2.0\r\n\
             Via: SIP/2.0/UDP {own};rport;branch=z9hG4bK-{name}-{address}-{port}-{number}\r\n\
             Max-Forwards: 70\r\n\
             From: <sip:{name}@{target}>;tag={number}\r\n\
             To: <sip:{name}@{target}>\r\n\
             Call-ID: pbxha-phone-{name}\r\n\
             CSeq: {number} REGISTER\r\n\
             Contact: <sip:{name}@{own}>\r\n\
             Expires: {seconds}\r\n\
             Content-Length: 0\r\n\r\n"
        );
        let sent = self.socket.send_to(text.as_bytes(), target);
        sent.context("send the registration")?;
        let answer = || *lock(&self.noted.registered);
        wait_until("an answer to the registration", RESPONSE_TIMEOUT, || {
            Ok(answer().0 == number)
        })?;
        let status = answer().1;
        ensure!(
            status == 200,
            "{target} answered the registration with {status}"
        );
        Ok(())
    }

    /// Subscribes to the dialog state of `extension`, as a busy lamp field (BLF) does.
    pub fn subscribe(&self, target: SocketAddrV4, extension: &str) -> Result<()> {
        let (own, name) = (self.own, &self.name);
        let number = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        let text = format!(
            "SUBSCRIBE sip:{extension}@{target} SIP/2.0\r\n\
             Via: SIP/2.0/UDP {own};rport;branch=z9hG4bK-{name}-{number}\r\n\
             Max-Forwards: 70\r\n\
             From: <sip:{name}@{target}>;tag={number}\r\n\
             To: <sip:{extension}@{target}>\r\n\
             Call-ID: lamp-{name}-{number}\r\n\
             CSeq: {number} SUBSCRIBE\r\n\
             Contact: <sip:{name}@{own}>\r\n\
             Event: dialog\r\n\
             Accept: application/dialog-info+xml\r\n\
             Expires: 600\r\n\
             Content-Length: 0\r\n\r\n"
        );
        let sent = self.socket.send_to(text.as_bytes(), target);
        sent.context("send the subscription").map(drop)
    }

    /// Whether the latest NOTIFY contains `text`.
    pub fn last_notify_contains(&self, text: &str) -> bool {
        let reported = lock(&self.noted.blf);
        reported
            .last()
            .is_some_and(|(_, reported)| reported.contains(text))
    }

    /// How many NOTIFY requests contained `text`, excluding retransmissions.
    pub fn notify_count(&self, text: &str) -> usize {
        let reported = lock(&self.noted.blf);
        let meant = reported
            .iter()
            .map(|(_, reported)| reported)
            .filter(|reported| reported.contains(text));
        meant.collect::<BTreeSet<_>>().len()
    }

    /// Whether the latest NOTIFY from `sender` contains `text`.
    pub fn last_notify_from_contains(&self, sender: IpAddr, text: &str) -> bool {
        let reported = lock(&self.noted.blf);
        let mut latest = reported.iter().rev();
        let by_it = latest.find(|(by, _)| *by == sender);
        by_it.is_some_and(|(_, reported)| reported.contains(text))
    }

    /// The longest gap in received audio since this method was last called; `None` if no audio ever arrived.
    pub fn take_audio_gap(&self) -> Option<Duration> {
        self.sound.take_audio_gap()
    }

    /// The number of INVITE requests received, without their retransmissions.
    pub fn calls(&self) -> u32 {
        self.noted.calls.load(Ordering::Relaxed)
    }

    /// The latest INVITE or re-INVITE.
    pub fn last_invite(&self) -> String {
        lock(&self.noted.invite).clone()
    }

    /// Calls that the other side has ended.
    pub fn ended(&self) -> u32 {
        self.noted.ended.load(Ordering::Relaxed)
    }

    /// Hangs up the call of the latest INVITE or re-INVITE.
    pub fn hang_up(&self) -> Result<()> {
        let invite = lock(&self.noted.invite).clone();
        let of = |name| header(&invite, name).with_context(|| format!("no call with a {name}"));
        let contact = of("Contact")?.trim_matches(['<', '>']);
        let place = contact.rsplit(['@', ':']).nth(1).unwrap_or_default();
        let port = contact.rsplit(':').next().unwrap_or_default();
        let target: SocketAddr = format!("{place}:{port}").parse().context("read Contact")?;
        let (own, to, id) = (self.own, of("To")?, of("Call-ID")?);
        let tag = if to.contains(";tag=") { "" } else { TAG };
        let text = format!(
            "BYE {contact} SIP/2.0\r\n\
             Via: SIP/2.0/UDP {own};rport;branch=z9hG4bK-bye-{id}\r\n\
             Max-Forwards: 70\r\n\
             From: {to}{tag}\r\n\
             To: {}\r\n\
             Call-ID: {id}\r\n\
             CSeq: 1 BYE\r\n\
             Content-Length: 0\r\n\r\n",
            of("From")?,
        );
        let sent = self.socket.send_to(text.as_bytes(), target);
        sent.context("end the call").map(drop)
    }

    /// Returns and clears the set of addresses that sent OPTIONS.
    pub fn take_options_senders(&self) -> BTreeSet<IpAddr> {
        std::mem::take(&mut lock(&self.noted.askers))
    }
}

impl Drop for Phone {
    fn drop(&mut self) {
        self.noted.is_over.store(true, Ordering::Relaxed);
        if let Some(worker) = self.worker.take() {
            // A panic of its thread has been printed.
            worker.join().ok();
        }
    }
}

/// Ignores poisoning: the recorded data stays consistent even if a holder panicked.
fn lock<T>(notes: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    notes.lock().unwrap_or_else(PoisonError::into_inner)
}

fn answer_all(socket: &UdpSocket, own: SocketAddr, noted: &Recorded, sound: &RtpEndpoint) {
    let mut buffer = [0; 8192];
    while !noted.is_over.load(Ordering::Relaxed) {
        let Ok((length, from)) = socket.recv_from(&mut buffer) else {
            continue;
        };
        let message = String::from_utf8_lossy(&buffer[..length]).into_owned();
        if let Some(status) = message.strip_prefix("SIP/2.0 ") {
            record_response(&message, status, noted);
            continue;
        }
        let body = match message.split(' ').next() {
            Some("OPTIONS") => {
                lock(&noted.askers).insert(from.ip());
                String::new()
            }
            Some("INVITE") => {
                let before = std::mem::replace(&mut *lock(&noted.invite), message.clone());
                noted
                    .calls
                    .fetch_add(u32::from(before != message), Ordering::Relaxed);
                sound.follow(&message);
                session(own, sound.port())
            }
            Some("NOTIFY") => {
                lock(&noted.blf).push((from.ip(), message.clone()));
                String::new()
            }
            Some("BYE") => {
                noted.ended.fetch_add(1, Ordering::Relaxed);
                String::new()
            }
            Some("ACK") => continue,
            _ => String::new(),
        };
        // The network may be gone, in which case the response does not matter.
        socket
            .send_to(ok(&message, own, &body).as_bytes(), from)
            .ok();
    }
}

fn record_response(message: &str, status: &str, noted: &Recorded) {
    let number = header(message, "CSeq").and_then(|value| value.strip_suffix(" REGISTER"));
    let number = number.and_then(|number| number.parse().ok());
    let status = status.get(..3).and_then(|status| status.parse().ok());
    if let (Some(number), Some(status)) = (number, status)
        && status >= 200
    {
        *lock(&noted.registered) = (number, status);
    }
}

pub(crate) fn ok(request: &str, own: SocketAddr, body: &str) -> String {
    let vias = request.lines().filter(|line| line.starts_with("Via:"));
    let vias: String = vias.flat_map(|via| [via, "\r\n"]).collect();
    let of = |name| header(request, name).unwrap_or_default();
    let tag = if of("To").contains(";tag=") { "" } else { TAG };
    let kind = if body.is_empty() {
        ""
    } else {
        "Content-Type: application/sdp\r\n"
    };
    format!(
        "SIP/2.0 200 OK\r\n{vias}From: {}\r\nTo: {}{tag}\r\nCall-ID: {}\r\nCSeq: {}\r\nContact: <sip:phone@{own}>\r\n{kind}\
         Content-Length: {}\r\n\r\n{body}",
        of("From"),
        of("To"),
        of("Call-ID"),
        of("CSeq"),
        body.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_taken_and_its_end_too() {
        let own = "192.0.2.9:5060".parse().unwrap();
        let request = "INVITE sip:100@192.0.2.9 SIP/2.0\r\nVia: SIP/2.0/UDP a\r\nFrom: <sip:b>;tag=1\r\nTo: <sip:100>\r\nCall-ID: c\r\nCSeq: 7 INVITE\r\n\r\n";
        let answer = ok(request, own, &session(own, 4000));
        assert!(answer.starts_with("SIP/2.0 200 OK\r\nVia: SIP/2.0/UDP a\r\n"));
        assert!(answer.contains("\r\nTo: <sip:100>;tag=phone\r\n"));
        let bye = request.replace("<sip:100>\r\n", "<sip:100>;tag=phone\r\n");
        assert!(ok(&bye, own, "").contains("\r\nTo: <sip:100>;tag=phone\r\n"));
    }
}
