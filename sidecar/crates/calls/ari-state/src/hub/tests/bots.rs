//! What bots, transcribers and recorders do, and what is counted when that does not come back.

use super::super::losses;
use super::*;

const BOT: &str = "AudioSocket/192.0.2.80:9092-u";

impl Fixture {
    /// The caller `a` talks with the channel `bot`, which this request has made.
    fn with_bot(request: &str) -> Self {
        let mut old = Self::with_caller();
        old.request(
            &format!("{request}&app=desk&channelId=bot"),
            &channel("bot", BOT),
        );
        old.event(&json!({"type": "StasisStart", "channel": channel("bot", BOT)}));
        old.enter_bridge(&["a", "bot"]);
        old
    }

    /// The successor of [`Self::with_bot`], with all back.
    fn with_recovered_bot() -> Self {
        let mut new = Self::with_bot("POST channels?endpoint=AudioSocket/h/u").successor(&["a"]);
        new.attach();
        new.caller_returns();
        new.answer("nothing");
        new.event(&json!({"type": "StasisStart", "channel": channel("bot-pbxha", BOT)}));
        new.answer("nothing");
        new
    }

    fn bot_leaves(&mut self) {
        let bridge = json!({"id": "b", "bridge_type": "mixing", "bridge_class": "stasis", "channels": ["a-pbxha"]});
        for kind in ["ChannelLeftBridge", "StasisEnd"] {
            self.event(
                &json!({"type": kind, "bridge": bridge, "channel": channel("bot-pbxha", BOT)}),
            );
        }
    }

    fn snoop(&mut self, target: &str) {
        let snoop = channel("ear", "Snoop/a-00000001");
        self.request(
            &format!("POST channels/{target}/snoop/ear?app=desk&spy=in"),
            &snoop,
        );
        self.event(&json!({"type": "StasisStart", "channel": snoop}));
    }

    fn verdicts(&self) -> Vec<(&str, Verdict<'_>)> {
        verdicts(self.records.iter().map(|(uri, it)| (&**uri, &**it)))
            .into_iter()
            .collect()
    }
}

#[test]
fn a_bot_that_was_originated_or_dialled_is_called_again() {
    for path in ["channels", "channels/create"] {
        let old = Fixture::with_bot(&format!("POST {path}?endpoint=AudioSocket/h/u"));
        assert_eq!(old.verdicts(), [("a", Verdict::Restored("desk"))]);
        let sent = old.successor(&["a"]).answer("nothing");
        let again = "POST channels?endpoint=AudioSocket%2Fh%2Fu&channelId=bot-pbxha&app=desk";
        assert!(sent.contains(&again.into()), "{sent:?}");
    }
}

#[test]
fn a_bot_that_connects_to_asterisk_is_known_to_be_lost() {
    let old = Fixture::with_bot("POST channels?endpoint=WebSocket/INCOMING/c(ulaw)");
    let reason = "a channel to WebSocket/INCOMING".into();
    assert_eq!(old.verdicts(), [("a", Verdict::Unrestored(reason))]);
}

#[test]
fn a_call_is_counted_once_if_its_bot_does_not_come_back() {
    let mut new = Fixture::with_bot("POST channels?endpoint=AudioSocket/h/u").successor(&["a"]);
    new.caller_returns();
    new.answer("POST ");
    assert_eq!(new.unrestored, [losses::NOT_MADE]);

    let mut new = Fixture::with_recovered_bot();
    new.bot_leaves();
    assert_eq!(new.unrestored, [losses::CLOSED_BY_BOT]);

    let mut new = Fixture::with_recovered_bot();
    new.request("DELETE channels/a", &Value::Null);
    new.bot_leaves();
    assert_eq!(new.unrestored, [losses::ENDED_BY_PROGRAM]);
}

#[test]
fn a_bot_that_ends_later_or_is_taken_out_is_not_counted() {
    let mut new = Fixture::with_recovered_bot();
    new.advance(3);
    new.bot_leaves();
    let mut other = Fixture::with_recovered_bot();
    other.request("POST bridges/b/removeChannel?channel=bot", &Value::Null);
    other.bot_leaves();
    let mut third = Fixture::with_recovered_bot();
    let ticket = third.begin("DELETE bridges/b");
    third.bot_leaves();
    third.finish(ticket, 204, &Value::Null);
    assert_eq!(
        [new.unrestored, other.unrestored, third.unrestored],
        [[""; 0]; 3]
    );
}

