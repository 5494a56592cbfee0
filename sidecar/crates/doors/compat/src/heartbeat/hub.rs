//! This node's clients and their messages, to each other and to clients on other nodes: a state machine without sockets.
//!
//! Each request gets one reply, in order; events may come between replies. A client is identified by its connection, since its name and PID are self-reported.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_api::job::Action;
use pbx_api::view::View;

use super::changes::{ReportedState, beats};
use super::deadtime::DeadtimeTracker;
use super::frame::frame;
use super::message::Message;
use super::nodes;
use super::permission::{Credentials, Settings};
use super::requests::{INVALID, Query, reply_to};
use super::signon::{self, Identity};

/// The close reason of a client that signs off normally.
pub(super) const SIGNOFF: &str = "signoff";

/// A connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// A moment, by two clocks.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Wall clock, for the times shown to clients.
    pub wall: Timestamp,
    /// Monotonic time since the server started, for timeouts.
    pub uptime: Duration,
}

/// An input to the hub.
#[derive(Debug)]
pub enum Input<'a> {
    /// A process has connected.
    Connected {
        /// Its connection.
        client: ClientId,
        /// The process's credentials, from the kernel.
        peer: Credentials,
    },
    /// A client has sent a body.
    Received {
        /// The sender.
        client: ClientId,
        /// The encoded message.
        body: &'a [u8],
    },
    /// A connection has ended.
    Disconnected {
        /// The client.
        client: ClientId,
    },
    /// Another node's hub has sent a body.
    Peer {
        /// The node's name, authenticated by the channel.
        from: &'a str,
        /// The encoded message.
        body: &'a [u8],
    },
    /// The view has changed.
    View(Arc<View>),
    /// The deadline from [`Hub::until_deadline`] has passed.
    Deadline,
    /// A keepalive interval has passed, and a client has subscribed to beats.
    Beat,
}

/// An effect for the server to carry out, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// A client gets a frame.
    Send {
        /// The recipient.
        client: ClientId,
        /// The frame.
        frame: Arc<[u8]>,
    },
    /// From now on a client gets this signal with each frame; 0: none.
    Signal {
        /// The client to signal.
        client: ClientId,
        /// Number of the signal, below 32.
        number: u32,
    },
    /// Close a connection once its queued frames are written.
    Close {
        /// The client.
        client: ClientId,
        /// Why, for the log.
        reason: &'static str,
    },
    /// A client has requested a change of role.
    Act {
        /// The job that is to begin.
        action: Action,
        /// The name under which the client has signed on.
        client: String,
    },
    /// Hubs of other nodes get a body.
    Peers {
        /// The destination node; `None` for all.
        to: Option<String>,
        /// The encoded message.
        body: Vec<u8>,
    },
}

/// A client.
///
/// ```text
///            signon                      signoff, EOF, refusal
///  New ────────────────► Casual, Named ────────────────────────► (forgotten)
///   └── anything else ──────────────────────────────────────────►
/// ```
#[derive(Debug)]
pub(super) struct Client {
    pub(super) peer: Credentials,
    /// The identity that the client claimed at sign-on.
    pub(super) identity: Option<Identity>,
    /// The messages that the client wants, as a mask of [`filter`] bits.
    pub(super) filter_mask: u32,
}

/// Kinds of messages that a client can ask for; the names are Heartbeat's.
pub(super) mod filter {
    /// The clients' default filter: changes and messages.
    pub const KEEPIT: u32 = 0x01;
    /// Heartbeats that report no change.
    pub const NOCHANGE: u32 = 0x02;
    /// Requests of clients.
    pub const APICALL: u32 = 0x10;
    /// All bits. Dropped, duplicate and protocol packets (4, 8, 0x20) never reach this interface, so clients never get them.
    pub const ALL: u32 = 0x3f;
}

/// All clients.
#[derive(Debug)]
pub struct Hub {
    pub(super) settings: Settings,
    /// The view as the sidecar published it.
    published: Arc<View>,
    /// The view shown to clients, in which a silent node stays up until deadtime.
    pub(super) view: Arc<View>,
    deadtime: DeadtimeTracker,
    pub(super) clients: BTreeMap<ClientId, Client>,
    reported: ReportedState,
}

impl Hub {
    /// A hub without clients.
    pub fn new(settings: Settings, published: Arc<View>, now: Moment) -> Self {
        let mut deadtime = DeadtimeTracker::default();
        let view = deadtime.apply(&published, now.uptime, true);
        Self {
            settings,
            reported: ReportedState::of(&view, now.wall),
            published,
            view,
            deadtime,
            clients: BTreeMap::new(),
        }
    }

