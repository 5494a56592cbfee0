//! Calls with audio that are to outlast a trouble. One has lived if all its phones still receive audio at the end.

use std::net::SocketAddrV4;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::joined;
use super::setup::{OfficeNetwork, new_certificate};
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

/// What became of a call.
#[derive(Clone, Debug)]
pub struct CallOutcome {
    /// Which of the office's calls it is.
    pub name: &'static str,
    /// One of its phones uses TCP or TLS.
    pub has_connection: bool,
    /// Whether it went on to the end.
    pub has_lived: bool,
}

#[derive(Debug)]
pub(super) struct Phones {
    pbx: SocketAddrV4,
    /// Those of the desk, the agent, the remote phone and the provider.
    hosts: [Host; 4],
    desk: Phone,
    /// These are restarted after a lost call, as their users would do.
    agent: Option<Softphone>,
    remote: Option<Linphone>,
    /// A phone whose partner has to wait for it, and a trunk over TLS.
    pjsip: [Option<PjsipPhone>; 2],
    callers: Vec<Call>,
}

impl Phones {
    pub(super) fn new(network: &OfficeNetwork, pbx: SocketAddrV4) -> Result<Self> {
        Ok(Self {
            pbx,
            hosts: [
                &network.desk,
                &network.agent,
                &network.remote,
                &network.outside,
            ]
            .map(Host::clone),
            desk: Phone::start(&network.desk.path(), network.desk.address, "101")?,
            agent: None,
            remote: None,
            pjsip: [None, None],
            callers: Vec::new(),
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
        self.desk.register(pbx, 3600)?;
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
        let linphone = self
            .remote
            .take()
            .map_or_else(|| Linphone::start(remote, "103", &server, ""), Ok)?;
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
        for (host, number) in [
            (desk, "101"),
            (desk, "400"),
            (outside, "900"),
            (desk, "104"),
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
        let (desk, [_, agent, remote, _]) = (&self.desk, &self.hosts);
        let hears = |host: &Host| has_audio(&host.path()).unwrap_or(false);
        let pjsip_hears = |at: usize| {
            self.pjsip[at]
                .as_ref()
                .is_some_and(|it| it.hears().unwrap_or(false))
        };
        let mut callers = self.callers.drain(..);
        let others: [(_, _, &(dyn Fn() -> bool + Sync)); 6] = [
            ("recorded call over UDP", false, &|| {
                is_audible(|| desk.take_audio_gap())
            }),
            ("caller who waits in a queue", false, &|| true),
            ("trunk's call to an agent over TCP", true, &|| hears(agent)),
            ("call to PJSIP over TLS", true, &|| pjsip_hears(0)),
            ("trunk's call over TLS", true, &|| pjsip_hears(1)),
            ("call over TLS", true, &|| hears(remote)),
        ];
        let outcomes = thread::scope(|scope| {
            let threads = others.map(|(name, has_connection, other_hears)| {
                let caller = callers.next();
                scope.spawn(move || CallOutcome {
                    name,
                    has_connection,
                    has_lived: lives(caller, other_hears, is_over),
                })
            });
            threads.map(joined)
        });
        let [.., of_agent, of_home, of_trunk, of_remote] = &outcomes;
        for (phone, outcome) in self.pjsip.iter_mut().zip([of_home, of_trunk]) {
            phone.take_if(|phone| phone.ask("hangup").is_err() || !outcome.has_lived);
        }
        self.agent
            .take_if(|phone| !of_agent.has_lived || phone.wait_calls(0).is_err());
        self.remote
            .take_if(|phone| phone.ask("terminate all").is_err() || !of_remote.has_lived);
        outcomes.into()
    }
}

fn lives(mut caller: Option<Call>, other_hears: &dyn Fn() -> bool, is_over: &AtomicBool) -> bool {
    while !is_over.load(Ordering::Relaxed) {
        match &mut caller {
            Some(call) => call.accept_reinvites(LISTENING),
            None => thread::sleep(LISTENING),
        }
    }
    let heard = wait_until("audio", LAST_CHANCE, || {
        let hears = caller
            .as_ref()
            .is_none_or(|call| is_audible(|| call.take_audio_gap()));
        if let Some(call) = caller.as_mut().filter(|_| !hears) {
            call.accept_reinvites(LISTENING);
        }
        Ok(hears && other_hears())
    });
    caller.is_none_or(|call| call.hang_up().is_ok()) && heard.is_ok()
}

/// The second reading is the time since the last packet.
fn is_audible(take_gap: impl Fn() -> Option<Duration>) -> bool {
    take_gap()
        .and_then(|_| take_gap())
        .is_some_and(|gap| gap < LISTENING)
}
