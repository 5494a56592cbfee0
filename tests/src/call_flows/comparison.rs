//! Runs a flow in two offices, step by step, and kills the active Asterisk of one. After each step it waits until the same parties talk in both, and
//! checks what the phones were told and have heard on the way. At the end it has the records judged.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;

use super::call_steps::{CallSteps, call_numbers};
use super::flow::Flow;
use super::invariants::{self, Invariant, Times, Violation};
use super::model::Model;
use super::office::{FlowPhones, HEALTHY_TIMEOUT};
use super::records::Records;
use super::step::{PHONES, Phone, Step, Target, Transport};
use super::tones::Period;
use super::{differences, exemptions, history};
use crate::bare_hosts::wait_for_other;
use crate::troubles::freeze;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// For Asterisk to write the records of channels that have ended.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(5);
/// Five frames of audio.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// So many polls in a row must find no difference, lest a passing state counts.
const STEADY_POLLS: u32 = 3;
/// A state lasts this long where a wrong bill or recording must be longer than the invariants' tolerances.
const LONG_STATE: Duration = Duration::from_secs(2);

/// What a flow has shown, if the same parties have talked throughout and the history is true.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    pub(super) violations: Vec<Violation>,
    /// The smaller ones, which break no invariant.
    pub(super) differences: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Comparison {
    control: FlowPhones,
    killed: FlowPhones,
    model: Model,
    /// The dialogs that each phone has had beyond those in the control.
    further_dialogs: BTreeMap<Phone, usize>,
    /// Of the running flow.
    verdict: Verdict,
    times: Times,
}

impl Comparison {
    /// `name` has at most 7 bytes.
    pub(super) fn start(name: &str, transport: Transport) -> Result<Self> {
        let (control, killed) = thread::scope(|scope| {
            let control = scope.spawn(|| FlowPhones::start(&format!("{name}c"), transport));
            let killed = FlowPhones::start(&format!("{name}k"), transport);
            (control.join(), killed)
        });
        Ok(Self {
            control: control.map_err(|_| anyhow!("the start of the control panicked"))??,
            killed: killed?,
            model: Model::default(),
            further_dialogs: BTreeMap::new(),
            verdict: Verdict::default(),
            times: Times::default(),
        })
    }

    /// After an error the offices may still have calls.
    pub(super) fn run(&mut self, flow: &Flow, has_kill: bool) -> Result<Verdict> {
        let began = Timestamp::now();
        self.times.steps.clear();
        let mut calls = CallSteps::of(flow);
        for office in [&mut self.control, &mut self.killed] {
            office.begin(Period::BeforeKill)?;
            Records::clear_logs(&office.roots())?;
            office.write_replay_flags(&calls)?;
        }
        let steps: Vec<_> = flow.steps().copied().zip(call_numbers(flow)).collect();
        let (before, mut after) = steps.split_at(flow.before.len());
        for &(step, call) in before {
            if step.is_transfer() {
                thread::sleep(LONG_STATE);
            }
            self.perform(step, call)?;
        }
        let last_step_at = Instant::now();
        let active = self.killed.hosts.wait_calls_replicated(HEALTHY_TIMEOUT)?;
        thread::sleep(LONG_STATE.saturating_sub(last_step_at.elapsed()));

        let (killed_at, heard) = (Timestamp::now(), self.voices());
        if has_kill && self.kill(active, flow, after[0].1).context("at the kill")? {
            self.times.steps.push(killed_at.as_second());
            after = &after[1..];
        }
        self.times.gap = killed_at.as_second()..Timestamp::now().as_second() + 1;
        self.control.begin(Period::AfterKill)?;
        self.killed.begin(Period::AfterKill)?;
        let may_ring = exemptions::phones_rung_for_caller_who_gave_up(flow);
        wait_for_none(|| {
            self.accept_dialogs_so_far(&may_ring);
            self.phone_differences()
        })
        .context("after the kill")?;
        self.judge_phones(&heard, &PHONES.into());
        thread::sleep(LONG_STATE);
        for &(step, call) in after {
            self.perform(step, call)?;
            if matches!(step, Step::Pay(_)) {
                thread::sleep(LONG_STATE);
            }
        }

        for call in calls.iter_mut().filter(|_| !has_kill) {
            (call.at_kill, call.ends_at_kill) = Default::default();
        }
        self.judge_records(&calls, began, active)?;
        Ok(std::mem::take(&mut self.verdict))
    }