#[test]
fn a_snoop_follows_its_caller_from_stasis_to_each_new_channel() {
    let mut fixture = Fixture::with_caller();
    fixture.snoop("a");
    fixture.event(&json!({"type": "StasisEnd", "channel": channel("a", "PJSIP/1-01")}));
    for (tracked, real) in [("a", "99.7"), ("99.7", "120.1")] {
        assert_eq!(
            fixture.verdicts(),
            [(
                tracked,
                Verdict::Followed {
                    is_snooped: true,
                    has_left_stasis: false
                }
            )]
        );
        fixture = fixture.successor(&[tracked]);
        fixture.attach();
        assert_eq!(fixture.answer("nothing"), [""; 0]);
        fixture.hub.on_continued(tracked, real);
        fixture.advance(0);
        let again = format!("POST channels/{real}/snoop?spy=in&snoopId=ear-pbxha&app=desk");
        assert_eq!(fixture.answer("nothing").last(), Some(&again));
        fixture
            .event(&json!({"type": "StasisStart", "channel": channel("ear-pbxha", "Snoop/x-0")}));
        fixture.answer("nothing");
        assert_eq!(fixture.kinds(), [""; 0]);
    }
    fixture.event(&json!({"type": "ChannelDestroyed", "channel": channel("120.1", "PJSIP/1-00")}));
    assert!(!fixture.records.contains_key("channel:a"));
}

#[test]
fn a_channel_that_was_never_in_stasis_has_a_record_while_it_is_snooped_on() {
    for (name, verdict) in [
        (
            "PJSIP/1-01",
            Verdict::Followed {
                is_snooped: true,
                has_left_stasis: false,
            },
        ),
        (
            "Local/1@in-01;1",
            Verdict::UnrestoredSnoop("a snoop on a channel of the type Local".into()),
        ),
    ] {
        let mut old = Fixture::new();
        old.attach();
        old.snoop("PJSIP%2F1");
        let (number, request) = old.sent.pop_front().unwrap();
        assert_eq!(request.target(), "channels/a");
        old.hub.on_response(
            old.now,
            number,
            (200, channel("a", name).to_string().as_bytes()),
        );
        old.advance(0);
        assert_eq!(old.verdicts(), [("a", verdict)]);
        old.event(&json!({"type": "StasisEnd", "channel": channel("ear", "Snoop/a-00000001")}));
        assert!(!old.records.contains_key("channel:a"));
    }
}

#[test]
fn the_end_of_a_recording_and_of_its_channel_wait_until_its_parts_are_one_file() {
    let mut old = Fixture::with_caller();
    old.request(
        "POST channels/a/record?name=talk&format=wav",
        &json!({"name": "talk"}),
    );
    old.event(&json!({"type": "RecordingStarted", "recording": {"name": "talk"}}));
    let mut new = old.successor(&["a"]);
    new.attach();
    new.caller_returns();
    new.answer("nothing");
    new.event(&json!({"type": "RecordingFinished", "recording": {"name": "talk.part2"}}));
    new.event(&json!({"type": "StasisEnd", "channel": channel("a-pbxha", "PJSIP/1-00")}));
    let download = Request::new("GET", &["recordings", "stored", "talk", "file"]);
    assert_eq!(new.joined[0].names, ["talk", "talk.part2"]);
    assert!(new.kinds().is_empty() && new.hub.must_wait(&download));
    new.hub.on_joined("talk", false);
    new.advance(0);
    assert_eq!(new.kinds(), ["RecordingFinished", "StasisEnd"]);
    assert_eq!(new.unrestored, [losses::NOT_JOINED]);
    assert!(!new.hub.must_wait(&download));
}

