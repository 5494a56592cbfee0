//! Measures, from each phone's view, how answered calls survive an Asterisk crash or a switchover on bare hosts.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};

use pbx_crds::calls::CallsSpec;
use rustix::process::Signal;

use crate::ari::{self, Client, Program, subject};
use crate::bare_hosts::{BareHosts, BareSettings, PBX, VIP, phone_section, wait_for_other};
use crate::call::Call;
use crate::call_capture::CallCapture;
use crate::clock::Moment;
use crate::cluster::wait_until;
use crate::failover::cost::processor_time;
use crate::linphone::Linphone;
use crate::netns::udp_counter;
use crate::office::conversations::{self, Conversation, Conversations, endpoints, fail_over};
use crate::phone::Phone;
use crate::sipp::Callee;
use crate::softphone::Softphone;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
/// A call that is not recovered within this time counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(8);
/// Time for an Asterisk that is considered hung to lose the role.
const SETTLED: Duration = Duration::from_secs(3);
/// A call must be on every peer this long after its answer.
const REPLICATED: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_micros(200);
/// How long to wait for audio to resume.
const AUDIO_CHECK_TIME: Duration = Duration::from_millis(500);
/// The most two-party calls at a time.
const MAX_PAIRS: u16 = 100;
/// `dial7` has Asterisk place seven calls between two legs of the phone.
const DIALPLAN: &str = "[default]\nexten => 500,1,Dial(PJSIP/100,5)\nexten => 102,1,Dial(PJSIP/102,5)\nexten => 600,1,Stasis(desk,caller)\n\
    exten => _dialZ!,1,Originate(PJSIP/100,exten,default,500,1,30,a)\n same => n,Goto(dial$[${EXTEN:4}-1],1)\n\
    exten => dial0,1,Answer()\n same => n,Echo()\n";

/// Three hosts with call recovery, and one phone to call.
#[derive(Debug)]
pub struct Recovery {
    hosts: BareHosts,
    phone: Phone,
}

/// The recovery times of one call.
#[derive(Clone, Copy, Debug, Default)]
pub struct SingleCallOutcome {
    /// Time from the kill until both phones accepted the re-INVITE.
    pub back: Duration,
    /// The longest audio gap of either phone.
    pub pause: Duration,
}

/// A third-party softphone.
#[derive(Clone, Copy, Debug)]
pub enum SoftphoneKind {
    /// baresip.
    Baresip,
    /// Linphone.
    Linphone,
}

/// How the role leaves the active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverTrigger {
    /// Its Asterisk is killed.
    Kill,
    /// A manual switchover with the strategy `Move`.
    Move,
}

/// The result for many conversations.
#[derive(Clone, Copy, Debug)]
pub struct ConversationsOutcome {
    /// Number of calls cut.
    pub cut: usize,
    /// The longest audio gap in the surviving calls.
    pub pause: Duration,
    /// The median of those calls' gaps.
    pub median_pause: Duration,
}

/// The result of recovering many calls.
#[derive(Clone, Debug)]
pub struct ManyCallsOutcome {
    /// Time from the kill to the recovery of each surviving call.
    pub back: Vec<Duration>,
    /// Time from the kill until the last callee was back too.
    pub all: Duration,
    /// Number of calls that the new active counts as recovered.
    pub counted: u32,
}

/// The cost of tracking calls.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The share of a processor that the active's sidecar took.
    pub share: f64,
    /// Datagrams that the active's host dropped for a full buffer.
    pub dropped: u32,
    /// Calls that did not outlive a kill 50 ms after the last answer.
    pub lost: usize,
}

/// The leftovers of many failovers in a row.
#[derive(Clone, Copy, Debug)]
pub struct Leftovers {
    /// Number of calls cut.
    pub cut: usize,
    /// Channels of the last Asterisk, and legs of its sidecar, that belong to no call.
    pub strays: f64,
    /// Growth of all sidecars' own memory, once each has served.
    pub grown_kib: f64,
}

