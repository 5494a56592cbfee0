//! Replicates Asterisk's database (call forwards, do-not-disturb, agents, lamps) from the active to every other node.
//!
//! ```text
//!  active's Asterisk ◄── AMI ── replica ══ stream ══► replica of a peer ── AMI ──► standby's Asterisk
//! ```
//!
//! The database is never opened: Asterisk sets no busy timeout, and a reader at the wrong moment makes it roll a second of writes back. So
//! Asterisk itself is asked, and told. Reading order: [`families`] (which keys), [`queries`] (how Asterisk is asked, and told), [`members`]
//! (queues), [`book`] (all keys), [`peers`] (what a peer is told), [`replica`] (the machine that joins these, pure); around it [`asterisk`] (a thin
//! shell) and this file's loop. Not here: the streams (`telling.rs`), registrations of phones (`phones/`).

mod asterisk;
mod book;
mod families;
mod members;
mod peers;
mod queries;
mod replica;
#[cfg(test)]
mod sample_tests;

use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::Life;
use pbx_support::clock::alarm::rest;
use pbx_support::clock::now;
use pbx_support::role::Office;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use self::asterisk::Heard;
use self::peers::Part;
use self::replica::Step;
pub use self::replica::{KeyReplica, Restored};
use crate::link::{Tellers, Told, Ways};
use crate::metrics::KeyValueMetrics;
use crate::status::{Applied, ListProgress, Progress, Reporter};
use crate::task_queue::Job;

/// Capacity of the loop's event queue; senders wait when it is full.
const EVENTS: usize = 64;
/// Refresh interval of the lag gauge while there is a lag.
const SHOWN: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_hours(1);
const UNREADABLE: &str = "the active's Asterisk cannot read its database: see its log, move the role away, and delete its astdb.sqlite3 if that is corrupt";

pub struct Inputs {
    pub progress: Reporter,
    /// This node's role.
    pub role: watch::Receiver<Office>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<Life>>,
    /// This node runs an Asterisk as a standby too.
    pub is_hot: bool,
    pub ways: Ways,
    /// Requests to the replica from other tasks.
    pub jobs: mpsc::Receiver<Job<KeyReplica>>,
    pub metrics: KeyValueMetrics,
}

enum Event {
    /// An event of the replication streams.
    Peer(Told<Part>),
    /// A message from the Asterisk process with this number.
    Heard(u64, Heard),
}

impl From<Told<Part>> for Event {
    fn from(told: Told<Part>) -> Self {
        Self::Peer(told)
    }
}

/// Copies keys for as long as the sidecar lives.
pub async fn run(mut inputs: Inputs) {
    let (events, mut happened) = mpsc::channel(EVENTS);
    let mut keeper = Keeper {
        replica: KeyReplica::default(),
        list: ListProgress::new(inputs.is_hot),
        is_active_unreadable: false,
        progress: inputs.progress,
        tellers: Tellers::start(inputs.ways, &events),
        life: None,
        events,
        metrics: inputs.metrics,
    };
    inputs.asterisk.mark_changed();
    inputs.role.mark_changed();
    loop {
        let wait = keeper.carry_on();
        tokio::select! {
            event = happened.recv() => match event {
                Some(event) => keeper.on_event(event),
                None => return,
            },
            Some(job) = inputs.jobs.recv() => job(&mut keeper.replica),
            changed = inputs.role.changed() => {
                let office = *inputs.role.borrow_and_update();
                keeper.replica.on_office(now(), office);
                keeper.tellers.set_active(office.is_active);
                if changed.is_err() { return }
            }
            changed = inputs.asterisk.changed() => {
                let life = inputs.asterisk.borrow_and_update().clone();
                keeper.on_life(life);
                if changed.is_err() { return }
            }
            () = rest(wait) => {}
        }
    }
}

/// The replica, and the connections that carry out its steps.
struct Keeper {
    replica: KeyReplica,
    list: ListProgress,
    is_active_unreadable: bool,
    progress: Reporter,
    tellers: Tellers<Part>,
    life: Option<Serving>,
    events: mpsc::Sender<Event>,
    metrics: KeyValueMetrics,
}

/// The connection to one Asterisk process; closed on drop.
struct Serving {
    number: u64,
    work: mpsc::Sender<Step>,
    tasks: [AbortHandle; 2],
}

impl Drop for Serving {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Keeper {
    fn on_life(&mut self, life: Option<Life>) {
        self.life = None;
        self.replica.on_asterisk(now(), life.is_some());
        let Some(life) = life else { return };
        let (work, to_do) = mpsc::channel(1);
        let (heard, mut hearing) = mpsc::channel(1);
        let configured = Arc::clone(&life.configured);
        let serving = tokio::spawn(async move { asterisk::serve(&configured, to_do, heard).await });
        let (number, events) = (life.number, self.events.clone());
        let passing_on = tokio::spawn(async move {
            while let Some(heard) = hearing.recv().await {
                let _ = events.send(Event::Heard(number, heard)).await;
            }
        });
        self.life = Some(Serving {
            number,
            work,
            tasks: [serving.abort_handle(), passing_on.abort_handle()],
        });
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Peer(told) => match told {
                Told::Opened(seat) => self.replica.on_opened(seat),
                Told::Left(seat) => self.replica.on_left(seat),
                Told::Closed(seat) => self.replica.on_closed(seat),
                Told::Part(part) => {
                    self.list.on_part(part.begins, part.is_whole);
                    self.is_active_unreadable = part.is_unreadable;
                    self.replica.on_part(part);
                    // Changes are missed from now on, as without a stream.
                    if self.is_active_unreadable {
                        self.replica.on_silent(now());
                    }
                }
                Told::Silent => {
                    self.is_active_unreadable = false;
                    self.list.on_silent();
                    self.replica.on_silent(now());
                }
            },
            Event::Heard(number, heard) => {
                // Messages from an earlier Asterisk process are ignored.
                if self.life.as_ref().is_none_or(|life| life.number != number) {
                    return;
                }
                match heard {
                    Heard::Answer(answer) => self.replica.on_answer(now(), answer),
                    Heard::Done(is_done) => {
                        self.list.on_applied(is_done);
                        self.replica.on_done(now(), is_done);
                    }
                }
            }
        }
    }

    /// Runs all due steps; returns the time until the next one.
    fn carry_on(&mut self) -> Duration {
        while let Some(step) = self.replica.next_step(now()) {
            match step {
                Step::Tell(seat, part) => self.tellers.give(seat, part),
                // Only one item is in flight per queue, so the queue has room.
                work => {
                    let life = self.life.as_ref();
                    if life.is_none_or(|life| life.work.try_send(work).is_err()) {
                        self.replica.on_done(now(), false);
                    }
                }
            }
        }
        let lag = self.replica.lag(now());
        let progress = self.list.progress(Applied {
            count: self.replica.count(),
            lag: self.replica.waits_for_asterisk().then_some(lag),
            is_complete: self.replica.is_in_asterisk(),
        });
        self.progress.report(if self.is_active_unreadable {
            Progress::Failed(UNREADABLE.into())
        } else {
            progress
        });
        let count = i64::try_from(self.replica.count()).unwrap_or(i64::MAX);
        self.metrics.count.set(count);
        self.metrics.lag.set(lag.as_secs_f64());
        let due = self.replica.next_deadline().map(|at| at.since(now()));
        let is_late = (lag > Duration::ZERO).then_some(SHOWN);
        [due, is_late].into_iter().flatten().min().unwrap_or(IDLE)
    }
}
