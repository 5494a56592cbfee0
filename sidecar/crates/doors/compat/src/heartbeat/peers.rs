//! The queues between the hub and the channel to other nodes. The channel does the transport and authenticates senders.

use tokio::sync::mpsc;

/// The queue capacity in each direction. A message that finds its queue full is dropped and counted.
pub const QUEUE_CAPACITY: usize = 256;

/// A body for hubs of other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToPeers {
    /// The destination node; `None` for all peers.
    pub to: Option<String>,
    /// The encoded message.
    pub body: Vec<u8>,
}

/// A body from another node's hub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FromPeer {
    /// The sending node's authenticated name.
    pub from: String,
    /// The encoded message.
    pub body: Vec<u8>,
}

/// The hub's end.
#[derive(Debug)]
pub struct PeerMessages {
    /// Messages to peers.
    pub outgoing: mpsc::Sender<ToPeers>,
    /// Messages from peers, in order per peer.
    pub incoming: mpsc::Receiver<FromPeer>,
}

/// The channel's end.
#[derive(Debug)]
pub struct PeerChannel {
    /// Messages to peers.
    pub outgoing: mpsc::Receiver<ToPeers>,
    /// Messages from peers.
    pub incoming: mpsc::Sender<FromPeer>,
}

/// Both ends.
pub fn queue_pair() -> (PeerMessages, PeerChannel) {
    let (to_channel, outgoing) = mpsc::channel(QUEUE_CAPACITY);
    let (incoming, from_channel) = mpsc::channel(QUEUE_CAPACITY);
    let hub = PeerMessages {
        outgoing: to_channel,
        incoming: from_channel,
    };
    (hub, PeerChannel { outgoing, incoming })
}