impl Recovery {
    /// Starts the hosts and the phone; `name` has at most 8 bytes.
    pub fn start(name: &str) -> Result<Self> {
        Self::start_with(name, false)
    }

    /// `has_application`: the extension 600 enters an ARI application that keeps its calls.
    pub fn start_with(name: &str, has_application: bool) -> Result<Self> {
        let hosts = BareHosts::start_with(BareSettings {
            has_ari: has_application,
            clients: 2,
            has_vip: true,
            has_ami_hub: false,
            calls: CallsSpec {
                recover: true,
                applications: Vec::from_iter(has_application.then(|| "desk".into())),
                ..CallsSpec::default()
            },
            files: vec![
                (
                    "ari.conf".into(),
                    if has_application {
                        ari::CONFIGURATION
                    } else {
                        ""
                    }
                    .into(),
                ),
                (
                    "extensions.conf".into(),
                    [DIALPLAN, conversations::DIALPLAN].concat(),
                ),
                (
                    "phones.conf".into(),
                    ["100", "101", "102"]
                        .map(|number| phone_section(number, "") + "remove_existing=yes\n")
                        .concat()
                        + &endpoints(MAX_PAIRS),
                ),
            ],
            ..BareSettings::plain(name, 3)
        })?;
        hosts.wait_healthy(WAIT_TIMEOUT)?;
        let place = hosts.host(hosts.count());
        let phone = Phone::start(&place.path(), place.address, "100")?;
        phone.register(PBX, 3600)?;
        Ok(Self { hosts, phone })
    }

    /// One call with audio; the active's Asterisk is killed.
    pub fn one(&self) -> Result<SingleCallOutcome> {
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let (path, address) = self.caller();
        let mut call = Call::begin_with_audio(&path, address, PBX, "500")?;
        self.wait_calls(1)?;
        wait_until("both to hear each other", WAIT_TIMEOUT, || {
            Ok(call.take_audio_gap().is_some() && self.phone.take_audio_gap().is_some())
        })?;
        thread::sleep(AUDIO_CHECK_TIME);
        let _ = (call.take_audio_gap(), self.phone.take_audio_gap());
        let asked = self.phone.calls();
        let killed_at = Instant::now();
        self.hosts.kill_asterisk(active)?;
        call.wait_reinvite(LOST_AFTER)?;
        while self.phone.calls() == asked && killed_at.elapsed() < LOST_AFTER {
            thread::sleep(POLL_INTERVAL);
        }
        let back = killed_at.elapsed();
        thread::sleep(AUDIO_CHECK_TIME);
        let pauses = [call.take_audio_gap(), self.phone.take_audio_gap()];
        let pause = pauses.into_iter().flatten().max();
        let pause = pause.context("nothing was heard")?;
        ensure!(pause < AUDIO_CHECK_TIME, "the call is silent");
        call.hang_up()?;
        self.wait_calls(0)?;
        Ok(SingleCallOutcome { back, pause })
    }

    /// Like `one`, from a softphone to `SIPp`, which echoes the audio.
    pub fn one_from(&self, make: SoftphoneKind) -> Result<SingleCallOutcome> {
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let [echo, caller] = [0, 1].map(|client| self.hosts.host(self.hosts.count() + client));
        let _sipp = Callee::start_echoing(&echo.path(), echo.address, PBX, 102)?;
        let ledgers = [CallCapture::open(echo)?, CallCapture::open(caller)?];
        let measure = || self.kill_under_call(active, &ledgers);
        match make {
            SoftphoneKind::Baresip => {
                let phone = Softphone::start(&caller.path(), caller.address, "101", PBX)?;
                phone.ask("dial 102")?;
                let one = measure();
                phone.ask("hangup")?;
                self.wait_calls(0).and(one)
            }
            SoftphoneKind::Linphone => {
                let phone = Linphone::start(caller, "101", &PBX.to_string(), "")?;
                phone.ask("call 102")?;
                let one = measure();
                phone.ask("terminate")?;
                self.wait_calls(0).and(one)
            }
        }
    }

