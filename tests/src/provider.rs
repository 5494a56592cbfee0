//! A remote provider's registrar: it challenges for a password, accepts any, and responds with a delay. One account with one binding per host.
//! A call for the account rings every binding.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::call::header;
use crate::clock::{Ms, now_ms};
use crate::netns::Host;
use crate::phone::ok;

const ROUND_TRIP: Duration = Duration::from_millis(80);
/// Shorter than a failover and a restart of Asterisk, so a call is not taken by one active and the next.
const RING_TIME: Duration = Duration::from_millis(200);
const CHALLENGE: &str =
    "401 Unauthorized\r\nWWW-Authenticate: Digest realm=\"provider\", nonce=\"1\"";

/// A registrar that runs until dropped.
#[derive(Debug)]
pub struct Provider {
    bindings: Arc<Mutex<BTreeSet<IpAddr>>>,
    requests: Arc<AtomicUsize>,
    is_refusing: Arc<AtomicBool>,
    host: Host,
    double_calls: Mutex<Vec<Ms>>,
}

impl Provider {
    /// Listens at port 5060 of `host`.
    pub fn start(host: &Host) -> Result<Self> {
        let socket = host.udp_socket(5060)?;
        socket.set_read_timeout(Some(ROUND_TRIP))?;
        let own = socket.local_addr()?;
        let bindings = Arc::new(Mutex::new(BTreeSet::new()));
        let shared = Arc::downgrade(&bindings);
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requests);
        let is_refusing = Arc::new(AtomicBool::new(false));
        let refuses = Arc::clone(&is_refusing);
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Some(bindings) = shared.upgrade() {
                let Ok((length, from)) = socket.recv_from(&mut buffer) else {
                    continue;
                };
                counted.fetch_add(1, Ordering::Relaxed);
                thread::sleep(ROUND_TRIP);
                let request = String::from_utf8_lossy(&buffer[..length]);
                let of = |name| header(&request, name).unwrap_or_default();
                let mut bindings = bindings.lock().expect("nothing panics with the lock");
                let head = if of("Authorization").is_empty() {
                    CHALLENGE.to_owned()
                } else if refuses.load(Ordering::Relaxed) {
                    bindings.remove(&from.ip());
                    "403 Forbidden".to_owned()
                } else if of("Expires") == "0" {
                    bindings.remove(&from.ip());
                    "200 OK\r\nExpires: 0".to_owned()
                } else {
                    bindings.insert(from.ip());
                    format!("200 OK\r\nContact: {};expires=3600", of("Contact"))
                };
                let answer = ok(&request, own, "").replacen("200 OK", &head, 1);
                socket.send_to(answer.as_bytes(), from).ok();
            }
        });
        Ok(Self {
            bindings,
            requests,
            is_refusing,
            host: host.clone(),
            double_calls: Mutex::default(),
        })
    }

    /// Calls an extension whose dialplan answers 486 at every binding. Returns those that did so.
    pub fn ring_bindings(&self, extension: &str) -> Result<BTreeSet<IpAddr>> {
        let (socket, began, id) = (self.host.udp_socket(0)?, Instant::now(), now_ms());
        socket.set_read_timeout(Some(RING_TIME / 4))?;
        let own = socket.local_addr()?;
        let request = |method, binding: IpAddr, to: &str| {
            let text = format!(
                "{method} sip:{extension}@{binding} SIP/2.0\r\nVia: SIP/2.0/UDP {own};rport;branch=z9hG4bK-{id}-{binding}\r\n\
                 Max-Forwards: 70\r\nFrom: <sip:customer@{own}>;tag={id}\r\nTo: {to}\r\nCall-ID: ring-{id}\r\nCSeq: 1 {method}\r\n\
                 Contact: <sip:customer@{own}>\r\nContent-Length: 0\r\n\r\n"
            );
            // A binding may have outlived its pod.
            socket.send_to(text.as_bytes(), (binding, 5060)).ok();
        };
        let bindings = self
            .bindings
            .lock()
            .expect("nothing panics with the lock")
            .clone();
        for binding in bindings {
            request("INVITE", binding, "<sip:office@provider>");
        }
        let (mut buffer, mut reached) = ([0; 4096], BTreeSet::new());
        while began.elapsed() < RING_TIME {
            let Ok((length, from)) = socket.recv_from(&mut buffer) else {
                continue;
            };
            let response = String::from_utf8_lossy(&buffer[..length]);
            if response.starts_with("SIP/2.0 486 ") {
                reached.insert(from.ip());
            }
            if !response.starts_with("SIP/2.0 1") {
                request(
                    "ACK",
                    from.ip(),
                    header(&response, "To").unwrap_or_default(),
                );
            }
        }
        if reached.len() > 1 {
            self.double_calls
                .lock()
                .expect("nothing panics with the lock")
                .push(id);
        }
        Ok(reached)
    }

    /// When [a call](Self::ring_bindings) has run two dialplans, since this was last asked.
    pub fn take_double_calls(&self) -> Vec<Ms> {
        std::mem::take(
            &mut self
                .double_calls
                .lock()
                .expect("nothing panics with the lock"),
        )
    }

    /// Answers each registration with 403, as for an unpaid bill; or no longer.
    pub fn set_refusing(&self, is_refusing: bool) {
        self.is_refusing.store(is_refusing, Ordering::Relaxed);
    }

    /// How many requests have arrived, also those that were challenged.
    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    /// Whether this address is registered.
    pub fn knows(&self, address: IpAddr) -> bool {
        let bindings = self.bindings.lock().expect("nothing panics with the lock");
        bindings.contains(&address)
    }

    /// Whether any address is registered.
    pub fn has_binding(&self) -> bool {
        !self
            .bindings
            .lock()
            .expect("nothing panics with the lock")
            .is_empty()
    }

    /// Drops all bindings, as a provider does whose OPTIONS go unanswered.
    pub fn forget_all(&self) {
        self.bindings
            .lock()
            .expect("nothing panics with the lock")
            .clear();
    }

    /// Whether `host` is registered, and no other.
    pub fn knows_only(&self, host: &Host) -> bool {
        let bindings = self.bindings.lock().expect("nothing panics with the lock");
        bindings.iter().eq([&IpAddr::from(host.address)])
    }
}
