//! Calls with audio that are to outlast a trouble. One has lived if all its phones still receive audio at the end,
//! when one call is first resumed and another transferred.

use std::net::SocketAddrV4;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::joined;
use super::setup::{OfficeNetwork, new_certificate};
use crate::ari::{self, Client, Program};
use crate::call::{Call, Caller};
use crate::cluster::wait_until;
use crate::linphone::Linphone;
use crate::netns::Host;
use crate::phone::Phone;
use crate::pjsip_phone::{Kind, PjsipPhone};
use crate::softphone::{Softphone, has_audio};

const TIMEOUT: Duration = Duration::from_secs(15);
/// A recovery may still be under way when the work ends.
const LAST_CHANCE: Duration = Duration::from_secs(6);
const LISTENING: Duration = Duration::from_millis(400);
/// A BYE may need a new TLS connection.
const BYE_TIME: Duration = Duration::from_secs(1);
/// Linphone would hang up after 30 s without audio, and so hide whether the PBX has kept its call.
const LONG_RTP_TIMEOUT: &str = "[rtp]\nnortp_timeout=900";
const ECHO: &str = "100";

/// What became of a call.
#[derive(Clone, Debug)]
pub struct CallOutcome {
    /// Which of the office's calls it is.
    pub name: &'static str,
    /// One of its phones uses TCP or TLS.
    pub has_connection: bool,
    /// It is in an application that `calls.recover` can resume.
    pub is_recoverable: bool,
    /// Whether it went on to the end.
    pub has_lived: bool,
    /// The longest gap in its caller's audio, in milliseconds; 0 for a call on hold, and for one whose caller is another program.
    pub longest_silence: u64,
}

/// What sets a call apart.
#[derive(Clone, Copy, PartialEq)]
enum Manner {
    OverUdp,
    OverConnection,
    InScript,
    /// Its caller has put it on hold, and resumes it at the end.
    Held,
    /// At the end its caller transfers the other party to an echo.
    Transferred,
}

#[derive(Debug)]
pub(super) struct Phones {
    pbx: SocketAddrV4,
    /// Those of the desk, the agent, the remote phone and the provider.
    hosts: [Host; 4],
    /// The phones of the recorded, the held and the transferred call.
    desks: [Phone; 3],
    /// These are restarted after a lost call, as their users would do.
    agent: Option<Softphone>,
    remote: Option<Linphone>,
    /// A phone whose partner has to wait for it, and a trunk over TLS.
    pjsip: [Option<PjsipPhone>; 2],
    callers: Vec<Call>,
    /// Of the ARI application `office`.
    program: Program,
}

impl Phones {
    pub(super) fn new(network: &OfficeNetwork, pbx: SocketAddrV4) -> Result<Self> {
        let desk = |number, port| {
            let own = SocketAddrV4::new(network.desk.address, port);
            Phone::start_at(&network.desk.path(), own, number)
        };
        Ok(Self {
            pbx,
            hosts: [
                &network.desk,
                &network.agent,
                &network.remote,
                &network.outside,
            ]
            .map(Host::clone),
            desks: [desk("101", 5060)?, desk("105", 5105)?, desk("106", 5106)?],
            agent: None,
            remote: None,
            pjsip: [None, None],
            callers: Vec::new(),
            program: Program::spawn(
                Client::new(&network.desk.path(), *pbx.ip(), ari::KEY),
                "office",
                ari::bot::answer_with_bot,
            ),
        })
    }

    pub(super) fn place_calls(&mut self) -> Result<()> {
        self.try_calls().inspect_err(|_| {
            (self.agent, self.remote, self.pjsip) = (None, None, [None, None]);
            self.callers.drain(..).for_each(|call| drop(call.hang_up()));
        })
    }

