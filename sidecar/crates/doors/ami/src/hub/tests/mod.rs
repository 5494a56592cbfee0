//! Tests of the hub between clients and a scripted Asterisk with the real one's messages.

use std::time::{Duration, Instant};

use super::*;
use crate::filter::Filters;
use crate::user::{Secret, User, md5_key};

mod crash;
mod dedicated;
mod merged_pings;
mod order;
mod originated;
mod readiness;
mod session;
mod slow_client;

/// A hub, its clock, and the other ends.
struct World {
    hub: Hub,
    now: Instant,
    /// The text sent to Asterisk after the hub's own actions.
    rest: String,
}

const COMMANDS: &str = "Ping: Keepalive command.  (Priv: <none>)\r\nCommand: x  (Priv: command,all)\r\nOriginate: x  (Priv: originate,all)\r\n\
    Filter: x  (Priv: system,all)\r\nStatus: x  (Priv: system,call,reporting,all)\r\nUserEvent: x  (Priv: user,all)\r\nIAXnetstats: x  (Priv: system,reporting,all)\r\n";

fn user(name: &str, read: &str, write: &str) -> User {
    User {
        name: name.into(),
        secret: Secret::new(format!("{name}-secret")),
        read: Classes::parse(read).unwrap(),
        write: Classes::parse(write).unwrap(),
        permit: Vec::new(),
        filters: Filters::default(),
        close_on_crash: name == "closed",
        end_queue_calls: false,
    }
}

impl World {
    fn new() -> Self {
        let users = Users::new([
            user("all", "all", "all"),
            user("desk", "call,user", "call,originate"),
            user("deaf", "", "all"),
            user("closed", "call", "all"),
        ]);
        let now = Instant::now();
        Self {
            hub: Hub::new(users, "m", now),
            now,
            rest: String::new(),
        }
    }

    fn ready() -> Self {
        let mut world = Self::new();
        world.connect();
        world
    }

    fn connect(&mut self) {
        self.log_in_upstream();
        self.boot();
        self.answer_startup_queries("system,call,all", "");
    }

    /// Runs the connection to Asterisk up to the accepted login.
    fn log_in_upstream(&mut self) {
        let account = Account {
            user: "hub".into(),
            secret: Secret::new("x".into()),
        };
        self.hub.upstream_connected(account, self.now);
        self.asterisk_sends("Asterisk Call Manager/11.0.0\r\n");
        let id = self.next_id("Challenge");
        self.asterisk_sends(&format!(
            "Response: Success\r\nActionID: {id}\r\nChallenge: 5\r\n\r\n"
        ));
        let login = self.sent_to_asterisk();
        assert!(login.contains(&format!("Key: {}\r\n", md5_key("5", "x"))));
        let id = id_in(&login);
        self.asterisk_sends(&format!("Response: Success\r\nActionID: {id}\r\n\r\n"));
    }

    fn boot(&mut self) {
        self.asterisk_sends("Event: FullyBooted\r\nPrivilege: system,all\r\n\r\n");
        let id = self.next_id("ListCommands");
        assert!(!self.hub.is_ready());
        self.asterisk_sends(&format!(
            "Response: Success\r\nActionID: {id}\r\n{COMMANDS}\r\n"
        ));
        assert!(self.hub.is_ready());
    }

    /// Answers the hub's queries once it is ready: its user's read classes, and the list of channels.
    fn answer_startup_queries(&mut self, classes: &str, channels: &str) {
        let received = self.sent_to_asterisk();
        let mut parts = received.splitn(3, "\r\n\r\n");
        let [rights, list, rest] = std::array::from_fn(|_| parts.next().unwrap());
        rest.clone_into(&mut self.rest);
        assert!(
            rights.contains("Command: manager show user hub"),
            "{received}"
        );
        assert!(list.starts_with("Action: CoreShowChannels"), "{received}");
        self.asterisk_sends(&format!(
            "Response: Success\r\nActionID: {}\r\nOutput:          read perm: {classes}\r\n\r\n",
            id_in(rights)
        ));
        let id = id_in(list);
        self.asterisk_sends(&format!(
            "Response: Success\r\nActionID: {id}\r\nEventList: start\r\n\r\n"
        ));
        for channel in channels.lines() {
            self.asterisk_sends(&format!(
                "Event: CoreShowChannel\r\nActionID: {id}\r\n{}\r\n\r\n",
                headers(channel)
            ));
        }
        self.asterisk_sends(&format!(
            "Event: CoreShowChannelsComplete\r\nActionID: {id}\r\nEventList: Complete\r\n\r\n"
        ));
    }

