//! The one owner of the hub. Each Asterisk that serves gets a hub of its own, with its websockets, requests and relays.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::body::Bytes;
use axum::http::{Method, StatusCode};
use futures::StreamExt as _;
use pbx_api::OnDropped;
use pbx_ari_state::hub::{Client, Effect, Hub, Now, RecordingParts, Settings, Ticket};
use pbx_ari_state::request::Request;
use pbx_asterisk::AsteriskProcess;
use pbx_call_state::tracker::HubNotice;
use pbx_calls::hub_link::{CONTEXT, FAIL_STASIS, FromDoor, LEAVE_STASIS, ToHub};
use pbx_crds::calls::CallsSpec;
use pbx_replication::recording_parts::Parts;
use pbx_support::clock::unix_time;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Inputs;
use super::registrations::Registrations;
use super::rtp_relay::Relays;

/// Senders wait when it is full.
const COMMAND_CAPACITY: usize = 256;
/// A client that falls further behind is dropped, as Asterisk drops one at its write timeout. All events that have waited fit in.
const EVENT_CAPACITY: usize = 32_768;
/// The hub's own requests that are on their way at once.
const MAX_OWN_REQUESTS: usize = 8;
/// Beyond `calls.reconnectTimeout`, for a request that waits for its channel.
const WAIT_MARGIN: Duration = Duration::from_secs(10);
/// For an application to be registered.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(4);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_hours(1);

type Finished = (StatusCode, Option<String>);

/// The numbers are those of Asterisk's processes.
enum Command {
    /// With the address of the request's bot, if it has one.
    Begin(Request, Option<SocketAddr>, oneshot::Sender<Pass>),
    Finish(u64, Box<Ticket>, (u16, Bytes), oneshot::Sender<Finished>),
    /// A client has read the API's description.
    ApiRead,
    Register(Vec<String>, oneshot::Sender<()>),
    /// With the client's address, and whether it wants all events.
    Attach(Vec<String>, (IpAddr, bool), oneshot::Sender<Subscription>),
}

/// From a session's tasks.
enum Input {
    Opened(String),
    Event(String, String),
    Closed(String),
    Response(u64, (u16, Bytes)),
    Detached(u64),
    /// A recording's name, and whether its file has all parts.
    Joined(String, bool),
}

#[derive(Clone)]
pub(super) struct HubHandle {
    commands: mpsc::Sender<Command>,
    calls: Arc<CallsSpec>,
    registrations: Registrations,
}

/// A request that the hub has let pass.
pub(super) struct Pass {
    process_number: u64,
    ticket: Option<Box<Ticket>>,
    commands: mpsc::Sender<Command>,
}

/// The events for one client.
pub(super) struct Subscription {
    pub(super) events: mpsc::Receiver<String>,
    /// The session notices its end.
    _presence: oneshot::Receiver<()>,
}

impl HubHandle {
    pub(super) fn has_any(&self, applications: &[String]) -> bool {
        self.calls
            .applications
            .iter()
            .any(|it| applications.contains(it))
    }

    /// Waits until what the request names is restored.
    pub(super) async fn begin(&self, request: Request, bot: Option<SocketAddr>) -> Option<Pass> {
        let limit = self.calls.reconnect_timeout() + WAIT_MARGIN;
        ask(&self.commands, limit, |reply| {
            Command::Begin(request, bot, reply)
        })
        .await
    }

    pub(super) async fn on_api_read(&self) {
        let _ = self.commands.send(Command::ApiRead).await;
    }

    /// Returns whether Asterisk has registered them in time.
    pub(super) async fn register(&self, applications: Vec<String>) -> bool {
        ask(&self.commands, REGISTER_TIMEOUT, |reply| {
            Command::Register(applications, reply)
        })
        .await
        .is_some()
    }

    pub(super) async fn attach(
        &self,
        applications: Vec<String>,
        address: IpAddr,
        has_all_events: bool,
    ) -> Option<Subscription> {
        ask(&self.commands, REGISTER_TIMEOUT, |reply| {
            Command::Attach(applications, (address, has_all_events), reply)
        })
        .await
    }
}

async fn ask<T>(
    commands: &mpsc::Sender<Command>,
    limit: Duration,
    command: impl FnOnce(oneshot::Sender<T>) -> Command,
) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    commands.send(command(reply)).await.ok()?;
    timeout(limit, answer).await.ok()?.ok()
}

impl Pass {
    pub(super) fn rewritten(&mut self) -> Option<Request> {
        self.ticket.as_mut()?.rewritten.take()
    }

