//! Two baresip phones on the [`Internet`], one of them behind NAT, and the judge of their call. Each plays a tone of its own, and hears the other
//! while RTP with that one's tone arrives on its link.

use std::net::SocketAddrV4;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};

use super::Internet;
use crate::bare_hosts::phone_section;
use crate::call_capture::{CallCapture, CapturedPackets};
use crate::call_flows::tones::has_tone;
use crate::cluster::wait_until;
use crate::netns::Host;
use crate::softphone::Softphone;

/// For extensions.conf.
pub const DIALPLAN: &str = "[default]\nexten => _10X,1,Dial(PJSIP/${EXTEN},20)\n";
const NAT: &str = "force_rport=yes\nrtp_symmetric=yes\nrewrite_contact=yes\n";
const NUMBERS: [&str; 2] = ["101", "102"];
const TONES_HERTZ: [u16; 2] = [700, 1100];
/// Half a second of a tone is sound.
const SOUND_FRAMES: usize = 25;
/// For what takes a second or less on an idle machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);
/// For an address that is still on its way to the first active.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_mins(1);

/// For pjsip.conf: both phones, and an endpoint that answers anybody's OPTIONS.
pub fn endpoints() -> String {
    let phones = NUMBERS.map(|number| phone_section(number, NAT) + "remove_existing=yes\n\n");
    phones.concat() + "[anonymous]\ntype=endpoint\ncontext=nowhere\nallow=!all,ulaw\n\n"
}

/// Phone 101 behind NAT, and phone 102 with a public address. Both answer by themselves.
#[derive(Debug)]
pub struct Phones {
    softphones: [Softphone; 2],
    hosts: [Host; 2],
}

/// An established call.
#[derive(Debug)]
pub struct PhoneCall<'a> {
    phones: &'a Phones,
    receivers: [Receiver; 2],
}

/// What the phones noticed of a fault.
#[derive(Clone, Debug)]
pub struct CallOutcome {
    /// Why the call did not go on, if it did not.
    pub lost: Option<String>,
    /// The longest time in which phone 101, and phone 102, did not hear the other.
    pub pauses: [Duration; 2],
    /// When the later of those two pauses ended.
    pub resumed_at: SystemTime,
}

/// What has reached one phone.
#[derive(Debug)]
struct Receiver {
    capture: CallCapture,
    /// The other phone's tone.
    hertz: u16,
    /// The arrival of each frame with that tone.
    heard: Vec<SystemTime>,
    /// Each accepted INVITE's time and Call-ID.
    accepted: Vec<(SystemTime, String)>,
}

impl Phones {
    /// Waits until `server` answers, and registers both phones there.
    pub fn register(internet: &Internet, server: SocketAddrV4) -> Result<Self> {
        Self::register_at(internet, internet.behind_nat(), server)
    }

    /// Like `register`, with phone 101 on the second server, where no NAT protects it.
    pub fn register_without_nat(internet: &Internet, server: SocketAddrV4) -> Result<Self> {
        Self::register_at(internet, internet.servers()[1], server)
    }

    fn register_at(internet: &Internet, first: &Host, server: SocketAddrV4) -> Result<Self> {
        internet.wait_answer(server, FIRST_ANSWER_TIMEOUT)?;
        let accounts = NUMBERS.map(|number| format!("<sip:{number}@{server}>"));
        Self::start([first, internet.without_nat()], &accounts, "")
    }

    /// Registers the phones with a line each of baresip's file `accounts`, and further lines of its file `config`.
    pub fn register_as(internet: &Internet, accounts: &[String; 2], config: &str) -> Result<Self> {
        Self::start(
            [internet.behind_nat(), internet.without_nat()],
            accounts,
            config,
        )
    }

    fn start(hosts: [&Host; 2], accounts: &[String; 2], config: &str) -> Result<Self> {
        let hosts = hosts.map(Host::clone);
        let start = |index: usize| {
            let (host, hertz) = (&hosts[index], TONES_HERTZ[index]);
            Softphone::start_configured(
                &host.path(),
                host.address,
                host.address.into(),
                &format!("{};answermode=auto;audio_codecs=PCMU", accounts[index]),
                &format!("{config}audio_source ausine,{hertz}\n"),
            )
        };
        Ok(Self {
            softphones: [start(0)?, start(1)?],
            hosts,
        })
    }

    /// Phone 101 and phone 102.
    pub fn softphones(&self) -> &[Softphone; 2] {
        &self.softphones
    }

    /// Phone 101 calls phone 102. Returns when each hears the other.
    pub fn call(&self) -> Result<PhoneCall<'_>> {
        self.dial(0, NUMBERS[1], WAIT_TIMEOUT)
    }

    /// Like `call`, from the phone with this index to the other's number or URI.
    pub fn dial(&self, caller: usize, target: &str, limit: Duration) -> Result<PhoneCall<'_>> {
        let receiver = |index: usize| -> Result<Receiver> {
            Ok(Receiver {
                capture: CallCapture::open(&self.hosts[index])?,
                hertz: TONES_HERTZ[1 - index],
                heard: Vec::new(),
                accepted: Vec::new(),
            })
        };
        let mut call = PhoneCall {
            phones: self,
            receivers: [receiver(0)?, receiver(1)?],
        };
        self.softphones[caller].ask(&format!("dial {target}"))?;
        call.wait_sound(limit)?;
        Ok(call)
    }

    /// Ends whatever calls the phones have.
    pub fn hang_up(&self) -> Result<()> {
        let mut phones = self.softphones.iter();
        phones.try_for_each(|phone| phone.ask("hangup").map(drop))
    }
}

