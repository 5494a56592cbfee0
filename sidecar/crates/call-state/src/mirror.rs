//! From copies of messages to legs: which INVITE or SUBSCRIBE began a dialog, what has changed in it since, when it ended.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use pbx_core::BootTime;

use crate::address::{entries, next_hop, place, tag, uri, without_tag};
use crate::book::Book;
use crate::connection::{Connection, Transport, takes_replaces};
use crate::identity::Identity;
use crate::leg::{Leg, STEP, name};
use crate::message::{Message, Start};
use crate::ringing::Ringing;
use crate::session::outline;

/// Limit on unanswered initial requests; the oldest is evicted.
const MAX_INVITES: usize = 4096;
/// A subscription's `CSeq` grows with every NOTIFY. Peers are updated once per this many, which is less than [`STEP`].
const COUNTED: u32 = STEP / 2;

/// A SIP message that the PBX sent or received.
#[derive(Clone, Debug)]
pub struct Heard {
    /// The PBX sent it.
    pub is_out: bool,
    /// Whether the transport is UDP.
    pub is_udp: bool,
    /// The PBX's address.
    pub own: SocketAddr,
    /// The remote address.
    pub other: SocketAddr,
    /// The message.
    pub message: Message,
}

/// A request that may begin a dialog.
#[derive(Debug)]
struct Invite {
    is_out: bool,
    takes_replaces: bool,
    number: u32,
    contact: Option<Box<str>>,
    routes: Vec<Box<str>>,
    /// The Event header of a SUBSCRIBE.
    event: Option<Box<str>>,
    /// The PBX's session description, if it has one.
    session: Option<(Box<str>, Vec<Box<str>>)>,
    /// The identity, if the PBX sent the request.
    identity: Option<Identity>,
    /// Goes into the book with the first provisional response.
    ringing: Option<Ringing>,
}

/// Both sides of a dialog, as a message has them.
struct Sides<'a> {
    call_id: &'a str,
    local: &'a str,
    remote: &'a str,
}

/// Unanswered initial requests, by Call-ID and the caller's tag.
#[derive(Debug, Default)]
pub struct Mirror {
    /// Calls are taken over, so a ringing caller's INVITE is worth replicating.
    replays: bool,
    invites: BTreeMap<String, Invite>,
    order: VecDeque<String>,
}

impl Mirror {
    /// `replays`: ringing calls are taken over.
    pub fn new(replays: bool) -> Self {
        Self {
            replays,
            ..Self::default()
        }
    }

    /// Updates `book` from a message; returns the leg that the message ends. New legs are recorded only if `is_active`.
    pub fn on_message(
        &mut self,
        now: BootTime,
        book: &mut Book,
        heard: &Heard,
        is_active: bool,
    ) -> Option<Leg> {
        let message = &heard.message;
        let (from, to) = (message.get("from")?, message.get("to")?);
        let (call_id, (number, method)) = (message.get("call-id")?, message.sequence()?);
        let is_request = matches!(message.start, Start::Request(_));
        let (local, remote) = if heard.is_out == is_request {
            (from, to)
        } else {
            (to, from)
        };
        let sides = Sides {
            call_id,
            local,
            remote,
        };
        let begun = name(call_id, tag(from).unwrap_or_default());
        end_ringing(book, message, call_id, (number, method));
        match (&message.start, method) {
            (Start::Answer(..200), "INVITE") if is_active && self.is_awaited(&begun, number) => {
                let mut ringing = self.invites.get_mut(&begun)?.ringing.take()?;
                let mut leg = Leg::new(call_id, heard.own, heard.other);
                // An INVITE is replayed once, because it may be the cause of the crash.
                let is_spent = |known: &Leg| {
                    known.is_lost || known.ringing.iter().any(|one| one.invite.is_none())
                };
                if book.get(&leg.name()).is_some_and(is_spent) {
                    ringing.invite = None;
                }
                (leg.number, leg.ringing) = (number, Some(Box::new(ringing)));
                if leg.is_sound() {
                    book.take(leg, true);
                }
            }
            (Start::Request(_), "INVITE" | "SUBSCRIBE") if tag(to).is_none() => {
                let may_ring = method == "INVITE" && heard.is_udp;
                // Only an IPv4 packet can be given its sender's address.
                let replays = self.replays && heard.other.is_ipv4();
                let ringing = may_ring.then(|| Ringing::of(now, message, heard.is_out, replays));
                self.remember(begun, invite(heard, number, ringing.flatten()));
            }
            (Start::Answer(200..300), "INVITE" | "SUBSCRIBE")
                if self.is_awaited(&begun, number) =>
            {
                let invite = self.invites.remove(&begun);
                let leg = invite.and_then(|invite| answered(&invite, heard, &sides))?;
                let is_new = book.get(&leg.name()).is_none();
                if is_active && is_new && leg.is_sound() {
                    book.take(leg, true);
                }
            }
            (Start::Answer(300..), "INVITE" | "SUBSCRIBE") if self.is_awaited(&begun, number) => {
                self.invites.remove(&begun);
            }
            _ => return go_on(book, heard, &sides, (number, method)),
        }
        None
    }

    fn is_awaited(&self, begun: &str, number: u32) -> bool {
        let invite = self.invites.get(begun);
        invite.is_some_and(|invite| invite.number == number)
    }

    fn remember(&mut self, begun: String, invite: Invite) {
        if self.invites.insert(begun.clone(), invite).is_none() {
            self.order.push_back(begun);
        }
        // `order` also holds the keys of answered requests for a while.
        while self.order.len() > MAX_INVITES {
            let oldest = self.order.pop_front();
            self.invites.remove(&oldest.unwrap_or_default());
        }
    }
}

