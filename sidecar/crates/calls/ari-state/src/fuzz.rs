//! The fuzz target of the hub: each line of the input is a request with its response, an event, or a takeover.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use crate::hub::{Client, Effect, Hub, Now, Settings};
use crate::mute::MuteChange;
use crate::record::{Record, verdicts};
use crate::request::Request;

/// A request is `METHOD TARGET<tab>BODY<tab>RESPONSE`, an event begins with `{`, and `!` is a takeover.
pub const SAMPLES: [&[u8]; 4] = [
    br#"{"type":"StasisStart","channel":{"id":"a","name":"PJSIP/1-01","state":"Up","dialplan":{"context":"in","exten":"5","priority":2}}}
POST channels/a/record?name=t&format=wav&maxDurationSeconds=9		{"name":"t"}
{"type":"RecordingStarted","recording":{"name":"t","format":"wav","target_uri":"channel:a"}}
POST channels/a/play/p?offsetms=7	{"media":["sound:x","sound:y"]}	{"id":"p"}
!
{"type":"StasisStart","args":["pbxha-recovered"],"channel":{"id":"a-pbxha","name":"PJSIP/1-00","dialplan":{"context":"own"}}}
POST playbacks/p/control?operation=reverse
{"type":"RecordingFinished","recording":{"name":"t.part2","format":"wav","target_uri":"channel:a-pbxha","duration":3}}"#,
    br#"POST bridges/b?type=mixing		{"id":"b","bridge_type":"mixing","channels":[]}
POST channels?endpoint=AudioSocket/h:1/u&app=desk	{"variables":{"A":"1"}}	{"id":"m","name":"AudioSocket/h:1-u","state":"Up"}
{"type":"StasisStart","channel":{"id":"m","name":"AudioSocket/h:1-u","state":"Up"}}
POST bridges/b/addChannel?channel=m&mute=true
{"type":"ChannelEnteredBridge","channel":{"id":"m"},"bridge":{"id":"b","bridge_class":"stasis","bridge_type":"mixing","channels":["m"]}}
!
DELETE channels/m"#,
    br#"POST channels/PJSIP%2F1-01/snoop/s?app=desk&spy=both		{"id":"s","name":"Snoop/a-00000001"}
{"type":"StasisStart","channel":{"id":"s","name":"Snoop/a-00000001","state":"Up"}}
POST channels/s/variables	{"variables":{"VOLUME(rx)":{"value":"3"}}}
GET channels/s/variables?variables=CHANNEL,BRIDGEPEER		{"variables":{"CHANNEL":"x","BRIDGEPEER":"y,z"}}
!
{"type":"StasisEnd","channel":{"id":"s-pbxha"}}"#,
    br#"PUT applications/desk/eventFilter	{"allowed":[{"type":"Dial"}]}	{"name":"desk","events_allowed":[]}
POST applications/desk/subscription?eventSource=channel:a,endpoint:PJSIP&api_key=desk:secret
POST channels/a/continue?label=x+y%23
{"type":"RESTRequest","method":"POST","uri":"a?b=c","query_strings":[{"name":"d","value":"e"}],"content_type":"application/json","message_body":"{}"}
!
{"type":"ApplicationReplaced","asterisk_id":"1"}"#,
];

/// More rounds than any input of a few kilobytes needs.
const MAX_ROUNDS: usize = 10_000;

/// A hub, with an Asterisk that accepts its requests.
struct Node {
    hub: Hub,
    now: Now,
    records: BTreeMap<Arc<str>, Arc<Record>>,
}

/// Panics if the input breaks the hub or keeps it busy, if a request changes by being written and read, or if a password is replicated.
pub fn fuzz_one(bytes: &[u8]) {
    let mut node = Node::new(BTreeMap::new());
    for line in String::from_utf8_lossy(bytes).lines() {
        match line.chars().next() {
            Some('{') => {
                Request::of_message(&serde_json::from_str(line).unwrap_or_default()).ok();
                node.hub.on_event(node.now, "desk", line.into());
            }
            Some('!') => node = Node::new(node.records),
            _ => node.exchange(line),
        }
        node.now.monotonic += Duration::from_secs(1);
        node.settle();
    }
    node.hub.detach(node.now, 1);
    node.now.monotonic += Duration::from_mins(1);
    node.settle();
}

impl Node {
    fn new(records: BTreeMap<Arc<str>, Arc<Record>>) -> Self {
        let mut hub = Hub::new(Settings {
            applications: vec!["desk".into()],
            reconnect_timeout: Duration::from_secs(30),
            is_excluded: Box::new(|_| false),
            context: "own",
            fallback_priority: 1,
            refusal_priority: 2,
        });
        let verdicts = verdicts(records.iter().map(|(uri, it)| (&**uri, &**it)));
        let dialled: BTreeSet<_> = verdicts.into_keys().map(Into::into).collect();
        let now = Now::default();
        hub.take_over(now, records.clone().into_iter().collect(), &dialled);
        let client = Client {
            number: 1,
            address: Ipv4Addr::LOCALHOST.into(),
            has_all_events: false,
        };
        hub.attach(now, "desk", client);
        let mut node = Self { hub, now, records };
        node.settle();
        node
    }

    fn exchange(&mut self, line: &str) {
        let mut parts = line.split('\t');
        let mut next = || parts.next().unwrap_or_default();
        let (method, target) = next().split_once(' ').unwrap_or_default();
        let request = Request::parse(method, target, "application/json", next().as_bytes());
        let again = Request::parse(
            method,
            &request.target(),
            "application/json",
            request.body_text().as_bytes(),
        );
        assert_eq!(
            (&again.path, &again.parameters),
            (&request.path, &request.parameters)
        );
        MuteChange::of(&request);
        if self.hub.must_wait(&request) {
            self.hub.on_waiting(&request);
        }
        let ticket = self.hub.begin(self.now, request, None);
        self.hub.finish(self.now, ticket, (200, next().as_bytes()));
    }

    fn settle(&mut self) {
        let mut effects = VecDeque::new();
        for _ in 0..MAX_ROUNDS {
            effects.extend(self.hub.advance(self.now));
            match effects.pop_front() {
                Some(effect) => self.run(effect),
                None => return,
            }
        }
        panic!("the hub does not come to rest");
    }

    fn run(&mut self, effect: Effect) {
        match effect {
            Effect::Save(uri, Some(record)) => {
                let text = serde_json::to_string(&*record).expect("a record serializes to JSON");
                assert!(!text.contains(r#"["api_key","#), "a password is replicated");
                self.records.insert(uri, record);
            }
            Effect::Save(uri, None) => drop(self.records.remove(&uri)),
            Effect::Connect(name) => self.hub.on_opened(&name),
            Effect::Disconnect(name) => self.hub.on_closed(&name),
            Effect::Send(number, _) => {
                let phone = br#"{"id":"a","name":"PJSIP/1-01"}"#;
                self.hub.on_response(self.now, number, (200, phone));
            }
            Effect::JoinRecording(parts) => self.hub.on_joined(&parts.names[0], true),
            _ => {}
        }
    }
}
