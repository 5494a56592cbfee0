//! Hosts with the configuration in `asterisk/`, and four baresip phones that carry out steps. It judges nothing.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, mem};

use anyhow::{Context, Result, bail};
use pbx_crds::calls::CallsSpec;

use super::call_steps::CallSteps;
use super::model::PhoneState;
use super::reception::Reception;
use super::step::{PHONES, Phone, Step, Transport};
use super::tones::{self, MUSIC_HERTZ, Period};
use crate::bare_hosts::{BareHosts, BareSettings, PBX, VIP};
use crate::certificate::server_pem;
use crate::softphone::Softphone;

pub(super) const HEALTHY_TIMEOUT: Duration = Duration::from_secs(90);
/// baresip plays a file, and sends it as it is.
const PHONE_SETTINGS: &str =
    "module aufile.so\nmodule l16.so\nausrc_srate 8000\nausrc_channels 1\n";
/// A tone is heard if it fills this many frames.
const HEARD_FRAMES: usize = 2;
/// The dialplan's request to a payment provider. It logs its first argument, and waits for up to a minute while the file in its second exists.
const BOOKING: &str = "echo \"$1\" >> /var/log/asterisk/effects\nfor _ in $(seq 600); do [ -e \"$2\" ] && sleep 0.1; done\n";

#[derive(Debug)]
pub(super) struct FlowPhones {
    phones: Vec<Softphone>,
    receptions: Vec<Reception>,
    /// Each phone's established calls when it was last observed.
    established: [usize; PHONES.len()],
    /// The voices that each phone has heard since [`Self::take_heard`], of either period.
    heard: [BTreeSet<Phone>; PHONES.len()],
    period: Period,
    transport: Transport,
    pub(super) hosts: BareHosts,
}

impl FlowPhones {
    pub(super) fn start(name: &str, transport: Transport) -> Result<Self> {
        let certificate = server_pem(&format!("IP:{VIP}"))?;
        let mut files = vec![("tls.pem".to_owned(), certificate.clone())];
        let folder = pbx_testkit::repository().join("tests/src/call_flows/asterisk");
        for file in fs::read_dir(folder).context("list Asterisk's files")? {
            let file = file?;
            let text = fs::read_to_string(file.path()).context("read a file of Asterisk")?;
            files.push((
                file.file_name().to_string_lossy().into_owned(),
                text.replace("TRANSPORT", transport.name()),
            ));
        }
        let hosts = BareHosts::start_with(BareSettings {
            calls: CallsSpec {
                recover: true,
                ..CallsSpec::default()
            },
            clients: PHONES.len() as u8,
            has_vip: true,
            has_ami_hub: false,
            files,
            ..BareSettings::plain(name, 3)
        })?;
        let mut office = Self {
            phones: Vec::new(),
            receptions: Vec::new(),
            established: [0; PHONES.len()],
            heard: Default::default(),
            period: Period::BeforeKill,
            transport,
            hosts,
        };
        // Asterisk opens a connection to call a phone.
        let pem = office.hosts.folder(0).join("phone.pem");
        fs::write(&pem, certificate).context("write the phones' certificate")?;
        let settings = format!("{PHONE_SETTINGS}sip_certificate {}\n", pem.display());
        for root in office.roots() {
            fs::write(root.join("tmp/music.sln"), tones::second_of(MUSIC_HERTZ))
                .context("write the music")?;
            fs::write(root.join("tmp/click.sln"), [0; 320]).context("write a prompt")?;
            fs::write(root.join("tmp/booking.sh"), BOOKING).context("write a script")?;
        }
        office.hosts.wait_healthy(HEALTHY_TIMEOUT)?;
        for phone in PHONES {
            for period in [Period::BeforeKill, Period::AfterKill] {
                fs::write(
                    office.voice_file(phone, period),
                    tones::voice(phone, period),
                )
                .context("write a phone's tone")?;
            }
            let host = office.hosts.host(office.hosts.count() + index(phone));
            let account = format!(
                "<sip:10{phone}@{}>;answermode=manual;audio_codecs=L16/8000/1",
                office.server(phone)
            );
            let softphone = Softphone::start_configured(
                &host.path(),
                host.address,
                host.address.into(),
                &account,
                &settings,
            )?;
            office.phones.push(softphone);
            office.receptions.push(Reception::open(host)?);
        }
        Ok(office)
    }

