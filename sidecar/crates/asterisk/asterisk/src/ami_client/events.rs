//! The one session that gets events, for all subscribers; `pool.rs` says why it is one. A thread of its own reads it, so that no subscriber's work
//! delays another's events.
//!
//! No action on it has a value in its response: one with an empty line could forge an event.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use pbx_support::suspension::timeout;
use rustix::net::{SendFlags, send};
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};

use super::answer::Response;
use super::codec::{self, Message};
use super::error::{AmiError, check_response};
use super::event_framing::{self, EventDecoder};
use super::session::{FullyBooted, Login, Session};

const READ_BYTES: usize = 64 << 10;
/// After so many events without a break, the thread pauses between its reads: a wake-up for each costs more than the event.
const BURST_EVENTS: usize = 48;
const BURST_PAUSE: Duration = Duration::from_millis(5);

/// What a subscriber wants.
#[derive(Clone, Copy, Debug, Default)]
pub struct Subscription {
    /// Such as `Hangup`.
    pub events: &'static [&'static str],
    /// Their classes, such as `call`.
    pub classes: &'static [&'static str],
    /// A regular expression for events that no subscriber needs. It has no range and no class of characters, which would make it ten times as slow.
    pub excluded: Option<&'static str>,
    /// Events are dropped while so many wait.
    pub capacity: usize,
}

/// The session, for as long as it has a subscriber.
#[derive(Debug, Default)]
pub(crate) struct SharedEvents(AsyncMutex<Weak<EventSession>>);

/// One subscriber's events.
#[derive(Debug)]
pub struct Events {
    session: Arc<EventSession>,
    queue: mpsc::Receiver<Message>,
    has_gap: Arc<AtomicBool>,
    deadline: Duration,
}

#[derive(Debug)]
struct EventSession {
    socket: TcpStream,
    routes: Arc<Mutex<Routes>>,
    settings: AsyncMutex<Settings>,
}

/// What Asterisk has been told. It cannot remove a filter.
#[derive(Debug, Default)]
struct Settings {
    excluded: BTreeSet<&'static str>,
    events: BTreeSet<&'static str>,
    classes: BTreeSet<&'static str>,
}

#[derive(Debug, Default)]
struct Routes {
    has_ended: bool,
    /// By `ActionID`.
    pending: HashMap<String, oneshot::Sender<Message>>,
    subscribers: Vec<Subscriber>,
}

#[derive(Debug)]
struct Subscriber {
    events: &'static [&'static str],
    queue: mpsc::Sender<Message>,
    has_gap: Arc<AtomicBool>,
}

impl SharedEvents {
    /// Waits for FullyBooted. `deadline` is the timeout of this, and of each [`Events::ping`].
    pub(crate) async fn subscribe(
        &self,
        login: &Login,
        wanted: Subscription,
        deadline: Duration,
    ) -> Result<Events, AmiError> {
        let subscribe = async {
            let session = self.session(login).await?;
            let (sender, queue) = mpsc::channel(wanted.capacity.max(1));
            let has_gap = Arc::<AtomicBool>::default();
            lock(&session.routes).add(Subscriber {
                events: wanted.events,
                queue: sender,
                has_gap: has_gap.clone(),
            });
            session.ask_for(wanted).await?;
            Ok(Events {
                session,
                queue,
                has_gap,
                deadline,
            })
        };
        let subscribed = timeout(deadline, subscribe).await;
        subscribed.map_err(|_elapsed| AmiError::timed_out("the subscription", deadline))?
    }

    async fn session(&self, login: &Login) -> Result<Arc<EventSession>, AmiError> {
        let mut shared = self.0.lock().await;
        if let Some(session) = shared.upgrade().filter(|it| !lock(&it.routes).has_ended) {
            return Ok(session);
        }
        let session = Arc::new(EventSession::open(login).await?);
        *shared = Arc::downgrade(&session);
        Ok(session)
    }
}

impl Events {
    /// The next event; `None` once the session has ended.
    pub async fn next(&mut self) -> Option<Message> {
        self.queue.recv().await
    }

    /// The next event, if one waits.
    pub fn try_next(&mut self) -> Option<Message> {
        self.queue.try_recv().ok()
    }

    /// Whether no event waits.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether events were dropped since the last call.
    pub fn take_gap(&self) -> bool {
        self.has_gap.swap(false, Ordering::Relaxed)
    }

    /// When this returns, the events that Asterisk had for the session are in the queue. Others may still wait for Asterisk's `manager` thread.
    pub async fn ping(&self) -> Result<(), AmiError> {
        let answer = timeout(self.deadline, self.session.action("Ping", &[])).await;
        answer.map_err(|_elapsed| AmiError::timed_out("Ping", self.deadline))?
    }

    pub(super) fn has_ended(&self) -> bool {
        lock(&self.session.routes).has_ended
    }
}

impl EventSession {
    async fn open(login: &Login) -> Result<Self, AmiError> {
        let socket = Session::open(login, FullyBooted::Awaited).await?.socket;
        let session = Self::start(socket).map_err(|source| AmiError::Connect {
            address: login.address,
            source,
        })?;
        let [any_byte, valid_text] = event_framing::filters();
        match session.add_filter(&any_byte).await {
            Err(error @ AmiError::Refused { .. }) if !error.is_shutting_down() => {
                tracing::warn!(
                    %error,
                    "a caller can forge AMI events with invalid UTF-8: use an Asterisk that is built with glibc"
                );
                session.add_filter(&valid_text).await?;
            }
            added => added?,
        }
        Ok(session)
    }

