//! Three trackers, a PBX and phones on a virtual clock, with lost packets, hangups, new calls and losses of power. Checks the tracker's contract.
//!
//! All calls are answered and over UDP. The PBX does what `pbx-calls` has Asterisk do: it dials a call's first phone, then the second, and reports both.

use pbx_fence_requests::TURN_INVITES_TIME;
use proptest::test_runner::RngSeed;

use super::*;
use crate::address::tag;
use crate::message::StartLine;
use crate::relay::OutgoingMessage;
use crate::snapshot::{ChannelSnapshot, DialplanStep};

const NODES: usize = 3;
/// SIP's T1.
const RETRANSMISSION: Duration = Duration::from_millis(500);
/// A record is written only if its node lives this long.
const WRITE_TIME: Duration = Duration::from_millis(20);
const END: BootTime = at(60_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Conversation,
    Menu,
    Script,
}

#[derive(Clone, Debug)]
struct Scenario {
    calls: Vec<Kind>,
    /// For each phone, the milliseconds that it takes to answer.
    delays: Vec<u64>,
    /// Whether each datagram to or from a phone arrives, in a cycle.
    arrivals: Vec<bool>,
    /// In milliseconds, as the next two.
    failovers: Vec<u64>,
    hangups: Vec<(u64, usize)>,
    new_calls: Vec<u64>,
}

fn scenarios() -> impl Strategy<Value = Scenario> {
    use prop::collection::vec;
    let kind = prop::sample::select(
        &[
            Kind::Conversation,
            Kind::Conversation,
            Kind::Menu,
            Kind::Script,
        ][..],
    );
    let moment = || prop_oneof![100..130_u64, 100..3000_u64];
    let delay = prop_oneof![8 => 1..20_u64, 2 => 20..1500_u64, 1 => 4000..7000_u64];
    let parts = (
        vec(kind, 1..24),
        vec(delay, 48),
        vec(prop::bool::weighted(0.9), 61),
        vec(moment(), 0..3),
        vec((moment(), 0..48_usize), 0..4),
        vec(moment(), 0..4),
    );
    parts.prop_map(
        |(calls, delays, arrivals, failovers, hangups, new_calls)| Scenario {
            calls,
            delays,
            arrivals,
            failovers: [vec![100], failovers].concat(),
            hangups,
            new_calls,
        },
    )
}