    fn asterisk_sends(&mut self, text: &str) {
        self.hub.upstream_bytes(text.as_bytes(), self.now);
    }

    /// The bytes sent to Asterisk.
    fn sent_to_asterisk(&mut self) -> String {
        let text = String::from_utf8(self.hub.upstream_unsent().to_vec()).unwrap();
        self.hub.upstream_sent(text.len(), self.now);
        std::mem::take(&mut self.rest) + &text
    }

    fn next_id(&mut self, action: &str) -> String {
        let text = self.sent_to_asterisk();
        assert!(text.starts_with(&format!("Action: {action}\r\n")), "{text}");
        id_in(&text)
    }

    fn open(&mut self) -> SessionId {
        let id = self.hub.open(None, "42".into(), self.now).unwrap();
        assert_eq!(self.read(id), "Asterisk Call Manager/11.0.0\r\n");
        id
    }

    fn login(&mut self, name: &str) -> SessionId {
        let id = self.open();
        self.send(
            id,
            &format!("Action: Login\r\nUsername: {name}\r\nSecret: {name}-secret"),
        );
        assert!(self.read(id).contains("Authentication accepted"));
        id
    }

    fn send(&mut self, id: SessionId, headers: &str) {
        let text = format!("{headers}\r\n\r\n");
        self.hub.client_bytes(id, text.as_bytes(), self.now);
    }

    fn read(&mut self, id: SessionId) -> String {
        let text = String::from_utf8(self.hub.unsent(id).to_vec()).unwrap();
        self.hub.sent(id, text.len());
        self.hub.resume_clients(self.now);
        text
    }

    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += TICK;
            self.hub.tick(self.now);
        }
    }
}

/// A channel's headers, with a unique ID derived from its name.
fn headers(channel: &str) -> String {
    format!(
        "Channel: {channel}\r\nChannelState: 6\r\nUniqueid: id-{channel}\r\nLinkedid: id-{channel}"
    )
}

fn id_in(text: &str) -> String {
    let mut lines = text.lines();
    let id = lines.find_map(|line| line.strip_prefix("ActionID: "));
    id.unwrap().to_owned()
}

#[test]
fn a_response_goes_to_its_client_with_the_original_action_id() {
    let mut world = World::ready();
    let (one, two) = (world.login("all"), world.login("all"));
    world.send(one, "Action: Ping\r\nActionID: a.b");
    world.send(two, "Action: status");
    let received = world.sent_to_asterisk();
    let ids: Vec<_> = received
        .lines()
        .filter_map(|line| line.strip_prefix("ActionID: "))
        .collect();
    assert!(ids.len() == 2 && ids[0].ends_with(".a.b"), "{received}");
    for id in ids {
        world.asterisk_sends(&format!(
            "Response: Success\r\nActionID: {id}\r\nPing: Pong\r\n\r\n"
        ));
    }
    assert_eq!(
        world.read(one),
        "Response: Success\r\nActionID: a.b\r\nPing: Pong\r\n\r\n"
    );
    assert_eq!(world.read(two), "Response: Success\r\nPing: Pong\r\n\r\n");
}

#[test]
fn a_challenge_is_answered_and_works_once_asked_for() {
    let mut world = World::ready();
    let key = md5_key("42", "desk-secret");
    let login = format!("Action: Login\r\nAuthType: MD5\r\nUsername: desk\r\nKey: {key}");
    let guess = world.open();
    world.send(guess, &login);
    let client = world.open();
    world.send(client, "Action: Challenge\r\nAuthType: md5");
    assert_eq!(
        world.read(client),
        "Response: Success\r\nChallenge: 42\r\n\r\n"
    );
    world.send(client, &login);
    assert!(world.read(client).contains("accepted"));
    assert_eq!(world.read(guess), "");
    world.advance(Duration::from_secs(2));
    assert!(world.read(guess).contains("Authentication failed") && world.hub.should_close(guess));
}

#[test]
fn nothing_is_done_before_the_login_or_without_the_class() {
    let mut world = World::ready();
    let client = world.open();
    world.send(client, "Action: Ping\r\nActionID: 1");
    assert_eq!(
        world.read(client),
        "Response: Error\r\nActionID: 1\r\nMessage: Permission denied\r\n\r\n"
    );
    let desk = world.login("desk");
    for (action, needed) in [
        ("Command\r\nCommand: x", "Command needs the class command"),
        (
            "Originate\r\nApplication: System",
            "Originate needs the class system",
        ),
        ("Filter\r\nOperation: Add", "Filter needs the class system"),
        (
            "IAXnetstats",
            "IAXnetstats needs one of the classes system, reporting",
        ),
    ] {
        world.send(desk, &format!("Action: {action}"));
        let output = world.read(desk);
        assert!(
            output.contains(&format!("Permission denied: {needed}")),
            "{output}"
        );
    }
    world.send(desk, "Action: Nope");
    assert!(world.read(desk).contains("Invalid/unknown command: Nope."));
    world.send(desk, "Action: Ping\r\nhalf");
    assert!(world.read(desk).contains("Line 2 is no header"));
    assert_eq!(world.sent_to_asterisk(), "");
}

