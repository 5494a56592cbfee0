//! What a call costs whose dialplan is as long as a GUI's, with pbx-ha and on a plain Asterisk. Unless stated, an operator's panel is logged in to both.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pbx_crds::calls::CallsSpec;
use pbx_testkit::ami_client::{AmiEndpoint, Client, SECRET};
use pbx_testkit::process::processor_time;

use crate::ari::{self, Program, subject};
use crate::bare_hosts::{BareHosts, BareSettings, PBX, phone_section};
use crate::call::Call;
use crate::cluster::wait_until;
use crate::netns::{Host, run_in};
use crate::phone::Phone;
use crate::plain_asterisk::PlainAsterisk;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
/// Steps of the dialplan before its Dial.
const STEPS: usize = 400;
/// The processor time is taken over so many calls, at a rate that two processors carry without a queue.
const MEASURED: Load = Load {
    rate: 3.0,
    seconds: 8.0,
};
/// A rate is carried if each call in so many seconds is answered within [`ANSWER_LIMIT`].
const RATE_SECONDS: f64 = 6.0;
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
const FIRST_RATE: f64 = 8.0;
const RATE_FACTOR: f64 = 1.2;
/// How long a call lasts.
const TALK_TIME: Duration = Duration::from_secs(1);
/// A call that was answered this long before a loss of power has to outlast it.
const KNOWN_AFTER: Duration = Duration::from_secs(2);
const LOST_AFTER: Duration = Duration::from_secs(20);
/// A successor keeps a further AMI session for half a minute.
const TAKEOVER_TIME: Duration = Duration::from_secs(32);

/// What the cluster uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Features {
    /// No recovery, and no hub.
    None,
    /// `calls.recover`.
    Recovery,
    /// That, and nobody is logged in. The plain Asterisk has AMI off.
    NoClient,
    /// `calls.recover`, and the panel is a client of the AMI hub.
    AmiHub,
    /// `calls.recover`, and an ARI program gets each call and hands it back before its Dial.
    AriHub,
}

/// Three hosts with pbx-ha, one with a plain Asterisk, and a called phone at each PBX.
#[derive(Debug)]
pub struct LongDialplan {
    _programs: Vec<Program>,
    _phones: [Phone; 2],
    plain: PlainAsterisk,
    hosts: BareHosts,
    active: usize,
}

#[derive(Clone, Copy)]
struct Load {
    /// Calls a second.
    rate: f64,
    seconds: f64,
}

impl LongDialplan {
    /// `name` has at most 8 bytes.
    pub fn start(name: &str, features: Features) -> Result<Self> {
        let has_ari = features == Features::AriHub;
        let has_panel = features != Features::NoClient;
        let panel = format!("[general]\nenabled=yes\n[desk]\nsecret={SECRET}\nread=system,call\n");
        let files = [
            ("extensions.conf", dialplan(has_ari)),
            ("phones.conf", phone_section("100", "")),
            (
                "manager.conf",
                if has_panel {
                    panel
                } else {
                    "[general]\n".into()
                },
            ),
            ("ari.conf", ari::CONFIGURATION.into()),
        ];
        let hosts = BareHosts::start_with(BareSettings {
            clients: 3,
            has_vip: true,
            has_ami_hub: features == Features::AmiHub,
            has_ari,
            calls: CallsSpec {
                recover: features != Features::None,
                applications: Vec::from_iter(has_ari.then(|| "desk".into())),
                ..CallsSpec::default()
            },
            files: files.clone().map(|(name, text)| (name.into(), text)).into(),
            ..BareSettings::plain(name, 3)
        })?;
        let [plain_host, callee] = [0, 1].map(|it| hosts.host(hosts.count() + it));
        let plain = start_plain(&hosts, plain_host, files)?;
        let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
        let targets = [PBX, SocketAddrV4::new(plain_host.address, PBX.port())];
        let phone = |at: usize| {
            let own = SocketAddrV4::new(callee.address, 5070 + at as u16);
            let phone = Phone::start_at(&callee.path(), own, "100")?;
            phone.register(targets[at], 3600).map(|()| phone)
        };
        let port = if features == Features::AmiHub {
            5038
        } else {
            15038
        };
        if has_panel {
            log_in_panel(hosts.host(active), port)?;
            log_in_panel(plain_host, 5038)?;
        }
        let programs = targets.iter().filter(|_| has_ari).map(|target| {
            let client = ari::Client::new(&callee.path(), *target.ip(), ari::KEY);
            Program::start(client, "desk", hand_back)
        });
        let programs = programs.collect::<Result<_>>()?;
        let phones = [phone(0)?, phone(1)?];
        if features != Features::None {
            thread::sleep(TAKEOVER_TIME);
        }
        Ok(Self {
            _programs: programs,
            _phones: phones,
            plain,
            hosts,
            active,
        })
    }

