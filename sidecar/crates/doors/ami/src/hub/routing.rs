//! Routes Asterisk's messages: a response goes to the action's sender, an event to every client whose classes and filters allow it.

use std::time::Instant;

use pbx_syntax::ami::message::{Kind, ListMark};
use pbx_syntax::ami::{Message, MessageReader, lines, value_of};

use super::recovery_events::RecoveryEvent;
use super::rest::Rest;
use super::session::{Phase, Session, SessionId, Urgency};
use super::upstream::{HubAction, InFlight, Phase as UpstreamPhase, Requester, Stage};
use super::{ANSWER_LIMIT_BYTES, Completion, Hub, count};
use crate::class::Classes;

impl Hub {
    /// Handles bytes received from Asterisk.
    pub fn upstream_bytes(&mut self, bytes: &[u8], now: Instant) {
        if self.upstream.phase() == UpstreamPhase::Down {
            return;
        }
        self.upstream.on_received(now);
        let mut reader = std::mem::take(&mut self.upstream.reader);
        reader.push(bytes);
        if let Err(why) = self.read_messages(&mut reader, now) {
            self.fatal_error = Some(why);
        }
        self.upstream.reader = reader;
        self.resume(now);
        self.run_round_robin(now);
    }

    fn read_messages(&mut self, reader: &mut MessageReader, now: Instant) -> Result<(), String> {
        if self.upstream.phase() == UpstreamPhase::AwaitingBanner {
            let Some(banner) = reader.banner() else {
                return if reader.buffered() > 1000 {
                    Err("the banner is not AMI's: no line end".to_owned())
                } else {
                    Ok(())
                };
            };
            self.upstream.on_banner(&banner, now)?;
        }
        while reader.fetch().map_err(|error| error.to_string())? {
            let message = reader.front().expect("just fetched");
            if !self.take_part_of_entry(&message) {
                self.on_message(&message, now)?;
            }
            reader.pop();
        }
        Ok(())
    }

    /// An empty line in a caller's text splits an entry of a list into parts that look like messages. They go to whoever has asked, as Asterisk
    /// would send them, and end no list. Some lists have the `ActionID` at the end of an entry. Returns `false` for any other message.
    fn take_part_of_entry(&mut self, message: &Message<'_>) -> bool {
        let was_split = std::mem::take(&mut self.upstream.is_entry_split);
        let Some((list, requester)) = self.upstream.open_list() else {
            return false;
        };
        let own = self.own_action_id(message);
        // A caller's text may have put another `ActionID` before the true one.
        if (was_split || own.is_none())
            && let Some(last) = message.with_final_action_id()
            && let Some((_, id)) = self.own_action_id(&last).filter(|(it, _)| *it == list)
        {
            self.deliver(&last, requester, id);
            return true;
        }
        if own.is_some() {
            return false;
        }
        self.upstream.is_entry_split = true;
        // A module may leave its list open, so what looks like an event for everybody stays one.
        let second_line = lines(message.bytes).nth(1).unwrap_or_default();
        if message.kind == Kind::Event
            && value_of(second_line, b"Privilege").is_some_and(|it| it.ends_with(b",all"))
        {
            return false;
        }
        self.deliver(
            &Message {
                action_id: None,
                ..*message
            },
            requester,
            b"",
        );
        true
    }

