//! The shared connection to Asterisk: its phases, and the actions in flight with their senders. Pure.
//!
//! Each action gets the `ActionID` `<prefix>.<number>.<the client's ID>`. Asterisk echoes it in responses and events, which identifies both the
//! sender and the client's original ID.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use pbx_syntax::ami::{Frame, Message, MessageReader, value_of};

use super::session::SessionId;
use crate::class::{ALL_MASK, Classes};
use crate::user::md5_key;

/// The most actions that are sent and not answered. Enough for Asterisk never to wait for the hub, few enough that a newcomer's turn
/// comes soon.
const UNANSWERED_LIMIT: usize = 1024;
/// The most bytes that wait to be written to Asterisk.
const UNWRITTEN_LIMIT_BYTES: usize = 256 << 10;
/// Calls under way that were asked for without `Async`.
const CALLS_LIMIT: usize = 10_000;
/// A hub's ID is a random number of up to twelve digits.
const MIN_HUB_ID_DIGITS: usize = 6;
/// From the connection to the accepted login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A silent Asterisk is pinged after this long.
const PING_AFTER: Duration = Duration::from_secs(10);
/// The connection is closed after this much silence while an action is unanswered.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// If FullyBooted has not arrived this long after the login, the hub queries its own user's permissions.
const BOOT_TIMEOUT: Duration = Duration::from_millis(1500);
/// When the oldest action is unanswered for this long, the hub sends a ping to find out whether Asterisk has skipped the answer.
const SKIP_PROBE_DELAY: Duration = Duration::from_secs(2);

/// The state of the connection.
///
/// ```text
///  Down ─► AwaitingBanner ─► Challenging ─► LoggingIn ─► Booting ─► ListingCommands ─► Ready
///   ▲          (each ends there when the connection does, or the hub gives it up)
///   └───────────────────────────────────────────────────────────────────────────────────┘
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// No connection.
    Down,
    /// Waits for the banner.
    AwaitingBanner,
    /// Waits for the challenge.
    Challenging,
    /// Waits for the login's answer.
    LoggingIn,
    /// Waits for FullyBooted.
    Booting,
    /// Waits for the list of actions and their required classes.
    ListingCommands,
    /// Takes actions.
    Ready,
}

/// The sender of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requester {
    Client(SessionId),
    /// The queue, with the submission's number.
    Queue(u64),
    Hub(HubAction),
}

/// The hub's own actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HubAction {
    Challenge,
    Login,
    /// Lists the actions and their required classes.
    Commands,
    /// Queries the permissions of the hub's user.
    Permissions,
    /// Lists the current channels.
    Channels,
    /// Lists the states of the kind with this index.
    States(usize),
    /// Asks for the state of one hint.
    Hint,
    /// Sets the event mask.
    Events,
    /// A keepalive ping.
    Ping,
    /// Notes a client's mute.
    Mute,
}

/// The message that an action is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The response.
    Response,
    /// The response, to be delivered as bare text: the client sent a legacy action that answers that way.
    BareText,
    /// The response to an Originate whose sender waits for the call's outcome.
    OriginateAck,
    /// The outcome of the call.
    OriginateResponse,
    /// Entries of a list, and its end.
    List,
}

/// An action under way.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) requester: Requester,
    pub(super) stage: Stage,
    /// The sender's original `ActionID`.
    pub(super) action_id: Vec<u8>,
    /// Other clients that share the answer.
    merged: Vec<MergedPing>,
}

/// A client whose ping was merged with another ping that was not yet written. That ping leaves after both were requested, so its answer is valid for both.
#[derive(Debug)]
pub(super) struct MergedPing {
    pub(super) requester: SessionId,
    /// The client's `ActionID`.
    pub(super) action_id: Vec<u8>,
}

/// A ping that others can still join: it is the last action in the output, and none of it has been written.
#[derive(Debug)]
struct OpenPing {
    number: u64,
    /// The ping's offset in the output.
    begins_at: usize,
}