    /// The processor time of one call: of the active's Asterisk and sidecar together, and of the plain Asterisk.
    pub fn processor_times(&self) -> Result<[Duration; 2]> {
        let active = [
            self.hosts.asterisk(self.active)?,
            self.hosts.sidecar(self.active)?,
        ];
        let processes = [&active.map(|it| it.pid)[..], &[self.plain.pid()]];
        let time_of = |at: usize| {
            let used = || {
                processes[at]
                    .iter()
                    .map(|it| processor_time(*it))
                    .sum::<Result<Duration>>()
            };
            let before = used()?;
            let calls = self.place(self.targets()[at], MEASURED, end_after_talk);
            let count = calls.len() as u32;
            calls.into_iter().collect::<Result<Vec<_>>>()?;
            anyhow::Ok(used()?.saturating_sub(before) / count)
        };
        Ok([time_of(0)?, time_of(1)?])
    }

    /// The highest rate of calls that the cluster carries.
    pub fn highest_rate(&self) -> Result<f64> {
        self.highest_rate_at(PBX)
    }

    /// The same for the plain Asterisk.
    pub fn highest_plain_rate(&self) -> Result<f64> {
        self.highest_rate_at(self.targets()[1])
    }

    fn highest_rate_at(&self, target: SocketAddrV4) -> Result<f64> {
        let rates = std::iter::successors(Some(FIRST_RATE), |it| Some(it * RATE_FACTOR));
        let is_carried = |rate: &f64| {
            let load = Load {
                rate: *rate,
                seconds: RATE_SECONDS,
            };
            let calls = self.place(target, load, end_after_talk);
            let failure = calls.iter().find_map(|call| match call {
                Ok(wait) if *wait <= ANSWER_LIMIT => None,
                Ok(wait) => Some(format!("an answer took {wait:.1?}")),
                Err(error) => Some(format!("{error:#}")),
            });
            if let Some(failure) = &failure {
                eprintln!("    {target} does not carry {rate:.0} calls a second: {failure}");
            }
            failure.is_none()
        };
        let rate = rates.take_while(is_carried).last();
        // Asterisk works off its queues.
        thread::sleep(5 * ANSWER_LIMIT);
        rate.with_context(|| format!("{target} does not carry {FIRST_RATE} calls a second"))
    }

    /// Calls come at `rate` and stay, until the active's machine loses its power. Returns how many of those that had been answered for two seconds end.
    pub fn lost_in_power_cut(self, rate: f64) -> Result<usize> {
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let load = Load {
            rate,
            seconds: RATE_SECONDS,
        };
        let (calls, off_at) = thread::scope(|scope| {
            let calls = scope.spawn(|| {
                self.place(PBX, load, |mut call, _| {
                    let answered_at = Instant::now();
                    let limit = Duration::from_secs_f64(load.seconds) + LOST_AFTER;
                    Ok((answered_at, call.wait_reinvite(limit).map(|()| call)))
                })
            });
            thread::sleep(Duration::from_secs_f64(load.seconds));
            let off_at = Instant::now();
            self.hosts.crash(active)?;
            anyhow::Ok((calls.join().expect("a caller does not panic"), off_at))
        })?;
        let answered = calls.iter().flatten();
        let due: Vec<_> = answered
            .filter(|(at, _)| *at + KNOWN_AFTER <= off_at)
            .collect();
        ensure!(!due.is_empty(), "no call was answered");
        Ok(due.iter().filter(|(_, call)| call.is_err()).count())
    }

    /// Calls come at `rate` for `time`. Returns how often the role has moved or an Asterisk was restarted, and how many calls were answered.
    pub fn restarts_under_load(&self, rate: f64, time: Duration) -> Result<(usize, usize)> {
        let pids =
            || (0..self.hosts.count()).map(|it| self.hosts.asterisk(it).ok().map(|it| it.pid));
        let before: Vec<_> = pids().collect();
        let load = Load {
            rate,
            seconds: time.as_secs_f64(),
        };
        let calls = self.place(PBX, load, end_after_talk);
        let restarted = pids()
            .zip(before)
            .filter(|(now, before)| now != before)
            .count();
        let has_moved = self.hosts.actives() != [self.active];
        Ok((
            restarted.max(has_moved.into()),
            calls.iter().flatten().count(),
        ))
    }