    fn start(socket: tokio::net::TcpStream) -> io::Result<Self> {
        let socket = socket.into_std()?;
        socket.set_nonblocking(false)?;
        let routes = Arc::<Mutex<Routes>>::default();
        let (reader, own_routes) = (socket.try_clone()?, routes.clone());
        let thread = std::thread::Builder::new().name("ami-events".into());
        thread.spawn(move || {
            pbx_guard::schedule::use_short_time_slices();
            if let Err(error) = read_all(&reader, &own_routes) {
                tracing::debug!(%error, "the ami session for events ended");
            }
            let _ = reader.shutdown(Shutdown::Both);
            *lock(&own_routes) = Routes {
                has_ended: true,
                ..Routes::default()
            };
        })?;
        Ok(Self {
            socket,
            routes,
            settings: AsyncMutex::default(),
        })
    }

    /// Only for what is new: an answer waits behind the session's events.
    async fn ask_for(&self, wanted: Subscription) -> Result<(), AmiError> {
        let mut settings = self.settings.lock().await;
        if let Some(excluded) = wanted.excluded.filter(|it| !settings.excluded.contains(it)) {
            self.add_filter(&format!("!{excluded}")).await?;
            settings.excluded.insert(excluded);
        }
        if wanted.events.iter().any(|it| !settings.events.contains(it)) {
            self.add_filter(&format!("^Event: ({})(\r)", wanted.events.join("|")))
                .await?;
            settings.events.extend(wanted.events);
        }
        if wanted
            .classes
            .iter()
            .any(|it| !settings.classes.contains(it))
        {
            let classes: Vec<_> = settings
                .classes
                .iter()
                .chain(wanted.classes)
                .copied()
                .collect();
            self.action("Events", &[("EventMask", &classes.join(","))])
                .await?;
            settings.classes.extend(wanted.classes);
        }
        Ok(())
    }

    async fn add_filter(&self, filter: &str) -> Result<(), AmiError> {
        let id = codec::new_id();
        let bytes = codec::encode_filter(&id, filter);
        self.exchange("Filter", id, &bytes).await
    }

    async fn action(&self, name: &str, headers: &[(&str, &str)]) -> Result<(), AmiError> {
        let id = codec::new_id();
        let bytes = codec::encode(name, &id, headers)?;
        self.exchange(name, id, &bytes).await
    }

    async fn exchange(&self, name: &str, id: String, bytes: &[u8]) -> Result<(), AmiError> {
        let (answer, answered) = oneshot::channel();
        {
            let mut routes = lock(&self.routes);
            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            if routes.has_ended || send(&self.socket, bytes, flags) != Ok(bytes.len()) {
                let _ = self.socket.shutdown(Shutdown::Both);
                return Err(AmiError::lost(name));
            }
            routes.pending.retain(|_, answer| !answer.is_closed());
            routes.pending.insert(id, answer);
        }
        let response = Response {
            message: answered.await.map_err(|_closed| AmiError::lost(name))?,
            entries: Vec::new(),
        };
        check_response(name, response).map(drop)
    }
}

impl Drop for EventSession {
    /// Ends the thread.
    fn drop(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

impl Routes {
    fn add(&mut self, subscriber: Subscriber) {
        self.subscribers.retain(|it| !it.queue.is_closed());
        self.subscribers
            .extend((!self.has_ended).then_some(subscriber));
    }

    fn deliver(&mut self, message: Message) {
        let Some(event) = message.event() else {
            let id = message.get("ActionID").unwrap_or_default();
            if let Some(answer) = self.pending.remove(id) {
                // The caller may have given up meanwhile.
                let _ = answer.send(message);
            }
            return;
        };
        for subscriber in &self.subscribers {
            if subscriber.events.contains(&event)
                && subscriber.queue.try_send(message.clone()).is_err()
            {
                subscriber.has_gap.store(true, Ordering::Relaxed);
            }
        }
    }
}

fn read_all(mut socket: &TcpStream, routes: &Mutex<Routes>) -> io::Result<()> {
    let (mut decoder, mut bytes) = (EventDecoder::default(), vec![0; READ_BYTES]);
    let mut burst = 0;
    loop {
        let waited_since = Instant::now();
        let length = match socket.read(&mut bytes) {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read?,
        };
        if waited_since.elapsed() > BURST_PAUSE {
            burst = 0;
        }
        let messages = decoder.decode(&bytes[..length]).map_err(io::Error::other)?;
        burst += messages.len();
        let mut routes = lock(routes);
        for message in messages {
            routes.deliver(message);
        }
        drop(routes);
        if burst >= BURST_EVENTS && length < READ_BYTES {
            std::thread::sleep(BURST_PAUSE);
        }
    }
}

fn lock(routes: &Mutex<Routes>) -> MutexGuard<'_, Routes> {
    routes.lock().unwrap_or_else(PoisonError::into_inner)
}