    /// Kills the active's Asterisk once the call is up. Each phone has to accept another INVITE under its old Call-ID.
    fn kill_under_call(
        &self,
        active: usize,
        ledgers: &[CallCapture; 2],
    ) -> Result<SingleCallOutcome> {
        self.wait_calls(1)?;
        let asterisk = self.hosts.asterisk(active)?;
        thread::sleep(2 * AUDIO_CHECK_TIME);
        let before = ledgers.each_ref().map(CallCapture::take);
        thread::sleep(AUDIO_CHECK_TIME / 5);
        let killed_at = SystemTime::now();
        asterisk.signal(Signal::KILL)?;
        thread::sleep(AUDIO_CHECK_TIME);
        let (end, mut one) = (SystemTime::now(), SingleCallOutcome::default());
        for (before, after) in before.iter().zip(ledgers.each_ref().map(CallCapture::take)) {
            let (_, call_id) = before.accepted.first().context("no call was answered")?;
            let again = after.accepted.iter().find(|(_, other)| other == call_id);
            let (at, _) = again.context("a phone has accepted no re-INVITE")?;
            let pause = after.longest_audio_gap(end).context("nothing was heard")?;
            one.back = one.back.max(at.duration_since(killed_at)?);
            one.pause = one.pause.max(pause);
        }
        ensure!(one.pause < AUDIO_CHECK_TIME, "the call is silent");
        Ok(one)
    }

    /// Places `count` calls without audio, and kills the active's Asterisk.
    pub fn many(&self, count: usize) -> Result<ManyCallsOutcome> {
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let (path, address) = self.caller();
        let calls = (0..count).map(|_| Call::begin(&path, address, PBX, "500"));
        let calls = calls.collect::<Result<Vec<Call>>>()?;
        self.wait_calls(count)?;
        let (asked, killed_at) = (self.phone.calls(), Instant::now());
        self.hosts.kill_asterisk(active)?;
        let (back, calls) = follow(calls, killed_at);
        self.wait_asked(asked + calls.len() as u32)?;
        let all = killed_at.elapsed();
        let mut counted = None;
        let waited = wait_until("the calls to be counted", LOST_AFTER, || {
            let successor = self.hosts.actives().into_iter().next();
            let history = self
                .hosts
                .report(successor.context("nobody serves")?)?
                .ledger
                .history();
            counted = history.first().and_then(|record| record.calls_recovered);
            Ok(counted.is_some())
        });
        waited.with_context(|| {
            let logs = (0..self.hosts.count()).map(|index| self.hosts.log_tail(index));
            let logs = logs.collect::<Vec<_>>().join("\n");
            format!("{} calls of {count} went on\n{logs}", back.len())
        })?;
        let successor = self.hosts.actives();
        for call in calls {
            call.hang_up()?;
        }
        self.wait_calls(0)?;
        thread::sleep(SETTLED);
        let active = self.hosts.actives();
        ensure!(
            active == successor,
            "so many calls cost {successor:?} the role, which {active:?} has"
        );
        Ok(ManyCallsOutcome {
            back,
            all,
            counted: counted.unwrap_or_default(),
        })
    }

