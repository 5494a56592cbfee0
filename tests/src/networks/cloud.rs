//! A cloud on the router: 1:1 NAT for an Elastic IP, and the API that moves it. As in AWS, a node without that address reaches the internet from
//! one of its own. The API's state is [`Moto`]'s, or a variable; in front of it requests can be refused, ignored or held.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};

use super::moto::Moto;
use super::{NODES, PUBLIC, gateway};
use crate::netns::{HOST_LINK, Host, run_in};

/// Where the nodes reach the API, without NAT, as by a VPC endpoint.
pub(super) const API: SocketAddrV4 = SocketAddrV4::new(gateway(0), 4566);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The beginning of a request that moves the address.
pub(super) const TAKE: &str = "Action=AssociateAddress";

/// What goes wrong in the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Every request is refused, as with expired credentials.
    Refused,
    /// Requests to move the address exceed the rate limit.
    Throttled,
    /// Requests to move the address are accepted, and have no effect.
    Ignored,
    /// The next request to move the address gets no answer, and is carried out by [`Cloud::deliver_held`].
    Held,
}

/// The running cloud, which stops when dropped.
#[derive(Debug)]
pub struct Cloud(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    router: Host,
    moto: Option<Moto>,
    delay: Duration,
    trouble: Option<Trouble>,
    held: Option<(String, TcpStream)>,
    /// The node that has the address according to the API, and when the NAT follows.
    associated: Option<(usize, SystemTime)>,
    /// The node to which the NAT leads, and since when.
    translated: Option<(usize, SystemTime)>,
}

impl Cloud {
    /// Without `moto`, a take names the node's address in `Address`, and any other request is answered with that address.
    pub(super) fn start(router: &Host, moto: Option<Moto>) -> Result<Self> {
        let listener = run_in(&router.path(), || TcpListener::bind(API))?;
        let listener = listener.context("open the API's port")?;
        listener.set_nonblocking(true)?;
        translate(router, None)?;
        let state = Arc::new(Mutex::new(State {
            router: router.clone(),
            moto,
            delay: Duration::ZERO,
            trouble: None,
            held: None,
            associated: None,
            translated: None,
        }));
        let weak = Arc::downgrade(&state);
        thread::spawn(move || serve(&listener, &weak));
        Ok(Self(state))
    }

    /// Sets how long the NAT takes to follow the API.
    pub fn set_delay(&self, delay: Duration) {
        lock(&self.0).delay = delay;
    }

    /// Begins or ends a trouble.
    pub fn set_trouble(&self, trouble: Option<Trouble>) {
        lock(&self.0).trouble = trouble;
    }

    /// The node to which the address leads, and since when.
    pub fn holder(&self) -> Option<(usize, SystemTime)> {
        lock(&self.0).translated
    }

    /// Whether the sender of the held request still waits; `None` if none is held.
    pub fn is_held_awaited(&self) -> Option<bool> {
        let state = lock(&self.0);
        let (_, stream) = state.held.as_ref()?;
        let peeked = stream.peek(&mut [0]);
        Some(peeked.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock))
    }

    /// Carries the held request out.
    pub fn deliver_held(&self) -> Result<()> {
        let mut state = lock(&self.0);
        let (request, _) = state.held.take().context("no request is held")?;
        state.carry_out(&request)?;
        state.follow()
    }
}

impl State {
    fn answer(&mut self, mut stream: TcpStream) -> Result<()> {
        let request = read_body(&stream)?;
        let error = |code: &str| {
            format!(
                "<Response><Errors><Error><Code>{code}</Code><Message>By the test.</Message></Error></Errors></Response>"
            )
        };
        let (status, body) = match (self.trouble, request.starts_with(TAKE)) {
            (Some(Trouble::Refused), _) => (401, error("AuthFailure")),
            (Some(Trouble::Throttled), true) => (503, error("RequestLimitExceeded")),
            (Some(Trouble::Ignored), true) => (200, "<AssociateAddressResponse/>".into()),
            (Some(Trouble::Held), true) => {
                stream.set_nonblocking(true)?;
                (self.trouble, self.held) = (None, Some((request, stream)));
                return Ok(());
            }
            _ => self.carry_out(&request)?,
        };
        let length = body.len();
        let head = format!("HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {length}");
        Ok(stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?)
    }

    fn carry_out(&mut self, request: &str) -> Result<(u16, String)> {
        let before = self.associated.map(|(node, _)| node);
        let is_take = request.starts_with(TAKE);
        let (answer, holder) = if let Some(moto) = &self.moto {
            let answer = moto.call(request)?;
            (answer, if is_take { moto.holder()? } else { before })
        } else {
            let is_named = |address: &Ipv4Addr| request.ends_with(&format!("&Address={address}"));
            let holder = NODES.iter().position(is_named).or(before);
            let address = holder.map(|node| NODES[node].to_string());
            ((200, address.unwrap_or_default()), holder)
        };
        if holder != before {
            self.associated = holder.map(|node| (node, SystemTime::now() + self.delay));
        }
        Ok(answer)
    }

    fn follow(&mut self) -> Result<()> {
        let translated = self.translated.map(|(node, _)| node);
        match self.associated {
            Some((node, at)) if Some(node) != translated && at <= SystemTime::now() => {
                let began_at = SystemTime::now();
                translate(&self.router, Some(node))?;
                self.translated = Some((node, began_at));
            }
            _ => {}
        }
        Ok(())
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn serve(listener: &TcpListener, state: &Weak<Mutex<State>>) {
    while let Some(state) = state.upgrade() {
        let stream = listener.accept().ok();
        let answered = stream.map_or(Ok(()), |(stream, _)| lock(&state).answer(stream));
        // A killed command leaves a request unfinished.
        if let Err(error) = answered.and(lock(&state).follow()) {
            eprintln!("the cloud: {error:#}");
        }
        drop(state);
        thread::sleep(POLL_INTERVAL);
    }
}

fn read_body(stream: &TcpStream) -> Result<String> {
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let (mut reader, mut length) = (BufReader::new(stream), 0);
    for line in reader.by_ref().lines() {
        let line = line?.to_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    let mut body = String::new();
    reader.take(length).read_to_string(&mut body)?;
    Ok(body)
}

/// Replaces the NAT in one transaction. It has no state, so flows move with the address.
fn translate(router: &Host, holder: Option<usize>) -> Result<()> {
    let mut rules = "add table ip cloud; flush table ip cloud; \
        add chain ip cloud in { type filter hook prerouting priority raw; }; \
        add chain ip cloud out { type filter hook postrouting priority srcnat; }"
        .to_owned();
    for (node, private) in NODES.into_iter().enumerate() {
        let own = Ipv4Addr::new(203, 0, 113, 11 + u8::try_from(node)?);
        let public = if holder == Some(node) { PUBLIC } else { own };
        write!(
            rules,
            "; add rule ip cloud in iifname {HOST_LINK} ip daddr {public} ip daddr set {private}\
             ; add rule ip cloud out oifname {HOST_LINK} ip saddr {private} ip saddr set {public}"
        )?;
    }
    router.nft(&rules)
}