#[test]
fn events_are_filtered_by_class_mask_and_filter() {
    let mut world = World::ready();
    let [all, desk, deaf, off] = ["all", "desk", "deaf", "all"].map(|name| world.login(name));
    world.send(off, "Action: Events\r\nEventMask: off");
    assert_eq!(world.read(off), "Response: Success\r\nEvents: Off\r\n\r\n");
    world.send(
        all,
        "Action: Filter\r\nOperation: Add\r\nFilter: !Channel: Secret",
    );
    world.read(all);
    world.asterisk_sends("Event: Hangup\r\nPrivilege: call,all\r\nChannel: x\r\n\r\nEvent: Hangup\r\nPrivilege: call,all\r\nChannel: Secret\r\n\r\nEvent: Reload\r\nPrivilege: system,all\r\n\r\n");
    let received = world.read(all);
    assert!(
        received.contains("Channel: x")
            && received.contains("Reload")
            && !received.contains("Secret")
    );
    let received = world.read(desk);
    assert!(received.contains("Channel: Secret") && !received.contains("Reload"));
    assert_eq!(world.read(deaf) + &world.read(off), "");
}

#[test]
fn list_entries_go_to_the_requester_and_other_events_to_all() {
    let mut world = World::ready();
    let (one, two) = (world.login("all"), world.login("all"));
    world.send(one, "Action: Status\r\nActionID: 7");
    let id = world.next_id("Status");
    world.asterisk_sends(&format!("Response: Success\r\nActionID: {id}\r\nEventList: start\r\n\r\nEvent: Status\r\nPrivilege: Call\r\nActionID: {id}\r\n\r\n"));
    world.asterisk_sends(&format!(
        "Event: StatusComplete\r\nActionID: {id}\r\nEventList: Complete\r\n\r\n"
    ));
    assert_eq!(world.read(one).matches("ActionID: 7\r\n").count(), 3);
    assert_eq!(world.read(two), "");
    world.send(one, "Action: UserEvent\r\nUserEvent: x\r\nActionID: 8");
    let id = world.next_id("UserEvent");
    world.asterisk_sends(&format!("Response: Success\r\nActionID: {id}\r\n\r\nEvent: UserEvent\r\nPrivilege: user,all\r\nActionID: {id}\r\n\r\n"));
    assert_eq!(
        world.read(two),
        "Event: UserEvent\r\nPrivilege: user,all\r\nActionID: 8\r\n\r\n"
    );
}

#[test]
fn an_originate_without_async_is_made_in_the_background_and_answered_by_its_outcome() {
    let mut world = World::ready();
    let desk = world.login("desk");
    world.send(
        desk,
        "Action: Originate\r\nChannel: x\r\nApplication: Wait\r\nAsync: no\r\nActionID: 5",
    );
    let received = world.sent_to_asterisk();
    assert_eq!(received.matches("Async").count(), 1);
    assert!(received.contains("Async: true\r\n"));
    let id = id_in(&received);
    world.asterisk_sends(&format!(
        "Response: Success\r\nActionID: {id}\r\nMessage: Originate successfully queued\r\n\r\n"
    ));
    assert_eq!(world.read(desk), "");
    world.asterisk_sends(&format!("Event: OriginateResponse\r\nPrivilege: call,all\r\nActionID: {id}\r\nResponse: Failure\r\nReason: 3\r\n\r\n"));
    assert_eq!(
        world.read(desk),
        "Response: Error\r\nActionID: 5\r\nMessage: Originate failed\r\n\r\n"
    );
}

#[test]
fn a_lost_connection_makes_outcomes_unknown_and_repeats_nothing() {
    let mut world = World::ready();
    let one = world.login("all");
    world.send(one, "Action: Ping\r\nActionID: 1");
    world.sent_to_asterisk();
    world.hub.upstream_lost(world.now);
    let output = world.read(one);
    assert!(
        output.starts_with("Response: Error\r\nActionID: 1\r\nMessage: Outcome unknown"),
        "{output}"
    );
    assert!(output.contains("Event: PbxHaAsterisk") && output.contains("Status: Lost"));
    world.send(one, "Action: Ping\r\nActionID: 2");
    assert_eq!(world.read(one), "");
    world.connect();
    assert!(world.sent_to_asterisk().ends_with(".2\r\n\r\n"));
    assert!(world.read(one).contains("Status: Connected"));
}

