//! The sockets around the hub, all on one thread. All their traffic goes through [`Hub`].
//!
//! Reading order: this file (access to the hub), `client.rs` (a client's socket), `link.rs` (Asterisk's socket), `dedicated.rs` (Originates on
//! separate connections), `listen.rs` (the listeners), `changing.rs` (those that come and go), `start.rs` (the thread).

mod changing;
mod client;
mod dedicated;
mod link;
mod listen;
mod start;

use std::cell::RefCell;
use std::task::Waker;
use std::time::Instant;

use pbx_support::watch::Latest as _;
use tokio::sync::{Notify, mpsc, watch};

pub use changing::{ChangingListeners, Endpoint};
pub use link::{Connection, Connector, Route, Stream, TcpConnector};
pub use listen::BindError;
pub use start::{Handle, StartError, start};

use crate::hub::{Hub, OriginatedChannel, Outcome, Readiness, SessionId};

/// A notification from the hub to the queue.
#[derive(Debug)]
pub enum HubEvent {
    /// Originates have created their channels.
    Originated(Vec<OriginatedChannel>),
    /// Actions have ended.
    Ended(Vec<Outcome>),
    /// Whether there is an Asterisk that takes actions.
    Ready(bool),
}

/// The size of the read buffer.
const READ_BYTES: usize = 64 << 10;

/// The hub, and the wakers of the tasks that wait for it.
pub(crate) struct Shared {
    hub: RefCell<Hub>,
    clients: RefCell<Vec<Option<Waker>>>,
    link: RefCell<Option<Waker>>,
    dirty: RefCell<Vec<SessionId>>,
    scratch: RefCell<Vec<u8>>,
    deadline_moved: Notify,
    dedicated_due: Notify,
    readiness: watch::Sender<Readiness>,
    /// Bounded in practice by the queue's limit of actions in flight, and by the reconnection rate.
    notifications: mpsc::UnboundedSender<HubEvent>,
}

impl Shared {
    pub(crate) fn new(
        hub: Hub,
        notifications: mpsc::UnboundedSender<HubEvent>,
        readiness: watch::Sender<Readiness>,
    ) -> Self {
        Self {
            hub: RefCell::new(hub),
            clients: RefCell::default(),
            link: RefCell::default(),
            dirty: RefCell::default(),
            scratch: RefCell::new(vec![0; READ_BYTES]),
            deadline_moved: Notify::new(),
            dedicated_due: Notify::new(),
            readiness,
            notifications,
        }
    }

    /// Gives the hub an input, and wakes the tasks that must act on it.
    pub(crate) fn apply<T>(&self, input: impl FnOnce(&mut Hub, Instant) -> T) -> T {
        let now = Instant::now();
        let mut hub = self.hub.borrow_mut();
        let (deadline, was_ready) = (hub.next_deadline(), hub.is_ready());
        let result = input(&mut hub, now);
        let mut dirty = self.dirty.borrow_mut();
        hub.take_dirty(now, &mut dirty);
        let mut clients = self.clients.borrow_mut();
        for id in dirty.drain(..) {
            if let Some(waker) = clients.get_mut(id.slot()).and_then(Option::take) {
                waker.wake();
            }
        }
        if (!hub.upstream_unsent().is_empty()
            || hub.upstream_fault().is_some()
            || hub.should_wake())
            && let Some(waker) = self.link.borrow_mut().take()
        {
            waker.wake();
        }
        if hub.has_dedicated() {
            self.dedicated_due.notify_one();
        }
        for failed_login in hub.take_failed_logins() {
            failed_login.log();
        }
        if let Some(readiness) = hub.take_readiness() {
            self.set_readiness(readiness);
        }
        let originated = hub.take_originated();
        if !originated.is_empty() {
            self.notifications
                .send(HubEvent::Originated(originated))
                .ok();
        }
        let outcomes = hub.take_outcomes();
        if !outcomes.is_empty() {
            // There is no receiver when the queue is off, but then nothing is submitted either.
            self.notifications.send(HubEvent::Ended(outcomes)).ok();
        }
        if hub.is_ready() != was_ready {
            self.notifications.send(HubEvent::Ready(!was_ready)).ok();
        }
        if hub.next_deadline() < deadline {
            self.deadline_moved.notify_one();
        }
        result
    }

    /// Logs and publishes the hub's readiness, once per change.
    fn set_readiness(&self, readiness: Readiness) {
        if self.readiness.latest() == readiness {
            return;
        }
        match &readiness {
            Readiness::Ready => tracing::info!("the AMI hub is connected to asterisk"),
            Readiness::Degraded(problem) => {
                tracing::warn!(%problem, "the AMI hub's user lacks permissions in manager.conf");
            }
            Readiness::Unready(problem) => {
                tracing::warn!(%problem, "the AMI hub is not ready: no action reaches asterisk");
            }
        }
        self.readiness.send_replace(readiness);
    }

    fn register_client_waker(&self, id: SessionId, waker: &Waker) {
        let mut clients = self.clients.borrow_mut();
        if clients.len() <= id.slot() {
            clients.resize(id.slot() + 1, None);
        }
        store_waker(&mut clients[id.slot()], waker);
    }

    fn register_link_waker(&self, waker: &Waker) {
        store_waker(&mut self.link.borrow_mut(), waker);
    }

    /// Ticks the hub at its deadlines for as long as the future is polled.
    pub(crate) async fn run_timer(&self) {
        loop {
            let deadline = self.hub.borrow().next_deadline();
            tokio::select! {
                () = tokio::time::sleep_until(deadline.into()) => self.apply(Hub::tick),
                () = self.deadline_moved.notified() => {}
            }
        }
    }
}

fn store_waker(slot: &mut Option<Waker>, waker: &Waker) {
    match slot {
        Some(kept) if kept.will_wake(waker) => {}
        slot => *slot = Some(waker.clone()),
    }
}
