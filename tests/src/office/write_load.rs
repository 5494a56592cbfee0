//! Phones that set keys, delete keys and register, without a pause. Whatever Asterisk acknowledges must outlive a planned move.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::data::{Item, Kind, Write};
use crate::call::{header, session};
use crate::clock::now_ms;
use crate::cluster::wait_until;
use crate::netns::run_in;

/// For the context `default`. A caller gets 486 once Asterisk has set the key, or has deleted one that it had set itself. Another node's key
/// comes back if it is deleted before the first reading after a promotion (docs/switchover.md).
pub const EXTENSIONS: &str = "exten => _sX.,1,Set(DB(load/${EXTEN:1})=${ENTITYID})\n same => n,Hangup(17)\n\
                              exten => _dX.,1,Hangup(${IF($[\"${DB_DELETE(load/${EXTEN:1})}\"=\"${ENTITYID}\"]?17:38)})\n";
/// A phone registers again, with another contact, after this many rounds.
const PHONES: usize = 500;
/// A key with an even number is deleted this many rounds later.
const KEY_LIFETIME: usize = 4;
/// Of this many rounds, one writes a note and another overwrites an earlier one. Neither registers a phone.
const ROUNDS_PER_NOTE: usize = 5;
/// A note is overwritten this many rounds later.
const NOTE_LIFETIME: usize = 12;
/// Answers that show that the load runs.
const WARM_UP: usize = 15;
const TIMEOUT: Duration = Duration::from_secs(30);

/// For pjsip.conf, below the endpoint `anonymous`.
pub fn phones() -> String {
    phones_for(1)
}

/// Those that are needed if a phone registers only in one of this many rounds.
pub(super) fn phones_for(rounds_per_phone: usize) -> String {
    let names: Vec<String> = (0..PHONES)
        .step_by(rounds_per_phone)
        .map(|number| format!("p{number}"))
        .collect();
    let mut text = format!("[anonymous](+)\naors={}\n", names.join(","));
    for name in names {
        let _ = writeln!(
            text,
            "[{name}]\ntype=aor\nmax_contacts=1\nremove_existing=yes"
        );
    }
    text
}

/// The phones, and what was acknowledged to them.
#[derive(Debug)]
pub struct WriteLoad {
    socket: UdpSocket,
    target: SocketAddrV4,
    /// A round sets a key and registers a phone; every other one deletes a key.
    round_time: Duration,
    round: usize,
    /// A phone registers in one of this many rounds, which must divide the number of phones. The rounds between write the office's notes.
    pub(super) rounds_per_phone: usize,
    /// Whether each key must exist.
    keys: BTreeMap<usize, bool>,
    contacts: BTreeSet<usize>,
    /// The notes that were acknowledged and are not yet overwritten.
    notes: BTreeSet<usize>,
    /// Each request by its Call-ID.
    log: BTreeMap<String, Write>,
    /// How many requests were acknowledged in all.
    pub acknowledged: usize,
}

impl WriteLoad {
    /// Phones at `client` in a network namespace.
    pub fn new(
        namespace: &Path,
        client: Ipv4Addr,
        target: SocketAddrV4,
        keys_per_second: u32,
    ) -> Result<Self> {
        let socket = run_in(namespace, || UdpSocket::bind((client, 0)))??;
        Ok(Self {
            socket,
            target,
            round_time: Duration::from_secs(1) / keys_per_second,
            round: 1000,
            rounds_per_phone: 1,
            keys: BTreeMap::new(),
            contacts: BTreeSet::new(),
            notes: BTreeSet::new(),
            log: BTreeMap::new(),
            acknowledged: 0,
        })
    }