#[test]
fn without_an_asterisk_actions_are_held_and_then_refused() {
    let mut world = World::new();
    let one = world.login("all");
    world.send(
        one,
        "Action: Ping\r\nActionID: 1\r\n\r\nAction: Ping\r\nActionID: 2",
    );
    let number = 9;
    let action = b"Action: Ping\r\n\r\n".to_vec();
    world.hub.submit(
        Submission {
            number,
            action,
            write: Classes::ALL,
            at_ms: 1_766_000_000_500,
        },
        world.now,
    );
    world.advance(HOLD_TIMEOUT + TICK + TICK);
    assert_eq!(
        world.read(one).matches("No Asterisk is connected").count(),
        2
    );
    // The queued action keeps waiting.
    assert_eq!(world.hub.take_outcomes(), []);
    world.connect();
    assert_eq!(world.sent_to_asterisk().matches("Action: Ping").count(), 1);
}

#[test]
fn a_submission_keeps_its_complete_answer() {
    let mut world = World::ready();
    let submit = |world: &mut World, number, text: &str| {
        let action = format!("{text}\r\n\r\n").into_bytes();
        world.hub.submit(
            Submission {
                number,
                action,
                write: Classes::ALL,
                at_ms: 1_766_000_000_500,
            },
            world.now,
        );
    };
    submit(
        &mut world,
        1,
        "Action: Originate\r\nChannel: Local/x\r\nApplication: Wait",
    );
    let id = world.next_id("Originate");
    world.asterisk_sends(&format!("Response: Success\r\nActionID: {id}\r\n\r\nEvent: OriginateResponse\r\nPrivilege: call,all\r\nActionID: {id}\r\nResponse: Success\r\nUniqueid: 1.2\r\n\r\n"));
    let outcome = world.hub.take_outcomes().remove(0);
    assert_eq!(
        (outcome.number, outcome.completion),
        (1, Completion::Answered { is_success: true })
    );
    assert_eq!(first_header(&outcome.answer, "Uniqueid"), Some(&b"1.2"[..]));
    submit(&mut world, 2, "Action: Logoff");
    submit(&mut world, 3, "Action: Ping");
    world.sent_to_asterisk();
    world.hub.upstream_lost(world.now);
    let ends: Vec<_> = world
        .hub
        .take_outcomes()
        .into_iter()
        .map(|outcome| outcome.completion)
        .collect();
    assert!(matches!(ends[0], Completion::Refused(_)) && matches!(ends[1], Completion::Unknown(_)));
}

#[test]
fn a_client_with_thousands_waiting_delays_another_by_its_share() {
    let mut world = World::ready();
    let (greedy, modest) = (world.login("all"), world.login("all"));
    let burst = "Action: Status\r\nActionID: greedy\r\n\r\n".repeat(1000);
    world.hub.client_bytes(greedy, burst.as_bytes(), world.now);
    world.send(modest, "Action: Status\r\nActionID: modest");
    let received = world.sent_to_asterisk();
    assert_eq!(
        received.matches(".greedy").count(),
        dispatch::CLIENT_UNANSWERED_LIMIT
    );
    assert_eq!(received.matches(".modest").count(), 1);
    let mut answered = 0;
    let mut waiting = received;
    while !waiting.is_empty() {
        let ids: Vec<_> = waiting
            .lines()
            .filter_map(|line| line.strip_prefix("ActionID: "))
            .collect();
        for id in ids {
            world.asterisk_sends(&format!("Response: Success\r\nActionID: {id}\r\n\r\n"));
        }
        answered += world.read(greedy).matches("Success").count();
        waiting = world.sent_to_asterisk();
    }
    assert_eq!(answered, 1000);
}

#[test]
fn a_client_with_many_waiting_goes_on_after_a_lost_connection() {
    let mut world = World::ready();
    let client = world.login("all");
    let burst = "Action: Status\r\n\r\n".repeat(100);
    world.hub.client_bytes(client, burst.as_bytes(), world.now);
    world.sent_to_asterisk();
    world.hub.upstream_lost(world.now);
    world.connect();
    assert_eq!(
        world.sent_to_asterisk().matches("Action: Status").count(),
        100 - dispatch::CLIENT_UNANSWERED_LIMIT
    );
}