#[derive(Debug)]
enum Event {
    Failover,
    HangUp(usize),
    NewCall(usize),
    ToPhone(Message),
    /// It reaches whichever node is active.
    FromPhone(usize, Message),
    /// The rest happens only if the active of this epoch still serves.
    OfActive(u64, Box<Event>),
    Batch(usize, Box<Batch>),
    /// The PBX sends its request on this channel again, unless that has had its response.
    Retransmit(usize, &'static str),
    Record(Box<str>, u64),
}

#[derive(Debug, Default)]
struct Phone {
    call: usize,
    has_hung_up: bool,
    was_sent_bye: bool,
    has_bye_response: bool,
    cseq: u32,
    /// The PBX's channel to which it sends its audio.
    channel: Option<usize>,
}

#[derive(Debug)]
struct Channel {
    epoch: u64,
    party: Party,
    /// Dialled once this one is answered.
    next: Option<Party>,
    partner: Option<usize>,
    is_answered: bool,
    is_ended: bool,
    has_bye_response: bool,
}

struct World {
    scenario: Scenario,
    now: BootTime,
    events: BTreeMap<(BootTime, usize), Event>,
    count: usize,
    nodes: [Tracker; NODES],
    /// Whether each node has had all legs since it started. Only such a one takes over.
    is_ready: [bool; NODES],
    epoch: u64,
    phones: Vec<Phone>,
    channels: Vec<Channel>,
    turned_until: BootTime,
    /// When each new call came to the relay, until it is given to the PBX.
    held: BTreeMap<usize, BootTime>,
    /// By call, the answer times of its records.
    records: BTreeSet<(Box<str>, u64)>,
    /// Those of the present epoch.
    reports: Vec<CallLoss>,
    reasons: u32,
    connected: u32,
}

fn pbx() -> SocketAddr {
    PBX.parse().unwrap()
}

fn address_of(phone: usize) -> SocketAddr {
    format!("192.0.2.{}:5060", 100 + phone).parse().unwrap()
}

fn node() -> Tracker {
    let mut node = Tracker::new(vec![pbx().ip()]);
    node.set_local_ips([pbx().ip()].into());
    node
}

fn parse(text: &str) -> Message {
    Message::parse(text.as_bytes()).unwrap()
}

/// The number in a Call-ID, a tag or an endpoint's name.
fn number_in(text: &str) -> usize {
    text.trim_start_matches(char::is_alphabetic)
        .parse()
        .unwrap()
}

/// A request in the phone's own dialog.
fn request_of(phone: usize, method: &str, to_tag: &str, cseq: u32) -> Message {
    let address = address_of(phone);
    parse(&format!(
        "{method} sip:500@{PBX} SIP/2.0\r\nVia: SIP/2.0/UDP {address};branch=z9hG4bK{cseq}\r\nFrom: <sip:e{phone}@h>;tag=t\r\nTo: <sip:500@h>{to_tag}\r\n\
         Call-ID: old{phone}\r\nCSeq: {cseq} {method}\r\nContact: <sip:e{phone}@{address}>\r\n\r\n"
    ))
}

impl World {
    fn new(scenario: &Scenario) -> Self {
        let mut world = Self {
            scenario: scenario.clone(),
            now: at(0),
            events: BTreeMap::new(),
            count: 0,
            nodes: [(); NODES].map(|()| node()),
            is_ready: [false; NODES],
            epoch: 0,
            phones: Vec::new(),
            channels: Vec::new(),
            turned_until: at(0),
            held: BTreeMap::new(),
            records: BTreeSet::new(),
            reports: Vec::new(),
            reasons: 0,
            connected: 0,
        };
        world.fail_over();
        for (call, kind) in scenario.calls.iter().enumerate() {
            for is_first in [true, false]
                .into_iter()
                .take(1 + usize::from(*kind == Kind::Conversation))
            {
                world.answer_phone(call, *kind, is_first);
            }
        }
        let phones = world.phones.len();
        let failovers = scenario.failovers.iter().map(|ms| (*ms, Event::Failover));
        let hangups = scenario
            .hangups
            .iter()
            .map(|(ms, phone)| (*ms, Event::HangUp(phone % phones)));
        let new_calls = scenario
            .new_calls
            .iter()
            .zip(phones..)
            .map(|(ms, phone)| (*ms, Event::NewCall(phone)));
        for (ms, event) in failovers.chain(hangups).chain(new_calls) {
            world.after(Duration::from_millis(ms), event);
        }
        world
    }

    fn answer_phone(&mut self, call: usize, kind: Kind, is_first: bool) {
        let phone = self.phones.len();
        self.phones.push(Phone {
            call,
            ..Phone::default()
        });
        let invite = request_of(phone, "INVITE", "", 1);
        let mut ok = request_of(phone, "INVITE", &format!(";tag=p{phone}"), 1).response(200, "OK");
        ok.set("contact", format!("<sip:{PBX}>"));
        self.capture(address_of(phone), pbx(), &invite);
        self.capture(pbx(), address_of(phone), &ok);
        let step = DialplanStep {
            application: if kind == Kind::Script { "AGI" } else { "Dial" }.into(),
            ..DialplanStep::default()
        };
        let snapshot = ChannelSnapshot {
            linkedid: format!("call{call}").into(),
            is_first,
            step: is_first.then_some(step),
            ..ChannelSnapshot::default()
        };
        let party = Party {
            endpoint: format!("e{phone}").into(),
            snapshot: Some(Arc::new(snapshot)),
            application: Application::example("WaitExten", "")
                .filter(|_| kind == Kind::Menu)
                .map(Box::new),
            ..Party::default()
        };
        self.report_channel(&format!("old{phone}"), party);
    }

    fn report_channel(&mut self, call_id: &str, party: Party) {
        let update = ChannelUpdate {
            linkedid: party.snapshot.as_ref().unwrap().linkedid.clone(),
            endpoint: Some(party.endpoint),
            application: party.application,
            snapshot: party.snapshot,
            ..ChannelUpdate::default()
        };
        let now = self.now;
        self.active().on_channel_update(now, call_id, &update);
    }

