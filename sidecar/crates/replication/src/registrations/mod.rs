//! Registrations of phones, copied from the active's Asterisk to every other node, so that a phone can be called right after a failover.
//!
//! ```text
//!  active's Asterisk ── AMI ──► replica ══ stream ══► replica of a peer ── ARI ──► standby's Asterisk
//! ```
//!
//! Reading order: [`registration`] (one of them), [`book`] (all of them), [`peers`] (what a peer is told), [`backlog`] and [`placing`] (what Asterisk is told),
//! [`replica`] (the machine that joins these, pure); around it [`asterisk`] (a thin shell) and this file's loop. Not here: the
//! streams (`telling.rs`), which node serves, and what a standby's files say (`asterisk/config/phones.rs`).

mod asterisk;
mod backlog;
mod book;
mod peers;
mod placing;
mod registration;
mod replica;
#[cfg(test)]
mod sample_tests;
mod served_time;

use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::Life;
use pbx_core::MAX_NODES;
use pbx_support::clock::now;
use pbx_support::role::Office;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use self::asterisk::Heard;
use self::peers::Part;
use self::placing::Work;
pub use self::registration::Registration;
pub use self::replica::PhoneReplica;
use self::replica::Step;
use crate::link::{Tellers, Told, Ways};
use crate::metrics::KeyValueMetrics;
use crate::status::{Applied, ListProgress, Progress, Reporter};
use crate::task_queue::Job;

/// Capacity of the loop's event queue; senders wait when it is full.
const EVENTS: usize = 64;
/// Refresh interval of the lag gauge while there is a lag.
const SHOWN: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_hours(1);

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
    pub jobs: mpsc::Receiver<Job<PhoneReplica>>,
    pub metrics: KeyValueMetrics,
}

pub enum Event {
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

/// Copies registrations for as long as the sidecar lives.
pub async fn run(mut inputs: Inputs) {
    let (events, mut happened) = mpsc::channel(EVENTS);
    let tellers = Tellers::start(inputs.ways, &events);
    let mut keeper = Keeper {
        replica: PhoneReplica::default(),
        list: ListProgress::new(inputs.is_hot),
        progress: inputs.progress,
        tellers,
        life: None,
        events,
        metrics: inputs.metrics,
        told_why_not: None,
        active_does_not_copy: None,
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
                let role = *inputs.role.borrow_and_update();
                keeper.on_role_change(role);
                if changed.is_err() { return }
            }
            changed = inputs.asterisk.changed() => {
                let life = inputs.asterisk.borrow_and_update().clone();
                keeper.on_life(life);
                if changed.is_err() { return }
            }
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// The replica, and the connections that carry out its steps.
struct Keeper {
    replica: PhoneReplica,
    list: ListProgress,
    progress: Reporter,
    tellers: Tellers<Part>,
    life: Option<Serving>,
    events: mpsc::Sender<Event>,
    metrics: KeyValueMetrics,
    /// The last logged reason why nothing is copied.
    told_why_not: Option<String>,
    /// The same reason from the active: a cold standby has no Asterisk whose files would tell.
    active_does_not_copy: Option<String>,
}

/// The connection to one Asterisk process; closed on drop.
struct Serving {
    number: u64,
    work: mpsc::Sender<Work>,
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
    fn on_role_change(&mut self, office: Office) {
        self.replica.on_office(now(), office);
        self.tellers.set_active(office.is_active);
    }

    fn on_life(&mut self, life: Option<Life>) {
        self.life = None;
        let Some(life) = life else {
            return self.replica.on_asterisk(now(), None);
        };
        let ari = match life.configured.ari() {
            Ok(ari) => ari,
            Err(why) => {
                if self.told_why_not.as_ref() != Some(&why) {
                    tracing::info!(why, "registrations of phones are not copied");
                    self.told_why_not = Some(why);
                    (0..MAX_NODES).for_each(|seat| self.tell_why_not(seat));
                }
                return self.replica.on_asterisk(now(), None);
            }
        };
        self.told_why_not = None;
        let quiet = life.configured.snapshot.phones.quiet.clone();
        self.replica.on_asterisk(now(), Some(quiet));
        let (work, to_do) = mpsc::channel(1);
        let (heard, mut hearing) = mpsc::channel(1);
        let (configured, role) = (Arc::clone(&life.configured), self.tellers.role());
        let serving = tokio::spawn(async move {
            asterisk::serve(&configured, ari, role, to_do, heard).await;
        });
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
                Told::Opened(seat) => {
                    self.replica.on_opened(seat);
                    self.tell_why_not(seat);
                }
                Told::Part(Part {
                    not_copied: Some(why),
                    ..
                }) => self.active_does_not_copy = Some(why),
                Told::Left(seat) => self.replica.on_told(seat),
                Told::Closed(seat) => self.replica.on_closed(seat),
                Told::Part(part) => {
                    self.list.on_part(part.begins, part.is_whole);
                    self.active_does_not_copy = None;
                    self.replica.on_part(now(), part);
                }
                Told::Silent => self.list.on_silent(),
            },
            Event::Heard(number, heard) => {
                // Messages from an earlier Asterisk process are ignored.
                if self.life.as_ref().is_some_and(|life| life.number == number) {
                    self.on_heard(heard);
                }
            }
        }
    }

    fn tell_why_not(&self, seat: usize) {
        if let Some(why) = &self.told_why_not {
            self.tellers.give(
                seat,
                Part {
                    not_copied: Some(why.clone()),
                    ..Part::default()
                },
            );
        }
    }

    fn on_heard(&mut self, heard: Heard) {
        match heard {
            Heard::List(list) => self.replica.on_list(now(), list),
            Heard::One(id, found) => self.replica.on_registration(now(), &id, found),
            Heard::Done(is_done) => {
                self.list.on_applied(is_done);
                self.replica.on_done(now(), is_done);
            }
        }
    }

    /// Runs all due steps; returns the time until the next one.
    fn carry_on(&mut self) -> Duration {
        while let Some(step) = self.replica.next_step(now()) {
            match step {
                Step::Tell(seat, part) => self.tellers.give(seat, part),
                // Only one item is in flight per queue, so the queue has room.
                Step::Do(work) => {
                    let life = self.life.as_ref();
                    let is_given = life.is_some_and(|life| life.work.try_send(work).is_ok());
                    if !is_given {
                        self.replica.on_done(now(), false);
                    }
                }
            }
        }
        let lag = self.replica.lag(now());
        let progress = self.list.progress(Applied {
            count: self.replica.count(),
            lag,
            is_complete: self.told_why_not.is_some() || self.replica.is_in_asterisk(),
        });
        self.progress.report(match &self.active_does_not_copy {
            Some(why) => Progress::NotCopied(why.clone()),
            None => progress,
        });
        let count = i64::try_from(self.replica.count()).unwrap_or(i64::MAX);
        self.metrics.count.set(count);
        self.metrics.lag.set(lag.unwrap_or_default().as_secs_f64());
        let due = self.replica.next_deadline().map(|at| at.since(now()));
        let is_late = lag.map(|_| SHOWN);
        [due, is_late].into_iter().flatten().min().unwrap_or(IDLE)
    }
}