    /// Applies one input and appends its effects to `outputs`.
    pub fn step(&mut self, now: Moment, input: Input<'_>, outputs: &mut Vec<Output>) {
        match input {
            Input::Connected { client, peer } => {
                let new = Client {
                    peer,
                    identity: None,
                    filter_mask: filter::KEEPIT,
                };
                self.clients.insert(client, new);
            }
            Input::Received { client, body } => self.on_body(now.wall, client, body, outputs),
            Input::Disconnected { client } => self.remove_client(client, "EOF", outputs),
            Input::Peer { from, body } => self.on_peer(from, body, outputs),
            Input::View(view) => {
                self.published = view;
                self.report_changes(now, outputs);
            }
            Input::Deadline => self.report_changes(now, outputs),
            Input::Beat => self.broadcast(&beats(&self.view, now.wall), filter::NOCHANGE, outputs),
        }
    }

    /// Whether any client has subscribed to beats.
    pub fn wants_beats(&self) -> bool {
        self.clients
            .values()
            .any(|client| client.filter_mask & filter::NOCHANGE != 0)
    }

    fn on_body(&mut self, now: Timestamp, id: ClientId, body: &[u8], outputs: &mut Vec<Output>) {
        let Some(client) = self.clients.get(&id) else {
            return;
        };
        let Ok(message) = Message::parse(body) else {
            return self.close(id, "not a message", outputs);
        };
        let is_request = message.text("t") == Some("hbapi-req");
        let request_type = message.text("reqtype").filter(|_| is_request);
        let Some(identity) = &client.identity else {
            return match request_type {
                Some("signon") => self.sign_on(id, &message, outputs),
                _ => self.close(id, "no signon", outputs),
            };
        };
        let name = identity.name().map(str::to_owned);
        self.mirror_request(body, outputs);
        match (request_type, name) {
            (Some(request_type), _) => self.on_request(now, id, request_type, &message, outputs),
            (None, _) if is_request => refuse(id, "", INVALID, outputs),
            (None, Some(name)) => self.on_message(id, &name, message, outputs),
            (None, None) => self.close(id, "a casual client sends no messages", outputs),
        }
    }

    fn sign_on(&mut self, id: ClientId, message: &Message, outputs: &mut Vec<Output>) {
        let Some(client) = self.clients.get(&id) else {
            return;
        };
        let taken = |name: &str| self.named(name).is_some();
        let reply = signon::reply(&self.view);
        match signon::admit(message, client.peer, &self.settings.auth, taken) {
            Ok(identity) => {
                let name = identity.name().map(str::to_owned);
                if let Some(client) = self.clients.get_mut(&id) {
                    client.identity = Some(identity);
                }
                send(id, &reply.with("result", "OK"), outputs);
                if let Some(name) = name {
                    self.announce(&name, "join", "signon", outputs);
                }
            }
            Err(reason) => {
                let reply = reply.with("result", "badreq").with("info", reason);
                send(id, &reply, outputs);
                self.close(id, reason, outputs);
            }
        }
    }

    fn on_request(
        &mut self,
        now: Timestamp,
        id: ClientId,
        request_type: &str,
        message: &Message,
        outputs: &mut Vec<Output>,
    ) {
        let outcome = match request_type {
            "signoff" => return self.sign_off(id, outputs),
            // Ignored: the queue length is fixed. Clients expect no reply.
            "set_sendqlen" => return,
            "setfilter" => self.set_filter(id, message),
            "setsignal" => self.set_signal(id, message, outputs),
            "clientstatus" => return self.on_client_status(now, id, message, outputs),
            _ => {
                let query = Query {
                    request: message,
                    view: &self.view,
                    udp_port: self.settings.udp_port,
                    now,
                };
                match query.answer(request_type) {
                    Ok(replies) => {
                        for reply in replies {
                            send(id, &reply, outputs);
                        }
                        return;
                    }
                    Err(reason) => Err(reason),
                }
            }
        };
        match outcome {
            Ok(()) => send(id, &reply_to(request_type).with("result", "OK"), outputs),
            Err(reason) => refuse(id, request_type, reason, outputs),
        }
    }