    pub(super) fn print_messages(&self) -> Result<()> {
        self.killed.print_messages()
    }

    fn perform(&mut self, step: Step, call: usize) -> Result<()> {
        let (heard, muted) = (self.voices(), self.model.muted_phones());
        self.times.steps.push(Timestamp::now().as_second());
        self.control.perform(step, call)?;
        self.killed.perform(step, call)?;
        self.model.apply(step);
        wait_for_none(|| self.phone_differences()).with_context(|| format!("after {step:?}"))?;
        self.judge_phones(&heard, &(&muted & &self.model.muted_phones()));
        Ok(())
    }

    /// Returns when the successor's history is true, with whether the flow's next step is done. `call` is the number of that step's call.
    fn kill(&mut self, active: usize, flow: &Flow, call: usize) -> Result<bool> {
        let rang = PHONES.map(|phone| self.model.phone_state(phone));
        let hosts = &self.killed.hosts;
        if let Some(step) = flow.step_in_gap() {
            let _stopped = freeze::stop(&[hosts.asterisk(active)?])?;
            self.killed.perform(step, call)?;
            thread::sleep(POLL_INTERVAL);
            hosts.kill_asterisk(active)?;
        } else {
            hosts.kill_asterisk(active)?;
        }
        let in_gap = flow.step_in_gap();
        let in_gap = in_gap.filter(|_| !exemptions::answer_in_gap_is_released(flow));
        let taken = in_gap.or(flow.phone_in_booking().map(Step::HangUp));
        if let Some(step) = taken {
            self.killed.tell_dialplan(step, call)?;
            self.control.perform(step, call)?;
            self.model.apply(step);
        }
        for (phone, before) in PHONES.into_iter().zip(rang) {
            *self.further_dialogs.entry(phone).or_default() +=
                exemptions::dialogs_of_ringing_again(&before, &self.model.phone_state(phone));
        }
        let successor = wait_for_other(hosts, active, WAIT_TIMEOUT)?;
        wait_for_none(|| {
            let history = hosts.report(successor)?.ledger.history();
            let last = history.first().context("read the history")?;
            Ok(Vec::from_iter(history::untruth(flow, last)))
        })?;
        Ok(taken.is_some())
    }

    fn accept_dialogs_so_far(&mut self, phones: &[Phone]) {
        for &phone in phones {
            let [control, killed] =
                [&self.control, &self.killed].map(|it| it.reception(phone).dialogs.len());
            self.further_dialogs
                .insert(phone, killed.saturating_sub(control));
        }
    }

    /// Whom each phone should hear now.
    fn voices(&self) -> [BTreeSet<Phone>; PHONES.len()] {
        PHONES.map(|phone| self.model.phone_state(phone).voices)
    }

    /// Judges what the phones were told, and what they have heard since they should have heard `before`. Of the phones in `unheard`, each may
    /// have heard only its partners of then and of now.
    fn judge_phones(&mut self, before: &[BTreeSet<Phone>], unheard: &BTreeSet<Phone>) {
        let mut found = Vec::new();
        for ((phone, before), now) in PHONES.into_iter().zip(before).zip(self.voices()) {
            let mut allowed = &(before | &now) | &self.control.take_heard(phone);
            // Until Asterisk has the answer to its re-INVITE it may send the audio of a call on hold, which the phone does not play.
            allowed.extend(self.model.held_by(phone));
            let heard = &(&self.killed.take_heard(phone) & unheard) - &allowed;
            found.extend((!heard.is_empty()).then(|| format!("phone {phone} has heard {heard:?}")));
            let [control, killed] = [&self.control, &self.killed].map(|it| it.reception(phone));
            for (control, killed) in control.open_dialogs().zip(killed.open_dialogs()) {
                let shown = &killed.shown_numbers - &control.shown_numbers;
                let (control, killed) = (&control.identity, &killed.identity);
                if control.is_withheld() && !shown.is_empty() {
                    found.push(format!("phone {phone} was shown {shown:?}"));
                } else if control != killed {
                    let text = format!("display of phone {phone}: {killed:?}, not {control:?}");
                    self.verdict.differences.insert(text);
                }
            }
        }
        let violations = found.into_iter().map(|text| Violation {
            invariant: Invariant::Privacy,
            text,
        });
        self.verdict.violations.extend(violations);
    }

