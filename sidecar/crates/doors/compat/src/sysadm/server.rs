//! Serves sessions: over websockets of clients, and over streams of peers that relay theirs. A client that does not read is
//! dropped; what it costs until then is bounded.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pbx_api::ApiContext;
use pbx_api::token::Token;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Incoming, PeerStream, Service};
use pbx_support::watch::Latest as _;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::codec::{Topic, join_bridge, split_bridge};
use super::events::bridge;
use super::hub::Hub;
use super::original::to_original_format;
use super::session::{Backend, ServerKind, Session};
use super::storage;

/// A client that takes no text for so long is dropped.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Texts of a peer on their way to a client.
const RELAY_QUEUE: usize = 16;
/// A text between sidecars.
const MAX_RELAYED_BYTES: usize = 256 << 10;

/// SysAdm's server. Cheap to clone.
#[derive(Clone)]
pub struct Sysadm {
    shared: Arc<Shared>,
}

struct Shared {
    api: ApiContext,
    hub: Hub,
    token: Token,
}

/// Texts to and from one client.
pub trait TextTransport {
    /// The next text; `None` once the client is gone. Cancel-safe.
    fn next(&mut self) -> impl Future<Output = Option<String>> + Send;
    /// Sends a text; false once the client is gone.
    fn send(&mut self, text: &str) -> impl Future<Output = bool> + Send;
}

/// A client that expects the format of SysAdm's own server, not the handbook's.
pub struct OriginalFormat<T>(pub T);

impl<T: TextTransport + Send> TextTransport for OriginalFormat<T> {
    async fn next(&mut self) -> Option<String> {
        self.0.next().await
    }

    async fn send(&mut self, text: &str) -> bool {
        self.0.send(&to_original_format(text)).await
    }
}

/// Why a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The client disconnected.
    Gone,
    /// The client did not read.
    Slow,
}

impl Backend for Shared {
    fn is_valid_token(&self, token: &str) -> bool {
        !self.token.is_set() || self.token.matches(token.as_bytes())
    }

    fn last_event(&self, topic: Topic) -> Option<String> {
        self.hub.last(topic).map(|text| text.to_string())
    }

    fn hostname(&self) -> String {
        storage::hostname()
    }
}