impl PhoneCall<'_> {
    /// Waits until each phone has heard the other for half a second from now on.
    pub fn wait_sound(&mut self, limit: Duration) -> Result<()> {
        let now = SystemTime::now();
        self.wait_each("sound", limit, |receiver| receiver.has_sound_after(now))
    }

    /// Waits until each phone has accepted a re-INVITE of this call after `fault_at`, and then heard the other for half a second.
    pub fn wait_recovered(&mut self, fault_at: SystemTime, limit: Duration) -> Result<()> {
        self.wait_each("a re-INVITE", limit, |receiver| {
            receiver.reinvited_after(fault_at).is_some()
        })?;
        self.wait_each("sound after the re-INVITE", WAIT_TIMEOUT, |receiver| {
            let at = receiver.reinvited_after(fault_at);
            at.is_some_and(|at| receiver.has_sound_after(at))
        })
    }

    /// The call went on if it is [recovered](Self::wait_recovered) within `limit`, and then [ends](Self::finish).
    pub fn judge(mut self, fault_at: SystemTime, limit: Duration) -> Result<CallOutcome> {
        let recovered = self.wait_recovered(fault_at, limit);
        let mut outcome = self.finish(fault_at)?;
        if let Err(error) = recovered {
            outcome.lost = Some(format!("{error:#}"));
        }
        Ok(outcome)
    }

    /// Measures the pauses that end after `since`. Then the phone behind NAT hangs up: the call is lost unless that ends it at the other phone.
    pub fn finish(mut self, since: SystemTime) -> Result<CallOutcome> {
        self.receivers.iter_mut().for_each(Receiver::receive);
        let now = SystemTime::now();
        let pauses = self.receivers.each_ref();
        let pauses = pauses.map(|receiver| longest_pause(&receiver.heard, since, now));
        let [behind_nat, other] = &self.phones.softphones;
        let is_up = behind_nat.has_calls(1)? && other.has_calls(1)?;
        behind_nat.ask("hangup")?;
        let ended = wait_until("the hangup to reach phone 102", WAIT_TIMEOUT, || {
            other.has_calls(0)
        });
        self.phones.hang_up()?;
        Ok(CallOutcome {
            lost: if is_up {
                ended.err().map(|error| format!("{error:#}"))
            } else {
                Some("the call ended before the hangup".into())
            },
            pauses: pauses.map(|(length, _)| length),
            resumed_at: pauses[0].1.max(pauses[1].1),
        })
    }

    fn wait_each(
        &mut self,
        what: &str,
        limit: Duration,
        condition: impl Fn(&Receiver) -> bool,
    ) -> Result<()> {
        let waited = wait_until(what, limit, || {
            self.receivers.iter_mut().for_each(Receiver::receive);
            Ok(self.receivers.iter().all(&condition))
        });
        waited.with_context(|| {
            let phones = NUMBERS.iter().zip(&self.receivers);
            let waiting = phones.filter(|(_, receiver)| !condition(receiver));
            let numbers: Vec<_> = waiting.map(|(number, _)| *number).collect();
            format!("at phone {}", numbers.join(" and "))
        })
    }
}

impl CallOutcome {
    /// The longer of the two pauses.
    pub fn pause(&self) -> Duration {
        self.pauses[0].max(self.pauses[1])
    }
}

impl Receiver {
    fn receive(&mut self) {
        let CapturedPackets { accepted, rtp } = self.capture.take();
        self.accepted.extend(accepted);
        let tone = rtp
            .iter()
            .filter(|(_, audio)| has_tone(audio, self.hertz, 1));
        self.heard.extend(tone.map(|(at, _)| *at));
    }

    fn has_sound_after(&self, since: SystemTime) -> bool {
        self.heard.iter().filter(|at| **at > since).count() >= SOUND_FRAMES
    }

    fn reinvited_after(&self, since: SystemTime) -> Option<SystemTime> {
        let (_, first) = self.accepted.first()?;
        let mut accepted = self.accepted.iter();
        let again = accepted.find(|(at, call_id)| *at > since && call_id == first);
        again.map(|(at, _)| *at)
    }
}

/// The length and the end of the longest pause that ends after `since`. One that has not ended lasts until `now`.
fn longest_pause(
    heard: &[SystemTime],
    since: SystemTime,
    now: SystemTime,
) -> (Duration, SystemTime) {
    let pauses = heard.iter().zip(heard.iter().skip(1).chain([&now]));
    pauses
        .filter(|(_, end)| **end > since)
        .map(|(start, end)| (end.duration_since(*start).unwrap_or_default(), *end))
        .max()
        .unwrap_or((Duration::ZERO, now))
}