#[test]
fn a_call_does_not_wait_for_empty_bridges_and_neither_does_a_request_for_one() {
    let mut old = Fixture::with_caller();
    for number in 100..200 {
        let bridge = json!({"id": number.to_string(), "bridge_type": "mixing", "channels": []});
        old.request("POST bridges", &bridge);
    }
    old.enter_bridge(&["a"]);
    let mut new = old.successor(&["a"]);
    new.caller_returns();
    new.hub
        .on_waiting(&Request::new("POST", &["bridges", "199", "moh"]));
    new.advance(0);
    let sent = new.answer("nothing");
    for text in ["addChannel", "bridgeId=199"] {
        assert!(sent[..5].iter().any(|it| it.contains(text)), "{sent:?}");
    }
    assert_eq!(
        sent.iter().filter(|it| it.contains("bridgeId=1")).count(),
        100
    );
}

impl Fixture {
    /// The successor of a hub that records the bridge of the caller `a` under these names.
    fn with_recorded_bridge(names: &[&str]) -> Self {
        let mut old = Self::with_caller();
        old.enter_bridge(&["a"]);
        for name in names {
            old.request(
                &format!("POST bridges/b/record?name={name}&format=wav"),
                &json!({"name": name}),
            );
            old.event(&json!({"type": "RecordingStarted", "recording": {"name": name}}));
        }
        let mut new = old.successor(&["a"]);
        new.attach();
        new.caller_returns();
        new.answer("nothing");
        new
    }
}

#[test]
fn recordings_that_end_with_their_bridge_are_joined_and_their_call_is_counted_once() {
    let mut new = Fixture::with_recorded_bridge(&["one", "two"]);
    new.request("DELETE bridges/b", &Value::Null);
    new.event(&json!({"type": "ChannelDestroyed", "channel": channel("a-pbxha", "PJSIP/1-00")}));
    new.event(&json!({"type": "StasisEnd", "channel": channel("a-pbxha", "PJSIP/1-00")}));
    new.delivered.clear();
    let recording = json!({"name": "one.part2", "format": "wav", "target_uri": "bridge:b"});
    new.event(&json!({"type": "RecordingFinished", "recording": recording}));
    assert_eq!((new.joined.len(), new.delivered.len()), (2, 0));
    for name in ["one", "two"] {
        new.hub.on_joined(name, false);
    }
    new.advance(0);
    assert_eq!(new.delivered[0]["recording"]["name"], "one");
    assert_eq!(new.unrestored, [losses::NOT_JOINED]);
}

#[test]
fn a_recording_that_ends_while_its_program_is_away_is_joined() {
    let mut new = Fixture::with_recorded_bridge(&["talk"]);
    new.hub.detach(new.now, 1);
    new.advance(5);
    let (number, request) = new.sent.pop_front().unwrap();
    assert_eq!(request.target(), "recordings/live/talk.part2");
    new.hub.on_response(new.now, number, (404, b""));
    new.advance(0);
    assert_eq!(new.joined.len(), 1);
}

#[test]
fn a_bridges_recording_waits_for_a_second_member_and_ends_if_none_comes_back() {
    let records = |sent: Vec<String>| sent.iter().any(|it| it.contains("/record"));
    for (name, dialled) in [("PJSIP/2-02", &["a", "c"][..]), ("Local/2@in-01;1", &[])] {
        let mut old = Fixture::with_caller();
        old.event(&json!({"type": "StasisStart", "channel": channel("c", name)}));
        old.enter_bridge(&["a", "c"]);
        old.request(
            "POST bridges/b/record?name=talk&format=wav",
            &json!({"name": "talk"}),
        );
        let mut new = old.successor(dialled);
        new.attach();
        new.caller_returns();
        assert!(!records(new.answer("nothing")));
        new.event(&json!({"type": "StasisStart", "args": [RECOVERED_ARGUMENT], "channel": channel("c-pbxha", name)}));
        assert_eq!(records(new.answer("nothing")), !dialled.is_empty());
        assert_eq!(
            new.kinds().contains(&"RecordingFinished"),
            dialled.is_empty()
        );
    }
}