    /// The status for the program, and the body if that has changed; `None` if this Asterisk no longer serves.
    pub(super) async fn finish(mut self, status: StatusCode, body: Bytes) -> Option<Finished> {
        let (number, ticket) = (self.process_number, self.ticket.take()?);
        ask(&self.commands, WAIT_MARGIN, |reply| {
            Command::Finish(number, ticket, (status.as_u16(), body), reply)
        })
        .await
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            let (commands, lost) = (self.commands.clone(), (0, Bytes::new()));
            let command = Command::Finish(self.process_number, ticket, lost, oneshot::channel().0);
            tokio::spawn(async move { drop(commands.send(command).await) });
        }
    }
}

pub(super) fn start(inputs: Inputs) -> HubHandle {
    let (commands, command_rx) = mpsc::channel(COMMAND_CAPACITY);
    let handle = HubHandle {
        commands,
        calls: Arc::new(inputs.calls.clone()),
        registrations: Registrations::start(),
    };
    tokio::spawn(run(inputs, handle.clone(), command_rx));
    handle
}

async fn run(mut inputs: Inputs, handle: HubHandle, mut commands: mpsc::Receiver<Command>) {
    // Each waiting command has a client, and those are limited.
    let (mut session, mut waiting) = (None::<Session>, Vec::new());
    loop {
        let mut wait = IDLE_TIMEOUT;
        if let Some(session) = &mut session {
            session.advance().await;
            for command in std::mem::take(&mut waiting) {
                let held = session.on_command(command, &waiting);
                waiting.extend(held);
            }
            wait = session.advance().await;
        } else {
            waiting.retain(Command::is_awaited);
        }
        let input = async {
            match &mut session {
                Some(session) => session.input_rx.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            message = inputs.link.from_calls.recv() => match message {
                Some(ToHub::Notice(process, notice)) => {
                    let running = session.take().filter(|it| it.process.number == process.number);
                    session.insert(running.unwrap_or_else(|| Session::new(process, &inputs, &handle))).on_notice(notice);
                }
                Some(ToHub::Stop) => session = None,
                None => return,
            },
            Some(input) = input => if let Some(session) = &mut session {
                session.on_input(input);
            },
            Some(command) = commands.recv() => match command {
                // Requests may wait for it.
                Command::Finish(..) => waiting.insert(0, command),
                _ => waiting.push(command),
            },
            () = sleep(wait) => {}
        }
    }
}

impl Command {
    /// Whether it is for a later hub.
    fn is_awaited(&self) -> bool {
        match self {
            Self::Begin(.., reply) => !reply.is_closed(),
            Self::Register(_, reply) => !reply.is_closed(),
            Self::ApiRead | Self::Finish(..) | Self::Attach(..) => false,
        }
    }
}

/// The hub of one Asterisk. Its end closes every websocket.
struct Session {
    hub: Hub,
    process: AsteriskProcess,
    began: Instant,
    commands: mpsc::Sender<Command>,
    to_calls: mpsc::Sender<FromDoor>,
    on_dropped: OnDropped,
    floating_addresses: Vec<IpAddr>,
    recordings: PathBuf,
    registrations: Registrations,
    inputs: mpsc::Sender<Input>,
    input_rx: mpsc::Receiver<Input>,
    tasks: JoinSet<()>,
    own_requests: Arc<Semaphore>,
    /// Dropping one closes the application's websocket to Asterisk.
    websockets: BTreeMap<String, oneshot::Sender<()>>,
    clients: BTreeMap<u64, mpsc::Sender<String>>,
    client_count: u64,
    relays: Relays,
}

impl Session {
    fn new(process: AsteriskProcess, door: &Inputs, handle: &HubHandle) -> Self {
        let (calls, (inputs, input_rx)) = (handle.calls.clone(), mpsc::channel(COMMAND_CAPACITY));
        Self {
            hub: Hub::new(Settings {
                applications: calls.applications.clone(),
                reconnect_timeout: calls.reconnect_timeout(),
                is_excluded: Box::new(move |name| calls.excludes(name)),
                context: CONTEXT,
                fallback_priority: LEAVE_STASIS,
                refusal_priority: FAIL_STASIS,
            }),
            process,
            began: Instant::now(),
            commands: handle.commands.clone(),
            to_calls: door.link.to_calls.clone(),
            on_dropped: door.on_dropped.clone(),
            floating_addresses: door.floating_addresses.clone(),
            recordings: door.recordings.clone(),
            registrations: handle.registrations.clone(),
            inputs,
            input_rx,
            tasks: JoinSet::new(),
            own_requests: Arc::new(Semaphore::new(MAX_OWN_REQUESTS)),
            websockets: BTreeMap::new(),
            clients: BTreeMap::new(),
            client_count: 0,
            relays: Relays::default(),
        }
    }

    fn now(&self) -> Now {
        Now {
            unix: unix_time(),
            monotonic: self.began.elapsed(),
        }
    }

    fn on_notice(&mut self, notice: HubNotice) {
        match notice {
            HubNotice::Takeover(records, dialled) => {
                self.hub.take_over(self.now(), records, &dialled);
            }
            HubNotice::Restart(records) => self.hub.resume(self.now(), records),
            HubNotice::Continued(id, real_id) => self.hub.on_continued(&id, &real_id),
            HubNotice::Dialled(id, has_answered) => {
                self.hub.on_dialled(self.now(), &id, has_answered);
            }
        }
    }

    fn on_input(&mut self, input: Input) {
        let now = self.now();
        match input {
            Input::Opened(application) => {
                self.hub.on_opened(&application);
            }
            Input::Event(application, text) => self.hub.on_event(now, &application, text),
            Input::Closed(application) => {
                self.websockets.remove(&application);
                self.hub.on_closed(&application);
            }
            Input::Response(number, (status, body)) => {
                self.hub.on_response(now, number, (status, &body));
            }
            Input::Joined(name, is_whole) => self.hub.on_joined(&name, is_whole),
            Input::Detached(client) => {
                self.clients.remove(&client);
                self.hub.detach(now, client);
            }
        }
    }

    /// Returns the command if it has to wait. The `earlier` ones do.
    fn on_command(&mut self, command: Command, earlier: &[Command]) -> Option<Command> {
        let now = self.now();
        let follows_earlier = |request: &Request| {
            let mut earlier = earlier.iter();
            earlier.any(|it| matches!(it, Command::Begin(it, ..) if request.must_follow(it)))
        };
        match command {
            Command::Begin(.., ref reply) if reply.is_closed() => {}
            Command::Begin(ref request, ..)
                if self.hub.must_wait(request) || follows_earlier(request) =>
            {
                self.hub.on_waiting(request);
                return Some(command);
            }
            Command::Begin(request, bot, reply) => {
                let bot = bot.filter(|_| self.hub.needs_relay(&request));
                let relay = bot.and_then(|it| self.relays.open(&self.floating_addresses, it));
                drop(reply.send(Pass {
                    process_number: self.process.number,
                    ticket: Some(Box::new(self.hub.begin(now, request, relay))),
                    commands: self.commands.clone(),
                }));
            }
            Command::Finish(number, ticket, (status, body), reply)
                if number == self.process.number =>
            {
                let (status, body) = self.hub.finish(now, *ticket, (status, &body));
                drop(reply.send((
                    StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY),
                    body,
                )));
            }
            Command::Finish(..) => {}
            Command::ApiRead => self.hub.on_api_read(now),
            Command::Register(names, reply) => {
                let missing = names
                    .iter()
                    .filter(|it| !self.hub.register(now, it))
                    .count();
                if missing > 0 && !reply.is_closed() {
                    return Some(Command::Register(names, reply));
                }
                let _ = reply.send(());
            }
            Command::Attach(names, (address, has_all_events), reply) => {
                drop(reply.send(self.attach(&names, address, has_all_events)));
            }
        }
        None
    }

    fn attach(
        &mut self,
        applications: &[String],
        address: IpAddr,
        has_all_events: bool,
    ) -> Subscription {
        self.client_count += 1;
        let (client, inputs) = (self.client_count, self.inputs.clone());
        let ((sender, events), (mut is_present, presence)) =
            (mpsc::channel(EVENT_CAPACITY), oneshot::channel());
        self.clients.insert(client, sender);
        self.tasks.spawn(async move {
            is_present.closed().await;
            let _ = inputs.send(Input::Detached(client)).await;
        });
        let client = Client {
            number: client,
            address,
            has_all_events,
        };
        for name in applications {
            self.hub.attach(self.now(), name, client);
        }
        Subscription {
            events,
            _presence: presence,
        }
    }

    /// Carries out the hub's effects; returns the time until its next deadline.
    async fn advance(&mut self) -> Duration {
        while self.tasks.try_join_next().is_some() {}
        let now = self.now();
        for effect in self.hub.advance(now) {
            self.run_effect(effect).await;
        }
        let deadline = self.hub.next_deadline(now);
        deadline.map_or(IDLE_TIMEOUT, |at| at.saturating_sub(self.began.elapsed()))
    }

    async fn run_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Save(uri, record) => {
                let _ = self
                    .to_calls
                    .send(FromDoor::Save(self.process.number, (uri, record)))
                    .await;
            }
            Effect::ProgramAbsent(application, phones) => {
                let _ = self
                    .to_calls
                    .send(FromDoor::ProgramAbsent(application, phones))
                    .await;
            }
            Effect::Unrestored(reason) => {
                drop(self.to_calls.send(FromDoor::Unrestored(reason)).await);
            }
            Effect::JoinRecording(parts) => {
                self.tasks
                    .spawn(join(self.recordings.clone(), parts, self.inputs.clone()));
            }
            Effect::Connect(application) => {
                let (keep, is_kept) = oneshot::channel();
                self.websockets.insert(application.clone(), keep);
                self.tasks.spawn(follow(
                    self.process.clone(),
                    self.registrations.clone(),
                    application,
                    is_kept,
                    self.inputs.clone(),
                ));
            }
            Effect::Disconnect(application) => drop(self.websockets.remove(&application)),
            Effect::Deliver(client, text) => {
                if let Some(Err(error)) = self.clients.get(&client).map(|it| it.try_send(text)) {
                    self.clients.remove(&client);
                    if matches!(error, mpsc::error::TrySendError::Full(_)) {
                        self.on_dropped.report("AriSlow");
                    }
                }
            }
            Effect::Send(number, request) => {
                let (process, inputs, permits) = (
                    self.process.clone(),
                    self.inputs.clone(),
                    self.own_requests.clone(),
                );
                self.tasks.spawn(async move {
                    let _permit = permits.acquire().await;
                    let response = send(&process, &request).await.unwrap_or_default();
                    let _ = inputs.send(Input::Response(number, response)).await;
                });
            }
            Effect::Relay(relay) => {
                let local = relay.local;
                if self.relays.set(relay).is_err() {
                    self.hub.on_relay_failed(local);
                }
            }
            Effect::CloseRelay(local) => self.relays.close(local),
            Effect::EventDropped => self.on_dropped.report("AriEvent"),
        }
    }
}