impl InFlight {
    /// Splits into one entry for the sender and one for each client that joined.
    pub(super) fn split(mut self) -> impl Iterator<Item = Self> {
        let merged = std::mem::take(&mut self.merged);
        let stage = self.stage;
        let others = merged.into_iter().map(move |one| Self {
            requester: Requester::Client(one.requester),
            stage,
            action_id: one.action_id,
            merged: Vec::new(),
        });
        std::iter::once(self).chain(others)
    }
}

/// How the hub logs in.
#[derive(Clone, Debug)]
pub struct Account {
    /// The user in manager.conf; it needs every class.
    pub user: String,
    /// Its secret.
    pub secret: crate::user::Secret,
}

/// The hub's readiness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// Actions reach Asterisk.
    Ready,
    /// Actions reach Asterisk, but the hub's user lacks classes.
    Degraded(String),
    /// Actions do not reach Asterisk, for this reason.
    Unready(String),
}

#[derive(Debug)]
pub(super) struct Upstream {
    account: Option<Account>,
    id_prefix: String,
    /// The last message came during a list, and lacked an `ActionID` of the hub's.
    pub(super) is_entry_split: bool,
    connections: u64,
    phase: Phase,
    /// Asterisk may be suspended.
    is_paused: bool,
    /// `None` after a refusal, as while Asterisk shuts down. That can be aborted.
    has_dialplan_events: Option<bool>,
    since: Instant,
    last_received_at: Instant,
    pinged_at: Instant,
    pub(super) reader: MessageReader,
    output: Vec<u8>,
    next_number: u64,
    open_ping: Option<OpenPing>,
    in_flight: HashMap<u64, InFlight>,
    /// Action numbers in the order sent, which is the order in which Asterisk answers.
    order: VecDeque<u64>,
    /// The oldest unanswered action, and since when it has been the oldest.
    oldest: Option<(u64, Instant)>,
    calls: usize,
    commands: HashMap<Vec<u8>, Classes>,
    /// The FullyBooted event, replayed to clients that log in later.
    pub(super) fully_booted: Option<Vec<u8>>,
    pub(super) banner: Option<Vec<u8>>,
    /// When the login was accepted; cleared when `BOOT_TIMEOUT` runs out.
    accepted_at: Option<Instant>,
    /// A change of readiness that the shell has not taken yet.
    pub(super) readiness: Option<Readiness>,
}