#[test]
fn a_client_that_does_not_read_is_dropped_at_a_bounded_cost() {
    let mut world = World::ready();
    let (stalled, reading) = (world.login("all"), world.login("all"));
    let event = format!(
        "Event: X\r\nPrivilege: call,all\r\nY: {}\r\n\r\n",
        "y".repeat(400)
    );
    let mut most = 0;
    for _ in 0..2000 {
        world.asterisk_sends(&event);
        most = most.max(world.hub.unsent(stalled).len());
        world.read(reading);
    }
    assert!(world.hub.should_close(stalled) && !world.hub.should_close(reading));
    assert!(most <= OUTPUT_LIMIT_BYTES + event.len());
    assert_eq!(world.hub.unsent(stalled).len(), 0);
}

#[test]
fn a_stalled_client_is_dropped_and_an_idle_one_is_kept() {
    let mut world = World::ready();
    let (stuck, idle, silent) = (world.login("all"), world.login("all"), world.open());
    world.send(idle, "Action: Events\r\nEventMask: off");
    world.read(idle);
    world.asterisk_sends("Event: X\r\nPrivilege: call,all\r\n\r\n");
    world.advance(WRITE_STALL_TIMEOUT + TICK + TICK + TICK);
    assert!(world.hub.should_close(stuck) && !world.hub.should_close(silent));
    for _ in 0..100 {
        world.advance(Duration::from_mins(1));
        // Answer the hub's keepalive pings.
        let ping = world.sent_to_asterisk();
        if !ping.is_empty() {
            let id = id_in(&ping);
            world.asterisk_sends(&format!("Response: Success\r\nActionID: {id}\r\n\r\n"));
        }
    }
    assert!(!world.hub.should_close(idle) && world.hub.should_close(silent));
}

#[test]
fn iaxnetstats_is_sent_as_a_cli_command() {
    let mut world = World::ready();
    let one = world.login("all");
    world.send(one, "Action: IAXnetstats\r\nActionID: 1");
    let received = world.sent_to_asterisk();
    assert!(received.starts_with("Action: Command\r\nCommand: iax2 show netstats\r\n"));
    let id = id_in(&received);
    world.asterisk_sends(&format!(
        "Response: Success\r\nActionID: {id}\r\nOutput: a\r\nOutput:  b\r\n\r\n"
    ));
    assert_eq!(world.read(one), "a\r\n b\r\n\r\n");
}

#[test]
fn events_are_batched_and_answers_are_not() {
    let mut world = World::ready();
    let one = world.login("all");
    let mut dirty = Vec::new();
    world.now += Duration::from_secs(1);
    world.hub.take_dirty(world.now, &mut dirty);
    let event = "Event: X\r\nPrivilege: call,all\r\n\r\n";
    let dirty_after = |world: &mut World, text: &str| {
        let mut dirty = Vec::new();
        world.asterisk_sends(text);
        world.hub.take_dirty(world.now, &mut dirty);
        dirty
    };
    assert_eq!(dirty_after(&mut world, event), [one]);
    assert_eq!(dirty_after(&mut world, event), []);
    world.hub.tick(world.now);
    assert_eq!(world.hub.next_deadline(), world.now + EVENT_BATCH_INTERVAL);
    world.send(one, "Action: Ping");
    let id = world.next_id("Ping");
    assert_eq!(
        dirty_after(
            &mut world,
            &format!("Response: Success\r\nActionID: {id}\r\n\r\n")
        ),
        [one]
    );
}

#[test]
fn dialplan_events_are_off_until_a_client_wants_them() {
    const STEP: &str = "Event: Newexten\r\nPrivilege: dialplan,all\r\n\r\n";
    let mut world = World::ready();
    world.login("desk");
    world.asterisk_sends(&STEP.repeat(2));
    let sent = world.sent_to_asterisk();
    assert_eq!(
        sent.matches("EventMask: 2147481599\r\n").count(),
        1,
        "{sent}"
    );
    let client = world.login("all");
    let id = world.next_id("Events");
    world.asterisk_sends(&format!(
        "Response: Error\r\nActionID: {id}\r\nMessage: Asterisk is shutting down\r\n\r\n"
    ));
    world.advance(TICK);
    assert!(
        world
            .sent_to_asterisk()
            .contains("EventMask: 2147483647\r\n")
    );
    world.asterisk_sends(STEP);
    assert_eq!(
        (world.read(client), world.sent_to_asterisk()),
        (STEP.into(), String::new())
    );
}