    fn active(&mut self) -> &mut Tracker {
        &mut self.nodes[self.epoch as usize % NODES]
    }

    fn after(&mut self, delay: Duration, event: Event) {
        self.count += 1;
        self.events
            .insert((self.now.after(delay), self.count), event);
    }

    fn after_on_active(&mut self, delay: Duration, event: Event) {
        self.after(delay, Event::OfActive(self.epoch, Box::new(event)));
    }

    /// A datagram to or from a phone.
    fn transmit(&mut self, ms: u64, event: Event) {
        self.count += 1;
        if self.scenario.arrivals[self.count % self.scenario.arrivals.len()] {
            self.after(Duration::from_millis(ms), event);
        }
    }

    fn capture(&mut self, from: SocketAddr, to: SocketAddr, message: &Message) {
        let (now, packet) = (self.now, packet(from, to, &message.bytes()));
        self.active()
            .on_hep_packet(now, &hep::decode(&packet).unwrap().unwrap());
    }

    /// The active loses its power, and is a standby again at once.
    fn fail_over(&mut self) {
        *self.active() = node();
        self.is_ready[self.epoch as usize % NODES] = false;
        self.epoch += 1;
        (self.reports, self.reasons, self.connected) = (Vec::new(), 0, 0);
        (self.held, self.turned_until) = (BTreeMap::new(), self.now);
        let (now, epoch) = (self.now, self.epoch);
        // A second for each epoch, so that each has answer times of its own.
        self.active().set_clock(epoch);
        self.active().on_role_change(now, active(epoch));
        for seat in (0..NODES).filter(|seat| *seat != epoch as usize % NODES) {
            let greeting = self.nodes[seat].greeting_at(now);
            self.active().on_opened(now, seat, greeting);
        }
    }

    fn run(&mut self) {
        for _ in 0..100_000 {
            let now = self.now;
            for seat in (0..NODES).filter(|seat| *seat != self.epoch as usize % NODES) {
                assert_eq!(
                    self.nodes[seat].next_step(now),
                    None,
                    "a standby does nothing"
                );
            }
            while let Some(step) = self.active().next_step(now) {
                self.carry_out(step);
            }
            let event_at = self.events.keys().next().map(|(at, _)| *at);
            let deadline = self.active().next_deadline();
            let Some(next) = event_at
                .into_iter()
                .chain(deadline)
                .min()
                .filter(|at| *at < END)
            else {
                return;
            };
            self.now = next.max(now);
            if event_at == Some(next) {
                let (_, event) = self.events.pop_first().unwrap();
                self.on_event(event);
            }
        }
        panic!("the deadline {:?} stays", self.active().next_deadline());
    }

    fn on_event(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::Failover if self.is_ready[(self.epoch as usize + 1) % NODES] => self.fail_over(),
            Event::HangUp(phone) => self.hang_up_phone(phone),
            Event::NewCall(phone) if now < self.turned_until => {
                self.held.insert(phone, now);
                let invite = request_of(phone, "INVITE", "", 1).bytes();
                self.active().on_datagram(now, address_of(phone), &invite);
            }
            Event::ToPhone(message) => self.on_phone_message(&message),
            Event::FromPhone(phone, message) => self.capture(address_of(phone), pbx(), &message),
            Event::OfActive(epoch, event) if epoch == self.epoch => self.on_event(*event),
            Event::Failover | Event::NewCall(_) | Event::OfActive(..) => {}
            Event::Batch(seat, batch) => {
                self.is_ready[seat] |= batch.is_complete;
                self.nodes[seat].on_batch(now, *batch);
                self.active().on_sent(seat);
            }
            Event::Retransmit(channel, method) => self.send_until_response(channel, method),
            Event::Record(call, answered_at) => {
                assert!(
                    self.records.insert((call, answered_at)),
                    "a time is billed twice"
                );
            }
        }
    }