async fn send(process: &AsteriskProcess, request: &Request) -> Option<(u16, Bytes)> {
    let mut ari = process.built_config.own_ari().ok()?;
    let method = Method::from_bytes(request.method.as_bytes()).ok()?;
    let response = ari
        .request(method, &request.target(), request.body_text())
        .await;
    let status = response.as_ref().map_or(0, |(status, _)| status.as_u16());
    if !(200..300).contains(&status) && request.method != "GET" {
        tracing::warn!(
            method = request.method,
            path = request.path.join("/"),
            status,
            "Asterisk has refused a request by which an ARI application's call is restored or released"
        );
    }
    Some((status, response.ok()?.1))
}

/// Makes one file of a recording's parts.
async fn join(folder: PathBuf, recording: RecordingParts, inputs: mpsc::Sender<Input>) {
    let name = recording.names.first().cloned().unwrap_or_default();
    let work = move || {
        let began_at = UNIX_EPOCH + Duration::from_millis(recording.started_at_ms);
        let parts = Parts::new(&folder, &recording.names, &recording.format, began_at)?;
        if recording.has_ended_here && !parts.has_last() {
            return Ok(true);
        }
        parts.join(recording.is_appended)
    };
    let joined = tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(std::io::Error::other(error)));
    match &joined {
        Ok(true) => {}
        Ok(false) => tracing::warn!(
            name,
            "a recording of an ARI program lacks a part that has not reached this node: the former active puts it into recording/pbx-ha-kept when it is back"
        ),
        Err(error) => {
            tracing::warn!(name, %error, "a recording of an ARI program stays in several files, which end with .part2 and so on");
        }
    }
    let _ = inputs
        .send(Input::Joined(name, joined.unwrap_or(false)))
        .await;
}