    /// `dead` is the host whose Asterisk was killed.
    fn judge_records(&mut self, calls: &[CallSteps], began: Timestamp, dead: usize) -> Result<()> {
        wait_for_none(|| Ok([self.control.leftovers()?, self.killed.leftovers()?].concat()))
            .context("at the end")?;
        // The dead Asterisk's lines come first.
        let mut roots = self.killed.roots();
        roots.swap(0, dead);
        let dials_lot = |it| matches!(it, Step::Consult(_, Target::ParkingExtension));
        let unnumbered = calls.iter().position(|call| call.steps().any(dials_lot));
        let waited = Instant::now();
        loop {
            let control = Records::read(&self.control.roots(), began, unnumbered)?;
            let killed = Records::read(&roots, began, unnumbered)?;
            let violations = invariants::violations(calls, [&control, &killed], &self.times);
            if violations.is_empty() || waited.elapsed() > RECORDS_TIMEOUT {
                if !violations.is_empty() {
                    eprintln!(
                        "{:?}\ncontrol:\n{control}with the kill:\n{killed}",
                        self.times
                    );
                }
                let differences = differences::between([&control, &killed]);
                self.verdict.differences.extend(differences);
                self.verdict.violations.extend(violations);
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Calls and audio are compared to the model, which so is checked by the control. The number of calls to each phone is compared to the control.
    fn phone_differences(&mut self) -> Result<Vec<String>> {
        let mut found = Vec::new();
        for phone in PHONES {
            let expected = self.model.phone_state(phone);
            let (control, killed) = (self.control.observe(phone)?, self.killed.observe(phone)?);
            if control != expected {
                found.push(format!(
                    "phone {phone} in the control: {control:?}, in the model {expected:?}"
                ));
            }
            if killed != expected {
                found.push(format!(
                    "phone {phone}: {killed:?}, instead of {expected:?}"
                ));
            }
            let [control, killed] = [&self.control, &self.killed].map(|office| {
                let reception = office.reception(phone);
                (reception.dialogs.len(), reception.open_dialogs().count())
            });
            let further = self.further_dialogs.get(&phone).unwrap_or(&0);
            let expected = (control.0 + further, control.1);
            if killed != expected {
                found.push(format!("phone {phone}, dialogs so far and open ones: {killed:?}, instead of {expected:?}"));
            }
        }
        // The console is slow, so it is asked last.
        let size = self.model.conference_size_if_unheard();
        if let Some(expected) = size.filter(|_| found.is_empty()) {
            let sizes = [
                self.control.conference_size()?,
                self.killed.conference_size()?,
            ];
            found.extend((sizes != [expected; 2]).then(|| {
                format!("members of the conference, in the control and in the other office: {sizes:?}, instead of {expected}")
            }));
        }
        Ok(found)
    }
}

/// Waits until no difference is found; the error lists the last ones.
fn wait_for_none(mut differences: impl FnMut() -> Result<Vec<String>>) -> Result<()> {
    let (began, mut steady) = (Instant::now(), 0);
    while steady < STEADY_POLLS {
        thread::sleep(POLL_INTERVAL);
        let found = differences()?;
        steady = if found.is_empty() { steady + 1 } else { 0 };
        ensure!(
            found.is_empty() || began.elapsed() < WAIT_TIMEOUT,
            "\n    {}",
            found.join("\n    ")
        );
    }
    Ok(())
}