    fn carry_out(&mut self, step: Step) {
        match step {
            Step::Replicate(seat, batch) => {
                let delay = Duration::from_millis(1 + seat as u64);
                self.after_on_active(delay, Event::Batch(seat, Box::new(batch)));
            }
            Step::Teardown(leg) => {
                self.send_to_phone(Message::parse(&leg.teardown_message(pbx())).unwrap());
            }
            Step::Send(sent) if sent.to == pbx() => self.on_pbx_message(&sent.message),
            Step::Send(sent) => self.send_to_phone(sent.message),
            Step::Dial(redial) => self.dial(redial.first.clone(), redial.partner().cloned(), None),
            Step::TurnInvites(_) => self.turned_until = self.now.after(TURN_INVITES_TIME),
            Step::Replay(invite) => self.on_new_call(&invite),
            Step::WriteCdrs(cdrs) => {
                for cdr in cdrs {
                    self.after_on_active(
                        WRITE_TIME,
                        Event::Record(cdr.linkedid.unwrap(), cdr.answered_at),
                    );
                }
            }
            Step::Unrecoverable(_) => self.reasons += 1,
            Step::Lost(loss) => {
                assert_eq!(loss.recovered, self.connected, "the history's count");
                assert_eq!(loss.lost(), self.reasons, "each lost call has one reason");
                self.reports.push(loss);
            }
            _ => {}
        }
    }

    fn on_new_call(&mut self, invite: &OutgoingMessage) {
        let phone = number_in(invite.message.get("call-id").unwrap());
        assert_eq!((invite.from, invite.to), (address_of(phone), pbx()));
        let since = self.held.remove(&phone).expect("it is passed on once");
        assert!(self.now.since(since) <= TURN_INVITES_TIME);
        let has_overtaken = self.now < self.turned_until && !self.active().recovery.is_finished();
        assert!(!has_overtaken);
    }

    fn send_to_phone(&mut self, message: Message) {
        let phone = number_in(message.get("call-id").unwrap());
        self.phones[phone].was_sent_bye |= message.is_request("BYE");
        self.transmit(1, Event::ToPhone(message));
    }

    fn hang_up_phone(&mut self, phone: usize) {
        self.phones[phone].has_hung_up = true;
        if !self.phones[phone].has_bye_response {
            let bye = request_of(phone, "BYE", &format!(";tag=p{phone}"), 2);
            self.transmit(1, Event::FromPhone(phone, bye));
            self.after(RETRANSMISSION, Event::HangUp(phone));
        }
    }

    fn on_phone_message(&mut self, message: &Message) {
        let number = number_in(message.get("call-id").unwrap());
        let (phone, (cseq, method)) = (&mut self.phones[number], message.cseq().unwrap());
        if matches!(message.start, StartLine::Response(_)) {
            phone.has_bye_response = true;
            return;
        }
        assert_eq!(
            message.get("to").and_then(tag),
            Some("t"),
            "a phone is called anew"
        );
        let status = match method {
            "ACK" => return,
            _ if phone.has_hung_up => 481,
            _ if cseq < phone.cseq => 500,
            _ => 200,
        };
        if status == 200 {
            phone.cseq = cseq;
            phone.has_hung_up = method == "BYE";
            phone.channel =
                crate::sdp::audio_port(&message.body).map(|port| usize::from(port) - 1000);
        }
        let mut response = message.response(status, "So");
        response.set("contact", format!("<sip:e{number}@{}>", address_of(number)));
        self.transmit(
            self.scenario.delays[number],
            Event::FromPhone(number, response),
        );
    }

    fn dial(&mut self, party: Party, next: Option<Party>, partner: Option<usize>) {
        self.channels.push(Channel {
            epoch: self.epoch,
            party,
            next,
            partner,
            is_answered: false,
            is_ended: false,
            has_bye_response: false,
        });
        self.after_on_active(
            Duration::from_millis(1),
            Event::Retransmit(self.channels.len() - 1, "INVITE"),
        );
    }

    fn send_until_response(&mut self, number: usize, method: &'static str) {
        let channel = &self.channels[number];
        let has_response = match method {
            "INVITE" => channel.is_answered || channel.is_ended,
            _ => channel.has_bye_response,
        };
        if !has_response {
            self.send_request(number, method);
            self.after_on_active(RETRANSMISSION, Event::Retransmit(number, method));
        }
    }