/// Registers the application until `is_kept` ends, or Asterisk closes the websocket.
async fn follow(
    process: AsteriskProcess,
    registrations: Registrations,
    application: String,
    mut is_kept: oneshot::Receiver<()>,
    inputs: mpsc::Sender<Input>,
) {
    let open = registrations.open(&process, &application);
    match timeout(REGISTER_TIMEOUT, open)
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
    {
        Ok((mut websocket, _kept)) => {
            let _ = inputs.send(Input::Opened(application.clone())).await;
            let mut closes_at = None;
            loop {
                let message = tokio::select! {
                    message = websocket.next() => message,
                    _ = &mut is_kept, if closes_at.is_none() => {
                        closes_at = Some(Instant::now() + CLOSE_TIMEOUT);
                        let _ = websocket.close(None).await;
                        continue;
                    }
                    () = tokio::time::sleep_until(closes_at.unwrap_or_else(Instant::now)), if closes_at.is_some() => None,
                };
                match message {
                    Some(Ok(tungstenite::Message::Text(text))) => {
                        let _ = inputs
                            .send(Input::Event(application.clone(), text.as_str().into()))
                            .await;
                    }
                    Some(Ok(_)) => {}
                    _ => break,
                }
            }
        }
        Err(error) => tracing::debug!(application, %error, "cannot register an ARI application"),
    }
    // Asterisk unregisters the application only after it has closed the websocket.
    sleep(RECONNECT_DELAY).await;
    let _ = inputs.send(Input::Closed(application)).await;
}