    fn targets(&self) -> [SocketAddrV4; 2] {
        let plain = self.hosts.host(self.hosts.count());
        [PBX, SocketAddrV4::new(plain.address, PBX.port())]
    }

    /// Each call has a thread. `go_on` gets it with the time that its answer took.
    fn place<T: Send>(
        &self,
        target: SocketAddrV4,
        load: Load,
        go_on: impl Fn(Call, Duration) -> Result<T> + Sync,
    ) -> Vec<Result<T>> {
        let (caller, began) = (self.hosts.host(self.hosts.count() + 2), Instant::now());
        let call = || {
            let dialled_at = Instant::now();
            let call = Call::begin(&caller.path(), caller.address, target, "777")?;
            go_on(call, dialled_at.elapsed())
        };
        let result_of =
            |it: thread::ScopedJoinHandle<_>| it.join().expect("a caller does not panic");
        thread::scope(|scope| {
            let (mut threads, mut results) = (Vec::new(), Vec::new());
            let times = (0..).map(|number: u32| f64::from(number) / load.rate);
            for at in times.take_while(|it| *it < load.seconds) {
                thread::sleep(Duration::from_secs_f64(at).saturating_sub(began.elapsed()));
                threads.push(scope.spawn(call));
                // A thread keeps its stack until it is joined, and vm.max_map_count allows about 30,000 stacks.
                let finished = threads.extract_if(.., |it| it.is_finished());
                results.extend(finished.map(result_of));
            }
            results.extend(threads.into_iter().map(result_of));
            results
        })
    }
}

fn end_after_talk(call: Call, answer_time: Duration) -> Result<Duration> {
    thread::sleep(TALK_TIME);
    call.hang_up().map(|()| answer_time)
}

/// Variables, conditions and subroutines in about the proportions of `FreePBX`.
fn dialplan(has_ari: bool) -> String {
    let mut text = "[step]\nexten => s,1,GotoIf($[${ARG1} < 0]?2)\n same => n,Return()\n[default]\nexten => 777,1,Set(CDR(did)=777)\n".to_owned();
    for number in 0..STEPS / 5 {
        let inherited = if number % 4 == 0 { "__" } else { "" };
        let _ = write!(
            text,
            " same => n,Set({inherited}V{}=${{EXTEN}}-{number})\n same => n,ExecIf($[${{LEN(${{V1}})}} > 99]?NoOp())\n same => n,Gosub(step,s,1({number}))\n",
            number % 60
        );
    }
    text + if has_ari {
        " same => n,Stasis(desk)\n"
    } else {
        ""
    } + " same => n,Dial(PJSIP/100)\n"
}

fn start_plain(
    hosts: &BareHosts,
    host: &Host,
    files: [(&str, String); 4],
) -> Result<PlainAsterisk> {
    let own = [
        ("pjsip.conf", "[udp]\ntype=transport\nbind=0.0.0.0\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no\n#include phones.conf\n".to_owned()),
        ("http.conf", "[general]\nenabled=yes\nbindaddr=0.0.0.0\n".to_owned()),
    ];
    let files = files.into_iter().chain(own);
    let files: Vec<_> = files
        .map(|(name, text)| (format!("etc/asterisk/{name}"), text.into()))
        .collect();
    let plain = PlainAsterisk::start(host, &hosts.folder(0).with_file_name("plain"), &files)?;
    wait_until("the plain Asterisk", WAIT_TIMEOUT, || {
        let printed = plain.console("core waitfullybooted");
        Ok(printed.is_ok_and(|it| it.contains("fully booted")))
    })?;
    Ok(plain)
}

/// It reads its events until that Asterisk ends.
fn log_in_panel(host: &Host, port: u16) -> Result<()> {
    let endpoint = AmiEndpoint {
        address: SocketAddrV4::new(Ipv4Addr::LOCALHOST, port),
        user: "desk",
    };
    let client = run_in(&host.path(), || {
        Client::connect_with(endpoint, "system,call")
    })??;
    client.stream().set_read_timeout(None)?;
    thread::spawn(move || std::io::copy(&mut client.stream(), &mut std::io::sink()));
    Ok(())
}

fn hand_back(client: &ari::Client, event: &serde_json::Value) {
    if event["type"] == "StasisStart" {
        drop(client.send(&format!("POST channels/{}/continue", subject(event))));
    }
}
