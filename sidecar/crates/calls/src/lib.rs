//! The calls of the active's Asterisk, known to every node, so that no phone goes on talking to a dead one: the heir ends them.
//!
//! ```text
//!  active's Asterisk ── copies (HEP), channels (AMI) ──► tracker ══ stream ══► tracker of a peer ── BYE ──► phones, after its promotion
//! ```
//!
//! All decisions are made in `pbx-calls`. Around it: [`capture`] (copies of SIP messages), [`channels`] and [`whereabouts`] (which legs are one call,
//! and where a single caller is), [`conferences`] (who is muted), [`redial`] (how Asterisk
//! takes a call over), [`stream`] (from
//! node to node), [`voice`] (what phones are told), [`passage`] and [`connections`] (the relay's UDP and TCP), [`records`] (call detail records),
//! [`journal`] (the calls in a file), [`figures`] (metrics), [`pace`] (batches), and this file's loop. If any of these fails, everything else is as without them.

mod capture;
mod channels;
mod conferences;
mod connections;
mod figures;
mod journal;
pub mod metrics;
mod pace;
mod passage;
mod records;
mod redial;
#[cfg(test)]
mod sample_tests;
mod stream;
mod voice;
mod whereabouts;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::Life;
use pbx_asterisk::config::HTTP_PORT;
use pbx_call_state::book::{MAX_LEGS, Part};
use pbx_call_state::record::Record;
use pbx_call_state::tracker::{Loss, Outlook};
use pbx_call_state::{Step, Tracker, tracker};
use pbx_peer::stream::{Channel, Incoming};
use pbx_support::clock::{now, unix_time};
use pbx_support::role::Office;
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;

use self::capture::Capture;
use self::channels::{Asked, Heard};
use self::connections::Connections;
use self::figures::Figures;
use self::journal::{Journal, Wanted};
use self::pace::Pace;
use self::passage::Passage;
use self::voice::Voice;
use crate::metrics::CallMetrics;

/// Capacity of the loop's event queue; senders wait when it is full.
const EVENTS: usize = 64;
/// Capacity of the request queue to Asterisk; above the number of concurrent recoveries.
const ASKED: usize = 64;
const IDLE: Duration = Duration::from_hours(1);

/// Notice of a planned move away from this node.
#[derive(Debug)]
pub struct Parting {
    /// Whether the calls stay or move.
    pub kind: tracker::Parting,
    /// Answered once the peers have all that they need for the move.
    pub told: oneshot::Sender<Outlook>,
}

/// What call tracking follows, and where it reports.
pub struct Inputs {
    /// This node's role.
    pub role: watch::Receiver<Office>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<Life>>,
    /// Opens streams to the peers.
    pub channel: Channel,
    /// Incoming replication streams.
    pub incoming: mpsc::Receiver<Incoming>,
    /// This node's seat.
    pub own_seat: usize,
    /// Where the journal is kept.
    pub record_dir: PathBuf,
    /// The other seats.
    pub seats: Vec<usize>,
    /// The floating addresses.
    pub floating: Vec<IpAddr>,
    /// This pod's address, in mode Pod.
    pub pod: Option<IpAddr>,
    /// Whether calls are taken over; otherwise they are only ended.
    pub recovers: bool,
    /// Where calls are counted.
    pub metrics: CallMetrics,
    /// Publishes lost calls for the failover history.
    pub losses: watch::Sender<Option<Loss>>,
    /// Notices of planned moves.
    pub partings: mpsc::Receiver<Parting>,
}

enum Event {
    /// A peer has connected, and returned the legs that it knows.
    Opened(usize, Vec<Part>),
    /// The previous part has been sent to the peer.
    Told(usize),
    /// The peer's stream has closed.
    Closed(usize),
    /// A peer has opened a stream, and needs this node's legs as the greeting.
    Greets(oneshot::Sender<Vec<Part>>),
    /// A part received from a peer.
    Part(Part),
    /// A message from the Asterisk process with this number.
    Heard(u64, Heard),
    /// The user's capture server has been resolved.
    Server(u64, SocketAddr),
    /// A connection has come to the relay's TCP port.
    Accepted(TcpStream, SocketAddr),
    /// Whether the relay's connection to this address was accepted.
    Probed(SocketAddr, bool),
    /// A SIP message on one of the relay's connections.
    Streamed(SocketAddr, Vec<u8>),
}

