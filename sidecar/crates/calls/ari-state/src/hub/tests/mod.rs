//! The hub against scripted events and responses: orders and moments that a real Asterisk does not produce on demand.

use serde_json::{Value, json};

use super::*;
use crate::RECOVERED_ARGUMENT;
use crate::record::{Verdict, has_partner, verdicts};

mod absence;
mod bots;

/// A hub whose effects are collected.
struct Fixture {
    hub: Hub,
    now: Now,
    records: BTreeMap<Arc<str>, Arc<Record>>,
    delivered: Vec<Value>,
    /// The hub's own requests that have no response yet.
    sent: VecDeque<(u64, Request)>,
    /// The number of the client of each delivered event.
    recipients: Vec<u64>,
    unrestored: Vec<&'static str>,
    joined: Vec<RecordingParts>,
}

fn channel(id: &str, name: &str) -> Value {
    json!({"id": id, "name": name, "state": "Up", "dialplan": {"context": "in", "exten": "5", "priority": 2}})
}

/// Each has an address of its own.
fn client(number: u8) -> Client {
    Client {
        number: number.into(),
        address: [192, 0, 2, number].into(),
        has_all_events: false,
    }
}

impl Fixture {
    fn new() -> Self {
        let settings = Settings {
            applications: vec!["desk".into()],
            reconnect_timeout: Duration::from_secs(30),
            is_excluded: Box::new(|name| name == "PIN"),
            context: "own",
            fallback_priority: 85,
            refusal_priority: 77,
        };
        let (now, records, delivered, sent) = Default::default();
        Self {
            hub: Hub::new(settings),
            now,
            records,
            delivered,
            sent,
            recipients: Vec::new(),
            unrestored: Vec::new(),
            joined: Vec::new(),
        }
    }

    /// With a program, and the caller `a` in its application.
    fn with_caller() -> Self {
        let mut fixture = Self::new();
        fixture.attach();
        fixture.event(&json!({"type": "StasisStart", "channel": channel("a", "PJSIP/1-01")}));
        fixture
    }

    /// As they come out of the journal.
    fn replicated_records(&self) -> Records {
        let records = serde_json::to_string(
            &self
                .records
                .iter()
                .map(|(uri, it)| (&**uri, &**it))
                .collect::<Vec<_>>(),
        )
        .unwrap();
        let records: Vec<(String, Record)> = serde_json::from_str(&records).unwrap();
        records
            .into_iter()
            .map(|(uri, it)| (uri.into(), Arc::new(it)))
            .collect()
    }

    /// The hub of the next Asterisk, which dials these phones.
    fn successor(&self, dialled: &[&str]) -> Self {
        let mut next = Self {
            records: self.records.clone(),
            now: self.now,
            ..Self::new()
        };
        next.hub.take_over(
            next.now,
            self.replicated_records(),
            &dialled.iter().map(|it| (*it).into()).collect(),
        );
        next.advance(0);
        next
    }

    fn advance(&mut self, seconds: u64) {
        self.now.monotonic += Duration::from_secs(seconds);
        self.now.unix += Duration::from_secs(seconds);
        let mut effects = self.hub.advance(self.now);
        while !effects.is_empty() {
            for effect in effects {
                match effect {
                    Effect::Save(uri, Some(record)) => drop(self.records.insert(uri, record)),
                    Effect::Save(uri, None) => drop(self.records.remove(&uri)),
                    Effect::Connect(name) => self.hub.on_opened(&name),
                    Effect::Disconnect(name) => self.hub.on_closed(&name),
                    Effect::Unrestored(reason) => self.unrestored.push(reason),
                    Effect::JoinRecording(parts) => self.joined.push(parts),
                    Effect::Deliver(client, text) => {
                        self.recipients.push(client);
                        self.delivered.push(serde_json::from_str(&text).unwrap());
                    }
                    Effect::Send(number, request) => self.sent.push_back((number, request)),
                    _ => {}
                }
            }
            effects = self.hub.advance(self.now);
        }
    }

    fn attach(&mut self) {
        self.hub.attach(self.now, "desk", client(1));
        self.advance(0);
    }

    fn event(&mut self, event: &Value) {
        self.hub.on_event(self.now, "desk", event.to_string());
        self.advance(0);
    }

    fn caller_returns(&mut self) {
        self.event(&json!({"type": "StasisStart", "args": [RECOVERED_ARGUMENT], "channel": channel("a-pbxha", "PJSIP/1-00")}));
    }

    fn begin(&mut self, request: &str) -> Ticket {
        let (method, target) = request.split_once(' ').unwrap();
        self.hub
            .begin(self.now, Request::parse(method, target, "", b""), None)
    }