impl Upstream {
    pub(super) fn new(id_prefix: &str, now: Instant) -> Self {
        Self {
            account: None,
            id_prefix: format!("{id_prefix}-0"),
            is_entry_split: false,
            connections: 0,
            phase: Phase::Down,
            is_paused: false,
            has_dialplan_events: Some(true),
            since: now,
            last_received_at: now,
            pinged_at: now,
            reader: MessageReader::default(),
            output: Vec::new(),
            next_number: 0,
            open_ping: None,
            in_flight: HashMap::new(),
            order: VecDeque::new(),
            oldest: None,
            calls: 0,
            commands: HashMap::new(),
            fully_booted: None,
            banner: None,
            accepted_at: None,
            readiness: None,
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    pub(super) fn is_ready(&self) -> bool {
        self.phase == Phase::Ready && !self.is_paused
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// While paused the connection stays, takes no action, and may be silent.
    pub(super) fn set_paused(&mut self, is_paused: bool, now: Instant) {
        self.is_paused = is_paused;
        (self.since, self.last_received_at) = (now, now);
    }

    pub(super) fn unready_since(&self) -> Option<Instant> {
        (!self.is_ready()).then_some(self.since)
    }

    /// Whether another action can be sent.
    pub(super) fn has_room(&self) -> bool {
        self.is_ready()
            && self.in_flight.len() - self.calls < UNANSWERED_LIMIT
            && self.calls < CALLS_LIMIT
            && self.output.len() < UNWRITTEN_LIMIT_BYTES
    }

    /// The classes that permit an action; `None` if Asterisk does not know the action.
    pub(super) fn classes_of(&self, action: &[u8]) -> Option<Classes> {
        let mut lower = [0; 64];
        let name = lower.get_mut(..action.len())?;
        name.copy_from_slice(action);
        name.make_ascii_lowercase();
        self.commands.get(&*name).copied()
    }

    pub(super) fn connected(&mut self, account: Account, now: Instant) {
        self.account = Some(account);
        self.connections += 1;
        self.has_dialplan_events = Some(true);
        let stem = self.id_prefix.split('-').next().unwrap_or_default();
        self.id_prefix = format!("{stem}-{}", self.connections);
        self.reader = MessageReader::default();
        self.output = Vec::new();
        self.open_ping = None;
        self.last_received_at = now;
        self.enter(Phase::AwaitingBanner, now);
    }

    /// Resets the lost connection, and returns the actions in flight, whose outcome is unknown.
    pub(super) fn lost(&mut self, now: Instant) -> Vec<InFlight> {
        let was_unready = self.unready_since();
        (self.phase, self.is_paused) = (Phase::Down, false);
        self.since = was_unready.unwrap_or(now);
        self.reader = MessageReader::default();
        self.output = Vec::new();
        self.open_ping = None;
        self.fully_booted = None;
        self.accepted_at = None;
        self.readiness = None;
        self.order.clear();
        self.oldest = None;
        self.calls = 0;
        let mut lost: Vec<(u64, InFlight)> = self.in_flight.drain().collect();
        lost.sort_unstable_by_key(|(number, _)| *number);
        lost.into_iter()
            .flat_map(|(_, in_flight)| in_flight.split())
            .collect()
    }

    fn enter(&mut self, phase: Phase, now: Instant) {
        // The other phases keep `since`: waiting actions time out from the moment readiness was lost.
        if phase == Phase::Ready {
            self.since = now;
        }
        self.phase = phase;
    }

    pub(super) fn on_received(&mut self, now: Instant) {
        self.last_received_at = now;
    }

    /// Checks the banner and starts the login. The error says why the connection is unusable.
    pub(super) fn on_banner(&mut self, banner: &[u8], now: Instant) -> Result<(), String> {
        if !banner.starts_with(b"Asterisk Call Manager/") {
            let banner = String::from_utf8_lossy(&banner[..banner.len().min(80)]);
            return Err(format!("the banner is not AMI's: {banner:?}"));
        }
        self.banner = Some(banner.to_vec());
        self.enter(Phase::Challenging, now);
        self.send_hub_action(
            HubAction::Challenge,
            "Action: Challenge\r\nAuthType: MD5\r\n\r\n",
        );
        Ok(())
    }

    /// Handles the response to one of the hub's own actions. The error says why the connection is unusable.
    pub(super) fn on_hub_response(
        &mut self,
        own: HubAction,
        message: &Message<'_>,
        now: Instant,
    ) -> Result<(), String> {
        let is_success = message.name == b"Success";
        let account = self.account.as_ref().expect("a connection has an account");
        match own {
            HubAction::Challenge if is_success => {
                let challenge = message.get("Challenge").unwrap_or_default();
                let challenge = String::from_utf8_lossy(challenge).into_owned();
                let key = md5_key(&challenge, account.secret.text());
                let user = account.user.clone();
                self.enter(Phase::LoggingIn, now);
                self.send_hub_action(HubAction::Login, &format!(
                    "Action: Login\r\nAuthType: MD5\r\nUsername: {user}\r\nKey: {key}\r\nEvents: on\r\n\r\n"
                ));
            }
            HubAction::Login if is_success => {
                self.accepted_at = Some(now);
                self.enter(Phase::Booting, now);
            }
            HubAction::Challenge | HubAction::Login => {
                let why = message.get("Message").unwrap_or_default();
                return Err(format!(
                    "asterisk refused the login of {}: {}: compare its name, secret and permit in manager.conf",
                    account.user,
                    String::from_utf8_lossy(why)
                ));
            }
            HubAction::Commands => {
                self.commands = commands_in(message);
                self.enter(Phase::Ready, now);
                self.readiness = Some(Readiness::Ready);
                self.query_permissions();
                self.send_hub_action(HubAction::Channels, "Action: CoreShowChannels\r\n\r\n");
            }
            HubAction::Permissions => return self.on_permissions(message),
            HubAction::Events if !is_success => self.has_dialplan_events = None,
            HubAction::Channels
            | HubAction::States(_)
            | HubAction::Hint
            | HubAction::Events
            | HubAction::Ping
            | HubAction::Mute => {}
        }
        Ok(())
    }

    fn query_permissions(&mut self) {
        let account = self.account.as_ref().expect("a connection has an account");
        let text = format!(
            "Action: Command\r\nCommand: manager show user {}\r\n\r\n",
            account.user
        );
        self.send_hub_action(HubAction::Permissions, &text);
    }

    /// Checks the permissions of the hub's user. Without the read class `system` it never receives FullyBooted.
    fn on_permissions(&mut self, message: &Message<'_>) -> Result<(), String> {
        let user = self.account.as_ref().map_or("", |account| &account.user);
        let text = String::from_utf8_lossy(message.bytes);
        let printed = text
            .lines()
            .find_map(|line| line.split_once("read perm:").map(|(_, list)| list));
        let (problem, blocks_boot_event) = match printed.map(Classes::missing_in) {
            Some(missing) if missing.is_empty() => (None, false),
            Some(missing) => (
                Some(format!(
                    "the user {user} of manager.conf receives no events of {}: give it read = all",
                    missing.join(", ")
                )),
                missing.contains(&"system"),
            ),
            // The command ran but did not find the user in manager.conf, so the permissions are unknown.
            None if message.name == b"Success" => (None, false),
            None => (
                Some(format!(
                    "the user {user} of manager.conf lacks classes, such as command: give it read = all and write = all"
                )),
                true,
            ),
        };
        match (problem, self.phase) {
            (Some(problem), Phase::Booting) if blocks_boot_event => return Err(problem),
            (Some(problem), Phase::Ready) => self.readiness = Some(Readiness::Degraded(problem)),
            (_, Phase::Booting) => {
                self.readiness = Some(Readiness::Unready("asterisk is still booting".to_owned()));
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn on_fully_booted(&mut self, message: &Message<'_>, now: Instant) {
        // Asterisk sends one for each connection. A later one was injected through a caller's text.
        self.fully_booted
            .get_or_insert_with(|| message.bytes.to_vec());
        if self.phase == Phase::Booting {
            self.enter(Phase::ListingCommands, now);
            self.send_hub_action(HubAction::Commands, "Action: ListCommands\r\n\r\n");
        }
    }

    pub(super) fn set_dialplan_events(&mut self, is_on: bool) {
        if self.phase != Phase::Ready || self.has_dialplan_events == Some(is_on) {
            return;
        }
        self.has_dialplan_events = Some(is_on);
        let mask = ALL_MASK & !if is_on { 0 } else { Classes::DIALPLAN.bits() };
        let action = format!("Action: Events\r\nEventMask: {mask}\r\n\r\n");
        self.send_hub_action(HubAction::Events, &action);
    }

    pub(super) fn send_hub_action(&mut self, own: HubAction, text: &str) {
        let frame = Frame::parse(text.as_bytes()).expect("the hub's own actions are well-formed");
        self.send(&frame, Requester::Hub(own), Stage::Response);
    }

    /// Removes an action older than `number` that is still unanswered. Asterisk works in order, so it will never answer that action.
    pub(super) fn take_skipped(&mut self, number: u64) -> Option<InFlight> {
        while let Some(first) = self.order.front().copied().filter(|first| *first < number) {
            self.order.pop_front();
            if self.is_awaited(first) {
                return self.in_flight.remove(&first);
            }
        }
        None
    }

    /// Whether Asterisk must answer this action before any later one.
    fn is_awaited(&self, number: u64) -> bool {
        let in_flight = self.in_flight.get(&number);
        in_flight.is_some_and(|in_flight| in_flight.stage != Stage::OriginateResponse)
    }

    /// Whether the oldest action has waited so long that Asterisk may have skipped its answer.
    fn seems_skipped(&mut self, now: Instant) -> bool {
        while let Some(first) = self.order.front().copied() {
            if self.is_awaited(first) {
                let (oldest, since) = self.oldest.unwrap_or((first, now));
                let since = if oldest == first { since } else { now };
                self.oldest = Some((first, since));
                return now.saturating_duration_since(since) > SKIP_PROBE_DELAY;
            }
            self.order.pop_front();
        }
        self.oldest = None;
        false
    }

    /// Merges a client's ping with an unwritten ping at the end of the output, so no client's actions are reordered. Returns `false` if the
    /// action must be sent separately.
    pub(super) fn merge_ping(&mut self, frame: &Frame<'_>, requester: SessionId) -> bool {
        let Some(open) = self.open_ping.as_ref().filter(|_| is_bare_ping(frame)) else {
            return false;
        };
        let in_flight = self.in_flight.get_mut(&open.number);
        let in_flight = in_flight.expect("a ping that is not written is not answered");
        in_flight.merged.push(MergedPing {
            requester,
            action_id: frame.action_id.to_vec(),
        });
        true
    }

    /// Takes the clients that share the answer to this action.
    pub(super) fn take_merged(&mut self, number: u64) -> Vec<MergedPing> {
        let in_flight = self.in_flight.get_mut(&number);
        in_flight.map_or_else(Vec::new, |in_flight| std::mem::take(&mut in_flight.merged))
    }

    /// Writes an action under an identifier of the hub's own, and returns its number.
    pub(super) fn send(&mut self, frame: &Frame<'_>, requester: Requester, stage: Stage) -> u64 {
        let number = self.next_number;
        self.write(frame, requester, stage);
        if let Some(note) = super::mute::note(frame)
            && let Ok(note) = Frame::parse(&note)
        {
            self.write(&note, Requester::Hub(HubAction::Mute), Stage::Response);
        }
        number
    }

    fn write(&mut self, frame: &Frame<'_>, requester: Requester, stage: Stage) {
        let number = self.next_number;
        self.next_number += 1;
        let is_open = matches!(requester, Requester::Client(_)) && is_bare_ping(frame);
        self.open_ping = is_open.then_some(OpenPing {
            number,
            begins_at: self.output.len(),
        });
        let out = &mut self.output;
        for line in frame.lines() {
            let is_left_out = value_of(line, b"ActionID").is_some()
                || (stage == Stage::OriginateAck && value_of(line, b"Async").is_some());
            if !is_left_out {
                out.extend_from_slice(line);
                out.extend_from_slice(b"\r\n");
            }
        }
        if stage == Stage::OriginateAck {
            out.extend_from_slice(b"Async: true\r\n");
        }
        out.extend_from_slice(b"ActionID: ");
        out.extend_from_slice(self.id_prefix.as_bytes());
        out.push(b'.');
        write_number(out, number);
        out.push(b'.');
        out.extend_from_slice(frame.action_id);
        out.extend_from_slice(b"\r\n\r\n");
        let in_flight = InFlight {
            requester,
            stage,
            action_id: frame.action_id.to_vec(),
            merged: Vec::new(),
        };
        self.in_flight.insert(number, in_flight);
        self.order.push_back(number);
    }

    /// Splits an echoed `ActionID` into the action's number and the client's ID, if the hub generated it.
    pub(super) fn parse_action_id<'a>(&self, echoed: &'a [u8]) -> Option<(u64, &'a [u8])> {
        let rest = echoed.strip_prefix(self.id_prefix.as_bytes())?;
        let rest = rest.strip_prefix(b".")?;
        let dot = memchr::memchr(b'.', rest)?;
        let digits = std::str::from_utf8(&rest[..dot]).ok()?;
        Some((digits.parse().ok()?, &rest[dot + 1..]))
    }

    /// The same for an `ActionID` of any connection of any hub. The number is that of this hub's action, if it is one.
    pub(super) fn parse_any_action_id<'a>(
        &self,
        echoed: &'a [u8],
    ) -> Option<(Option<u64>, &'a [u8])> {
        let mut parts = echoed.splitn(3, |byte| *byte == b'.');
        let mut text = || std::str::from_utf8(parts.next()?).ok();
        let ((hub, connection), number) = (text()?.split_once('-')?, text()?.parse().ok()?);
        let is_number = |text: &str| text.parse::<u64>().is_ok();
        let is_own = self.id_prefix.split('-').next() == Some(hub);
        let is_of_hub = is_own || (is_number(hub) && hub.len() >= MIN_HUB_ID_DIGITS);
        (is_of_hub && is_number(connection)).then_some((is_own.then_some(number), parts.next()?))
    }

    pub(super) fn in_flight(&self, number: u64) -> Option<(Requester, Stage)> {
        let in_flight = self.in_flight.get(&number)?;
        Some((in_flight.requester, in_flight.stage))
    }

    /// The action whose list has begun and not ended.
    pub(super) fn open_list(&self) -> Option<(u64, Requester)> {
        let number = *self.order.front()?;
        let (requester, stage) = self.in_flight(number)?;
        (stage == Stage::List).then_some((number, requester))
    }

    pub(super) fn set_stage(&mut self, number: u64, stage: Stage) {
        if let Some(in_flight) = self.in_flight.get_mut(&number) {
            self.calls += usize::from(stage == Stage::OriginateResponse);
            in_flight.stage = stage;
        }
    }

    pub(super) fn finish(&mut self, number: u64) {
        if let Some(in_flight) = self.in_flight.remove(&number) {
            self.calls -= usize::from(in_flight.stage == Stage::OriginateResponse);
        }
    }

    pub(super) fn unwritten(&self) -> &[u8] {
        &self.output
    }

    pub(super) fn written(&mut self, count: usize) {
        self.output.drain(..count);
        self.open_ping = self.open_ping.take().and_then(|open| {
            let begins_at = open.begins_at.checked_sub(count)?;
            Some(OpenPing { begins_at, ..open })
        });
    }

    /// Whether the connection is down, or ready with no action in flight.
    pub(super) fn is_idle(&self) -> bool {
        match self.phase {
            Phase::Down => true,
            Phase::Ready => self.in_flight.is_empty(),
            _ => false,
        }
    }

    /// Checks timeouts and pings a silent Asterisk. The error says why the connection must be closed.
    pub(super) fn tick(&mut self, now: Instant) -> Result<(), String> {
        let silence = now.saturating_duration_since(self.last_received_at);
        let since_ping = now.saturating_duration_since(self.pinged_at);
        match self.phase {
            _ if self.is_paused => {}
            Phase::Down => {}
            Phase::AwaitingBanner | Phase::Challenging | Phase::LoggingIn
                if silence > LOGIN_TIMEOUT =>
            {
                return Err(format!("no login within {LOGIN_TIMEOUT:?}"));
            }
            _ if silence > SILENCE_TIMEOUT && !self.in_flight.is_empty() => {
                return Err(format!("nothing received for {SILENCE_TIMEOUT:?}"));
            }
            Phase::Booting => {
                let is_due = |at: Instant| now.saturating_duration_since(at) > BOOT_TIMEOUT;
                if self.accepted_at.is_some_and(is_due) {
                    self.accepted_at = None;
                    self.query_permissions();
                }
            }
            Phase::Ready => {
                let is_due = silence > PING_AFTER && since_ping > PING_AFTER;
                if (self.seems_skipped(now) && since_ping > SKIP_PROBE_DELAY) || is_due {
                    self.pinged_at = now;
                    self.send_hub_action(HubAction::Ping, "Action: Ping\r\n\r\n");
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether this is a Ping with no further header but `ActionID`. Such pings are interchangeable.
fn is_bare_ping(frame: &Frame<'_>) -> bool {
    let headers = 1 + usize::from(!frame.action_id.is_empty());
    frame.action.eq_ignore_ascii_case(b"Ping") && frame.lines().count() == headers
}

/// Parses the response to `ListCommands`, whose lines are `Name: description  (Priv: call,all)`.
fn commands_in(message: &Message<'_>) -> HashMap<Vec<u8>, Classes> {
    let of_line = |line: &[u8]| {
        let colon = memchr::memchr(b':', line)?;
        let open = memchr::memmem::rfind(line, b"(Priv: ")?;
        let classes = line[open + 7..].strip_suffix(b")")?;
        let name = line[..colon].to_ascii_lowercase();
        Some((name, Classes::of_privilege(classes)))
    };
    pbx_syntax::ami::lines(message.bytes)
        .filter_map(of_line)
        .collect()
}

fn write_number(out: &mut Vec<u8>, number: u64) {
    let mut digits = [0; 20];
    let (mut at, mut rest) = (digits.len(), number);
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[at..]);
}