#[test]
fn a_bridge_with_the_id_of_its_channel_gets_its_members_back_without_events() {
    let ends = [
        None,
        Some("POST bridges/a/removeChannel?channel=a"),
        Some("DELETE bridges/a"),
    ];
    for end in ends {
        let mut old = Fixture::with_caller();
        old.request(
            "POST bridges/a",
            &json!({"id": "a", "bridge_type": "mixing", "channels": []}),
        );
        old.request("POST bridges/a/addChannel?channel=a", &Value::Null);
        if let Some(request) = end {
            old.request(request, &Value::Null);
        }
        let mut new = old.successor(&["a"]);
        new.attach();
        new.caller_returns();
        let sent = new.answer("nothing");
        let has_entered = sent
            .iter()
            .any(|it| it.contains("/a/addChannel") && it.ends_with("=a-pbxha"));
        assert_eq!(has_entered, end.is_none(), "{sent:?}");
    }
}

#[test]
fn the_recording_of_a_bridge_that_was_empty_at_its_start_goes_on_in_a_second_part() {
    let mut old = Fixture::with_caller();
    old.request(
        "POST bridges/b",
        &json!({"id": "b", "bridge_type": "mixing", "channels": []}),
    );
    old.request(
        "POST bridges/b/record?name=talk&format=wav",
        &json!({"name": "talk"}),
    );
    old.enter_bridge(&["a"]);
    let mut new = old.successor(&["a"]);
    new.attach();
    new.caller_returns();
    let sent = new.answer("nothing");
    assert!(
        sent.iter().any(|it| it.contains("name=talk.part2")),
        "{sent:?}"
    );
}

#[test]
fn a_new_recording_waits_until_the_parts_of_its_name_are_joined() {
    let mut new = Fixture::with_recorded_bridge(&["talk"]);
    let again = Request::new("POST", &["bridges", "b", "record"]).with("name", "talk");
    new.request("POST recordings/live/talk/stop", &Value::Null);
    assert!(new.hub.must_wait(&again));
    new.event(&json!({"type": "RecordingFinished", "recording": {"name": "talk.part2"}}));
    assert!(new.hub.must_wait(&again));
    new.hub.on_joined("talk", true);
    assert!(!new.hub.must_wait(&again));
}

#[test]
fn what_has_ended_in_a_bridge_without_events_does_not_go_on() {
    for (bridge, has_member) in [("a", true), ("b", false)] {
        let mut old = Fixture::with_caller();
        let snapshot = json!({"id": bridge, "bridge_type": "mixing", "channels": []});
        old.request(&format!("POST bridges/{bridge}"), &snapshot);
        if has_member {
            old.request(
                &format!("POST bridges/{bridge}/addChannel?channel=a"),
                &Value::Null,
            );
        }
        old.request(
            &format!("POST bridges/{bridge}/record?name=talk&format=wav"),
            &json!({"name": "talk"}),
        );
        old.advance(1);
        let (number, request) = old.sent.pop_front().unwrap();
        assert_eq!(request.target(), "recordings/live/talk");
        old.hub.on_response(old.now, number, (404, b""));
        old.advance(0);
        assert_eq!(
            old.kinds(),
            ["StasisStart"],
            "Asterisk would not tell of it"
        );
        let mut new = old.successor(&["a"]);
        new.attach();
        new.caller_returns();
        let sent = new.answer("nothing");
        assert!(!sent.iter().any(|it| it.contains("record")), "{sent:?}");
    }
}

#[test]
fn a_reloaded_sidecar_knows_that_a_bridge_has_no_events_after_its_namesake_has_ended() {
    let mut first = Fixture::with_caller();
    first.event(&json!({"type": "StasisStart", "channel": channel("c", "PJSIP/3-03")}));
    first.request(
        "POST bridges/a",
        &json!({"id": "a", "bridge_type": "mixing", "channels": []}),
    );
    first.request("POST bridges/a/addChannel?channel=a,c", &Value::Null);
    first.event(&json!({"type": "StasisEnd", "channel": channel("a", "PJSIP/1-01")}));
    let mut reloaded = Fixture::new();
    reloaded.hub.resume(first.now, first.replicated_records());
    reloaded.request("POST bridges/a/removeChannel?channel=c", &Value::Null);
    assert_eq!(reloaded.hub.resources["channel:c"].bridge, None);
}