    fn finish(&mut self, ticket: Ticket, status: u16, response: &Value) -> u16 {
        let (status, _) =
            self.hub
                .finish(self.now, ticket, (status, response.to_string().as_bytes()));
        self.advance(0);
        status
    }

    fn request(&mut self, request: &str, response: &Value) {
        let ticket = self.begin(request);
        self.finish(ticket, 200, response);
    }

    fn enter_bridge(&mut self, members: &[&str]) {
        let bridge = json!({"id": "b", "bridge_type": "mixing", "bridge_class": "stasis", "channels": members});
        for id in members {
            self.event(&json!({"type": "ChannelEnteredBridge", "bridge": bridge, "channel": channel(id, "")}));
        }
    }

    /// Answers the hub's requests, with 500 where they have `refused`; returns them.
    fn answer(&mut self, refused: &str) -> Vec<String> {
        let mut all = Vec::new();
        while let Some((number, request)) = self.sent.pop_front() {
            let text = format!("{} {}", request.method, request.target());
            self.hub.on_response(
                self.now,
                number,
                (if text.contains(refused) { 500 } else { 200 }, b"{}"),
            );
            self.advance(0);
            all.push(text);
        }
        all
    }

    fn kinds(&self) -> Vec<&str> {
        self.delivered
            .iter()
            .map(|it| it["type"].as_str().unwrap())
            .collect()
    }
}

#[test]
fn a_party_whose_mute_fails_enters_no_bridge() {
    let mut old = Fixture::with_caller();
    old.enter_bridge(&["a"]);
    old.request(
        "POST channels/a/mute?direction=in&api_key=desk:secret",
        &Value::Null,
    );
    for (refused, has_entered) in [("nothing", true), ("POST channels/a-pbxha/mute", false)] {
        let mut new = old.successor(&["a"]);
        new.caller_returns();
        let sent = new.answer(refused);
        assert_eq!(sent[2], "POST channels/a-pbxha/mute?direction=in");
        assert_eq!(
            sent.iter().any(|it| it.contains("addChannel")),
            has_entered,
            "{sent:?}"
        );
    }
}

#[test]
fn the_application_follows_a_recovered_bridge_before_its_members_enter() {
    let mut old = Fixture::with_caller();
    old.enter_bridge(&["a"]);
    let mut new = old.successor(&["a"]);
    assert_eq!(
        new.answer("nothing")[1..],
        ["POST applications/desk/subscription?eventSource=bridge%3Ab"]
    );
}

#[test]
fn a_request_without_an_answer_and_a_refused_one_are_not_repeated() {
    let mut old = Fixture::with_caller();
    for status in [0, 403] {
        let ticket = old.begin("POST channels?endpoint=PJSIP/2&app=desk&channelId=x");
        old.finish(ticket, status, &channel("x", "PJSIP/2-02"));
    }
    let mut new = old.successor(&[]);
    new.attach();
    new.advance(2);
    assert_eq!(new.answer("nothing"), [""; 0]);
}

#[test]
fn a_playback_goes_on_in_its_list_unless_its_end_has_overtaken_the_response() {
    let mut old = Fixture::with_caller();
    let event = |kind, id| json!({"type": kind, "playback": {"id": id}});
    let ticket = old.begin("POST channels/a/play?media=sound:beep");
    old.event(&event("PlaybackStarted", "short"));
    old.event(&event("PlaybackFinished", "short"));
    old.finish(ticket, 201, &json!({"id": "short"}));
    old.request(
        "POST channels/a/play/long?media=sound:one,sound:two",
        &json!({"id": "long"}),
    );
    for kind in ["PlaybackStarted", "PlaybackContinuing", "PlaybackStarted"] {
        old.event(&event(kind, "long"));
    }
    old.advance(8);
    let mut new = old.successor(&["a"]);
    new.attach();
    new.caller_returns();
    new.hub
        .on_response(new.now, new.sent.pop_front().unwrap().0, (200, b""));
    new.advance(0);
    let play = &new.sent[0].1;
    assert_eq!(
        [
            play.get("playbackId"),
            play.get("media"),
            play.get("offsetms")
        ]
        .map(Option::unwrap),
        ["long", "sound:two", "7000"]
    );
    assert_eq!(new.answer("nothing").len(), 1);
    new.event(&event("PlaybackStarted", "long"));
    new.event(&event("PlaybackFinished", "long"));
    assert_eq!(new.kinds(), ["PlaybackFinished"]);
}

#[test]
fn the_end_of_a_lost_call_outlasts_a_second_failover_and_comes_once() {
    let mut second = Fixture::with_caller().successor(&["a"]);
    second.hub.on_dialled(second.now, "a", false);
    second.advance(0);
    let mut third = second.successor(&[]);
    third.attach();
    assert_eq!(third.kinds(), ["StasisEnd"]);
    let mut fourth = third.successor(&[]);
    fourth.attach();
    assert_eq!(fourth.kinds(), [""; 0]);
}