    fn set_filter(&mut self, id: ClientId, message: &Message) -> Result<(), &'static str> {
        let mask = message.text("fmask").ok_or(INVALID)?;
        let mask = u32::from_str_radix(mask, 16).map_err(|_| INVALID)? & filter::ALL;
        if mask == 0 {
            return Err(INVALID);
        }
        let client = self.clients.get_mut(&id).ok_or(INVALID)?;
        if mask != filter::KEEPIT && !self.settings.auth.is_privileged(client.peer) {
            return Err("EPERM");
        }
        client.filter_mask = mask;
        Ok(())
    }

    fn set_signal(
        &self,
        id: ClientId,
        message: &Message,
        outputs: &mut Vec<Output>,
    ) -> Result<(), &'static str> {
        const SIGKILL: u32 = 9;
        const SIGSTOP: u32 = 19;
        let number = message.text("signal").ok_or(INVALID)?;
        let number = number.parse::<u32>().map_err(|_| INVALID)?;
        if number >= 32 || matches!(number, SIGKILL | SIGSTOP) {
            return Err(INVALID);
        }
        let client = self.clients.get(&id).ok_or(INVALID)?;
        if number != 0 && !client.peer.can_be_signalled {
            return Err("EPERM");
        }
        outputs.push(Output::Signal { client: id, number });
        Ok(())
    }

    fn sign_off(&mut self, id: ClientId, outputs: &mut Vec<Output>) {
        self.close(id, SIGNOFF, outputs);
    }

    /// Forgets a client that signs off or breaks the rules, and closes its connection.
    fn close(&mut self, id: ClientId, reason: &'static str, outputs: &mut Vec<Output>) {
        self.remove_client(id, reason, outputs);
        outputs.push(Output::Close { client: id, reason });
    }

    fn remove_client(&mut self, id: ClientId, reason: &str, outputs: &mut Vec<Output>) {
        let identity = self.clients.remove(&id).and_then(|client| client.identity);
        if let Some(name) = identity.as_ref().and_then(Identity::name) {
            self.announce(name, "leave", reason, outputs);
        }
    }

    /// Announces that a client has joined or left to the clients of the same name on all nodes.
    fn announce(&self, name: &str, status: &str, reason: &str, outputs: &mut Vec<Output>) {
        let message = Message::of_type("hbapi-clstat")
            .with("st", status)
            .with("from_id", name)
            .with("to_id", name)
            .with("src", &self.view.own().name)
            .with("info", reason);
        self.deliver(name, &message, outputs);
        outputs.push(Output::Peers {
            to: None,
            body: message.encode(),
        });
    }

    /// Gives a message to the local client of that name, if there is one that wants messages.
    pub(super) fn deliver(&self, name: &str, message: &Message, outputs: &mut Vec<Output>) {
        if let Some((id, client)) = self.named(name)
            && client.filter_mask & filter::KEEPIT != 0
        {
            send(id, message, outputs);
        }
    }

    /// A client by its name.
    pub(super) fn named(&self, name: &str) -> Option<(ClientId, &Client)> {
        let mut clients = self.clients.iter();
        clients
            .find(|(_, client)| client.identity.as_ref().and_then(Identity::name) == Some(name))
            .map(|(id, client)| (*id, client))
    }

    fn report_changes(&mut self, now: Moment, outputs: &mut Vec<Output>) {
        self.view = self.deadtime.apply(&self.published, now.uptime, false);
        let messages = self.reported.update(&self.view, now.wall);
        self.broadcast(&messages, filter::KEEPIT, outputs);
    }

    fn mirror_request(&self, body: &[u8], outputs: &mut Vec<Output>) {
        let subscribers = self.subscribers(filter::APICALL);
        if let (Some(frame), false) = (frame(body), subscribers.is_empty()) {
            send_all(&subscribers, &frame, outputs);
        }
    }

    fn broadcast(&self, messages: &[Message], kind: u32, outputs: &mut Vec<Output>) {
        let subscribers = self.subscribers(kind);
        for frame in messages
            .iter()
            .filter_map(|message| frame(&message.encode()))
        {
            send_all(&subscribers, &frame, outputs);
        }
    }

    fn subscribers(&self, kind: u32) -> Vec<ClientId> {
        let clients = self.clients.iter();
        clients
            .filter(|(_, client)| client.identity.is_some() && client.filter_mask & kind != 0)
            .map(|(id, _)| *id)
            .collect()
    }

    /// The time until [`Input::Deadline`] is due, if ever: when the next silent or never-seen node is declared dead.
    pub fn until_deadline(&self, now: Moment) -> Option<Duration> {
        let initdead = nodes::initdead_ends_at(&self.view).duration_since(now.wall);
        let initdead = Duration::try_from(initdead)
            .ok()
            .filter(|rest| !rest.is_zero());
        let silent = self.deadtime.next_death(now.uptime);
        initdead.into_iter().chain(silent).min()
    }
}

/// Sends a message if it fits a frame. The hub's own always do; a client's may not once our fields are added, and is then dropped.
pub(super) fn send(client: ClientId, message: &Message, outputs: &mut Vec<Output>) {
    if let Some(frame) = frame(&message.encode()) {
        outputs.push(Output::Send { client, frame });
    }
}

pub(super) fn refuse(id: ClientId, request_type: &str, reason: &str, outputs: &mut Vec<Output>) {
    let reply = reply_to(request_type)
        .with("result", "badreq")
        .with("info", reason);
    send(id, &reply, outputs);
}

fn send_all(clients: &[ClientId], frame: &Arc<[u8]>, outputs: &mut Vec<Output>) {
    outputs.extend(clients.iter().map(|client| Output::Send {
        client: *client,
        frame: frame.clone(),
    }));
}