    /// Writes before, during and after `action`; returns the longest time without an acknowledgement.
    pub fn during(&mut self, action: impl FnOnce() -> Result<()>) -> Result<Duration> {
        self.contacts.clear();
        let (answers, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
        let wait_answers = || {
            let wanted = answers.load(Ordering::Relaxed) + WARM_UP;
            wait_until("acknowledged writes", TIMEOUT, || {
                Ok(answers.load(Ordering::Relaxed) >= wanted)
            })
        };
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| self.write(&answers, &is_over));
            let result = wait_answers()
                .and_then(|()| action())
                .and_then(|()| wait_answers());
            is_over.store(true, Ordering::Relaxed);
            result.and(writer.join().expect("the phones do not panic"))
        })
    }

    /// Writes until `is_over`, and returns all requests.
    pub(super) fn until(&mut self, is_over: &AtomicBool) -> Result<Vec<Write>> {
        self.write(&AtomicUsize::new(0), is_over)?;
        Ok(std::mem::take(&mut self.log).into_values().collect())
    }

    /// Waits until the Asterisk of `console` has all that was acknowledged.
    pub fn verify(&self, console: impl Fn(&str) -> Result<String>) -> Result<()> {
        let mut lost = Vec::new();
        let waited = wait_until("all acknowledged writes", TIMEOUT, || {
            let (keys, contacts) = (
                console("database show load")?,
                console("database show registrar")?,
            );
            let words = keys.split_whitespace();
            let found: BTreeSet<usize> = words
                .filter_map(|word| word.strip_prefix("/load/")?.parse().ok())
                .collect();
            let wrong = self
                .keys
                .iter()
                .filter(|(key, exists)| found.contains(key) != **exists);
            let wrong = wrong
                .map(|(key, exists)| format!("{} {key}", if *exists { "key" } else { "deletion" }));
            let missing = self
                .contacts
                .iter()
                .filter(|round| !contacts.contains(&format!("sip:r{round}@")));
            lost = wrong
                .chain(missing.map(|round| format!("contact {round}")))
                .collect();
            Ok(lost.is_empty())
        });
        waited.with_context(|| format!("lost: {lost:?}"))
    }

    fn write(&mut self, answers: &AtomicUsize, is_over: &AtomicBool) -> Result<Duration> {
        let (mut answered_at, mut pause, mut buffer) = (None::<Instant>, Duration::ZERO, [0; 4096]);
        for kind in ['s', 'r', 'd'].into_iter().cycle() {
            if is_over.load(Ordering::Relaxed) {
                break;
            }
            let next_at = Instant::now() + self.round_time / 3;
            self.request(kind)?;
            while let Some(left) = next_at
                .checked_duration_since(Instant::now())
                .filter(|left| !left.is_zero())
            {
                self.socket.set_read_timeout(Some(left))?;
                if let Ok(length) = self.socket.recv(&mut buffer)
                    && self.on_response(&String::from_utf8_lossy(&buffer[..length]))
                {
                    self.acknowledged += 1;
                    answers.fetch_add(1, Ordering::Relaxed);
                    let before = answered_at.replace(Instant::now());
                    pause = pause.max(before.map_or_default(|at| at.elapsed()));
                }
            }
        }
        Ok(pause)
    }

    /// Nothing is expected of a key or contact while a request to replace it is unanswered.
    fn request(&mut self, kind: char) -> Result<()> {
        self.round += usize::from(kind == 's');
        let (round, old) = (self.round, self.round - KEY_LIFETIME);
        let to = format!("<sip:p{}@{}>", round % PHONES, self.target);
        let kind = match (kind, round % self.rounds_per_phone, round % ROUNDS_PER_NOTE) {
            ('r', 1.., 1) => 'f',
            ('r', 1.., _) if self.notes.remove(&(round - NOTE_LIFETIME)) => 'o',
            ('r', 1.., _) => return Ok(()),
            _ => kind,
        };
        let (method, stored, number) = match kind {
            's' => ("INVITE", Kind::Key, round),
            'f' => ("INVITE", Kind::Note, round),
            'o' => ("INVITE", Kind::Note, round - NOTE_LIFETIME),
            'r' => {
                self.contacts.remove(&(round - PHONES));
                ("REGISTER", Kind::Registration, round)
            }
            _ if old % 2 == 0 && self.keys.remove(&old).is_some() => ("INVITE", Kind::Key, old),
            _ => return Ok(()),
        };
        let id = format!("{kind}{number}");
        let write = Write {
            content: (stored == Kind::Note).then(|| id.clone()),
            ..Write::of(Item::new(stored, &number), kind != 'd', || false)
        };
        self.log.insert(id.clone(), write);
        self.send(method, &id, &to)
    }

    /// Returns whether the response acknowledges a write.
    fn on_response(&mut self, response: &str) -> bool {
        let parse = || {
            let status: u16 = response.strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()?;
            let id = header(response, "Call-ID")?;
            let number: usize = id.get(1..)?.parse().ok()?;
            Some((status, id, id.get(..1)?, number, header(response, "To")?))
        };
        let Some((status, id, kind, number, to)) = parse() else {
            return false;
        };
        if status >= 300 && kind != "r" && self.send("ACK", id, to).is_err() {
            return false;
        }
        // A response may be repeated after its key was deleted.
        let may_be_deleted = number % 2 == 0 && number + KEY_LIFETIME <= self.round;
        match (kind, status) {
            ("f", 486) if number + NOTE_LIFETIME > self.round => drop(self.notes.insert(number)),
            ("f" | "o", 486) => {}
            ("s", 486) if may_be_deleted => {}
            ("s" | "d", 486) => drop(self.keys.insert(number, kind == "s")),
            ("r", 200) => drop(self.contacts.insert(number)),
            _ => return false,
        }
        if let Some(write) = self.log.get_mut(id) {
            write.acknowledged.get_or_insert_with(now_ms);
        }
        true
    }

    fn send(&self, method: &str, id: &str, to: &str) -> Result<()> {
        let (own, target) = (self.socket.local_addr()?, self.target);
        let (more, body) = match method {
            // An INVITE with a key line is not replayed at the new active, where it would set its key a second time.
            "INVITE" => (
                "Content-Type: application/sdp\r\n",
                session(own, 9) + "k=prompt\r\n",
            ),
            _ => ("", String::new()),
        };
        let text = format!(
            "{method} sip:{id}@{target} SIP/2.0\r\nVia: SIP/2.0/UDP {own};rport;branch=z9hG4bK-{id}\r\nFrom: <sip:load@{own}>;tag=1\r\nTo: {to}\r\n\
             Call-ID: {id}\r\nCSeq: 1 {method}\r\nContact: <sip:{id}@{own}>;expires=120\r\n{more}Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        // A Service without an endpoint refuses the packet.
        let _ = self.socket.send_to(text.as_bytes(), target);
        Ok(())
    }
}
