//! The sockets around the hub, all on one thread. All their traffic goes through [`Hub`].
//!
//! Reading order: this file (access to the hub), `client.rs` (a client's socket), `link.rs` (Asterisk's socket), `aside.rs` (Originates on
//! separate connections), `listen.rs` (the listeners), `start.rs` (the thread).

mod aside;
mod client;
mod link;
mod listen;
mod start;

use std::cell::RefCell;
use std::task::Waker;
use std::time::Instant;

use tokio::sync::{Notify, mpsc, watch};

pub use link::{Connection, Connector, Route, Stream, TcpConnector};
pub use listen::BindError;
pub use start::{Handle, StartError, start};

use crate::hub::{Begun, Hub, Outcome, SessionId, Standing};

/// A notification from the hub to the queue.
#[derive(Debug)]
pub enum Told {
    /// Originates have created their channels.
    Begun(Vec<Begun>),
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
    asides_due: Notify,
    standing: watch::Sender<Standing>,
    /// Bounded in practice by the queue's limit of actions in flight, and by the reconnection rate.
    told: mpsc::UnboundedSender<Told>,
}

impl Shared {
    pub(crate) fn new(
        hub: Hub,
        told: mpsc::UnboundedSender<Told>,
        standing: watch::Sender<Standing>,
    ) -> Self {
        Self {
            hub: RefCell::new(hub),
            clients: RefCell::default(),
            link: RefCell::default(),
            dirty: RefCell::default(),
            scratch: RefCell::new(vec![0; READ_BYTES]),
            deadline_moved: Notify::new(),
            asides_due: Notify::new(),
            standing,
            told,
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
            if let Some(waker) = clients.get_mut(id.place()).and_then(Option::take) {
                waker.wake();
            }
        }
        if (!hub.upstream_unsent().is_empty() || hub.upstream_fault().is_some())
            && let Some(waker) = self.link.borrow_mut().take()
        {
            waker.wake();
        }
        if hub.has_asides() {
            self.asides_due.notify_one();
        }
        for stranger in hub.take_strangers() {
            stranger.log();
        }
        if let Some(standing) = hub.take_standing() {
            self.stand(standing);
        }
        let begun = hub.take_begun();
        if !begun.is_empty() {
            self.told.send(Told::Begun(begun)).ok();
        }
        let outcomes = hub.take_outcomes();
        if !outcomes.is_empty() {
            // There is no receiver when the queue is off, but then nothing is submitted either.
            self.told.send(Told::Ended(outcomes)).ok();
        }
        if hub.is_ready() != was_ready {
            self.told.send(Told::Ready(!was_ready)).ok();
        }
        if hub.next_deadline() < deadline {
            self.deadline_moved.notify_one();
        }
        result
    }

    /// Logs and publishes the hub's readiness, once per change.
    fn stand(&self, standing: Standing) {
        if *self.standing.borrow() == standing {
            return;
        }
        match &standing {
            Standing::Ready => tracing::info!("the AMI hub is connected to asterisk"),
            Standing::Lacking(problem) => {
                tracing::warn!(%problem, "the AMI hub serves, and its user lacks something");
            }
            Standing::Unready(problem) => {
                tracing::warn!(%problem, "the AMI hub is not ready: no action reaches asterisk");
            }
        }
        self.standing.send_replace(standing);
    }

    fn sleep_of(&self, id: SessionId, waker: &Waker) {
        let mut clients = self.clients.borrow_mut();
        if clients.len() <= id.place() {
            clients.resize(id.place() + 1, None);
        }
        keep(&mut clients[id.place()], waker);
    }

    fn sleep_of_link(&self, waker: &Waker) {
        keep(&mut self.link.borrow_mut(), waker);
    }

    /// Ticks the hub at its deadlines for as long as the future is polled.
    pub(crate) async fn keep_time(&self) {
        loop {
            let deadline = self.hub.borrow().next_deadline();
            tokio::select! {
                () = tokio::time::sleep_until(deadline.into()) => self.apply(Hub::tick),
                () = self.deadline_moved.notified() => {}
            }
        }
    }
}

fn keep(place: &mut Option<Waker>, waker: &Waker) {
    match place {
        Some(kept) if kept.will_wake(waker) => {}
        place => *place = Some(waker.clone()),
    }
}