    /// Like `many`, for calls that a program has bridged. Returns the time until the program's last channel is back in its bridge.
    pub fn many_in_application(&self, count: usize) -> Result<Duration> {
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let (path, address) = self.caller();
        let program = Program::start(Client::new(&path, VIP, ari::KEY), "desk", bridge_with_phone)?;
        let calls = (0..count).map(|_| Call::begin(&path, address, PBX, "600"));
        let calls = calls.collect::<Result<Vec<Call>>>()?;
        self.wait_calls(count)?;
        self.hosts.wait_calls_replicated(WAIT_TIMEOUT)?;
        let killed_at = Instant::now();
        self.hosts.kill_asterisk(active)?;
        let (_, calls) = follow(calls, killed_at);
        // The list waits for the hub.
        let bridges = program.client.ask("GET bridges")?;
        let took = killed_at.elapsed();
        let bridges = bridges.as_array().into_iter().flatten();
        let whole = bridges
            .filter(|it| it["channels"].as_array().is_some_and(|it| it.len() == 2))
            .count();
        ensure!(
            whole == count,
            "{whole} calls of {count} are back in their bridges"
        );
        calls.into_iter().try_for_each(Call::hang_up)?;
        self.wait_calls(0)?;
        Ok(took)
    }

    /// The median time of a request at the door, and at Asterisk's own port; each on a new connection from the active's host.
    pub fn request_times(&self) -> Result<[Duration; 2]> {
        let active = self
            .hosts
            .host(self.hosts.wait_healthy(WAIT_TIMEOUT)?)
            .path();
        let clients = [ari::PORT, 15088].map(|port| {
            Client::at(
                &active,
                SocketAddrV4::new(Ipv4Addr::LOCALHOST, port),
                ari::KEY,
            )
        });
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..500 {
            for (client, times) in clients.iter().zip(&mut times) {
                let began = Instant::now();
                client.ask("GET asterisk/ping")?;
                times.push(began.elapsed());
            }
        }
        Ok(times.map(|mut it| {
            it.sort();
            it[it.len() / 2]
        }))
    }

    /// The time that an Asterisk needs to dial both legs of `count` calls without the relay. Like a successor, it has had no call before.
    pub fn dial_directly(&self, count: u32) -> Result<Duration> {
        let used = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        self.hosts.kill_asterisk(used)?;
        wait_for_other(&self.hosts, used, WAIT_TIMEOUT)?;
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let ((path, address), asked, began) = (self.caller(), self.phone.calls(), Instant::now());
        let order = Call::begin(&path, address, PBX, &format!("dial{count}"))?;
        self.wait_asked(asked + 2 * count)?;
        let took = began.elapsed();
        order.hang_up()?;
        self.wait_calls(count as usize)?;
        self.hosts.console(active, "channel request hangup all")?;
        self.wait_calls(0)?;
        Ok(took)
    }

    /// Milliseconds from a kill to the promotion, right after ten new calls at 50 a second.
    pub fn promotion(&self, has_mirror: bool) -> Result<f64> {
        let (hosts, (path, address)) = (&self.hosts, self.caller());
        let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
        if !has_mirror {
            hosts.console(active, "module unload res_hep_pjsip.so")?;
        }
        let (epoch, mut calls) = (hosts.report(active)?.epoch, Vec::new());
        let asterisk = hosts.asterisk(active)?;
        for _ in 0..10 {
            calls.push(Call::begin(&path, address, PBX, "500")?);
            thread::sleep(Duration::from_millis(20));
        }
        self.wait_calls(if has_mirror { calls.len() } else { 0 })?;
        let killed_at = Moment::now();
        asterisk.signal(Signal::KILL)?;
        let promoted_at = hosts.wait_promotion(&[0, 1, 2], epoch, WAIT_TIMEOUT)?;
        for mut call in calls.into_iter().filter(|_| has_mirror) {
            call.wait_reinvite(LOST_AFTER)?;
            call.hang_up()?;
        }
        self.wait_calls(0)?;
        Ok(promoted_at.ms_since(killed_at))
    }