#[test]
fn a_request_waits_for_its_channel_and_a_relative_continue_gets_the_old_step() {
    let mut new = Fixture::with_caller().successor(&["a"]);
    let request = Request::parse("POST", "channels/a/continue?label=next", "", b"");
    assert!(
        new.hub.must_wait(&request)
            && !new
                .hub
                .must_wait(&Request::new("GET", &["channels", "other"]))
    );
    new.caller_returns();
    new.answer("nothing");
    assert!(!new.hub.must_wait(&request));
    let sent = new.hub.begin(new.now, request, None).rewritten.unwrap();
    assert_eq!(
        sent.target(),
        "channels/a-pbxha/continue?label=next&context=in&extension=5"
    );
}

#[test]
fn a_bridge_is_not_shown_before_its_last_member_is_back() {
    let mut old = Fixture::with_caller();
    old.event(&json!({"type": "StasisStart", "channel": channel("c", "PJSIP/2-02")}));
    old.enter_bridge(&["a", "c"]);
    let mut new = old.successor(&["a", "c"]);
    new.caller_returns();
    new.answer("nothing");
    new.advance(10);
    assert!(new.hub.must_wait(&Request::new("GET", &["bridges", "b"])));
}

/// The bridge `b` is back with `a`, while its other members are still being dialled.
fn bridge_with_first_member_back(others: &[&str]) -> Fixture {
    let mut old = Fixture::with_caller();
    for id in others {
        old.event(
            &json!({"type": "StasisStart", "channel": channel(id, &format!("PJSIP/{id}-02"))}),
        );
    }
    let members = [&["a"], others].concat();
    old.enter_bridge(&members);
    let mut new = old.successor(&members);
    new.attach();
    new.caller_returns();
    new.answer("nothing");
    new
}

fn waits(fixture: &Fixture, target: &str) -> bool {
    fixture
        .hub
        .must_wait(&Request::parse("POST", target, "", b""))
}

#[test]
fn a_bridges_new_playback_or_recording_waits_until_a_second_member_is_back_or_lost() {
    let activities = ["bridges/b/play?media=tone:440", "bridges/b/record?name=r"];
    let mut new = bridge_with_first_member_back(&["c"]);
    assert_eq!(activities.map(|it| waits(&new, it)), [true; 2]);
    assert!(!waits(&new, "channels/a/play?media=tone:440"));
    assert!(!waits(&new, "bridges/b/removeChannel?channel=a"));
    new.hub.on_dialled(new.now, "c", false);
    new.answer("nothing");
    assert_eq!(activities.map(|it| waits(&new, it)), [false; 2]);

    let mut new = bridge_with_first_member_back(&["c", "d"]);
    assert_eq!(activities.map(|it| waits(&new, it)), [true; 2]);
    new.event(&json!({"type": "StasisStart", "args": [RECOVERED_ARGUMENT], "channel": channel("c-pbxha", "PJSIP/c-00")}));
    new.answer("nothing");
    assert_eq!(activities.map(|it| waits(&new, it)), [false; 2]);
}

#[test]
fn a_playback_or_recording_has_begun_before_it_is_stopped_and_before_the_next_one() {
    let mut fixture = Fixture::with_caller();
    for (first, own, other) in [
        (
            "bridges/b/play/p",
            "playbacks/p/control",
            "playbacks/q/control",
        ),
        (
            "channels/a/play?playbackId=p",
            "playbacks/p/control",
            "playbacks/q/control",
        ),
        (
            "bridges/b/record?name=r",
            "recordings/live/r/stop",
            "recordings/live/s/stop",
        ),
        ("bridges/b/play", "bridges/b/play", "bridges/other/play"),
        ("channels/a/play", "channels/a/record", "channels/a/mute"),
    ] {
        let ticket = fixture.begin(&format!("POST {first}"));
        assert!(waits(&fixture, own) && !waits(&fixture, other), "{first}");
        fixture.finish(ticket, 0, &Value::Null);
        assert!(!waits(&fixture, own), "{first}");
    }
}