/// A final response ends the ringing. So does an ACK or a CANCEL, since the copy of the response may be lost, and the sidecar's own 503 has none.
fn end_ringing(book: &mut Book, message: &Message, call_id: &str, (number, method): (u32, &str)) {
    if matches!(
        (&message.start, method),
        (Start::Answer(200..), "INVITE") | (_, "ACK" | "CANCEL")
    ) {
        let name = name(call_id, "");
        if book
            .get(&name)
            .is_some_and(|leg| leg.ringing.is_some() && leg.number <= number)
        {
            book.end(&name);
        }
    }
}

fn invite(heard: &Heard, number: u32, ringing: Option<Ringing>) -> Invite {
    Invite {
        ringing,
        takes_replaces: takes_replaces(heard),
        is_out: heard.is_out,
        number,
        contact: heard.message.get("contact").map(|value| uri(value).into()),
        routes: routes(&heard.message),
        event: heard.message.get("event").map(Into::into),
        session: described(heard),
        identity: sent_identity(heard),
    }
}

fn routes(message: &Message) -> Vec<Box<str>> {
    let routes = entries(message.all("record-route"));
    routes.map(Into::into).collect()
}

/// The dialog that a 200 begins (RFC 3261, 12.1).
fn answered(invite: &Invite, heard: &Heard, sides: &Sides) -> Option<Leg> {
    let answers = heard.message.get("contact").map(uri);
    let invites = invite.contact.as_deref();
    let (routes, theirs, ours) = if invite.is_out {
        let mut routes = routes(&heard.message);
        routes.reverse();
        (routes, answers, invites)
    } else {
        (invite.routes.clone(), invites, answers)
    };
    let target: Box<str> = theirs.unwrap_or_else(|| uri(sides.remote)).into();
    // A PBX bound to the wildcard address sends from the route's preferred source address.
    let own = ours.and_then(place).map_or(heard.own.ip(), |own| own.ip());
    let (origin, media) = described(heard)
        .or_else(|| invite.session.clone())
        .unwrap_or_default();
    let identity = sent_identity(heard).or_else(|| invite.identity.clone());
    let hop = next_hop(&routes, &target, heard.other).unwrap_or(heard.other);
    Some(Leg {
        origin,
        media,
        identity: Some(identity.unwrap_or_default()),
        local: without_tag(sides.local).into(),
        local_tag: tag(sides.local)?.into(),
        remote: without_tag(sides.remote).into(),
        remote_tag: tag(sides.remote)?.into(),
        number: if invite.is_out { invite.number } else { 0 },
        is_udp: heard.is_udp,
        connection: Transport::of(&heard.message)
            .filter(|_| !heard.is_udp)
            .map(|transport| Connection {
                transport,
                remote: heard.other,
                port: heard.own.port(),
                takes_replaces: invite.takes_replaces || takes_replaces(heard),
            }),
        is_caller: !invite.is_out,
        target,
        routes,
        event: invite.event.clone(),
        ..Leg::new(sides.call_id, SocketAddr::new(own, heard.own.port()), hop)
    })
}

/// Origin and media lines of the SDP, if the PBX sent the message.
fn described(heard: &Heard) -> Option<(Box<str>, Vec<Box<str>>)> {
    let body = &heard.message.body;
    heard.is_out.then(|| outline(body)).flatten()
}

fn sent_identity(heard: &Heard) -> Option<Identity> {
    heard.is_out.then(|| Identity::of(&heard.message)).flatten()
}

/// Handles an in-dialog message.
fn go_on(
    book: &mut Book,
    heard: &Heard,
    sides: &Sides,
    (number, method): (u32, &str),
) -> Option<Leg> {
    let name = name(sides.call_id, tag(sides.local)?);
    let known = book.get(&name)?;
    if tag(sides.remote) != Some(&known.remote_tag) {
        return None;
    }
    let is_request = matches!(heard.message.start, Start::Request(_));
    let is_final = !matches!(heard.message.start, Start::Answer(..200));
    // On a relayed leg, the response still has to be forwarded.
    let is_over = is_final && (known.passage.is_none() || !is_request);
    if method == "BYE" && is_over {
        return book.end(&name);
    }
    if known.event.is_some() && method == "NOTIFY" {
        let state = heard.message.get("subscription-state");
        let is_last = state.is_some_and(|state| state.starts_with("terminated"));
        let is_answered = known.is_lost && is_final && !is_request;
        if is_last || is_answered {
            return book.end(&name);
        }
    }
    if known.is_lost {
        return None;
    }
    let mut leg = known.clone();
    if heard.is_out && is_request {
        if known.event.is_none() || number > known.number.saturating_add(COUNTED) {
            leg.number = leg.number.max(number);
        }
        leg.hop = heard.other;
    }
    if let Some(connection) = leg
        .connection
        .as_mut()
        .filter(|_| is_request && !heard.is_out)
    {
        (connection.remote, connection.port) = (heard.other, heard.own.port());
    }
    if let Some((origin, media)) = described(heard) {
        (leg.origin, leg.media) = (origin, media);
    }
    if let Some(identity) = sent_identity(heard) {
        leg.identity = Some(identity);
    }
    let may_move = matches!(method, "INVITE" | "UPDATE" | "SUBSCRIBE")
        && matches!(
            heard.message.start,
            Start::Request(_) | Start::Answer(200..300)
        );
    let contact = heard.message.get("contact").map(uri);
    if let Some(contact) =
        contact.filter(|found| !heard.is_out && may_move && **found != *leg.target)
    {
        leg.target = contact.into();
        leg.hop = next_hop(&leg.routes, contact, heard.other).unwrap_or(heard.other);
    }
    if leg != *known && leg.is_sound() {
        book.take(leg, true);
    }
    None
}