    fn try_calls(&mut self) -> Result<()> {
        let (pbx, [desk, agent, remote, outside]) = (self.pbx, &self.hosts);
        for phone in &self.desks {
            phone.register(pbx, 3600)?;
        }
        if self.agent.is_none() {
            let account = format!("<sip:102@{pbx};transport=tcp>;answermode=auto");
            self.agent = Some(Softphone::start_as(
                &agent.path(),
                agent.address,
                agent.address.into(),
                &account,
            )?);
        }
        let server = format!("{}:5061;transport=tls", pbx.ip());
        let linphone = self.remote.take().map_or_else(
            || Linphone::start(remote, "103", &server, LONG_RTP_TIMEOUT),
            Ok,
        )?;
        self.remote.insert(linphone).ask("call 100")?;
        let [home, trunk] = &mut self.pjsip;
        if home.is_none() {
            *home = Some(PjsipPhone::start(
                desk,
                *pbx.ip(),
                "104",
                Kind::PhoneWithRetry(2),
            )?);
        }
        let start_trunk = || {
            PjsipPhone::start(
                outside,
                *pbx.ip(),
                "carrier",
                Kind::Trunk(&new_certificate()?),
            )
        };
        let started = trunk.take().map_or_else(start_trunk, Ok)?;
        trunk.insert(started).ask("dial 901")?;
        self.program.wait_connections(1)?;
        for (host, number) in [
            (desk, "310"),
            (desk, "101"),
            (desk, "400"),
            (outside, "900"),
            (desk, "104"),
            (desk, "300"),
            (desk, "106"),
            (desk, "105"),
        ] {
            let caller = Caller {
                follows_contact: true,
                ..Caller::default()
            };
            self.callers.push(Call::begin_with_audio_as(
                caller,
                &host.path(),
                host.address,
                pbx,
                number,
            )?);
        }
        let held = self.callers.last_mut().context("no call was placed")?;
        wait_until("audio", TIMEOUT, || {
            Ok(is_audible(|| held.take_audio_gap()))
        })?;
        held.toggle_hold()?;
        for (host, name) in [
            (agent, "the agent over TCP"),
            (remote, "the phone over TLS"),
        ] {
            wait_until("audio", TIMEOUT, || has_audio(&host.path())).context(name)?;
        }
        self.pjsip
            .iter()
            .flatten()
            .try_for_each(PjsipPhone::wait_audio)
    }

    /// Keeps the calls up until `is_over`, and then ends them.
    pub(super) fn talk(&mut self, is_over: &AtomicBool) -> Vec<CallOutcome> {
        let ([recorded, held, transferred], [_, agent, remote, _]) = (&self.desks, &self.hosts);
        let hears = |host: &Host| has_audio(&host.path()).unwrap_or(false);
        let pjsip_hears = |at: usize| {
            self.pjsip[at]
                .as_ref()
                .is_some_and(|it| it.hears().unwrap_or(false))
        };
        let mut callers = self.callers.drain(..);
        let desk_hears = |phone: &Phone| is_audible(|| phone.take_audio_gap());
        #[rustfmt::skip]
        let others: [(_, _, &(dyn Fn() -> bool + Sync)); 10] = [
            ("caller in an ARI application", Manner::OverUdp, &|| true),
            ("recorded call over UDP", Manner::OverUdp, &|| desk_hears(recorded)),
            ("caller who waits in a queue", Manner::OverUdp, &|| true),
            ("trunk's call to an agent over TCP", Manner::OverConnection, &|| hears(agent)),
            ("call to PJSIP over TLS", Manner::OverConnection, &|| pjsip_hears(0)),
            ("caller in an AGI script", Manner::InScript, &|| true),
            ("call that is transferred", Manner::Transferred, &|| desk_hears(transferred)),
            ("call on hold", Manner::Held, &|| desk_hears(held)),
            ("trunk's call over TLS", Manner::OverConnection, &|| pjsip_hears(1)),
            ("call over TLS", Manner::OverConnection, &|| hears(remote)),
        ];
        let all_checked = &Barrier::new(others.len());
        let outcomes = thread::scope(|scope| {
            let threads = others.map(|(name, manner, other_hears)| {
                let caller = callers.next();
                scope.spawn(move || {
                    let mut caller = caller;
                    let silence =
                        listen(caller.as_mut(), is_over).filter(|_| manner != Manner::Held);
                    let (caller, is_heard) = check_audio(caller, manner, other_hears);
                    // A hangup can release a move that waits for that call. In mode Pod, a request that crosses a move gets no response.
                    all_checked.wait();
                    CallOutcome {
                        name,
                        has_connection: manner == Manner::OverConnection,
                        is_recoverable: manner != Manner::InScript,
                        has_lived: caller.is_none_or(|call| call.hang_up().is_ok()) && is_heard,
                        longest_silence: silence.unwrap_or_default().as_millis() as u64,
                    }
                })
            });
            threads.map(joined)
        });
        // Its caller has left. A phone that has lost its call has none to end.
        transferred.hang_up().ok();
        let [_, _, _, of_agent, of_home, .., of_trunk, of_remote] = &outcomes;
        for (phone, outcome) in self.pjsip.iter_mut().zip([of_home, of_trunk]) {
            phone.take_if(|phone| phone.ask("hangup").is_err() || needs_restart(outcome));
        }
        self.agent
            .take_if(|phone| !of_agent.has_lived || phone.wait_calls(0).is_err());
        self.remote
            .take_if(|phone| phone.ask("terminate all").is_err() || needs_restart(of_remote));
        outcomes.into()
    }
}