    fn own_action_id<'a>(&self, message: &Message<'a>) -> Option<(u64, &'a [u8])> {
        self.upstream.parse_action_id(message.action_id?.0)
    }

    fn on_message(&mut self, message: &Message<'_>, now: Instant) -> Result<(), String> {
        let own = self.own_action_id(message);
        let in_flight =
            own.and_then(|(number, id)| Some((number, id, self.upstream.in_flight(number)?)));
        match (message.kind, in_flight) {
            (Kind::Response, Some((number, id, (requester, stage)))) => {
                while let Some(skipped) = self.upstream.take_skipped(number) {
                    self.complete_skipped(skipped);
                }
                self.on_response(message, number, id, requester, stage, now)?;
            }
            (
                Kind::Event,
                Some((number, _, (Requester::Hub(HubAction::States(kind)), Stage::List))),
            ) => {
                let news = self.states.on_entry(kind, message);
                self.broadcast_generated(news.as_slice());
                if message.list == Some(ListMark::End) {
                    self.upstream.finish(number);
                    self.on_states_listed(kind);
                }
            }
            (Kind::Event, Some((number, _, (Requester::Hub(_), Stage::List)))) => {
                self.track_channel(message);
                if message.list == Some(ListMark::End) {
                    self.upstream.finish(number);
                    self.hang_up_gone_channels();
                }
            }
            (Kind::Event, Some((number, id, (requester, Stage::List)))) => {
                self.deliver(message, requester, id);
                if message.list == Some(ListMark::End) {
                    self.finish(number, requester, true);
                }
            }
            (Kind::Event, Some((number, id, (requester, Stage::OriginateResponse))))
                if message.name == b"OriginateResponse" =>
            {
                self.on_originate_response(message, number, id, requester);
            }
            (Kind::Event, _) => self.on_event(message, now),
            _ => count(&self.counters.stray),
        }
        Ok(())
    }

    /// An event for everybody.
    fn on_event(&mut self, event: &Message<'_>, now: Instant) {
        if event.name == b"FullyBooted" {
            self.upstream.on_fully_booted(event, now);
        }
        count(&self.counters.events);
        self.drop_unwanted_dialplan_events(event);
        self.track_channel(event);
        self.states.on_event(event);
        self.expected.on_event(event);
        if self.channels.take_duplicate(event) {
            return;
        }
        let action = (event.action_id).and_then(|(id, ..)| self.upstream.parse_any_action_id(id));
        if let Some((Some(number), _)) = action.filter(|_| event.name == b"OriginateResponse") {
            self.open_calls.on_outcome(number);
        }
        match RecoveryEvent::of(event).filter(|_| action.is_none()) {
            Some(event) => self.broadcast_generated_to(&[event.bytes], |session| {
                !event.is_of_queue || session.user().is_some_and(|it| it.end_queue_calls)
            }),
            None => self.broadcast(event, action.map(|(_, id)| id), |_| true),
        }
    }

    fn track_channel(&mut self, event: &Message<'_>) {
        let gone = self.channels.take_superseded(event);
        self.broadcast_generated(&gone);
        if let Some(missed) = self.channels.on_event(event) {
            self.broadcast_generated(&[missed]);
        }
        self.channels.on_place(event);
    }

    fn on_response(
        &mut self,
        message: &Message<'_>,
        number: u64,
        id: &[u8],
        requester: Requester,
        stage: Stage,
        now: Instant,
    ) -> Result<(), String> {
        let is_success = message.name != b"Error";
        if let Requester::Hub(own) = requester {
            return self.on_own_response(message, number, own, now);
        }
        match stage {
            Stage::OriginateAck if is_success => {
                self.upstream.set_stage(number, Stage::OriginateResponse);
            }
            Stage::BareText => {
                self.deliver_text(message, requester);
                self.finish(number, requester, is_success);
            }
            _ => {
                self.open_calls.on_response(number, is_success);
                self.states.on_response(message);
                self.deliver(message, requester, id);
                for one in self.upstream.take_merged(number) {
                    self.deliver(message, Requester::Client(one.requester), &one.action_id);
                    self.on_answered(one.requester);
                }
                if message.list == Some(ListMark::Start) {
                    self.upstream.set_stage(number, Stage::List);
                } else {
                    self.finish(number, requester, is_success);
                }
            }
        }
        Ok(())
    }

    fn on_own_response(
        &mut self,
        message: &Message<'_>,
        number: u64,
        own: HubAction,
        now: Instant,
    ) -> Result<(), String> {
        if message.list == Some(ListMark::Start) {
            self.upstream.set_stage(number, Stage::List);
            return Ok(());
        }
        self.upstream.finish(number);
        let was_ready = self.upstream.is_ready();
        self.upstream.on_hub_response(own, message, now)?;
        if own == HubAction::Hint {
            let news = self.states.on_hint(message);
            self.broadcast_generated(news.as_slice());
        }
        if own == HubAction::Channels {
            // Asterisk returned no list: channels not seen on this connection count as gone.
            self.hang_up_gone_channels();
        }
        if self.upstream.is_ready() && !was_ready {
            count(&self.counters.connections);
            let has_clients = self.sessions.iter_mut().any(|it| it.user().is_some());
            self.states.on_ready(now, has_clients);
            self.rest = Rest::Awake;
            self.announce("Connected");
        }
        Ok(())
    }

    /// Sends Hangup events for the channels not seen since the hub reconnected. If none is left, no earlier Originate can still be ringing.
    fn hang_up_gone_channels(&mut self) {
        let mut gone = self.channels.take_gone();
        if !self.channels.has_survivors() {
            gone.extend(self.open_calls.take_failures());
        }
        self.broadcast_generated(&gone);
    }

    /// Completes an action that Asterisk left unanswered before it answered a later one.
    fn complete_skipped(&mut self, skipped: InFlight) {
        for in_flight in skipped.split() {
            match in_flight.requester {
                Requester::Client(id) => self.on_answered(id),
                Requester::Queue(number) => {
                    self.end_submission(number, Completion::Answered { is_success: true });
                }
                Requester::Hub(_) => {}
            }
        }
    }

    /// Delivers the outcome of an Originate that the hub made asynchronous. A client gets the response that Asterisk would have sent without `Async`.
    fn on_originate_response(
        &mut self,
        message: &Message<'_>,
        number: u64,
        id: &[u8],
        requester: Requester,
    ) {
        let is_success = message.get("Response") == Some(b"Success");
        self.upstream.finish(number);
        match requester {
            Requester::Client(client) => {
                if let Some(session) = self.sessions.get_mut(client) {
                    let (kind, text) = if is_success {
                        ("Success", "Originate successfully queued")
                    } else {
                        ("Error", "Originate failed")
                    };
                    session.respond(kind, id, &[("Message", text)]);
                    self.mark_dirty(client);
                }
                self.on_answered(client);
            }
            Requester::Queue(submission) => {
                self.deliver(message, requester, id);
                self.end_submission(submission, Completion::Answered { is_success });
                self.broadcast(message, Some(id), |_| true);
            }
            Requester::Hub(_) => {}
        }
    }

    fn finish(&mut self, number: u64, requester: Requester, is_success: bool) {
        self.upstream.finish(number);
        match requester {
            Requester::Client(id) => self.on_answered(id),
            Requester::Queue(submission) => {
                self.end_submission(submission, Completion::Answered { is_success });
            }
            Requester::Hub(_) => {}
        }
    }

    fn deliver(&mut self, message: &Message<'_>, requester: Requester, id: &[u8]) {
        match requester {
            Requester::Client(client) => {
                self.append(client, |out| message.write_with_id(id, out));
            }
            Requester::Queue(submission) => {
                let Some(answer) = self.answers.get_mut(&submission) else {
                    return;
                };
                if answer.len() + message.bytes.len() <= ANSWER_LIMIT_BYTES {
                    message.write_with_id(id, answer);
                }
            }
            Requester::Hub(_) => {}
        }
    }

    /// The output of a command, as the bare text that the client asked for.
    fn deliver_text(&mut self, message: &Message<'_>, requester: Requester) {
        let Requester::Client(client) = requester else {
            return;
        };
        let output = lines(message.bytes).filter_map(|line| line.strip_prefix(b"Output:"));
        let output: Vec<&[u8]> = output
            .map(|line| line.strip_prefix(b" ").unwrap_or(line))
            .collect();
        self.append(client, |out| {
            for line in output {
                out.extend_from_slice(line);
                out.extend_from_slice(b"\r\n");
            }
            out.extend_from_slice(b"\r\n");
        });
    }

    /// Appends to a client's pending answers. The client requested them, so they do not count towards its output limit.
    pub(super) fn append(&mut self, id: SessionId, write: impl FnOnce(&mut Vec<u8>)) {
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        if matches!(session.phase, Phase::Dropped | Phase::Ending) {
            return;
        }
        session.output.answer(write);
        self.mark_dirty(id);
    }

    /// Sends an event to every client whose classes and filters allow it. `id` is the client's `ActionID`, if a hub sent the related action.
    fn broadcast(
        &mut self,
        message: &Message<'_>,
        id: Option<&[u8]>,
        wants: impl Fn(&Session) -> bool,
    ) {
        let classes = Classes::of_privilege(message.privilege.unwrap_or_default());
        for session in self.sessions.iter_mut() {
            if !session.receives(classes, message) || !wants(session) {
                continue;
            }
            let session_id = session.id;
            if session.output.is_overflowing() {
                count(&self.counters.dropped_slow);
                session.output.clear();
                session.phase = Phase::Dropped;
            } else if let Some(id) = id {
                session.output.event(|out| message.write_with_id(id, out));
            } else {
                session
                    .output
                    .event(|out| out.extend_from_slice(message.bytes));
            }
            if session.urgency == Urgency::None {
                session.urgency = Urgency::Lazy;
                self.lazily_dirty.push(session_id);
            }
        }
    }

    /// Broadcasts the hub's own event about its connection to Asterisk.
    pub(super) fn announce(&mut self, status: &str) {
        let text =
            format!("Event: PbxHaAsterisk\r\nPrivilege: system,all\r\nStatus: {status}\r\n\r\n");
        self.broadcast_generated(&[text.into_bytes()]);
    }

    /// Broadcasts events generated by the hub.
    pub(super) fn broadcast_generated(&mut self, events: &[Vec<u8>]) {
        self.broadcast_generated_to(events, |_| true);
    }

    fn broadcast_generated_to(&mut self, events: &[Vec<u8>], wants: impl Fn(&Session) -> bool) {
        let mut reader = MessageReader::default();
        for event in events {
            reader.push(event);
            if let Ok(true) = reader.fetch() {
                self.broadcast(&reader.front().expect("just fetched"), None, &wants);
                reader.pop();
            }
        }
    }
}

/// The first value of a header in an answer of several messages.
pub fn first_header<'a>(answer: &'a [u8], name: &str) -> Option<&'a [u8]> {
    lines(answer).find_map(|line| value_of(line, name.as_bytes()))
}