#[test]
fn a_phone_that_rang_is_called_again_unless_its_program_hangs_it_up() {
    let mut old = Fixture::with_caller();
    let mut ringing = channel("x", "PJSIP/2-02");
    ringing["state"] = "Down".into();
    let body = br#"{"variables": {"PIN": "1234", "COLOUR": "red"}}"#;
    let originate = Request::parse(
        "POST",
        "channels/x?endpoint=PJSIP/2&app=desk&api_key=desk:secret",
        "application/json",
        body,
    );
    let ticket = old.hub.begin(old.now, originate, None);
    old.finish(ticket, 200, &ringing);
    let saved = format!("{:?}", old.records);
    assert!(
        saved.contains("COLOUR") && !saved.contains("1234") && !saved.contains("secret"),
        "{saved}"
    );
    for (hangs_up, calls) in [(false, 1), (true, 0)] {
        let mut new = old.successor(&[]);
        new.attach();
        if hangs_up {
            let ticket = new.begin("DELETE channels/x");
            assert_eq!(new.finish(ticket, 404, &Value::Null), 204);
        }
        new.advance(1);
        assert_eq!(new.answer("nothing").len(), calls);
        assert_eq!(new.kinds().contains(&"ChannelDestroyed"), hangs_up);
    }
}

#[test]
fn a_local_channel_keeps_its_whole_conversation_from_being_restored() {
    let mut old = Fixture::with_caller();
    for (id, name) in [("local", "Local/2@in-01;1"), ("alone", "PJSIP/3-03")] {
        old.event(&json!({"type": "StasisStart", "channel": channel(id, name)}));
    }
    old.enter_bridge(&["a", "local"]);
    let found = verdicts(old.records.iter().map(|(uri, it)| (&**uri, &**it)));
    assert_eq!(
        found,
        [
            (
                "a",
                Verdict::Unrestored("a channel of the type Local".into())
            ),
            ("alone", Verdict::Restored("desk"))
        ]
        .into()
    );
}

#[test]
fn a_filter_hides_events_from_the_program_and_not_from_the_hub() {
    let mut fixture = Fixture::with_caller();
    let body = br#"{"allowed": [{"type": "StasisStart"}]}"#;
    let ticket = fixture.hub.begin(
        fixture.now,
        Request::parse(
            "PUT",
            "applications/desk/eventFilter",
            "application/json",
            body,
        ),
        None,
    );
    assert!(ticket.rewritten.as_ref().unwrap().body.is_empty());
    fixture.finish(ticket, 200, &Value::Null);
    fixture.event(&json!({"type": "StasisEnd", "channel": channel("a", "PJSIP/1-01")}));
    assert_eq!(fixture.kinds(), ["StasisStart"]);
    assert!(!fixture.records.contains_key("channel:a"));
}

#[test]
fn after_its_stasis_end_a_recovered_caller_is_reported_only_if_it_was_an_originator() {
    let after_continue = |old: Fixture| {
        let mut new = old.successor(&["a"]);
        new.attach();
        new.caller_returns();
        new.answer("nothing");
        new.delivered.clear();
        let caller = channel("a-pbxha", "PJSIP/1-00");
        new.event(&json!({"type": "StasisEnd", "channel": caller}));
        new.event(&json!({"type": "PlaybackStarted", "playback": {"id": "p", "target_uri": "channel:a-pbxha"}}));
        new.event(&json!({"type": "Dial", "caller": caller, "peer": channel("c", "PJSIP/3-01")}));
        new.event(&json!({"type": "ChannelCreated", "channel": channel("r", "Local/5@pbxha-records-01;1")}));
        new.event(&json!({"type": "ChannelDestroyed", "channel": caller}));
        new.kinds().join(" ")
    };
    assert_eq!(after_continue(Fixture::with_caller()), "StasisEnd");
    let mut old = Fixture::with_caller();
    old.request(
        "POST channels/create?endpoint=PJSIP/2&app=desk&originator=a",
        &channel("x", "PJSIP/2-02"),
    );
    assert_eq!(
        after_continue(old),
        "StasisEnd PlaybackStarted Dial ChannelDestroyed"
    );
}

#[test]
fn only_one_of_two_phones_in_a_bridge_has_a_partner() {
    let mut old = Fixture::with_caller();
    let mut members = vec!["a"];
    for (id, expected) in [("b", true), ("c", false)] {
        old.event(&json!({"type": "StasisStart", "channel": channel(id, "PJSIP/2-02")}));
        members.push(id);
        old.enter_bridge(&members);
        assert_eq!(
            has_partner("a", |uri| Some(&**old.records.get(uri)?)),
            expected
        );
    }
}

#[test]
fn a_channel_that_a_transfer_has_replaced_is_not_reported_lost_later() {
    let mut old = Fixture::with_caller();
    old.request(
        "POST applications/desk/subscription?eventSource=channel:a",
        &Value::Null,
    );
    let replaced = channel("a", "PJSIP/1-01");
    old.event(&json!({"type": "StasisStart", "channel": channel("l", "Local/x;1"), "replace_channel": replaced}));
    old.event(&json!({"type": "StasisEnd", "channel": replaced}));
    assert!(!old.records.contains_key("channel:a"));
}