    /// So many calls with audio; the role leaves the active.
    pub fn crowd(&self, pairs: u16, end: FailoverTrigger) -> Result<ConversationsOutcome> {
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let people = self.people(pairs)?;
        let talks = people.begin()?;
        let count = talks.len();
        self.wait_calls(count)?;
        let moved = fail_over(talks, || match end {
            FailoverTrigger::Kill => self.hosts.kill_asterisk(active),
            FailoverTrigger::Move => self.hosts.request_switchover(active, "any Move"),
        })?;
        let mut gaps = moved.audio_gaps;
        gaps.sort_unstable();
        let cut = count - moved.conversations.len();
        for (index, talk) in moved.conversations.into_iter().enumerate() {
            talk.end(index % 2 == 0)?;
        }
        self.wait_calls(0)?;
        Ok(ConversationsOutcome {
            cut,
            pause: *gaps.last().context("no call went on")?,
            median_pause: gaps[gaps.len() / 2],
        })
    }

    /// Twenty calls with audio; the active's Asterisk is killed, and its successor's 250 ms later. Returns the number of calls cut.
    pub fn twice(&self) -> Result<usize> {
        let hosts = &self.hosts;
        let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
        let people = self.people(20)?;
        let mut talks = people.begin()?;
        let begun = talks.len();
        self.wait_calls(begun)?;
        thread::scope(|scope| {
            for talk in &mut talks {
                scope.spawn(|| talk.caller.accept_reinvites(SETTLED));
            }
            let killed_at = Instant::now();
            hosts.kill_asterisk(active)?;
            let successor = wait_for_other(hosts, active, WAIT_TIMEOUT)?;
            thread::sleep(Duration::from_millis(250).saturating_sub(killed_at.elapsed()));
            hosts.kill_asterisk(successor)
        })?;
        talks.retain(Conversation::has_two_way_audio);
        let cut = begun - talks.len();
        talks.into_iter().try_for_each(|talk| talk.end(true))?;
        self.wait_calls(0)?;
        Ok(cut)
    }

    /// 500 calls of a second each, 50 new ones a second. Then the active's Asterisk is killed.
    pub fn cost(&self) -> Result<Cost> {
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let (sidecar, (path, address)) = (self.hosts.sidecar(active)?, self.caller());
        let asterisk = self.hosts.asterisk(active)?;
        let dropped = || udp_counter(&self.hosts.host(active).path(), "RcvbufErrors");
        let (used_before, dropped_before, began) =
            (processor_time(&sidecar), dropped()?, Instant::now());
        let mut calls = VecDeque::new();
        for number in 0..500 {
            thread::sleep((Duration::from_millis(20) * number).saturating_sub(began.elapsed()));
            if calls.len() == 50 {
                calls.pop_front().map(Call::hang_up).transpose()?;
            }
            calls.push_back(Call::begin(&path, address, PBX, "500")?);
        }
        let answered_at = Instant::now();
        let share = processor_time(&sidecar)
            .saturating_sub(used_before)
            .div_duration_f64(began.elapsed());
        thread::sleep(REPLICATED.saturating_sub(answered_at.elapsed()));
        asterisk.signal(Signal::KILL)?;
        let up = calls.len();
        let (_, calls) = follow(calls.into(), Instant::now());
        let lost = up - calls.len();
        self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        calls.into_iter().try_for_each(Call::hang_up)?;
        self.wait_calls(0)?;
        Ok(Cost {
            share,
            dropped: (dropped()? - dropped_before) as u32,
            lost,
        })
    }

    /// One call; the active's machine loses power. Returns the time until both phones have accepted the re-INVITE.
    pub fn power_off(&mut self) -> Result<Duration> {
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let (path, address) = self.caller();
        let mut call = Call::begin_with_audio(&path, address, PBX, "500")?;
        self.wait_calls(1)?;
        thread::sleep(AUDIO_CHECK_TIME);
        let (asked, off_at) = (self.phone.calls(), Instant::now());
        self.hosts.crash(active)?;
        let moved = call
            .wait_reinvite(LOST_AFTER)
            .and_then(|()| self.wait_asked(asked + 1));
        let back = off_at.elapsed();
        self.hosts.boot(active)?;
        moved?;
        call.hang_up()?;
        self.wait_calls(0)?;
        Ok(back)
    }