/// Starts the thread that tracks calls until the sidecar exits. It is not the doors' thread, which must not rest.
pub fn start(inputs: Inputs) {
    let calls = move || {
        pbx_guard::schedule::take_short_turns();
        let pace = Pace::default();
        let mut runtime = Builder::new_current_thread();
        match runtime.enable_all().on_thread_park(pace.on_idle()).build() {
            Ok(runtime) => runtime.block_on(run(inputs, pace)),
            Err(error) => complain(&error),
        }
    };
    if let Err(error) = std::thread::Builder::new()
        .name("calls".into())
        .spawn(calls)
    {
        complain(&error);
    }
}

fn complain(error: &std::io::Error) {
    tracing::error!(%error, "calls are not tracked: raise the sidecar's limits on threads and open files, and restart it");
}

async fn run(mut inputs: Inputs, pace: Pace) {
    let (events, mut happened) = mpsc::channel(EVENTS);
    let (is_active, role) = watch::channel(false);
    tokio::spawn(stream::hear(inputs.incoming, events.clone()));
    let mut tellers = Vec::new();
    for seat in inputs.seats {
        let (parts, to_tell) = mpsc::channel(1);
        let (channel, role, events) = (inputs.channel.clone(), role.clone(), events.clone());
        tokio::spawn(stream::tell(
            channel,
            seat,
            inputs.recovers,
            role,
            to_tell,
            events,
        ));
        tellers.push((seat, parts));
    }
    let addresses = inputs
        .floating
        .iter()
        .chain(&inputs.pod)
        .filter(|_| inputs.recovers);
    let addresses: Vec<IpAddr> = addresses.copied().collect();
    let mut tracker = match inputs.pod {
        Some(own) if inputs.recovers => Tracker::at_own_address(own),
        _ => Tracker::new(addresses.clone()),
    };
    // Websockets come through the sidecar's proxy.
    tracker.add_port(HTTP_PORT);
    let mut keeper = Keeper {
        tracker,
        passage: Passage::open(&addresses),
        connections: Connections::open(&addresses, events.clone()),
        is_in_pod: inputs.pod.is_some(),
        recovers: inputs.recovers,
        capture: Capture::open(),
        voice: Voice::new(inputs.floating),
        is_active,
        tellers,
        pace,
        journal: Journal::new(&inputs.record_dir),
        own_seat: inputs.own_seat,
        life: None,
        records: Vec::new(),
        events,
        figures: Figures::new(inputs.metrics),
        losses: inputs.losses,
        settling: None,
        parting: None,
    };
    inputs.asterisk.mark_changed();
    inputs.role.mark_changed();
    loop {
        if keeper.pace.take_rested() {
            // The peers get all changes of the rest at once, in one part. First the other tasks pass on what Asterisk has sent.
            tokio::task::yield_now().await;
            while let Ok(event) = happened.try_recv() {
                keeper.on_event(event);
            }
            keeper.read_copies();
            keeper.tracker.stop_settling();
        }
        let wait = keeper.carry_on();
        tokio::select! {
            event = happened.recv() => match event {
                Some(event) => keeper.on_event(event),
                None => return,
            },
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
            Some(parting) = inputs.partings.recv() => keeper.on_parting(parting),
            () = keeper.capture.wait() => keeper.read_copies(),
            () = keeper.passage.wait() => keeper.passage.read(now(), &mut keeper.tracker),
            () = keeper.voice.wait() => keeper.voice.read(now(), &mut keeper.tracker),
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// The tracker, and the connections that carry out its steps.
struct Keeper {
    tracker: Tracker,
    capture: Capture,
    passage: Passage,
    connections: Connections,
    /// A pod has no raw sockets.
    is_in_pod: bool,
    recovers: bool,
    voice: Voice,
    is_active: watch::Sender<bool>,
    tellers: Vec<(usize, mpsc::Sender<Part>)>,
    pace: Pace,
    journal: Journal,
    /// For the tracker, the journal is the peer in this seat.
    own_seat: usize,
    life: Option<Listening>,
    /// Records that wait for Asterisk to boot, as after the promotion of a cold standby.
    records: Vec<Record>,
    events: mpsc::Sender<Event>,
    figures: Figures,
    losses: watch::Sender<Option<Loss>>,
    /// A planned move that waits for Asterisk's pending events.
    settling: Option<Parting>,
    /// A planned move that waits until the peers are up to date.
    parting: Option<Parting>,
}

/// The connection to one Asterisk process; closed on drop.
struct Listening {
    number: u64,
    asked: mpsc::Sender<Asked>,
    tasks: [AbortHandle; 3],
}

impl Drop for Listening {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Keeper {
    fn on_role_change(&mut self, role: Office) {
        let (is_active, epoch) = (role.is_active, role.epoch);
        let was_active = *self.is_active.borrow();
        if is_active && !was_active {
            self.tracker.set_own(capture::own_addresses());
        }
        if !is_active {
            self.connections.keep(|_| false);
        }
        self.tracker.set_clock(unix_time().as_secs());
        self.tracker
            .on_office(now(), tracker::Office { is_active, epoch });
        if is_active == was_active {
            return;
        }
        self.is_active.send_replace(is_active);
        if is_active {
            let known = self.journal.read(now());
            self.tracker.on_opened(now(), self.own_seat, known);
        } else {
            self.tracker.on_closed(self.own_seat);
            self.journal.remove();
        }
    }

    fn on_life(&mut self, life: Option<Life>) {
        let before = self.life.take().map(|life| life.number);
        let number = life.as_ref().map(|life| life.number);
        if before.is_some() && before != number {
            self.tracker.on_pbx_ended();
            self.connections.keep(|_| false);
            self.capture.set_server(None);
        }
        let Some(life) = life else { return };
        if before != number {
            self.tracker.set_clock(unix_time().as_secs());
            self.tracker.on_pbx_started(now());
        }
        let number = life.number;
        let (heard, mut hearing) = mpsc::channel(1);
        let (configured, role) = (Arc::clone(&life.configured), self.is_active.subscribe());
        let (asked, asking) = mpsc::channel(ASKED);
        let recovers = self.recovers;
        let listening = tokio::spawn(async move {
            channels::listen(&configured, recovers, role, heard, asking).await;
        });
        let events = self.events.clone();
        let passing_on = tokio::spawn(async move {
            while let Some(heard) = hearing.recv().await {
                let _ = events.send(Event::Heard(number, heard)).await;
            }
        });
        let events = self.events.clone();
        let finding = tokio::spawn(async move {
            if let Some(server) = capture::find_server(&life.configured.snapshot).await {
                let _ = events.send(Event::Server(number, server)).await;
            }
        });
        let tasks = [listening, passing_on, finding];
        self.life = Some(Listening {
            number,
            asked,
            tasks: tasks.map(|task| task.abort_handle()),
        });
    }

    fn on_event(&mut self, event: Event) {
        let is_present = |number| self.life.as_ref().is_some_and(|life| life.number == number);
        match event {
            Event::Opened(seat, known) => self.tracker.on_opened(now(), seat, known),
            Event::Accepted(stream, other) if self.tracker.expects(other.ip()) => {
                self.connections.adopt(stream, other);
            }
            Event::Probed(place, listens) => self.tracker.on_probed(place, listens),
            Event::Streamed(from, bytes) => self.tracker.on_streamed(now(), from, &bytes),
            Event::Told(seat) => self.tracker.on_told(seat),
            Event::Closed(seat) => self.tracker.on_closed(seat),
            // The requester may have stopped waiting.
            Event::Greets(answer) => drop(answer.send(self.tracker.greeting())),
            Event::Part(part) => self.tracker.on_part(now(), part),
            Event::Heard(number, heard) if is_present(number) => match heard {
                Heard::Joined {
                    call_id,
                    mut joined,
                } => {
                    joined.call = redial::original_id(&joined.call).into();
                    self.tracker.on_joined(now(), &call_id, &joined);
                }
                Heard::Living(call_ids) => {
                    self.tracker.on_living(now(), &call_ids);
                    self.connections.keep(|other| self.tracker.expects(other));
                    // A journal that failed gets another try with each list.
                    if *self.is_active.borrow() && !self.journal.is_open() {
                        self.tracker.on_opened(now(), self.own_seat, Vec::new());
                    }
                }
                Heard::Ambiguous(count) => self.figures.on_ambiguous(count),
                Heard::Unrecoverable(leg, reason) => {
                    self.tracker.on_unrecoverable(now(), &leg, reason);
                }
                Heard::Settled => self.on_settled(),
            },
            Event::Server(number, server) if is_present(number) => {
                self.capture.set_server(Some(server));
            }
            // Messages from an earlier Asterisk process are ignored, and connections of strangers closed.
            Event::Accepted(..) | Event::Heard(..) | Event::Server(..) => {}
        }
    }

    /// If calls are to move, Asterisk's events are flushed first, so that every call answered so far is included.
    fn on_parting(&mut self, parting: Parting) {
        if parting.kind == tracker::Parting::CallsMove && self.ask(Asked::Settle) {
            self.settling = Some(parting);
        } else {
            self.part(parting);
        }
    }

    fn on_settled(&mut self) {
        if let Some(parting) = self.settling.take() {
            self.read_copies();
            self.part(parting);
        }
    }

    fn read_copies(&mut self) {
        let copies = self.capture.read(now(), &mut self.tracker);
        self.pace.on_copies(copies);
    }

    fn part(&mut self, parting: Parting) {
        self.tracker.on_parting(now(), parting.kind);
        self.parting = Some(parting);
    }

    /// Whether there is an Asterisk to ask.
    fn ask(&self, asked: Asked) -> bool {
        let life = self.life.as_ref();
        life.is_some_and(|life| life.asked.try_send(asked).is_ok())
    }

    /// Runs all due steps; returns the time until the next one.
    fn carry_on(&mut self) -> Duration {
        while let Some(step) = self.tracker.next_step(now()) {
            match step {
                Step::Tell(seat, part) if seat == self.own_seat => match self.journal.write(part) {
                    Wanted::Changes => self.tracker.on_told(seat),
                    Wanted::List => self.tracker.on_opened(now(), seat, Vec::new()),
                    Wanted::Nothing => self.tracker.on_closed(seat),
                },
                // Only one item is in flight per queue, so the queue has room.
                Step::Tell(seat, part) => {
                    let mut tellers = self.tellers.iter();
                    if let Some((_, parts)) = tellers.find(|(other, _)| *other == seat) {
                        let _ = parts.try_send(part);
                    }
                }
                Step::Farewell(leg) => self.voice.say_farewell(&leg),
                Step::Probe(from, to) => self.connections.reach(from, to),
                // The phone notices at its next keepalive instead.
                Step::Reset(leg) => drop(self.voice.reset(&leg)),
                Step::Record(records) => {
                    self.records.extend(records);
                    self.records.truncate(MAX_LEGS);
                }
                Step::Send(sent) if !sent.is_udp => self.connections.send(&sent),
                Step::Send(sent) if self.is_in_pod => self.passage.send(&sent),
                Step::Send(sent) => self.voice.say(&sent),
                Step::Replay(sent) => self.voice.replay(&sent),
                // Without an Asterisk the redial times out.
                Step::Dial(redial) => {
                    self.ask(Asked::Dial(redial));
                }
                Step::Lost(loss) => {
                    self.figures.on_lost(loss);
                    if loss.is_promotion {
                        self.losses.send_replace(Some(loss));
                    }
                }
                Step::Unrecoverable(reason) => self.figures.on_unrecoverable(reason),
                Step::Ended(ending) => self.figures.on_ended(ending),
            }
        }
        if self.life.is_some() && !self.records.is_empty() {
            let records = std::mem::take(&mut self.records);
            self.ask(Asked::Record(records));
        }
        if self.tracker.has_told()
            && let Some(parting) = self.parting.take()
        {
            // The requester may have stopped waiting.
            let _ = parting.told.send(self.tracker.outlook());
        }
        self.figures.update(now(), &mut self.tracker);
        let may_rest = self.tracker.is_calm() && self.settling.is_none();
        self.pace.update(now(), may_rest);
        let due = self.tracker.next_deadline();
        due.map_or(IDLE, |at| at.since(now()))
    }
}