impl Sysadm {
    /// Serves the events of `hub`; a token is asked for where there is one.
    pub fn new(api: ApiContext, hub: Hub, token: Token) -> Self {
        let shared = Shared { api, hub, token };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Whether this `Authorization` header already authenticates the client.
    pub fn is_authenticated(&self, authorization: Option<&[u8]>) -> bool {
        let token = &self.shared.token;
        !token.is_set() || authorization.is_some_and(|header| token.is_bearer(header))
    }

    /// One client, until it is gone.
    pub async fn serve(&self, transport: &mut impl TextTransport, is_authenticated: bool) -> End {
        let mut session = Session::new(ServerKind::Server, is_authenticated);
        let mut events = self.shared.hub.subscribe();
        loop {
            let replies = tokio::select! {
                text = transport.next() => match text {
                    Some(text) => session.on_text(&text, &*self.shared),
                    None => return End::Gone,
                },
                event = events.recv() => match event {
                    Ok(event) if session.wants(event.topic) => vec![event.text.to_string()],
                    Ok(_) => continue,
                    Err(RecvError::Lagged(_)) => return End::Slow,
                    Err(RecvError::Closed) => return End::Gone,
                },
            };
            if let Err(end) = send_all(transport, &replies).await {
                return end;
            }
        }
    }

    /// A client that reaches the other nodes through this one: it receives the list of nodes, and each text is prefixed with its node's name.
    pub async fn serve_bridge(
        &self,
        transport: &mut impl TextTransport,
        is_authenticated: bool,
    ) -> End {
        let mut own = Session::new(ServerKind::Bridge, is_authenticated);
        let mut view = self.shared.api.view.clone();
        let mut known = None;
        let (relayed_tx, mut relayed) = mpsc::channel(RELAY_QUEUE);
        let mut relays: HashMap<String, mpsc::Sender<String>> = HashMap::new();
        loop {
            let connections = self.connections();
            if own.is_authenticated() && known.as_ref() != Some(&connections) {
                relays.retain(|name, _| connections.contains(name));
                if let Err(end) = send_all(transport, &[bridge(&connections)]).await {
                    return end;
                }
                known = Some(connections);
            }
            let replies = tokio::select! {
                text = transport.next() => match text {
                    Some(text) => match split_bridge(&text) {
                        (Some(id), payload) if own.is_authenticated() => {
                            self.relay(&mut relays, id, payload, &relayed_tx)
                        }
                        _ => own.on_text(&text, &*self.shared),
                    },
                    None => return End::Gone,
                },
                Some(text) = relayed.recv() => vec![text],
                changed = view.changed() => if changed.is_err() { return End::Gone } else { continue },
            };
            if let Err(end) = send_all(transport, &replies).await {
                return end;
            }
        }
    }

    /// Serves the clients of bridges on other nodes, which were authenticated there.
    pub async fn serve_peers(self, mut incoming: mpsc::Receiver<Incoming>) {
        while let Some(Incoming { stream, .. }) = incoming.recv().await {
            let sysadm = self.clone();
            tokio::spawn(async move {
                let mut transport = PeerTransport::new(stream);
                sysadm.serve(&mut transport, true).await;
            });
        }
    }

    /// The reachable nodes.
    fn connections(&self) -> Vec<String> {
        let view = self.shared.api.view.latest();
        let up = view.nodes.iter().filter(|node| node.is_up);
        up.map(|node| node.name.clone()).collect()
    }

    /// Forwards `payload` to node `id`, opening a stream on first use. An unknown node is answered with an error.
    fn relay(
        &self,
        relays: &mut HashMap<String, mpsc::Sender<String>>,
        id: &str,
        payload: &str,
        relayed: &mpsc::Sender<String>,
    ) -> Vec<String> {
        relays.retain(|_, relay| !relay.is_closed());
        let nodes = self.shared.api.view.latest();
        let Some(seat) = nodes.nodes.iter().position(|node| node.name == id) else {
            let mut nobody = Session::new(ServerKind::Bridge, false);
            return nobody.on_text("", &*self.shared);
        };
        let relay = relays.entry(id.to_owned()).or_insert_with(|| {
            let (to_node, from_client) = mpsc::channel(RELAY_QUEUE);
            let (sysadm, id, relayed) = (self.clone(), id.to_owned(), relayed.clone());
            let is_own = seat == nodes.own;
            tokio::spawn(async move {
                let mut transport = RelayTransport {
                    id,
                    from_client,
                    relayed,
                };
                if is_own {
                    sysadm.serve(&mut transport, true).await;
                } else {
                    sysadm.proxy(&mut transport, seat).await;
                }
            });
            to_node
        });
        // A client that floods a node loses texts of its own.
        let _ = relay.try_send(payload.to_owned());
        Vec::new()
    }

    /// Joins a client with the node in `seat` until one of them is gone.
    async fn proxy(&self, client: &mut RelayTransport, seat: usize) {
        let opened = self.shared.api.dialer.open(seat, Service::SysAdm);
        let Ok(stream) = opened.await else { return };
        let mut node = PeerTransport::new(stream);
        loop {
            let is_alive = tokio::select! {
                text = client.next() => match text {
                    Some(text) => node.send(&text).await,
                    None => false,
                },
                text = node.next() => match text {
                    Some(text) => client.send(&text).await,
                    None => false,
                },
            };
            if !is_alive {
                return;
            }
        }
    }
}

async fn send_all(transport: &mut impl TextTransport, replies: &[String]) -> Result<(), End> {
    for reply in replies {
        match timeout(WRITE_TIMEOUT, transport.send(reply)).await {
            Ok(true) => {}
            Ok(false) => return Err(End::Gone),
            Err(_) => return Err(End::Slow),
        }
    }
    Ok(())
}

/// A client behind a bridge, seen from the node that it speaks to.
struct RelayTransport {
    id: String,
    from_client: mpsc::Receiver<String>,
    relayed: mpsc::Sender<String>,
}

impl TextTransport for RelayTransport {
    async fn next(&mut self) -> Option<String> {
        self.from_client.recv().await
    }

    async fn send(&mut self, text: &str) -> bool {
        let text = join_bridge(&self.id, text);
        self.relayed.send(text).await.is_ok()
    }
}

/// Messages over a stream between sidecars. A separate task reads them, because a partial read is not cancel-safe.
struct PeerTransport {
    incoming: mpsc::Receiver<String>,
    writer: tokio::io::WriteHalf<PeerStream>,
    reader: tokio::task::AbortHandle,
}

impl PeerTransport {
    fn new(stream: PeerStream) -> Self {
        let (mut reader, writer) = tokio::io::split(stream);
        let (sender, incoming) = mpsc::channel(RELAY_QUEUE);
        let reading = tokio::spawn(async move {
            while let Ok(Some(bytes)) = read_message(&mut reader, MAX_RELAYED_BYTES).await {
                let Ok(text) = String::from_utf8(bytes) else {
                    return;
                };
                if sender.send(text).await.is_err() {
                    return;
                }
            }
        });
        Self {
            incoming,
            writer,
            reader: reading.abort_handle(),
        }
    }
}

impl Drop for PeerTransport {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl TextTransport for PeerTransport {
    async fn next(&mut self) -> Option<String> {
        self.incoming.recv().await
    }

    async fn send(&mut self, text: &str) -> bool {
        write_message(&mut self.writer, text.as_bytes())
            .await
            .is_ok()
    }
}
