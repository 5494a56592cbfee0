//! Sockets around the hub: accepts, reads, writes, and carries out the hub's outputs. No decision is made here.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_api::OnDropped;
use pbx_api::job::Request;
use pbx_api::view::View;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use thiserror::Error;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use super::connection::{End, Event, Queue, queue, serve_connection};
use super::hub::{ClientId, Hub, Input, Moment, Output, SIGNOFF};
use super::peers::{PeerMessages, ToPeers};
use super::permission::{Credentials, Settings};
use super::signals::Process;
use super::{fifo, role_requests};
use crate::unix_socket::listen;

/// The most concurrent clients; further ones are refused.
const MAX_CLIENTS: usize = 1024;
/// Events that wait for the hub; a client that sends more waits.
const QUEUED_EVENTS: usize = 64;
/// The kernel's send buffer for each client, in addition to our own queue.
const SEND_BUFFER_BYTES: usize = 32 * 1024;
/// The pause after a failed `accept`, such as when descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The drop reason for a client that does not read.
const SLOW: &str = "HeartbeatSlow";

/// Anyone may connect: `apiauth` says who may sign on.
const SOCKET_MODE: u32 = 0o666;

/// Why the listener cannot be opened.
#[derive(Debug, Error)]
pub enum HeartbeatError {
    /// The socket cannot be made.
    #[error("cannot listen on {path}: {source}")]
    Listen {
        /// Its path.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
}

impl HeartbeatError {
    /// Stable, for metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Listen { .. } => "ListenFailed",
        }
    }
}

/// The socket, and the path of the FIFO beside it. The socket's own address does not tell its folder, since it is bound through a descriptor.
#[derive(Debug)]
pub struct Listener {
    socket: UnixListener,
    fifo: PathBuf,
}

/// Listens on `path`, with its folder made and a stale socket removed. Anyone may connect: `apiauth` says who may sign on.
pub fn bind(path: &Path) -> Result<Listener, HeartbeatError> {
    let socket = listen(path, SOCKET_MODE).map_err(|source| HeartbeatError::Listen {
        path: path.to_owned(),
        source,
    })?;
    let fifo = path.with_file_name(fifo::NAME);
    Ok(Listener { socket, fifo })
}

/// Serves clients until the view's sender is dropped. Their requests for role changes go to `actions`.
pub async fn serve(
    listener: Listener,
    settings: Settings,
    mut view: watch::Receiver<Arc<View>>,
    actions: mpsc::Sender<Request>,
    mut peers: PeerMessages,
    on_dropped: OnDropped,
) {
    let (events, mut incoming) = mpsc::channel(QUEUED_EVENTS);
    let first = view.latest_and_update();
    let opened_at = Instant::now();
    let mut server = Server {
        hub: Hub::new(settings, first, moment(opened_at)),
        opened_at,
        connections: BTreeMap::new(),
        tasks: JoinSet::new(),
        last_id: 0,
        events: events.clone(),
        to_peers: peers.outgoing.clone(),
        actions,
        outputs: Vec::new(),
        on_dropped,
    };
    server.open_fifo(&listener.fifo);
    server.tasks.spawn(accept(listener.socket, events));
    let mut next_beat = Instant::now();
    let mut peers_are_there = true;
    loop {
        let wants_beats = server.hub.wants_beats();
        let until_deadline = server.hub.until_deadline(moment(opened_at));
        tokio::select! {
            biased;
            changed = view.changed() => match changed {
                Ok(()) => {
                    let current = view.latest_and_update();
                    server.step(Input::View(current));
                }
                Err(_) => return,
            },
            body = peers.incoming.recv(), if peers_are_there => match body {
                Some(body) => server.step(Input::Peer { from: &body.from, body: &body.body }),
                None => peers_are_there = false,
            },
            Some(event) = incoming.recv() => server.on_event(event),
            Some(_) = server.tasks.join_next() => {}
            () = sleep(until_deadline.unwrap_or_default()), if until_deadline.is_some() => server.step(Input::Deadline),
            () = sleep_until(next_beat), if wants_beats => {
                let keepalive = view.latest().keepalive;
                next_beat = Instant::now() + keepalive;
                server.step(Input::Beat);
            }
        }
    }
}

async fn accept(listener: UnixListener, events: mpsc::Sender<Event>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                if events.send(Event::Accepted(stream)).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "heartbeat client not accepted");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// A client's connection, seen from the hub.
struct ClientConnection {
    queue: Queue,
    task: AbortHandle,
    process: Option<Process>,
    signal: u32,
}