/// A phone that has lost its call first gets the time to hang up. Otherwise a draining Asterisk would wait for that call until its timeout.
fn needs_restart(outcome: &CallOutcome) -> bool {
    if !outcome.has_lived {
        thread::sleep(BYE_TIME);
    }
    !outcome.has_lived
}

/// Until `is_over`. Returns the longest gap in the caller's audio.
fn listen(mut caller: Option<&mut Call>, is_over: &AtomicBool) -> Option<Duration> {
    // That gap is from before the round.
    caller.as_ref().and_then(|call| call.take_audio_gap());
    while !is_over.load(Ordering::Relaxed) {
        match &mut caller {
            Some(call) => call.accept_reinvites(LISTENING),
            None => thread::sleep(LISTENING),
        }
    }
    caller?.take_audio_gap()
}

/// Resumes or transfers the call. Returns the caller unless it has left, and whether all phones receive audio.
fn check_audio(
    mut caller: Option<Call>,
    manner: Manner,
    other_hears: &dyn Fn() -> bool,
) -> (Option<Call>, bool) {
    let mut is_held = manner == Manner::Held;
    let heard = wait_until("audio", LAST_CHANCE, || {
        is_held = is_held
            && caller
                .as_mut()
                .is_some_and(|call| call.toggle_hold().is_err());
        let hears = caller
            .as_ref()
            .is_none_or(|call| !is_held && is_audible(|| call.take_audio_gap()));
        if let Some(call) = caller.as_mut().filter(|_| !hears) {
            call.accept_reinvites(LISTENING);
        }
        Ok(hears && other_hears())
    });
    match caller {
        Some(call) if manner == Manner::Transferred && heard.is_ok() => {
            let has_echo = call.transfer(ECHO).is_ok() && {
                // The caller's last audio must not be taken for the echo.
                thread::sleep(LISTENING);
                wait_until("the echo", LAST_CHANCE, || Ok(other_hears())).is_ok()
            };
            (None, has_echo)
        }
        _ => (caller, heard.is_ok()),
    }
}

/// The second reading is the time since the last packet.
fn is_audible(take_gap: impl Fn() -> Option<Duration>) -> bool {
    take_gap()
        .and_then(|_| take_gap())
        .is_some_and(|gap| gap < LISTENING)
}