    /// Twenty calls with audio; the active's Asterisk is killed 24 times.
    pub fn repeated_failovers(&self) -> Result<Leftovers> {
        let hosts = &self.hosts;
        let memory = || {
            (0..hosts.count())
                .map(|index| hosts.sidecar(index)?.memory_kib("RssAnon"))
                .sum::<Result<f64>>()
        };
        let people = self.people(20)?;
        let (mut talks, mut warm) = (people.begin()?, 0.0);
        let begun = talks.len();
        for kill in 1..=24 {
            let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
            talks = fail_over(talks, || hosts.kill_asterisk(active))?.conversations;
            if kill == 6 {
                warm = memory()?;
            }
        }
        let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
        let channels = hosts
            .console(active, "core show channels concise")?
            .lines()
            .count() as u32;
        let leftovers = Leftovers {
            cut: begun - talks.len(),
            strays: f64::from(channels) + hosts.metric(active, "pbxha_call_legs")?
                - 4.0 * f64::from(talks.len() as u32),
            grown_kib: memory()? - warm,
        };
        talks.into_iter().try_for_each(|talk| talk.end(true))?;
        self.wait_calls(0)?;
        Ok(leftovers)
    }

    fn people(&self, pairs: u16) -> Result<Conversations> {
        let place = |client| self.hosts.host(self.hosts.count() + client);
        Conversations::start(pairs, place(0), place(1))
    }

    /// Waits until the phone has answered `total` INVITEs.
    fn wait_asked(&self, total: u32) -> Result<()> {
        wait_until("the callee", LOST_AFTER, || Ok(self.phone.calls() >= total))
    }

    fn caller(&self) -> (PathBuf, std::net::Ipv4Addr) {
        let caller = self.hosts.host(self.hosts.count() + 1);
        (caller.path(), caller.address)
    }

    /// Waits until every host tracks the given number of calls, each with both of its legs.
    fn wait_calls(&self, count: usize) -> Result<()> {
        let calls = format!("pbxha_calls {count}");
        let legs = format!("pbxha_call_legs {}", 2 * count);
        self.hosts.wait_metrics(&[&calls, &legs], WAIT_TIMEOUT)
    }
}

/// Accepts the re-INVITE of each call. Returns the calls that got one, and how long after `killed_at`.
fn follow(calls: Vec<Call>, killed_at: Instant) -> (Vec<Duration>, Vec<Call>) {
    let limit = LOST_AFTER * calls.len().div_ceil(200) as u32;
    thread::scope(|scope| {
        let waiting = calls.into_iter().map(|mut call| {
            scope.spawn(move || {
                call.wait_reinvite(limit)
                    .map(|()| (killed_at.elapsed(), call))
            })
        });
        let waiting: Vec<_> = waiting.collect();
        let moved = waiting.into_iter().map(thread::ScopedJoinHandle::join);
        moved.flatten().flatten().unzip()
    })
}

/// Answers each caller, and bridges it with the phone.
fn bridge_with_phone(client: &Client, event: &serde_json::Value) {
    let (id, first_argument) = (subject(event), event["args"][0].as_str());
    let requests = match (event["type"].as_str(), first_argument) {
        (Some("StasisStart"), Some("caller")) => vec![
            format!("POST channels/{id}/answer"),
            format!("POST bridges/of-{id}"),
            format!("POST channels/for-{id}-?endpoint=PJSIP/100&app=desk&appArgs={id}"),
        ],
        (Some("StasisStart"), Some(caller)) => vec![format!(
            "POST bridges/of-{caller}/addChannel?channel={caller},{id}"
        )],
        (Some("StasisEnd"), _) => vec![
            format!("DELETE channels/for-{id}-"),
            format!("DELETE bridges/of-{id}"),
        ],
        _ => Vec::new(),
    };
    for request in requests {
        drop(client.send(&request));
    }
}