struct Server {
    hub: Hub,
    opened_at: Instant,
    connections: BTreeMap<ClientId, ClientConnection>,
    tasks: JoinSet<()>,
    last_id: u64,
    events: mpsc::Sender<Event>,
    to_peers: mpsc::Sender<ToPeers>,
    actions: mpsc::Sender<Request>,
    outputs: Vec<Output>,
    on_dropped: OnDropped,
}

impl Server {
    fn open_fifo(&mut self, path: &Path) {
        match fifo::open(path) {
            Ok(fifo) => drop(self.tasks.spawn(fifo::serve(fifo, self.actions.clone()))),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot open the FIFO for hb_standby: remove what is there, and start the sidecar again");
            }
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Accepted(stream) => self.connect(stream),
            Event::Received(client, body) => self.step(Input::Received {
                client,
                body: &body,
            }),
            Event::Disconnected(client, end) => {
                match end {
                    End::Closed => {}
                    End::Stalled => self.on_dropped.report(SLOW),
                    End::Malformed => self.on_dropped.report("HeartbeatMalformed"),
                }
                self.connections.remove(&client);
                self.step(Input::Disconnected { client });
            }
        }
    }

    fn connect(&mut self, stream: UnixStream) {
        if self.connections.len() >= MAX_CLIENTS {
            return self.on_dropped.report("HeartbeatCrowd");
        }
        let Ok(peer) = stream.peer_cred() else {
            return;
        };
        let small = rustix::net::sockopt::set_socket_send_buffer_size(&stream, SEND_BUFFER_BYTES);
        if let Err(error) = small {
            tracing::debug!(%error, "heartbeat client has the usual send buffer");
        }
        let process = Process::open(peer.pid());
        let peer = Credentials {
            uid: peer.uid(),
            gid: peer.gid(),
            can_be_signalled: process.is_some(),
        };
        self.last_id += 1;
        let client = ClientId(self.last_id);
        let (queue, waiting) = queue();
        let serving = serve_connection(stream, client, self.events.clone(), waiting);
        let connection = ClientConnection {
            queue,
            task: self.tasks.spawn(serving),
            process,
            signal: 0,
        };
        self.connections.insert(client, connection);
        self.step(Input::Connected { client, peer });
    }

    /// Steps the hub and carries out its outputs. A client disconnected meanwhile is fed back as another input.
    fn step(&mut self, input: Input<'_>) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.hub.step(moment(self.opened_at), input, &mut outputs);
        let mut done = 0;
        while let Some(output) = outputs.get(done) {
            let disconnected = self.apply(output);
            done += 1;
            if let Some(client) = disconnected {
                let gone = Input::Disconnected { client };
                self.hub.step(moment(self.opened_at), gone, &mut outputs);
            }
        }
        outputs.clear();
        self.outputs = outputs;
    }

    /// Returns the client that had to be cut off.
    fn apply(&mut self, output: &Output) -> Option<ClientId> {
        match output {
            Output::Send { client, frame } => {
                let connection = self.connections.get(client)?;
                if !connection.queue.push(frame) {
                    connection.task.abort();
                    self.on_dropped.report(SLOW);
                    tracing::warn!(client = client.0, "heartbeat client too slow, cut off");
                    self.connections.remove(client);
                    return Some(*client);
                }
                if let (1.., Some(process)) = (connection.signal, &connection.process) {
                    process.signal(connection.signal);
                }
            }
            Output::Signal { client, number } => {
                let connection = self.connections.get_mut(client)?;
                connection.signal = *number;
            }
            Output::Close { client, reason } => {
                tracing::debug!(client = client.0, reason, "heartbeat client closed");
                if *reason != SIGNOFF {
                    self.on_dropped.report("HeartbeatRefused");
                }
                self.connections.remove(client);
            }
            Output::Act { action, client } => {
                let who = format!("heartbeat client {client}");
                let submitting = role_requests::submit(self.actions.clone(), action.clone(), who);
                self.tasks.spawn(submitting);
            }
            Output::Peers { to, body } => {
                let message = ToPeers {
                    to: to.clone(),
                    body: body.clone(),
                };
                if self.to_peers.try_send(message).is_err() {
                    self.on_dropped.report("HeartbeatMessageLost");
                }
            }
        }
        None
    }
}

fn moment(opened_at: Instant) -> Moment {
    Moment {
        wall: Timestamp::now(),
        uptime: opened_at.elapsed(),
    }
}