    fn send_request(&mut self, channel: usize, method: &str) {
        let phone = number_in(&self.channels[channel].party.endpoint);
        let (cseq, to_tag, body) = match method {
            "INVITE" => (
                5,
                String::new(),
                SDP.replace("6000", &(1000 + channel).to_string()),
            ),
            _ => (
                5 + u32::from(method == "BYE"),
                format!(";tag=p{phone}"),
                String::new(),
            ),
        };
        let text = format!(
            "{method} sip:x SIP/2.0\r\nVia: SIP/2.0/UDP {PBX};branch=z9hG4bK{method}{channel}\r\nRoute: <sip:p{phone}@{RELAY};lr>\r\n\
             From: <sip:pbx>;tag=n\r\nTo: <sip:x>{to_tag}\r\nCall-ID: new{channel}\r\nCSeq: {cseq} {method}\r\nContact: <sip:pbx@{PBX}>\r\n\r\n{body}"
        );
        let now = self.now;
        self.active().on_datagram(now, pbx(), text.as_bytes());
    }

    fn on_pbx_message(&mut self, message: &Message) {
        let (call_id, method) = message.call_id_and_method().unwrap();
        let (now, number) = (self.now, number_in(call_id));
        let channel = &mut self.channels[number];
        match (&message.start, method) {
            (StartLine::Request(_), _) => {
                self.active()
                    .on_datagram(now, pbx(), &message.response(200, "OK").bytes());
                self.end_channel(number);
            }
            (StartLine::Response(_), "BYE") => channel.has_bye_response = true,
            (StartLine::Response(200), _) if !channel.is_answered => self.on_answer(number),
            (StartLine::Response(300..), _) if !channel.is_answered => self.end_channel(number),
            _ => {}
        }
    }

    fn on_answer(&mut self, number: usize) {
        self.send_request(number, "ACK");
        let channel = &mut self.channels[number];
        channel.is_answered = true;
        if let Some(next) = channel.next.take() {
            self.channels[number].partner = Some(self.channels.len());
            return self.dial(next, None, Some(number));
        }
        let members = [Some(number), channel.partner];
        if members
            .iter()
            .flatten()
            .any(|it| self.channels[*it].is_ended)
        {
            return self.send_until_response(number, "BYE");
        }
        self.connected += 1;
        for member in members.into_iter().flatten() {
            self.report_channel(&format!("new{member}"), self.channels[member].party.clone());
        }
    }

    fn end_channel(&mut self, number: usize) {
        self.channels[number].is_ended = true;
        if let Some(partner) = self.channels[number].partner
            && !std::mem::replace(&mut self.channels[partner].is_ended, true)
            && self.channels[partner].is_answered
        {
            self.send_until_response(partner, "BYE");
        }
    }

    fn check_end(&mut self) {
        assert!(self.held.is_empty(), "a new call is lost");
        assert!(self.reports.len() <= 1 && self.active().recovery.is_finished());
        assert!(self.epoch > 2 || self.reports.len() == 1);
        let is_up = |phone: &&Phone| !phone.has_hung_up && !phone.was_sent_bye;
        for phone in self.phones.iter().filter(is_up) {
            let number = phone
                .channel
                .unwrap_or_else(|| panic!("{phone:?} is left in silence"));
            let channel = &self.channels[number];
            assert!(
                channel.epoch == self.epoch && !channel.is_ended,
                "{phone:?} is left in silence"
            );
            let others = self
                .phones
                .iter()
                .filter(is_up)
                .filter(|it| it.channel == channel.partner);
            let expected =
                (self.scenario.calls[phone.call] == Kind::Conversation).then_some(phone.call);
            assert_eq!(
                others.map(|it| it.call).collect::<Vec<_>>(),
                Vec::from_iter(expected),
                "{phone:?}"
            );
        }
    }
}

/// A few fixed scenarios, unless `PROPTEST_RNG_SEED` asks for others.
fn config() -> ProptestConfig {
    let mut config = ProptestConfig::default();
    if config.rng_seed == RngSeed::Random {
        (config.rng_seed, config.cases) = (RngSeed::Fixed(1), 64);
    }
    config
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn the_contract_holds_through_lost_packets_hangups_and_failovers(scenario in scenarios()) {
        let mut world = World::new(&scenario);
        world.run();
        world.check_end();
    }
}
