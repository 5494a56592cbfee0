//! The replication protocol of release 0.1.0, which has no versions. It is spoken only with a node of that release, during an upgrade or its rollback.
//!
//! Only the active sends, on one stream to each standby for each kind of data. This node sends from its index ([`sender`]), and gives what it receives to
//! the index without versions ([`receiver`]); the stores do the rest. [`astdb`], [`files`] and [`voicemail`] each have the messages and both ends of one
//! stream. Their tasks run on the engines' threads, as Asterisk's user.

mod astdb;
mod files;
pub mod folders;
mod receiver;
#[cfg(test)]
mod sample_tests;
mod sender;
mod voicemail;

use std::io;

use pbx_peer::stream::{Dialer, PeerStream, PeerStreamError, Routes, Service};
use pbx_support::task_queue::TaskQueue;
use prometheus_client::metrics::counter::Counter;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::receiver::Receiver;
use self::sender::Sender;
use crate::Settings;
use crate::engine::streams::{read, write};
use crate::engine::{Node, Store};
use crate::link::PeerLink;
use crate::versioned::Engines;

type Result<T> = std::result::Result<T, PeerStreamError>;

/// The stream of one kind of data. A value is what the active remembers of one standby.
trait Protocol: Clone + Send + 'static {
    type Store: Store;
    const SERVICE: Service;

    /// Sends until the stream ends.
    fn send(&mut self, sender: Sender<Self::Store>) -> impl Future<Output = Result<()>> + Send;

    /// Receives until the stream ends.
    fn receive(receiver: Receiver<Self::Store>) -> impl Future<Output = Result<()>> + Send;
}

/// Starts the tasks, which run as long as the sidecar. `sent_bytes` counts the contents of files.
pub fn start(
    engines: &Engines,
    settings: &Settings,
    sent_bytes: Counter,
    dialer: &Dialer,
    routes: &mut Routes,
) {
    let files = files::Files::new(sent_bytes);
    let voicemail = voicemail::Voicemail::default();
    start_protocol(astdb::AstDb, &engines.astdb, settings, dialer, routes);
    start_protocol(files, &engines.files, settings, dialer, routes);
    start_protocol(voicemail, &engines.voicemail, settings, dialer, routes);
}

fn start_protocol<P: Protocol>(
    protocol: P,
    engine: &TaskQueue<Node<P::Store>>,
    settings: &Settings,
    dialer: &Dialer,
    routes: &mut Routes,
) {
    let (incoming, own_seat) = (routes.subscribe(P::SERVICE), settings.seat);
    let link = |seat: &usize| PeerLink {
        dialer: dialer.clone(),
        service: P::SERVICE,
        seat: *seat,
    };
    let links: Vec<PeerLink> = settings.peer_seats.iter().map(link).collect();
    let (queue, engine) = (engine.clone(), engine.clone());
    let spawn_tasks = move |node: &mut Node<P::Store>| {
        for link in links {
            let (engine, outline) = (engine.clone(), node.old_peers.outline());
            tokio::spawn(sender::run(
                protocol.clone(),
                link,
                own_seat,
                engine,
                outline,
            ));
        }
        tokio::spawn(receiver::run::<P>(
            incoming,
            engine,
            node.old_peers.outline(),
        ));
    };
    tokio::spawn(async move { queue.run(spawn_tasks).await });
}

/// Ends a stream that this node must not use any longer.
fn aborted() -> PeerStreamError {
    io::Error::from(io::ErrorKind::ConnectionAborted).into()
}

async fn send_json(stream: &mut PeerStream, message: &impl Serialize) -> Result<()> {
    let json = serde_json::to_vec(message).expect("a message is JSON");
    write(stream, &json).await
}

/// Reads a message that is due.
async fn read_json<T: DeserializeOwned>(stream: &mut PeerStream) -> Result<T> {
    parse_json(&read(stream).await?)
}

fn parse_json<T: DeserializeOwned>(message: &[u8]) -> Result<T> {
    Ok(serde_json::from_slice(message).map_err(io::Error::from)?)
}