    /// The root file system of each host's Asterisk.
    pub(super) fn roots(&self) -> Vec<PathBuf> {
        (0..self.hosts.count())
            .map(|host| self.hosts.folder(host).join("root"))
            .collect()
    }

    /// Gives each phone its tone of that period.
    pub(super) fn begin(&mut self, period: Period) -> Result<()> {
        self.period = period;
        PHONES
            .into_iter()
            .try_for_each(|phone| self.set_tone(phone))
    }

    /// Applies to established and future calls. baresip cannot change the tone of a call that rings.
    fn set_tone(&self, phone: Phone) -> Result<()> {
        let command = format!(
            "ausrc aufile,{}",
            self.voice_file(phone, self.period).display()
        );
        self.phones[index(phone)].ask(&command).map(drop)
    }

    fn server(&self, phone: Phone) -> String {
        format!("{VIP};transport={}", self.transport.of(phone).name())
    }

    fn voice_file(&self, phone: Phone, period: Period) -> PathBuf {
        self.hosts
            .folder(0)
            .join(format!("voice-{phone}-{period:?}.wav"))
    }

    /// `call` is the number of the step's call.
    pub(super) fn perform(&self, step: Step, call: usize) -> Result<()> {
        self.tell_dialplan(step, call)?;
        let (phone, command) = match step {
            Step::Dial(phone, to) | Step::Consult(phone, to) => (
                phone,
                format!("dial sip:{}@{}", to.number(), self.server(phone)),
            ),
            Step::Answer(phone) => (phone, "accept".into()),
            Step::Hold(phone) => (phone, "hold".into()),
            Step::Resume(phone) => (phone, "resume".into()),
            Step::BlindTransfer(phone, to) => {
                (phone, format!("transfer sip:{}@{PBX}", to.number()))
            }
            Step::AttendedTransfer(phone) | Step::TransferInConsultation(phone) => {
                let (referred, replaced) =
                    match self.reception(phone).open_dialogs().collect::<Vec<_>>()[..] {
                        [held, newer] if step == Step::AttendedTransfer(phone) => (held, newer),
                        [held, newer] => (newer, held),
                        _ => bail!("phone {phone} has no two calls"),
                    };
                self.phones[index(phone)].ask(&format!("callfind {}", referred.call_id))?;
                let dialog = format!(
                    "{}%3Bto-tag%3D{}%3Bfrom-tag%3D{}",
                    replaced.call_id, replaced.remote_tag, replaced.own_tag
                );
                (phone, format!("transfer sip:{PBX}?Replaces={dialog}"))
            }
            Step::ToggleMute(phone) | Step::Pay(phone) => (phone, "sndcode 1".into()),
            Step::PayAndWait(phone) => (phone, "sndcode 2".into()),
            Step::HangUp(phone) => (phone, "hangup".into()),
        };
        self.phones[index(phone)].ask(&command).map(drop)
    }

    /// Tells the dialplan for each call of a flow whether a caller is unanswered at the kill.
    pub(super) fn write_replay_flags(&self, calls: &[CallSteps]) -> Result<()> {
        for root in self.roots() {
            for (number, call) in calls.iter().enumerate() {
                let is_replayed = u8::from(call.at_kill.unanswered > 0).to_string();
                fs::write(root.join(format!("tmp/replayed-{number}")), is_replayed)
                    .context("write a file for the dialplan")?;
            }
        }
        Ok(())
    }

    /// Writes the files from which the dialplan learns a new call's number, and whether a booking returns.
    pub(super) fn tell_dialplan(&self, step: Step, call: usize) -> Result<()> {
        for root in self.roots() {
            let waiting = root.join(format!("tmp/waiting-{call}"));
            let written = match step {
                Step::Dial(phone, _) | Step::Consult(phone, _) => {
                    fs::write(root.join(format!("tmp/call-10{phone}")), call.to_string())
                }
                Step::PayAndWait(_) => fs::write(waiting, ""),
                Step::HangUp(_) if waiting.exists() => fs::remove_file(waiting),
                _ => Ok(()),
            };
            written.context("write a file for the dialplan")?;
        }
        Ok(())
    }

    /// The calls that a phone shows, and what it has received since it was last observed.
    pub(super) fn observe(&mut self, phone: Phone) -> Result<PhoneState> {
        let calls = self.phones[index(phone)].ask("listcalls")?;
        let [all, established, incoming] =
            ["[line ", "ESTABLISHED", "INCOMING"].map(|word| calls.matches(word).count());
        if mem::replace(&mut self.established[index(phone)], established) < established {
            self.set_tone(phone)?;
        }
        let samples = self.receptions[index(phone)].receive(&self.phones[index(phone)])?;
        for period in [Period::BeforeKill, Period::AfterKill] {
            self.heard[index(phone)].extend(tones::voices(&samples, period, HEARD_FRAMES));
        }
        Ok(PhoneState {
            established,
            incoming,
            outgoing: all - established - incoming,
            voices: tones::voices(&samples, self.period, HEARD_FRAMES),
            has_music: tones::has_tone(&samples, MUSIC_HERTZ, HEARD_FRAMES),
        })
    }

    /// All voices that a phone has heard since the last call, however briefly.
    pub(super) fn take_heard(&mut self, phone: Phone) -> BTreeSet<Phone> {
        mem::take(&mut self.heard[index(phone)])
    }

    /// What a phone had received when it was last observed.
    pub(super) fn reception(&self, phone: Phone) -> &Reception {
        &self.receptions[index(phone)]
    }

    /// Prints the first line of each message that a phone has received.
    pub(super) fn print_messages(&self) -> Result<()> {
        for (phone, softphone) in PHONES.iter().zip(&self.phones) {
            let messages = softphone.received_since(&mut 0)?;
            let starts: Vec<_> = messages
                .iter()
                .filter_map(|it| it.lines().next()?.split(" sip:").next())
                .collect();
            eprintln!(
                "  phone {phone} got {:?}",
                &starts[starts.len().saturating_sub(20)..]
            );
        }
        Ok(())
    }

    /// The members of the conference, with those who wait.
    pub(super) fn conference_size(&self) -> Result<usize> {
        let active = *self.hosts.actives().first().context("no host is active")?;
        let list = self.hosts.console(active, "confbridge list room")?;
        let is_member = |line: &&str| line.starts_with("PJSIP/") || line.starts_with("Local/");
        Ok(list.lines().filter(is_member).count())
    }

    /// The channels of the active's Asterisk, and the legs that any sidecar tracks.
    pub(super) fn leftovers(&self) -> Result<Vec<String>> {
        let active = *self.hosts.actives().first().context("no host is active")?;
        let channels = self.hosts.console(active, "core show channels concise")?;
        let mut found: Vec<_> = channels
            .lines()
            .map(|line| format!("channel {line}"))
            .collect();
        for host in 0..self.hosts.count() {
            for metric in ["pbxha_call_legs", "pbxha_ringing_legs"] {
                let legs = self.hosts.metric(host, metric)?;
                found.extend((legs > 0.0).then(|| format!("{metric} {legs} on host {host}")));
            }
        }
        Ok(found)
    }
}

fn index(phone: Phone) -> usize {
    usize::from(phone - 1)
}
